//! Decides the response to a finding: what its evidence justifies, and what the safeguards allow
//! (`docs/spec/detection.md` §5).

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use types::credential::CredentialType;
use types::detection::{EvidenceSource, ResponseStep};
use types::{
    AgentName, LaterDeadline, Moment, NamespaceName, OperatorName, PathPrefixes, Principal, Revision, Time, TokenId,
    TrustDomain,
};

use crate::limits::{RESPONSE_EVIDENCE_AGE_MAX, REVOCATIONS_BEFORE_QUARANTINE};
use crate::model::{Finding, FindingId, Response, ResponseState, SecuritySettings, TokenOrigin};
use crate::store::State;

/// Decides responses from one state at one time.
pub(super) struct Planner<'a> {
    state: &'a State,
    identities: &'a dyn Identities,
    settings: SecuritySettings,
    now: Moment,
    occupancy: OnceCell<Occupancy>,
    canary_occupancy: OnceCell<Occupancy>,
}

/// What the safeguards need to know about the cluster's identities. The state knows it, and a replay assumes some.
pub(super) trait Identities {
    fn is_own_trust_domain(&self, name: &TrustDomain) -> bool;
    fn prefixes(&self) -> &PathPrefixes;
    fn is_enrolled(&self, agent: &AgentName, now: Moment) -> bool;
    fn is_break_glass_admin(&self, name: &OperatorName) -> bool;
    /// Whether the subject may be an admin, while no break-glass admin can act from `now` until `until`.
    fn may_be_last_admin(&self, subject: &Principal, now: Moment, until: Moment) -> bool;
}

/// The steps of a response, and where they apply.
#[derive(Clone, Default, PartialEq, Eq)]
struct Plan {
    /// The credential to revoke, if any.
    credential: Option<String>,
    /// The steps against the subject that apply at every node and agent.
    everywhere: BTreeSet<ResponseStep>,
    /// The agents that isolate the subject on their own evidence.
    agents: BTreeSet<AgentName>,
    /// The agents that isolate the subject only from the services of the namespace whose proxies gave the evidence.
    proxies: BTreeSet<(AgentName, NamespaceName)>,
}

/// The identities that count toward the caps, with users in lowercase.
#[derive(Default)]
struct Occupancy {
    everywhere: BTreeSet<Principal>,
    /// How many of those belong to each [`tenant`].
    by_tenant: BTreeMap<String, usize>,
    by_agent: BTreeMap<AgentName, BTreeSet<Principal>>,
    by_proxy: BTreeMap<(AgentName, NamespaceName), BTreeSet<Principal>>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(state: &'a State, now: Moment) -> Self {
        Self::with_identities(state, state, now)
    }

    /// Like [`Self::new`], but reads only the responses and the settings from `state`.
    pub(super) fn with_identities(state: &'a State, identities: &'a dyn Identities, now: Moment) -> Self {
        let settings = state.security_settings();
        Self { state, identities, settings, now, occupancy: OnceCell::new(), canary_occupancy: OnceCell::new() }
    }

    /// Returns the row that `Start` writes, except for its revision. Returns `None` if `Start` has nothing to change.
    pub(super) fn next(&self, id: FindingId, finding: &Finding) -> Option<Response> {
        let is_current = self.settings.enforced_rules.contains(&finding.rule)
            && !self.settings.disabled_rules.contains(&finding.rule)
            && finding.resolution.is_none()
            && finding.sources.values().any(|report| self.is_recent(report.last_event));
        if !is_current {
            return None;
        }
        let old = self.state.response(id);
        let running = match old {
            Some(row) if row.is_active() && !row.expires.has_passed(self.now) => Some(row),
            Some(Response { state: ResponseState::Skipped { .. }, .. }) | None => None,
            Some(_) => return None,
        };
        let subject = Principal::parse(&finding.subject)?;
        let justified = self.prefer_credential(id, finding, &subject, self.justified(finding, &subject));
        if justified.is_empty() {
            return None;
        }
        let expires = running.map_or(self.now.at_least(self.settings.response_duration), |row| row.expires);
        let allowed =
            self.check_subject(&subject, expires).and_then(|()| self.within_caps(finding, &subject, justified.clone()));
        // The safeguards apply only to steps against the identity, so its credential is revoked in any case.
        let only_credential = Plan { credential: justified.credential.clone(), ..Plan::default() };
        let allowed = allowed.or_else(|reason| Some(only_credential).filter(|plan| !plan.is_empty()).ok_or(reason));
        let (plan, state) = match (allowed, running) {
            (Ok(plan), Some(row)) => {
                let before = Plan::of(row);
                let widened = before.clone().union(plan).write_to(row.clone());
                return (widened != before.write_to(row.clone())).then_some(widened);
            }
            (Ok(plan), None) => (plan, ResponseState::Active),
            (Err(_), Some(_)) => return None,
            (Err(_), None) if old.is_some() => return None,
            (Err(reason), None) => (justified, ResponseState::Skipped { reason }),
        };
        let row = Response {
            subject,
            steps: BTreeSet::new(),
            agents: None,
            state,
            created: self.now,
            expires,
            effective: None,
            revision: Revision::NONE,
            proxies: BTreeSet::new(),
            credential: String::new(),
        };
        Some(plan.write_to(row))
    }

