//! The queries with which nodes and agents enforce active responses (`docs/spec/detection.md` §5).
//!
//! A response changes no other row, except that of a token that it revokes. Enforcement points consult these queries
//! in addition to the signals and revocations, so ending a response restores what was there. Without responses, each
//! query costs one comparison.

use std::collections::BTreeSet;

use ca::{RevocationTarget, Serial};
use types::credential::CredentialType::{self, JwtSvid, Svid};
use types::detection::ResponseStep;
use types::{AgentName, NamespaceName, Principal, Signals, SpiffeId, Time};

use crate::model::{FindingId, Response};
use crate::store::State;

impl State {
    /// Whether a response is in effect for the principal itself, other than at the services of namespaces that accuse it.
    #[must_use]
    pub fn is_contained(&self, principal: &Principal) -> bool {
        self.responses_for(principal).any(|(_, row)| row.applies_to_identity() && !row.is_limited_to_proxies())
    }

    /// Returns the number of identities that responses quarantine or isolate.
    #[must_use]
    pub fn contained_count(&self) -> usize {
        let is_contained = |id: &FindingId| self.response(*id).is_some_and(Response::applies_to_identity);
        self.indexes().active_responses.values().filter(|ids| ids.iter().any(is_contained)).count()
    }

    /// Whether a response has revoked a credential, which is named as in audit records.
    #[must_use]
    pub fn is_revoked_by_response(&self, credential: &str) -> bool {
        self.indexes().revoked_credentials.contains_key(credential)
    }

    /// Like [`Self::is_revoked_by_response`], for the X.509-SVID or JWT-SVID with this serial number.
    pub(crate) fn is_svid_revoked_by_response(&self, serial: &Serial) -> bool {
        !self.indexes().revoked_credentials.is_empty()
            && [Svid, JwtSvid].iter().any(|kind| self.is_revoked_by_response(&format!("{kind}:{}", serial.to_hex())))
    }

    /// Whether a response quarantines the principal, so that all its credentials are rejected.
    #[must_use]
    pub fn is_quarantined_by_response(&self, principal: &Principal) -> bool {
        self.responses_for(principal).any(|(_, row)| row.steps.contains(&ResponseStep::Quarantine))
    }

    /// Returns the responses that deny a call with `credential`. `subject` is a principal in its `Display` form.
    #[must_use]
    pub fn responses_to_call(&self, subject: &str, credential: &str) -> BTreeSet<FindingId> {
        let principal = (!self.indexes().active_responses.is_empty()).then(|| Principal::parse(subject)).flatten();
        let rows = principal.iter().flat_map(|principal| self.responses_for(principal));
        // A response may have revoked the token from which its finding's credential was created.
        let is_reported = |id| self.finding(id).is_some_and(|finding| finding.credential == credential);
        let active = rows.filter(|(id, row)| row.applies_to_identity() || is_reported(*id)).map(|(id, _)| id);
        active.chain(self.indexes().revoked_credentials.get(credential).into_iter().flatten().copied()).collect()
    }

    /// Like [`Self::is_quarantined_by_response`], for a workload.
    pub(crate) fn is_workload_quarantined_by_response(&self, id: &SpiffeId) -> bool {
        !self.indexes().active_responses.is_empty() && self.is_quarantined_by_response(&Principal::Workload(id.clone()))
    }

    /// Returns the workloads that responses quarantine, and the SVIDs that they revoke, in an agent's namespaces.
    #[must_use]
    pub fn response_revocations_for_agent(&self, agent: &AgentName) -> BTreeSet<(NamespaceName, RevocationTarget)> {
        let targets = self.responses().filter_map(|(_, row)| row.withdrawn_svids());
        let targets = targets.filter_map(|(id, target)| Some((self.path_prefixes().owner(id)?, target)));
        targets.filter(|(namespace, _)| self.may_deliver(agent, namespace)).collect()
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
        if matches!(principal, Principal::User(_)) && self.is_quarantined_by_response(principal) {
            signals.sessions_revoked_at = Some(Time::NEVER);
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
        match self.subject {
            Principal::Workload(_) => {
                self.denies_traffic_at(agent)
                    || (self.is_active() && self.proxies.iter().any(|(listed, _)| Some(listed) == agent))
            }
            Principal::User(_) => self.denies_traffic_at(agent),
            _ => false,
        }
    }

    /// Whether its only effect is the isolation in [`Self::proxies`].
    pub(crate) fn is_limited_to_proxies(&self) -> bool {
        self.steps.len() == 1 && self.agents.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Returns the workload and those of its SVIDs that agents must not serve: all in a quarantine, or the revoked one.
    pub(crate) fn withdrawn_svids(&self) -> Option<(&SpiffeId, RevocationTarget)> {
        let Principal::Workload(id) = &self.subject else { return None };
        if self.is_active() && self.steps.contains(&ResponseStep::Quarantine) {
            return Some((id, RevocationTarget::Workloads(id.into())));
        }
        let (Svid | JwtSvid, serial) = CredentialType::split(self.revoked_credential()?)? else { return None };
        Some((id, RevocationTarget::Serial(Serial::from_hex(serial)?)))
    }

    /// Whether it is active and makes an agent deny the subject's traffic.
    pub(crate) fn denies_traffic_at(&self, agent: Option<&AgentName>) -> bool {
        let is_listed = self.agents.as_ref().is_none_or(|agents| agent.is_some_and(|agent| agents.contains(agent)));
        self.is_active()
            && (self.steps.contains(&ResponseStep::Quarantine)
                || (self.steps.contains(&ResponseStep::Isolate) && is_listed))
    }
}
