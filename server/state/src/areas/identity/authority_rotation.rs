//! Finds the authority lifecycle steps that are due, and the agents that they are waiting for.

use ca::rotation::{DueAction, RotationContext, SvidHolder, check_activation, check_holder, due_actions, is_awaited};
use ca::{Authority, Step};
use types::{AgentName, Millis, Moment, NodeId, Refusal, SpkiHash};

use crate::areas::cluster::clock;
use crate::limits::{BUNDLE_REFRESH_HINT, SVID_TTL_DEFAULT, SVID_TTL_MAX};
use crate::model::Agent;
use crate::store::State;

impl State {
    /// Returns the authority lifecycle steps that are due, in the order in which to propose them.
    #[must_use]
    pub fn authority_steps_due(&self, now: Moment) -> Vec<(SpkiHash, Step)> {
        let steps = self.authorities_due(now).into_iter();
        steps.filter_map(|due| if let DueAction::Step(key, step) = due { Some((key, step)) } else { None }).collect()
    }

    /// Returns the nodes that need to generate a new authority.
    #[must_use]
    pub fn nodes_needing_authority(&self, now: Moment) -> Vec<NodeId> {
        let all_due = self.authorities_due(now).into_iter();
        all_due.filter_map(|due| if let DueAction::Generate(node) = due { Some(node) } else { None }).collect()
    }

    /// Checks that an agent has acknowledged every root that it must know before it is issued another SVID.
    ///
    /// # Errors
    /// Returns a refusal that names the bundle to acknowledge.
    pub fn check_agent_bundle(&self, agent: &AgentName, now: Moment) -> Result<(), Refusal> {
        let acknowledged = self.agent(agent).map_or(0, |agent| agent.acknowledged);
        check_holder(now, acknowledged, self.authorities(), self.svid_ttl_max(now))
    }

    /// Returns the largest TTL that any unexpired SVID may have.
    #[must_use]
    pub fn svid_ttl_max(&self, now: Moment) -> Millis {
        let registered = self.indexes().svid_ttls.get_max().map_or(SVID_TTL_DEFAULT, |(ttl, _)| *ttl);
        let lowered = self.progress().previous_svid_ttl.filter(|(_, until)| !until.has_passed(now)).map(|(ttl, _)| ttl);
        registered.max(lowered.unwrap_or(Millis::ZERO))
    }

    /// Checks that a published authority can be activated.
    ///
    /// # Errors
    /// Returns a refusal that describes what the authority is waiting for.
    pub fn check_activation(&self, authority: &Authority, now: Moment) -> Result<(), Refusal> {
        self.with_rotation_inputs(now, |all, inputs| check_activation(now, authority, all, inputs))
    }

    /// Returns the agents that an authority is waiting for ([`ca::rotation::is_awaited`]), ordered by name.
    #[must_use]
    pub fn awaited_agents(&self, authority: &Authority, now: Moment) -> Vec<&AgentName> {
        self.with_rotation_inputs(now, |_, inputs| {
            let agents = self.agent_table().iter();
            let awaited = agents.filter(|(_, agent)| {
                to_holder(agent, now).is_some_and(|holder| is_awaited(&holder, authority, now, inputs))
            });
            awaited.map(|(name, _)| name).collect()
        })
    }

    fn authorities_due(&self, now: Moment) -> Vec<DueAction> {
        self.with_rotation_inputs(now, |all, inputs| due_actions(now, all, inputs))
    }

    fn with_rotation_inputs<T>(&self, now: Moment, f: impl FnOnce(&[Authority], RotationContext<'_>) -> T) -> T {
        let authorities: Vec<_> = self.authorities().cloned().collect();
        let voters = self.voters();
        let unavailable: Vec<_> = voters.iter().copied().filter(|voter| clock::is_unavailable(self, *voter)).collect();
        let svid_holders: Vec<_> = self.agent_table().iter().filter_map(|(_, agent)| to_holder(agent, now)).collect();
        // Federation can be one-way: another trust domain may poll our endpoint although we follow none.
        let serves_bundle = self.nodes().any(|(id, _)| self.report(id).is_some_and(|report| report.serves_bundle));
        let federation_delay =
            if serves_bundle || self.federations().next().is_some() { BUNDLE_REFRESH_HINT } else { Millis::ZERO };
        let svid_ttl_max = self.svid_ttl_max(now);
        let sync = self.external_authorities().and_then(|row| row.sync.as_ref());
        let certified = self.certified_authorities();
        f(
            &authorities,
            RotationContext {
                voters: &voters,
                unavailable: &unavailable,
                holders: &svid_holders,
                svid_ttl_max,
                federation_refresh_interval: federation_delay,
                external_sequence: sync.map(|sync| sync.acknowledged_sequence),
                certified: certified.as_deref(),
            },
        )
    }
}

/// Returns an agent's progress if it may hold an unexpired SVID. Issuance is not recorded in the state, so every valid
/// agent may. An evicted or expired one may for the maximum SVID lifetime.
fn to_holder(agent: &Agent, now: Moment) -> Option<SvidHolder> {
    let svids_expire = agent.revoked.map_or(agent.expires.then_at_least(SVID_TTL_MAX), |at| at.at_least(SVID_TTL_MAX));
    // All nodes reject a banned agent's SVIDs, and it can no longer acknowledge bundles.
    let may_hold = !agent.banned && !svids_expire.has_passed(now);
    may_hold.then_some(SvidHolder { acknowledged: agent.acknowledged, replaced: agent.tainted_replaced })
}