    /// Replaces the steps against the subject with the revocation of the finding's credential, if that can stop a thief
    /// and the subject can do without it.
    fn prefer_credential(&self, id: FindingId, finding: &Finding, subject: &Principal, mut plan: Plan) -> Plan {
        use CredentialType::{Aws, ExternalJwtSvid, ExternalSvid, Jwt, JwtSvid, Login, Svid, Token};
        let kind = CredentialType::of(&finding.credential);
        let is_x509 = matches!(kind, Some(Svid | ExternalSvid));
        let is_revocable = is_x509 || matches!(kind, Some(Token | Login | Aws | Jwt | JwtSvid | ExternalJwtSvid));
        let is_caller = matches!(subject, Principal::Workload(_) | Principal::Operator(_) | Principal::User(_));
        let has_revoke = plan.everywhere.remove(&ResponseStep::Revoke);
        if !(has_revoke && is_revocable && is_caller) {
            return plan;
        }
        let earlier = self.state.responses_for(subject).filter(|(other, _)| *other < id);
        let revoked = earlier.map(|(_, row)| &row.credential).filter(|name| !name.is_empty());
        let others = revoked.filter(|name| **name != finding.credential);
        let root_or_self = |name: &String| self.root_token(name).unwrap_or_else(|| name.clone());
        let mut other_roots: BTreeSet<String> = others.map(root_or_self).collect();
        // A second credential from one token shows that the thief has that token.
        let stolen_root = self.root_token(&finding.credential).filter(|root| other_roots.remove(root));
        plan.credential = stolen_root.or_else(|| Some(finding.credential.clone()));
        // A compromised workload would get the next X.509-SVID from its agent, and can also use it for traffic.
        let needs_quarantine = is_x509 && plan.everywhere.contains(&ResponseStep::Quarantine);
        if !needs_quarantine && other_roots.len() < REVOCATIONS_BEFORE_QUARANTINE {
            plan.everywhere.clear();
        }
        plan
    }

    /// Returns the name of the first token or login in the chain that created a credential, which may be the credential
    /// itself. Returns `None` if there is none, or if only an admin can replace it.
    fn root_token(&self, credential: &str) -> Option<String> {
        let (CredentialType::Token | CredentialType::Login, id) = CredentialType::split_parent(credential)? else {
            return None;
        };
        let id = TokenId::from_hex(id)?;
        match self.state.access_token(&id).map(|row| &row.grant.origin) {
            Some(TokenOrigin::Parent(parent) | TokenOrigin::Login(parent)) => {
                self.root_token(&format!("token:{parent}"))
            }
            Some(TokenOrigin::FixedToken | TokenOrigin::Scim | TokenOrigin::SecretId { .. }) => None,
            Some(TokenOrigin::IdToken) => Some(format!("login:{id}")),
            _ => Some(format!("token:{id}")),
        }
    }

    /// Returns whether an event is recent enough for a response. A time far in the future is from a wrong clock, and
    /// does not count.
    fn is_recent(&self, event: Time) -> bool {
        self.now.wall.since(event).max(event.since(self.now.wall)) <= RESPONSE_EVIDENCE_AGE_MAX
    }

