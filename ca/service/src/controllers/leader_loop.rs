//! Runs the leader's pruning and advances the authorities, in order, on one task.

use std::sync::Arc;

use kernel::controllers::leader_tick::{PRUNED_PER_TICK, TICK_INTERVAL, next_leader_tick, prune};
use kernel::node::unsealed::UnsealedNode;
use state::{AgentCommand, Command, EntryCommand, State};

use super::authority;

/// Runs until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        let state = unsealed.state();
        prune(&unsealed, expired(&state)).await;
        authority::advance_authorities(&unsealed, &state).await;
    }
}

/// Returns the commands that remove registration entries that expired a while ago, agents that have been inactive for
/// months, and old certificates. They also revoke the certificates of destroyed namespaces.
fn expired(state: &State) -> Vec<Command> {
    let entries = state.entries_due(state.now()).take(PRUNED_PER_TICK).map(|(namespace, name)| {
        Command::Entry(EntryCommand::Prune { namespace: namespace.clone(), name: name.clone() })
    });
    let agents = state.agents_due(state.now()).take(PRUNED_PER_TICK);
    let agents = agents.map(|(name, _)| Command::Agent(AgentCommand::Prune { name: name.clone() }));
    entries.chain(agents).chain(state.certificate_cleanup_due().map(Command::Certificate)).collect()
}
