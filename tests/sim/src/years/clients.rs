//! The admin, an agent and a workload. They remember by true time what they were promised, and check it.

use ca::{RevocationTarget, Serial};
use kms::{Algorithm, KeySettings, WrappedMaterial};
use state::limits::{
    APPROVAL_TTL, CLOCK_JUMP_MAX, CREDENTIAL_EXPIRY_WARNING, ENROLLMENT_TTL_MAX, JOIN_TOKEN_TTL_DEFAULT, SVID_TTL_MAX,
    WAITING_PERIOD_DEFAULT,
};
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

/// How far a deadline may be from true time. Cluster time follows a step of an hour without an admin, and the nodes
/// lose a few minutes if they restart while their clocks are behind.
const DEADLINE_ERROR_MAX: Millis = Millis(CLOCK_JUMP_MAX.0 + Millis::from_secs(15 * 60).0);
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

/// A credential, and the range of true times in which it must expire.
#[derive(Clone, Debug)]
struct Credential {
    secret: Secret,
    /// When it was issued or last renewed.
    extended: Time,
    /// Earlier than `latest` if cluster time was behind when the credential was issued.
    earliest: Time,
    latest: Time,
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
    /// The keys that are scheduled for destruction, and when their waiting periods end.
    scheduled_destructions: Vec<(KeyName, Time)>,
}

impl Credential {
    fn new(secret: Secret, cluster: &Cluster, ttl: Millis) -> Self {
        let mut credential = Self { secret, extended: Time::EPOCH, earliest: Time::EPOCH, latest: Time::EPOCH };
        credential.extend(cluster, ttl);
        credential
    }

    /// Returns a token that does not exist.
    const fn missing() -> Self {
        Self {
            secret: Secret::Token(TokenId([0; 16])),
            extended: Time::EPOCH,
            earliest: Time::EPOCH,
            latest: Time::EPOCH,
        }
    }

    fn extend(&mut self, cluster: &Cluster, ttl: Millis) {
        self.earliest = self.earliest.max(cluster.now.min(cluster.leader_time()).after(ttl));
        self.extended = cluster.now;
        self.latest = cluster.now.after(ttl);
    }

    fn is_accepted(&self, cluster: &Cluster) -> bool {
        let state = &cluster.state;
        let time = cluster.expiry_time();
        match &self.secret {
            Secret::Key(principal) => state.check_credential(principal, time).is_ok(),
            Secret::Token(id) => {
                state.is_time_known()
                    && state.access_token(id).is_some_and(|row| state.access_token_rejection(row, time).is_none())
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
        cluster.request(&admin, clients.create_key(daily_key(), Some(Millis::from_days(1))))?;
        clients.replace_expired(cluster, &mut RunStats::default())?;
        Ok(clients)
    }

    /// Uses and renews each credential that is accepted. The admin acts only on a warning.
    pub(super) fn work(&mut self, cluster: &mut Cluster, stats: &mut RunStats) -> CheckResult {
        let sequence = cluster.state.bundle_sequence();
        let agent = agent_name();
        if self.agent.is_accepted(cluster) && cluster.state.agent(&agent).is_some_and(|row| row.acknowledged < sequence)
        {
            let actor = Principal::Agent(agent.clone());
            cluster.request(&actor, AgentCommand::AckBundle { agent, sequence, tainted_replaced: true })?;
            self.agent.extend(cluster, ENROLLMENT_TTL_MAX);
        }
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
            let expires = cluster.leader_time().after(ENROLLMENT_TTL_MAX);
            cluster.request(&self.admin(), OperatorCommand::Renew { name, expires })?;
            self.admin.extend(cluster, ENROLLMENT_TTL_MAX);
            stats.admin_renewals += 1;
        }
        Ok(())
    }

    /// Revokes a login and an SVID, and schedules the destruction of a new key, if any client can authenticate.
    pub(super) fn revoke_and_destroy(&mut self, cluster: &mut Cluster) -> CheckResult {
        let callers = [(&self.fixed_token, workload()), (&self.admin, self.admin())];
        let Some((_, caller)) = callers.into_iter().find(|(credential, _)| credential.is_accepted(cluster)) else {
            return Ok(());
        };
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
            namespace: namespace.clone(),
            target: RevocationTarget::Serial(serial),
            action: RevocationAction::Revoke,
            reason: String::new(),
            by_admin: false,
        };
        cluster.request(&caller, revocation)?;
        self.revoked_svid = Some((serial, cluster.now.min(cluster.leader_time()).after(SVID_TTL_MAX)));

        if self.scheduled_destructions.len() < SCHEDULED_DESTRUCTIONS_MAX && self.rng.chance(50) {
            let name = valid(KeyName::parse(&format!("key-{}", cluster.state.index())));
            cluster.request(&caller, self.create_key(name.clone(), None))?;
            cluster.request(&caller, KeyCommand::DisableAndDestroy { namespace, name: name.clone() })?;
            self.scheduled_destructions.push((name, cluster.now.after(WAITING_PERIOD_DEFAULT)));
        }
        Ok(())
    }