    /// Returns what the recent evidence justifies. A step applies everywhere if the nodes justify it, or two agents
    /// for proxies of the subject's own namespace. Other namespaces can only keep the subject from their own services.
    fn justified(&self, finding: &Finding, subject: &Principal) -> Plan {
        let is_workload = matches!(subject, Principal::Workload(_));
        let is_own = |namespace: &NamespaceName| matches!(subject, Principal::Workload(id) if self.identities.prefixes().owns(namespace, id));
        let mut plan = Plan::default();
        let mut first_agents = BTreeMap::new();
        for (source, report) in finding.sources.iter().filter(|(_, report)| self.is_recent(report.last_event)) {
            if *source == EvidenceSource::Node {
                plan.everywhere.extend(&report.steps);
            }
            // An agent authenticates only workloads. A banned or evicted agent no longer counts as a source.
            let counts = |agent: &&AgentName| is_workload && self.identities.is_enrolled(agent, self.now);
            let Some(agent) = source.agent().filter(counts) else { continue };
            let isolates =
                report.steps.contains(&ResponseStep::Isolate) || report.steps.contains(&ResponseStep::Quarantine);
            if let Some(foreign) = source.namespace().filter(|namespace| !is_own(namespace)) {
                plan.proxies.extend(isolates.then(|| (agent.clone(), foreign.clone())));
                continue;
            }
            plan.agents.extend(isolates.then(|| agent.clone()));
            for step in &report.steps {
                if *first_agents.entry(*step).or_insert(agent) != agent {
                    plan.everywhere.insert(*step);
                }
            }
        }
        if !is_workload {
            plan.everywhere.remove(&ResponseStep::Isolate);
        }
        plan
    }

    /// Checks that the subject may be contained until `expires`. The error is the safeguard, as a sentence.
    fn check_subject(&self, subject: &Principal, expires: LaterDeadline) -> Result<(), String> {
        let until = self.now.after(expires.time(self.now).since(self.now.wall));
        let identities = self.identities;
        let reason = match subject {
            Principal::Workload(id) if !identities.is_own_trust_domain(id.trust_domain()) => {
                "Workloads of other trust domains are never contained."
            }
            Principal::Workload(id) if identities.prefixes().owner(id).is_none() => {
                "Identities outside a namespace are never contained."
            }
            Principal::Operator(name) if identities.is_break_glass_admin(name) => {
                "Break-glass admins are never contained."
            }
            Principal::Operator(_) | Principal::User(_) if identities.may_be_last_admin(subject, self.now, until) => {
                "It may be the last admin: no break-glass admin could undo the response until it expires."
            }
            Principal::Workload(_) | Principal::Operator(_) | Principal::User(_) => return Ok(()),
            _ => "Only workloads, operators and users are contained.",
        };
        Err(reason.to_owned())
    }

    /// Returns the part of `plan` for which the caps have room. The error names a cap if nothing is left.
    fn within_caps(&self, finding: &Finding, subject: &Principal, mut plan: Plan) -> Result<Plan, String> {
        let is_canary = finding.is_about_canary();
        let occupancy = if is_canary { &self.canary_occupancy } else { &self.occupancy };
        let occupancy = occupancy.get_or_init(|| self.count_occupancy(is_canary));
        let subject = subject.lowercase();
        let max = self.settings.contained_max as usize;
        let share = max.div_ceil(2);
        let mut reason = None;
        if !plan.everywhere.is_empty() && !occupancy.everywhere.contains(&subject) {
            let is_full = |name: &String| occupancy.by_tenant.get(name).is_some_and(|count| *count >= share);
            reason = if occupancy.everywhere.len() >= max {
                Some(format!("The limit of {max} contained identities is reached."))
            } else {
                let full = tenant(self.identities, &subject).filter(is_full);
                full.map(|name| format!("The limit of {share} contained identities for {name} is reached."))
            };
            if reason.is_some() {
                plan.everywhere.clear();
            }
        }
        // Tenants share hosts, so one of them must not use up an agent's cap either.
        let own_tenant = tenant(self.identities, &subject);
        let has_room = |isolated: Option<&BTreeSet<Principal>>| match isolated {
            Some(isolated) => {
                let own = isolated.iter().filter(|other| tenant(self.identities, other) == own_tenant).count();
                (isolated.len() < max && own < share) || isolated.contains(&subject)
            }
            None => max > 0,
        };
        plan.agents.retain(|agent| has_room(occupancy.by_agent.get(agent)));
        plan.proxies.retain(|proxy| has_room(occupancy.by_proxy.get(proxy)));
        if plan.is_empty() {
            let at_agent =
                || format!("The limit of {max} isolated peers per agent, or {share} per namespace, is reached.");
            return Err(reason.unwrap_or_else(at_agent));
        }
        Ok(plan)
    }

