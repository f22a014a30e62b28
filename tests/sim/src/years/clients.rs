//! The admin, an agent and a workload. They remember by true time what they were promised, and check it.

use ca::{RevocationTarget, Serial};
use kms::{Algorithm, KeySettings, WrappedMaterial};
use state::limits::{CREDENTIAL_EXPIRY_WARNING, ENROLLMENT_TTL_MAX, JOIN_TOKEN_TTL_DEFAULT, SVID_TTL_MAX};
use state::rows::{LoginMethod, LoginRoleSettings};
use state::{
    AccessTokenCommand, AgentCommand, ExpiryKind, JoinKind, JoinTokenCommand, KeyCommand, LoginRoleCommand,
    OperatorCommand, RevocationAction, RevocationCommand, State, TokenGrant, TokenOrigin,
};
use types::{
    AgentName, Authentication, KeyId, KeyName, LoginRoleName, Millis, NamespaceName, NodeId, OperatorName, Principal,
    Revision, SpiffeId, SpkiHash, Time, TokenId,
};

use super::cluster::Cluster;
use super::{CheckResult, RunStats};
use crate::certificates::TRUST_DOMAIN;
use crate::pki::valid;
use crate::propose::seal_proof;
use crate::rng::Rng;

/// How far wall time may be from true time while it counts as right.
const WALL_ERROR_MAX: Millis = types::limits::CLOCK_SKEW_MAX;
/// The period of the fixed token and of the secret ID.
const PERIOD: Millis = Millis::from_days(32);
/// The number of logins that are remembered. Their rows may be long gone.
const LOGINS_MAX: usize = 24;
const SCHEDULED_DESTRUCTIONS_MAX: usize = 3;

/// What a client authenticates with.
#[derive(Clone, Debug)]
enum Secret {
    Key(Principal),
    Token(TokenId),
}

/// A credential, and what it was promised.
#[derive(Clone, Debug)]
struct Credential {
    secret: Secret,
    /// Until when it must work while the clocks are right. An extension under clocks that were behind counts less.
    earliest: Time,
    /// The latest date that it was given.
    date: Time,
    /// When its lifetime really ends.
    latest: Time,
    /// The cluster's downtime when it was issued or last renewed.
    downtime: Millis,
}

/// A key that is scheduled for destruction.
struct Destruction {
    name: KeyName,
    period: Millis,
    /// True time, wall time and the cluster's downtime when it was scheduled.
    scheduled: Time,
    date: Time,
    downtime: Millis,
}

pub(super) struct Clients {
    rng: Rng,
    admin_name: OperatorName,
    admin: Credential,
    agent: Credential,
    fixed_token: Credential,
    secret_id: Credential,
    /// Recent logins with the secret ID, which are never renewed.
    logins: Vec<Credential>,
    /// The SVID that was last revoked, and when it expires.
    revoked_svid: Option<(Serial, Time)>,
    scheduled_destructions: Vec<Destruction>,
}

impl Credential {
    fn new(secret: Secret, cluster: &Cluster, ttl: Millis) -> Self {
        let mut credential = Self { secret, ..Self::missing() };
        credential.extend(cluster, ttl);
        credential
    }

    /// Returns a token that does not exist.
    const fn missing() -> Self {
        let secret = Secret::Token(TokenId([0; 16]));
        Self { secret, earliest: Time::EPOCH, date: Time::EPOCH, latest: Time::EPOCH, downtime: Millis::ZERO }
    }

    fn extend(&mut self, cluster: &Cluster, ttl: Millis) {
        let wall = cluster.state.time();
        self.earliest = self.earliest.max(cluster.now.min(wall).after(ttl));
        self.date = self.date.max(wall.after(ttl));
        self.latest = cluster.now.after(ttl);
        self.downtime = cluster.downtime;
    }

    fn is_accepted(&self, cluster: &Cluster) -> bool {
        let state = &cluster.state;
        let now = cluster.moment();
        match &self.secret {
            Secret::Key(principal) => state.check_credential(principal, now).is_ok(),
            Secret::Token(id) => {
                state.access_token(id).is_some_and(|row| state.access_token_rejection(row, now).is_none())
            }
        }
    }

