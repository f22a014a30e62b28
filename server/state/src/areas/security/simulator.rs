//! Turns alerts into findings and responses as a cluster that enforces every rule does, for replays and benchmarks.
//!
//! The decisions are those of `merging` and `response_plan`, made on a state that holds only findings, responses,
//! windows and settings.

use std::collections::BTreeSet;

use types::detection::{Alert, Window};
use types::{
    AgentName, Moment, NodeId, OperatorName, PathPrefixes, Principal, Revision, Time, TrustDomain, WindowName,
};

use super::merging::{self, Change};
use super::response_plan::{Identities, Planner};
use crate::limits::RESPONSE_EVIDENCE_AGE_MAX;
use crate::model::{Authored, Finding, FindingId, Response, ResponseState, SecuritySettings};
use crate::store::State;

/// The findings and responses of a cluster that enforces every rule, and in which no person acts.
///
/// It assumes that every agent is enrolled, and that a break-glass admin could undo every response. It keeps all
/// findings, without the cluster's quotas. Findings are numbered from 1.
#[derive(Debug)]
pub struct ResponseSimulator {
    state: State,
    cluster: SimulatedCluster,
    /// Its wall time and running time are equal.
    now: Moment,
    /// The findings whose evidence may still be recent enough for a response.
    recent: BTreeSet<FindingId>,
}

/// What a [`ResponseSimulator`] knows about the cluster. The default is a new cluster without admins.
#[derive(Clone, Debug, Default)]
pub struct SimulatedCluster {
    /// The settings. Their enforced rules are ignored.
    pub settings: SecuritySettings,
    /// The cluster's trust domain. If `None`, every workload belongs to the cluster's.
    pub trust_domain: Option<TrustDomain>,
    /// The namespaces that own SPIFFE IDs outside `/ns/`.
    pub path_prefixes: PathPrefixes,
    /// The operators that are never contained.
    pub break_glass_admins: BTreeSet<OperatorName>,
}

impl ResponseSimulator {
    /// Starts without findings.
    #[must_use]
    pub fn new(cluster: SimulatedCluster) -> Self {
        let mut state = State::default();
        state.put_security_settings(authored(cluster.settings.clone()));
        Self { state, cluster, now: Moment::default(), recent: BTreeSet::new() }
    }

    /// Creates or replaces a window. Only drills matter, because the detector drops the alerts of planned work.
    pub fn set_window(&mut self, name: WindowName, window: Window) {
        self.state.put_window(name, authored(window));
    }

    /// Reports an alert at the time `now`, and starts or widens the response. Returns the finding that the alert
    /// created or changed, or `None` if it is a repeat.
    pub fn report(&mut self, alert: &Alert, now: Time) -> Option<FindingId> {
        self.advance(now);
        let (id, row) = match merging::plan(&self.state, alert, self.now)? {
            Change::Create(row) => (self.state.finding_table().len() as u64 + 1, row),
            Change::Update(id, row) => (id, row),
        };
        if self.cluster.settings.enforced_rules.insert(row.rule.clone()) {
            self.state.put_security_settings(authored(self.cluster.settings.clone()));
        }
        self.state.put_finding(id, row);
        self.recent.insert(id);
        self.respond(id);
        Some(id)
    }

    /// Ends the responses that expire up to `now`, and starts those that waited for room. An earlier time is ignored.
    pub fn advance(&mut self, now: Time) {
        let date = |(_, row): (FindingId, &Response)| row.expires.time(row.created);
        while let Some(at) = self.state.active_responses().map(date).filter(|at| *at <= now).min() {
            let at = Moment::start(at);
            self.now = at;
            let expired = self.state.active_responses().filter(|(_, row)| row.expires.has_passed(at));
            let expired: Vec<(FindingId, Response)> = expired.map(|(id, row)| (id, row.clone())).collect();
            for (id, row) in expired {
                self.state.put_response(id, Response { state: ResponseState::Expired { at }, ..row });
            }
            let is_recent = |row: &Finding| at.wall.since(row.last_event) <= RESPONSE_EVIDENCE_AGE_MAX;
            self.recent.retain(|id| self.state.finding(*id).is_some_and(is_recent));
            for id in self.recent.clone() {
                self.respond(id);
            }
        }
        self.now = Moment::start(self.now.wall.max(now));
    }

    /// Returns all findings with their responses, oldest first.
    pub fn findings(&self) -> impl Iterator<Item = (FindingId, &Finding, Option<&Response>)> {
        self.state.findings().map(|(id, row)| (*id, row, self.state.response(*id)))
    }

    /// See [`State::responses_to_call`].
    #[must_use]
    pub fn responses_to_call(&self, subject: &str, credential: &str) -> BTreeSet<FindingId> {
        self.state.responses_to_call(subject, credential)
    }

    fn respond(&mut self, id: FindingId) {
        let next = |finding| Planner::with_identities(&self.state, &self.cluster, self.now).next(id, finding);
        if let Some(row) = self.state.finding(id).and_then(next) {
            self.state.put_response(id, row);
        }
    }
}

impl Identities for SimulatedCluster {
    fn is_own_trust_domain(&self, name: &TrustDomain) -> bool {
        self.trust_domain.as_ref().is_none_or(|own| own == name)
    }

    fn prefixes(&self) -> &PathPrefixes {
        &self.path_prefixes
    }

    fn is_enrolled(&self, _agent: &AgentName, _now: Moment) -> bool {
        true
    }

    fn is_break_glass_admin(&self, name: &OperatorName) -> bool {
        self.break_glass_admins.contains(name)
    }

    fn may_be_last_admin(&self, _subject: &Principal, _now: Moment, _until: Moment) -> bool {
        false
    }
}

/// Returns a row whose author is never read.
fn authored<T>(value: T) -> Authored<T> {
    Authored { value, actor: Principal::Node(NodeId(1)), updated: Moment::default(), revision: Revision::NONE }
}