    /// Counts the active responses to canaries, or to all other rules. No other rule can take a canary's room.
    fn count_occupancy(&self, of_canaries: bool) -> Occupancy {
        let is_counted = |id| self.state.finding(id).is_some_and(|row| row.is_about_canary() == of_canaries);
        let mut occupancy = Occupancy::default();
        for (_, row) in self.state.active_responses().filter(|(id, _)| is_counted(*id)) {
            let plan = Plan::of(row);
            if !plan.everywhere.is_empty()
                && occupancy.everywhere.insert(row.subject.lowercase())
                && let Some(name) = tenant(self.identities, &row.subject)
            {
                *occupancy.by_tenant.entry(name).or_default() += 1;
            }
            for agent in plan.agents {
                occupancy.by_agent.entry(agent).or_default().insert(row.subject.lowercase());
            }
            for proxy in plan.proxies {
                occupancy.by_proxy.entry(proxy).or_default().insert(row.subject.lowercase());
            }
        }
        occupancy
    }
}

impl Identities for State {
    fn is_own_trust_domain(&self, name: &TrustDomain) -> bool {
        self.trust_domain() == Some(name)
    }

    fn prefixes(&self) -> &PathPrefixes {
        self.path_prefixes()
    }

    fn is_enrolled(&self, agent: &AgentName, now: Moment) -> bool {
        self.check_credential(&Principal::Agent(agent.clone()), now).is_ok()
    }

    fn is_break_glass_admin(&self, name: &OperatorName) -> bool {
        self.is_admin(name)
    }

    fn may_be_last_admin(&self, subject: &Principal, now: Moment, until: Moment) -> bool {
        let mut admins = self.active_admins(until).map(|name| Principal::Operator(name.clone()));
        // Any user may be an admin through a groups claim, which the state does not show.
        (matches!(subject, Principal::User(_)) || self.has_admin_role(subject))
            && !admins.any(|admin| self.suspension_end(&admin, now).is_none())
    }
}

impl Plan {
    fn of(row: &Response) -> Self {
        let mut everywhere = row.steps.clone();
        let credential = everywhere.remove(&ResponseStep::Revoke).then(|| row.credential.clone());
        if row.agents.is_some() {
            everywhere.remove(&ResponseStep::Isolate);
        }
        Self { credential, everywhere, agents: row.agents.clone().unwrap_or_default(), proxies: row.proxies.clone() }
    }

    fn is_empty(&self) -> bool {
        self.credential.is_none() && self.everywhere.is_empty() && self.agents.is_empty() && self.proxies.is_empty()
    }

    fn union(mut self, other: Self) -> Self {
        self.credential = self.credential.or(other.credential);
        self.everywhere.extend(other.everywhere);
        self.agents.extend(other.agents);
        self.proxies.extend(other.proxies);
        self
    }

    /// Returns `row` with the steps, credential, agents and proxies of this plan.
    fn write_to(self, row: Response) -> Response {
        let Self { credential, everywhere: mut steps, agents, proxies } = self;
        steps.extend(credential.is_some().then_some(ResponseStep::Revoke));
        let row = Response { credential: credential.unwrap_or_default(), ..row };
        let is_isolated = steps.contains(&ResponseStep::Isolate) || steps.contains(&ResponseStep::Quarantine);
        if is_isolated || (agents.is_empty() && proxies.is_empty()) {
            return Response { steps, agents: None, proxies: BTreeSet::new(), ..row };
        }
        steps.insert(ResponseStep::Isolate);
        Response { steps, agents: Some(agents), proxies, ..row }
    }
}

/// Returns the namespace or identity provider that can create any number of principals like this one.
fn tenant(identities: &dyn Identities, principal: &Principal) -> Option<String> {
    match principal {
        Principal::Workload(id) => identities.prefixes().owner(id).map(|name| format!("namespaces/{name}")),
        Principal::User(user) => Some(format!("identityProviders/{}", user.provider())),
        _ => None,
    }
}