    /// Returns the ID of a token that is accepted.
    fn accepted_token(&self, cluster: &Cluster) -> Option<TokenId> {
        let Secret::Token(id) = self.secret else { return None };
        self.is_accepted(cluster).then_some(id)
    }
}

impl Clients {
    /// Creates the login role, the daily key and all credentials, as the first admin.
    pub(super) fn new(cluster: &mut Cluster, rng: Rng) -> Result<Self, String> {
        let admin_name = valid(OperatorName::parse("root"));
        let admin = Principal::Operator(admin_name.clone());
        let settings = Box::new(LoginRoleSettings {
            namespace: NamespaceName::default_namespace(),
            method: Some(LoginMethod { auth_path: "approle".to_owned(), role: "app".to_owned(), jwt: None }),
            token_ttl: PERIOD,
            token_max_ttl: Some(PERIOD),
            allowed_ip_ranges: Vec::new(),
        });
        cluster.request(&admin, LoginRoleCommand::Set { name: valid(LoginRoleName::parse("app")), settings })?;
        let mut clients = Self {
            rng,
            admin_name,
            admin: Credential::new(Secret::Key(admin.clone()), cluster, ENROLLMENT_TTL_MAX),
            agent: Credential::missing(),
            fixed_token: Credential::missing(),
            secret_id: Credential::missing(),
            logins: Vec::new(),
            revoked_svid: None,
            scheduled_destructions: Vec::new(),
        };
        let settings = KeySettings::with_rotation_period(Some(Millis::from_days(1)));
        cluster.request(&admin, clients.create_key(daily_key(), settings))?;
        clients.replace_expired(cluster)?;
        Ok(clients)
    }

    /// Lets the agent acknowledge a new bundle, which renews its enrollment. Returns whether it did.
    pub(super) fn acknowledge_bundle(&mut self, cluster: &mut Cluster) -> Result<bool, String> {
        let sequence = cluster.state.bundle_sequence();
        let agent = agent_name();
        let is_new = cluster.state.agent(&agent).is_some_and(|row| row.acknowledged < sequence);
        if !is_new || !self.agent.is_accepted(cluster) || cluster.ready_nodes().next().is_none() {
            return Ok(false);
        }
        let actor = Principal::Agent(agent.clone());
        cluster.request(&actor, AgentCommand::AckBundle { agent, sequence, tainted_replaced: true })?;
        self.agent.extend(cluster, ENROLLMENT_TTL_MAX);
        Ok(true)
    }

    /// Whether the agent needs a new bundle soon, to renew its enrollment.
    pub(super) fn is_agent_due(&self, cluster: &Cluster) -> bool {
        self.agent.earliest.since(cluster.now) < Millis::from_days(90)
    }

    /// Uses and renews each token that is accepted. The admin acts only on a warning.
    pub(super) fn work(&mut self, cluster: &mut Cluster, stats: &mut RunStats) -> CheckResult {
        if let Some(id) = self.fixed_token.accepted_token(cluster) {
            cluster.request(&workload(), AccessTokenCommand::Renew { id, ttl: None })?;
            self.fixed_token.extend(cluster, PERIOD);
        }
        if let Some(id) = self.secret_id.accepted_token(cluster) {
            let longest = *self.rng.pick(&[Millis::from_days(1), Millis::from_days(10), PERIOD]);
            let ttl = Millis(1 + self.rng.below(longest.0));
            let login = self.create_token(cluster, &workload(), TokenOrigin::SecretIdLogin(id), ttl)?;
            self.secret_id.extend(cluster, PERIOD);
            self.logins.insert(0, login);
            self.logins.truncate(LOGINS_MAX);
        }
        if self.admin.is_accepted(cluster) && is_admin_warned(cluster) {
            let name = self.admin_name.clone();
            let expires = cluster.state.time().after(ENROLLMENT_TTL_MAX);
            cluster.request(&self.admin(), OperatorCommand::Renew { name, expires })?;
            self.admin.extend(cluster, ENROLLMENT_TTL_MAX);
            stats.admin_renewals += 1;
        }
        Ok(())
    }

