//! Finds the authority lifecycle steps that are due, and the agents that they are waiting for.

use ca::authority::check_bundle_capacity;
use ca::rotation::{DueAction, RotationContext, SvidHolder, check_activation, check_holder, due_actions, is_awaited};
use ca::{Authority, AuthorityState, Step};
use types::{AgentName, Millis, NodeId, Refusal, SpkiHash, Time};

use crate::limits::{BUNDLE_REFRESH_HINT, SVID_TTL_DEFAULT, SVID_TTL_MAX};
use crate::model::Agent;
use crate::store::State;

impl State {
    /// Returns the authority lifecycle steps that are due, in the order in which to propose them.
    #[must_use]
    pub fn authority_steps_due(&self, now: Time) -> Vec<(SpkiHash, Step)> {
        let steps = self.authorities_due(now).into_iter();
        steps.filter_map(|due| if let DueAction::Step(key, step) = due { Some((key, step)) } else { None }).collect()
    }

    /// Returns the nodes that need to generate a new authority.
    #[must_use]
    pub fn nodes_needing_authority(&self, now: Time) -> Vec<NodeId> {
        let all_due = self.authorities_due(now).into_iter();
        all_due.filter_map(|due| if let DueAction::Generate(node) = due { Some(node) } else { None }).collect()
    }

    /// Checks that an agent has acknowledged every root that it must know before it is issued another SVID.
    ///
    /// # Errors
    /// Returns a refusal that names the bundle to acknowledge.
    pub fn check_agent_bundle(&self, agent: &AgentName, now: Time) -> Result<(), Refusal> {
        let acknowledged = self.agent(agent).map_or(0, |agent| agent.acknowledged);
        check_holder(now, acknowledged, self.authorities(), self.svid_ttl_max(now))
    }

    /// Returns the largest TTL that any unexpired SVID may have.
    #[must_use]
    pub fn svid_ttl_max(&self, now: Time) -> Millis {
        let registered = self.indexes().svid_ttls.get_max().map_or(SVID_TTL_DEFAULT, |(ttl, _)| *ttl);
        let lowered = self.progress().previous_svid_ttl.filter(|(_, until)| now < *until).map(|(ttl, _)| ttl);
        registered.max(lowered.unwrap_or(Millis::ZERO))
    }

    /// Checks that a published authority can be activated.
    ///
    /// # Errors
    /// Returns a refusal that describes what the authority is waiting for.
    pub fn check_activation(&self, authority: &Authority, now: Time) -> Result<(), Refusal> {
        self.with_rotation_inputs(now, |all, inputs| check_activation(now, authority, all, inputs))
    }

    /// Returns the agents that an authority is waiting for ([`ca::rotation::is_awaited`]), ordered by name.
    #[must_use]
    pub fn awaited_agents(&self, authority: &Authority, now: Time) -> Vec<&AgentName> {
        self.with_rotation_inputs(now, |_, inputs| {
            let agents = self.agent_table().iter();
            let awaited = agents.filter(|(_, agent)| is_awaited(&to_holder(agent, now), authority, now, inputs));
            awaited.map(|(name, _)| name).collect()
        })
    }

    fn authorities_due(&self, now: Time) -> Vec<DueAction> {
        let mut due = self.with_rotation_inputs(now, |all, inputs| due_actions(now, all, inputs));
        due.retain(|due| !matches!(due, DueAction::Step(key, Step::Retire) if self.is_kept_for_reset(key)));
        due
    }

    /// Whether a root stays in the bundle because a reset may still undo a clock jump. Removing it would invalidate the
    /// SVIDs from before the jump. Once the jump is accepted, a full bundle or a taint takes precedence.
    fn is_kept_for_reset(&self, key: &SpkiHash) -> bool {
        let is_needed = self.authority(key).zip(self.unconfirmed_clock_jump()).is_some_and(|(authority, jump)| {
            let last_signed = authority.deactivated.unwrap_or(jump.from).min(jump.from);
            authority.state != AuthorityState::Tainted
                && self.earliest_time_for(authority.generated) < last_signed.after(SVID_TTL_MAX)
        });
        self.pending_clock_jump().is_some() || (is_needed && check_bundle_capacity(self.authorities()).is_ok())
    }

    fn with_rotation_inputs<T>(&self, now: Time, f: impl FnOnce(&[Authority], RotationContext<'_>) -> T) -> T {
        let authorities: Vec<_> = self.authorities().cloned().collect();
        let voters = self.voters();
        let svid_holders = self.svid_holders(now);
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
                holders: &svid_holders,
                svid_ttl_max,
                federation_refresh_interval: federation_delay,
                external_sequence: sync.map(|sync| sync.acknowledged_sequence),
                certified: certified.as_deref(),
            },
        )
    }

    /// Returns every agent that may hold an unexpired SVID. Issuance is not recorded in the state, so the list includes
    /// all valid agents. An evicted or expired agent stays in the list for the maximum SVID lifetime.
    fn svid_holders(&self, now: Time) -> Vec<SvidHolder> {
        let svid_holders = self.agent_table().iter().map(|(_, agent)| to_holder(agent, now));
        svid_holders.filter(|candidate| now < candidate.svids_expire).collect()
    }
}

fn to_holder(agent: &Agent, now: Time) -> SvidHolder {
    let live_until = match agent.revoked {
        // All nodes reject a banned agent's SVIDs, and it can no longer acknowledge bundles.
        Some(at) if agent.banned => at,
        Some(at) => at.after(SVID_TTL_MAX),
        None if agent.expires <= now => agent.expires.after(SVID_TTL_MAX),
        None => Time::NEVER,
    };
    SvidHolder { acknowledged: agent.acknowledged, replaced: agent.tainted_replaced, svids_expire: live_until }
}
