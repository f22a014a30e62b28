//! Finds the agents that a change concerns, so that a node wakes only their streams.

use std::collections::BTreeSet;

use ca::Parent;
use types::{AgentName, Principal, Role};

use crate::areas::access::mesh::may_read_posture;
use crate::store::State;

/// The agents whose watch streams may have something to send.
#[derive(PartialEq, Eq, Debug)]
pub enum AffectedAgents {
    /// Any agent.
    All,
    /// Only these agents.
    Only(BTreeSet<AgentName>),
}

impl State {
    /// Returns the agents whose credential, entries or trust may have changed since `older`. It leaves out the expiry
    /// of an enrollment, and the changes that [`Self::has_mesh_data_changed`] reports.
    #[must_use]
    pub fn affected_agents(&self, older: &Self) -> AffectedAgents {
        if self.has_shared_data_changed(older) {
            return AffectedAgents::All;
        }
        let changed = self.entry_table().changes_since(older.entry_table());
        let changed = changed.flat_map(|(_, old, new)| old.into_iter().chain(new));
        let mut names = BTreeSet::new();
        for entry in changed.chain(self.entries_expired_since(older.now()).map(|(_, _, entry)| entry)) {
            let Parent::Agent(name) = entry.parent() else { return AffectedAgents::All };
            names.insert(name.clone());
        }
        for (binding, _, _) in self.binding_table().changes_since(older.binding_table()) {
            if let Principal::Agent(name) = &binding.principal {
                names.insert(name.clone());
            } else if binding.role == Role::Deliverer {
                return AffectedAgents::All;
            }
        }
        names.extend(self.agent_table().changes_since(older.agent_table()).map(|(name, _, _)| name.clone()));
        AffectedAgents::Only(names)
    }

    /// Whether data that only mesh streams carry has changed since `older`. A refreshed posture does not count, and
    /// waits for the next heartbeat.
    #[must_use]
    pub fn has_mesh_data_changed(&self, older: &Self) -> bool {
        let sums = |state: &Self| {
            [
                *state.policy_set_table().sum(),
                *state.identity_provider_table().sum(),
                *state.signals_table().sum(),
                *state.scim_user_table().sum(),
                *state.scim_group_table().sum(),
            ]
        };
        let mut postures = self.posture_table().changes_since(older.posture_table());
        sums(self) != sums(older)
            || (postures.any(|(_, old, new)| old.map(|row| &row.posture) != new.map(|row| &row.posture))
                && self.policy_set_table().iter().any(|(_, policies)| may_read_posture(policies)))
    }

    /// Whether data that many agents receive has changed.
    fn has_shared_data_changed(&self, older: &Self) -> bool {
        let sums = |state: &Self| {
            [
                *state.revocation_table().sum(),
                *state.federation_table().sum(),
                *state.response_table().sum(),
                *state.quarantine_table().sum(),
                *state.group_table().sum(),
            ]
        };
        // A namespace's row also changes with each of its role bindings.
        let mut namespaces = self.namespace_table().changes_since(older.namespace_table());
        sums(self) != sums(older)
            || self.time() < older.time()
            || self.bundle_sequence() != older.bundle_sequence()
            || self.path_prefixes() != older.path_prefixes()
            || self.indexes().revoked_agents != older.indexes().revoked_agents
            || namespaces.any(|(name, old, new)| {
                old.zip(new).is_some_and(|(old, new)| {
                    old.settings.selectors != new.settings.selectors || old.lifecycle != new.lifecycle
                }) || self.check_not_closed(name).is_err() != older.check_not_closed(name).is_err()
            })
    }
}