    /// Revokes a login and an SVID, and schedules the destruction of a new key, if any client can authenticate.
    pub(super) fn revoke_and_destroy(&mut self, cluster: &mut Cluster) -> CheckResult {
        let Some(caller) = self.caller(cluster) else { return Ok(()) };
        let namespace = NamespaceName::default_namespace();
        if let Some(login) = self.logins.iter_mut().max_by_key(|login| login.latest)
            && let Secret::Token(id) = login.secret
            && cluster.state.access_token(&id).is_some()
        {
            cluster.request(&caller, AccessTokenCommand::Revoke { id })?;
            login.earliest = Time::EPOCH;
            login.latest = Time::EPOCH;
        }

        let sequence = cluster.state.sequence_at(Revision(cluster.state.index()));
        let serial = Serial::for_svid(self.rng.bytes(), sequence, &SpkiHash([0xee; 32]));
        let revocation = RevocationCommand {
            namespace,
            target: RevocationTarget::Serial(serial),
            action: RevocationAction::Revoke,
            reason: String::new(),
            by_admin: false,
        };
        cluster.request(&caller, revocation)?;
        self.revoked_svid = Some((serial, cluster.now.after(SVID_TTL_MAX)));

        if self.scheduled_destructions.len() < SCHEDULED_DESTRUCTIONS_MAX && self.rng.chance(50) {
            let period = Millis::from_days(*self.rng.pick(&[1, 1, 7, 30]));
            self.schedule_destruction(cluster, period)?;
        }
        Ok(())
    }

    /// Creates a key with this waiting period, and schedules its destruction, if any client can authenticate.
    pub(super) fn schedule_destruction(&mut self, cluster: &mut Cluster, period: Millis) -> CheckResult {
        let Some(caller) = self.caller(cluster) else { return Ok(()) };
        let namespace = NamespaceName::default_namespace();
        let name = valid(KeyName::parse(&format!("key-{}", cluster.state.index())));
        let settings = KeySettings { waiting_period: Some(period), ..KeySettings::default() };
        cluster.request(&caller, self.create_key(name.clone(), settings))?;
        cluster.request(&caller, KeyCommand::DisableAndDestroy { namespace, name: name.clone() })?;
        cluster.note(format_args!("`{name}` is to be destroyed after {period}"));
        let Cluster { now, downtime, .. } = *cluster;
        self.scheduled_destructions.push(Destruction {
            name,
            period,
            scheduled: now,
            date: cluster.state.time(),
            downtime,
        });
        Ok(())
    }

    /// Replaces the credentials that expired during downtime, and returns their number. The holders of a seal recover
    /// the admin.
    pub(super) fn replace_expired(&mut self, cluster: &mut Cluster) -> Result<u64, String> {
        let count = self.in_use().into_iter().filter(|credential| !credential.is_accepted(cluster)).count();
        let expires = cluster.state.time().after(ENROLLMENT_TTL_MAX);
        if !self.admin.is_accepted(cluster) {
            let name = valid(OperatorName::parse(&format!("rescue-{}", cluster.state.index())));
            let old_name = std::mem::replace(&mut self.admin_name, name.clone());
            let spki = SpkiHash(self.rng.bytes());
            let root_epoch = cluster.state.root_epoch();
            let recover =
                OperatorCommand::Recover { name, spki, expires, seal_proof: seal_proof(NodeId(1)), root_epoch };
            cluster.request(&Principal::Seal, recover)?;
            cluster.request(&self.admin(), OperatorCommand::Revoke { name: old_name })?;
            self.admin = Credential::new(Secret::Key(self.admin()), cluster, ENROLLMENT_TTL_MAX);
        }
        if !self.agent.is_accepted(cluster) {
            let id = TokenId(self.rng.bytes());
            let secret_hash = self.rng.bytes();
            let spki = SpkiHash(self.rng.bytes());
            let create = JoinTokenCommand::Create {
                id,
                secret_hash,
                kind: JoinKind::Agent(agent_name()),
                expires: cluster.state.time().after(JOIN_TOKEN_TTL_DEFAULT),
                allowed_namespaces: Vec::new(),
            };
            cluster.request(&self.admin(), create)?;
            cluster
                .require(Principal::JoinToken, AgentCommand::RedeemToken { token: id, secret_hash, spki, expires })?;
            self.agent = Credential::new(Secret::Key(Principal::Agent(agent_name())), cluster, ENROLLMENT_TTL_MAX);
        }
        if !self.fixed_token.is_accepted(cluster) {
            self.fixed_token = self.create_token(cluster, &self.admin(), TokenOrigin::FixedToken, PERIOD)?;
        }
        if !self.secret_id.is_accepted(cluster) {
            let origin = TokenOrigin::SecretId { is_imported: false };
            self.secret_id = self.create_token(cluster, &self.admin(), origin, PERIOD)?;
        }
        Ok(count as u64)
    }

