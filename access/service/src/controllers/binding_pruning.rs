//! Removes expired role bindings. Runs on the leader.

use std::sync::Arc;

use kernel::controllers::leader_tick::{PRUNED_PER_TICK, TICK_INTERVAL, next_leader_tick, prune};
use kernel::node::unsealed::UnsealedNode;
use state::{Command, RoleCommand};

/// Runs until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        let state = unsealed.state();
        let expired = state.bindings_due().take(PRUNED_PER_TICK);
        let commands = expired.map(|binding| Command::Role(RoleCommand::Prune(binding.clone()))).collect();
        prune(&unsealed, commands).await;
    }
}