    /// Replaces the credentials that expired while they could not be renewed. The seal's holders recover the admin.
    pub(super) fn replace_expired(&mut self, cluster: &mut Cluster, stats: &mut RunStats) -> CheckResult {
        let expires = cluster.leader_time().after(ENROLLMENT_TTL_MAX);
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
            stats.admin_recoveries += 1;
        }
        if !self.agent.is_accepted(cluster) {
            let id = TokenId(self.rng.bytes());
            let secret_hash = self.rng.bytes();
            let spki = SpkiHash(self.rng.bytes());
            let create = JoinTokenCommand::Create {
                id,
                secret_hash,
                kind: JoinKind::Agent(agent_name()),
                expires: cluster.leader_time().after(JOIN_TOKEN_TTL_DEFAULT),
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
        Ok(())
    }

    pub(super) fn admin(&self) -> Principal {
        Principal::Operator(self.admin_name.clone())
    }

    /// Checks that no key was destroyed early, and that no revocation was undone. This holds whatever the clocks show.
    pub(super) fn check_safety(&mut self, cluster: &Cluster, stats: &mut RunStats) -> CheckResult {
        let state = &cluster.state;
        let now = cluster.now.after(DEADLINE_ERROR_MAX);
        let is_destroyed = |(name, _): &mut (KeyName, Time)| {
            state.key(&NamespaceName::default_namespace(), name).is_none_or(|key| key.destroyed.is_some())
        };
        for (name, due) in self.scheduled_destructions.extract_if(.., is_destroyed) {
            ensure!(due <= now, "`{name}` was destroyed {} early", due.since(cluster.now));
            stats.destructions += 1;
        }
        for login in self.logins.iter().filter(|login| login.latest == Time::EPOCH) {
            ensure!(!login.is_accepted(cluster), "a revoked login is accepted: {login:?}");
        }
        if let Some((serial, _)) = self.revoked_svid.filter(|(_, expires)| now < *expires) {
            ensure!(state.check_svid(&workload_id(), Some(&serial)).is_err(), "a revoked SVID is accepted");
        }
        Ok(())
    }

    /// Allows for a reset from `before`, which cannot tell the downtime of `earlier_faults` from a wrong clock. It may
    /// shorten the credentials from that period, but must leave the admin time to renew its own.
    pub(super) fn allow_shortening(&mut self, cluster: &Cluster, before: Time, earlier_faults: &std::ops::Range<Time>) {
        let by = before.since(cluster.state.time());
        let admin_min = self.admin.earliest.min(cluster.now.after(APPROVAL_TTL));
        let in_use = [&mut self.admin, &mut self.agent, &mut self.fixed_token, &mut self.secret_id];
        for credential in in_use.into_iter().chain(&mut self.logins).filter(|each| each.extended <= earlier_faults.end)
        {
            credential.earliest = credential.earliest.before(by.min(credential.extended.since(earlier_faults.start)));
        }
        self.admin.earliest = self.admin.earliest.max(admin_min);
    }

    /// Checks that no credential outlives its lifetime.
    pub(super) fn check_nothing_extended(&self, cluster: &Cluster) -> CheckResult {
        let mut expired =
            self.credentials().filter(|credential| credential.latest.after(DEADLINE_ERROR_MAX) < cluster.now);
        let extended = expired.find(|credential| credential.is_accepted(cluster));
        ensure!(extended.is_none(), "a credential is accepted after its expiry: {extended:?}");
        Ok(())
    }

    /// Checks that every credential is accepted until it expires.
    pub(super) fn check_nothing_shortened(&self, cluster: &Cluster) -> CheckResult {
        let mut unexpired =
            self.credentials().filter(|credential| cluster.now.after(DEADLINE_ERROR_MAX) < credential.earliest);
        let rejected = unexpired.find(|credential| !credential.is_accepted(cluster));
        ensure!(rejected.is_none(), "a credential is rejected before its expiry: {rejected:?}");
        Ok(())
    }

    /// Checks that the credentials in use have not expired, and that the admin is warned in time.
    pub(super) fn check_in_service(&self, cluster: &Cluster) -> CheckResult {
        for credential in [&self.admin, &self.agent, &self.fixed_token, &self.secret_id] {
            ensure!(credential.is_accepted(cluster), "a credential expired while it was in use: {credential:?}");
        }
        let needs_warning = self.admin.latest.after(DEADLINE_ERROR_MAX).before(CREDENTIAL_EXPIRY_WARNING) < cluster.now;
        ensure!(!needs_warning || is_admin_warned(cluster), "the admin is not warned about its expiry");
        Ok(())
    }

    fn credentials(&self) -> impl Iterator<Item = &Credential> {
        [&self.admin, &self.agent, &self.fixed_token, &self.secret_id].into_iter().chain(&self.logins)
    }

    fn create_key(&mut self, name: KeyName, rotation_period: Option<Millis>) -> KeyCommand {
        KeyCommand::Create {
            namespace: NamespaceName::default_namespace(),
            name,
            id: KeyId(self.rng.bytes()),
            algorithm: Algorithm::Aes256Gcm,
            settings: KeySettings { rotation_period, ..KeySettings::default() },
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
        let expires = cluster.leader_time().after(ttl);
        let authentication = Authentication::login_role();
        let token = Box::new(TokenGrant { secret_hash, principal: workload(), authentication, origin, expires });
        let max_expires = if token.kind().is_long_lived() { Time::NEVER } else { expires };
        cluster.request(actor, AccessTokenCommand::CreateRenewable { id, token, ttl, max_expires })?;
        Ok(Credential::new(Secret::Token(id), cluster, ttl))
    }
}

/// Returns the number of versions of the key that rotates daily.
pub(super) fn daily_key_versions(state: &State) -> u64 {
    state.key(&NamespaceName::default_namespace(), &daily_key()).map_or(0, |key| key.last_version.into())
}

fn is_admin_warned(cluster: &Cluster) -> bool {
    let now = cluster.leader_time();
    cluster.state.expiries(now).iter().any(|expiry| expiry.kind == ExpiryKind::Operator && expiry.is_due(now))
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