    /// Returns a client that can make changes now.
    fn caller(&self, cluster: &Cluster) -> Option<Principal> {
        cluster.ready_nodes().next()?;
        let callers = [(&self.fixed_token, workload()), (&self.admin, self.admin())];
        callers.into_iter().find(|(credential, _)| credential.is_accepted(cluster)).map(|(_, caller)| caller)
    }

    fn admin(&self) -> Principal {
        Principal::Operator(self.admin_name.clone())
    }

    /// Checks that keys are destroyed neither early nor late. The controllers must just have run.
    pub(super) fn check_destructions(&mut self, cluster: &Cluster, stats: &mut RunStats) -> CheckResult {
        let Cluster { now, state, .. } = cluster;
        let is_destroyed = |Destruction { name, .. }: &mut Destruction| {
            state.key(&NamespaceName::default_namespace(), name).is_none_or(|key| key.destroyed.is_some())
        };
        for Destruction { name, period, scheduled, .. } in self.scheduled_destructions.extract_if(.., is_destroyed) {
            let early_by = scheduled.after(period).since(*now);
            ensure!(early_by == Millis::ZERO, "`{name}` was destroyed too early, by {early_by}");
            stats.destructions += 1;
        }
        for Destruction { name, period, scheduled, date, downtime } in &self.scheduled_destructions {
            let has_run = now.since(*scheduled).0 - (cluster.downtime.0 - downtime.0);
            let limit = if date.after(*period) <= state.time() { period.0 } else { 2 * period.0 };
            ensure!(has_run < limit, "`{name}` still exists after the cluster has run for {}", Millis(has_run));
        }
        Ok(())
    }

    /// Checks that no credential is extended and no revocation is undone, whatever the clocks show.
    pub(super) fn check_nothing_extended(&self, cluster: &Cluster) -> CheckResult {
        let Cluster { now, state, .. } = cluster;
        for credential in self.credentials().filter(|credential| credential.is_accepted(cluster)) {
            ensure!(credential.latest > Time::EPOCH, "a revoked login is accepted: {credential:?}");
            let downtime = Millis(cluster.downtime.0 - credential.downtime.0);
            let is_in_time = *now < credential.latest.after(downtime) && state.time() < credential.date;
            ensure!(is_in_time, "a credential outlives its lifetime, with {downtime} of downtime: {credential:?}");
        }
        if let Some((serial, _)) = self.revoked_svid.filter(|(_, expires)| now < expires) {
            ensure!(state.check_svid(&workload_id(), Some(&serial)).is_err(), "a revoked SVID is accepted");
        }
        Ok(())
    }

    /// Checks that a year without faults has removed what the faults left behind.
    pub(super) fn check_cleaned_up(&self, cluster: &Cluster) -> CheckResult {
        let state = &cluster.state;
        ensure!(state.all_keys().count() == 1, "a destroyed key or its tombstone is still stored");
        ensure!(state.revocations(&NamespaceName::default_namespace()).count() == 0, "a revocation has not lapsed");
        let is_stored =
            |login: &&Credential| matches!(login.secret, Secret::Token(id) if state.access_token(&id).is_some());
        let mut old_logins = self.logins.iter().filter(|login| login.latest.after(PERIOD) < cluster.now);
        ensure!(old_logins.find(is_stored).is_none(), "an old login is still stored");
        Ok(())
    }

