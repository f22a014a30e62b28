//! The queries with which nodes and agents enforce active responses (`docs/spec/detection.md` §5).
//!
//! A response changes no other row. Enforcement points consult these queries in addition to the signals and
//! revocations, so ending a response restores exactly what was there. Without active responses, each query costs one
//! comparison.

use std::collections::BTreeSet;

use ca::RevocationTarget;
use types::detection::ResponseStep;
use types::{AgentName, NamespaceName, Principal, RiskLevel, Signals, SpiffeId, Time};

use crate::model::{FindingId, Response};
use crate::store::State;

impl State {
    /// Whether a response is in effect for the principal, other than at the services of namespaces that accuse it.
    #[must_use]
    pub fn is_contained(&self, principal: &Principal) -> bool {
        self.responses_for(principal).any(|(_, row)| !row.is_limited_to_proxies())
    }

    /// Returns the number of identities that have an active response.
    #[must_use]
    pub fn contained_count(&self) -> usize {
        self.indexes().active_responses.len()
    }

    /// Returns the oldest response that applies `step` to the principal.
    #[must_use]
    pub fn response_with_step(&self, principal: &Principal, step: ResponseStep) -> Option<FindingId> {
        self.responses_for(principal).find(|(_, row)| row.steps.contains(&step)).map(|(id, _)| id)
    }

    /// Whether a response quarantines the principal, so that all its credentials are rejected.
    #[must_use]
    pub fn is_quarantined_by_response(&self, principal: &Principal) -> bool {
        self.response_with_step(principal, ResponseStep::Quarantine).is_some()
    }

    /// Like [`Self::is_quarantined_by_response`], for a workload.
    pub(crate) fn is_workload_quarantined_by_response(&self, id: &SpiffeId) -> bool {
        self.contained_count() > 0 && self.is_quarantined_by_response(&Principal::Workload(id.clone()))
    }

    /// Returns the workloads that responses quarantine in the namespaces that an agent delivers for.
    #[must_use]
    pub fn response_quarantines_for_agent(&self, agent: &AgentName) -> BTreeSet<(NamespaceName, &SpiffeId)> {
        let workloads = self.active_responses().filter_map(|(_, row)| row.quarantined_workload());
        let workloads = workloads.filter_map(|id| Some((self.path_prefixes().owner(id)?, id)));
        workloads.filter(|(namespace, _)| self.may_deliver(agent, namespace)).collect()
    }

    /// Returns the workloads of a namespace whose traffic an agent must deny.
    pub(crate) fn denied_peers(&self, namespace: &NamespaceName, agent: Option<&AgentName>) -> Vec<RevocationTarget> {
        let rows = self.active_responses().filter(|(_, row)| row.denies_traffic_at(agent));
        let targets = rows.filter_map(|(_, row)| match &row.subject {
            Principal::Workload(id) if self.path_prefixes().owns(namespace, id) => {
                Some(RevocationTarget::Workloads(id.into()))
            }
            _ => None,
        });
        targets.collect()
    }

    /// Returns the workloads that an agent must keep only from one namespace's services, each with that namespace.
    pub(crate) fn isolated_peers(&self, agent: &AgentName) -> BTreeSet<(NamespaceName, SpiffeId)> {
        let mut peers = BTreeSet::new();
        for (_, row) in self.active_responses() {
            if let Principal::Workload(id) = &row.subject {
                let here = row.proxies.iter().filter(|(listed, _)| listed == agent);
                peers.extend(here.map(|(_, namespace)| (namespace.clone(), id.clone())));
            }
        }
        peers
    }

    /// Adds the effects of a principal's responses to its signals.
    pub(crate) fn with_responses(&self, principal: &Principal, mut signals: Signals) -> Signals {
        let is_user = matches!(principal, Principal::User(_));
        for (_, row) in self.responses_for(principal) {
            if row.steps.contains(&ResponseStep::RaiseRisk) {
                // `Signals::lookup` ignores a level from before an admin's override.
                (signals.risk, signals.risk_revision) =
                    (RiskLevel::High, signals.risk_revision.max(signals.risk_override));
            }
            if is_user && row.steps.contains(&ResponseStep::EndLogins) {
                signals.sessions_revoked_at = signals.sessions_revoked_at.max(Some(row.created));
            }
            if is_user && row.steps.contains(&ResponseStep::Quarantine) {
                signals.sessions_revoked_at = Some(Time::NEVER);
            }
        }
        signals
    }

    /// Returns the responses that are in effect for a principal. An operator that has since become a break-glass admin
    /// has none, because it may be the only one left.
    pub(super) fn responses_for(
        &self,
        principal: &Principal,
    ) -> impl Iterator<Item = (FindingId, &Response)> + use<'_> {
        let index = &self.indexes().active_responses;
        let ids = match principal {
            _ if index.is_empty() => None,
            Principal::User(_) => index.get(&principal.lowercase()),
            Principal::Operator(name) => index.get(principal).filter(|_| !self.is_admin(name)),
            _ => index.get(principal),
        };
        ids.into_iter().flatten().filter_map(|id| Some((*id, self.response(*id)?)))
    }
}

impl Response {
    /// Whether it is active and changes what an agent decides about traffic. `None` stands for an agent that no
    /// response lists.
    #[must_use]
    pub fn concerns_agent(&self, agent: Option<&AgentName>) -> bool {
        let has = |step| self.is_active() && self.steps.contains(&step);
        match self.subject {
            Principal::Workload(_) => {
                has(ResponseStep::RaiseRisk)
                    || self.denies_traffic_at(agent)
                    || (self.is_active() && self.proxies.iter().any(|(listed, _)| Some(listed) == agent))
            }
            Principal::User(_) => {
                has(ResponseStep::RaiseRisk) || has(ResponseStep::EndLogins) || has(ResponseStep::Quarantine)
            }
            _ => false,
        }
    }

    /// Whether its only effect is the isolation in [`Self::proxies`].
    pub(crate) fn is_limited_to_proxies(&self) -> bool {
        self.steps.len() == 1 && self.agents.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Returns the subject if it is a workload that this response quarantines.
    pub(crate) fn quarantined_workload(&self) -> Option<&SpiffeId> {
        match &self.subject {
            Principal::Workload(id) if self.is_active() && self.steps.contains(&ResponseStep::Quarantine) => Some(id),
            _ => None,
        }
    }

    /// Whether it is active and makes an agent deny the subject's traffic.
    pub(crate) fn denies_traffic_at(&self, agent: Option<&AgentName>) -> bool {
        let is_listed = self.agents.as_ref().is_none_or(|agents| agent.is_some_and(|agent| agents.contains(agent)));
        self.is_active()
            && (self.steps.contains(&ResponseStep::Quarantine)
                || (self.steps.contains(&ResponseStep::Isolate) && is_listed))
    }
}