    /// Checks that every credential is accepted until it expires.
    pub(super) fn check_nothing_shortened(&self, cluster: &Cluster) -> CheckResult {
        let mut unexpired =
            self.credentials().filter(|credential| cluster.now.after(WALL_ERROR_MAX) < credential.earliest);
        let rejected = unexpired.find(|credential| !credential.is_accepted(cluster));
        ensure!(rejected.is_none(), "a credential is rejected before its expiry: {rejected:?}");
        Ok(())
    }

    /// Checks that the credentials in use have not expired, and that the admin is warned in time.
    pub(super) fn check_in_service(&self, cluster: &Cluster) -> CheckResult {
        for credential in self.in_use() {
            ensure!(credential.is_accepted(cluster), "a credential expired while it was in use: {credential:?}");
        }
        let downtime = Millis(cluster.downtime.0 - self.admin.downtime.0);
        let end = self.admin.latest.after(downtime).min(self.admin.date);
        let needs_warning = end.after(WALL_ERROR_MAX).before(CREDENTIAL_EXPIRY_WARNING) < cluster.now;
        ensure!(!needs_warning || is_admin_warned(cluster), "the admin is not warned about its expiry");
        Ok(())
    }

    const fn in_use(&self) -> [&Credential; 4] {
        [&self.admin, &self.agent, &self.fixed_token, &self.secret_id]
    }

    fn credentials(&self) -> impl Iterator<Item = &Credential> {
        self.in_use().into_iter().chain(&self.logins)
    }

    fn create_key(&mut self, name: KeyName, settings: KeySettings) -> KeyCommand {
        KeyCommand::Create {
            namespace: NamespaceName::default_namespace(),
            name,
            id: KeyId(self.rng.bytes()),
            algorithm: Algorithm::Aes256Gcm,
            settings,
            material: WrappedMaterial::symmetric(vec![1; 48]),
        }
    }

    /// Creates a token of the workload. A fixed token or a secret ID is periodic, and a login cannot be extended.
    fn create_token(
        &mut self,
        cluster: &mut Cluster,
        actor: &Principal,
        origin: TokenOrigin,
        ttl: Millis,
    ) -> Result<Credential, String> {
        let id = TokenId(self.rng.bytes());
        let secret_hash = self.rng.bytes();
        let expires = cluster.state.now().at_most(ttl);
        let authentication = Authentication::login_role();
        let token = Box::new(TokenGrant { secret_hash, principal: workload(), authentication, origin, expires });
        let max_expires = if token.kind().is_long_lived() { Time::NEVER } else { expires.wall() };
        cluster.request(actor, AccessTokenCommand::CreateRenewable { id, token, ttl, max_expires })?;
        Ok(Credential::new(Secret::Token(id), cluster, ttl))
    }
}

/// Returns the number of versions of the key that rotates daily.
pub(super) fn daily_key_versions(state: &State) -> u64 {
    state.key(&NamespaceName::default_namespace(), &daily_key()).map_or(0, |key| key.last_version.into())
}

fn is_admin_warned(cluster: &Cluster) -> bool {
    let now = cluster.state.now();
    cluster.state.expiries(now).iter().any(|expiry| expiry.kind == ExpiryKind::Operator && expiry.is_due(now.wall))
}

fn daily_key() -> KeyName {
    valid(KeyName::parse("daily"))
}

fn agent_name() -> AgentName {
    valid(AgentName::parse("edge"))
}

fn workload_id() -> SpiffeId {
    valid(SpiffeId::parse(&format!("spiffe://{TRUST_DOMAIN}/ns/default/login/app")))
}

fn workload() -> Principal {
    Principal::Workload(workload_id())
}
