//! Helpers for the tasks that are idle unless this node is the leader. Each tick derives the pending work from the state,
//! so nothing is lost when a leader fails.

use std::time::Duration;

use state::Command;

use crate::node::unsealed::UnsealedNode;

/// Interval between checks for pending work.
pub const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of objects of one kind that are pruned per tick.
pub const PRUNED_PER_TICK: usize = 64;

/// Sleeps for `delay`, then waits until this node is the leader. Returns false if the node is sealed or stopped.
pub async fn next_leader_tick(unsealed: &UnsealedNode, mut delay: Duration) -> bool {
    loop {
        tokio::select! {
            () = unsealed.stop.cancelled() => return false,
            () = tokio::time::sleep(std::mem::replace(&mut delay, TICK_INTERVAL)) => {}
        }
        if unsealed.is_leader() && unsealed.state().is_initialized() {
            return true;
        }
    }
}

/// Proposes the commands that remove expired objects. One that fails is still due at the next tick.
pub async fn prune(unsealed: &UnsealedNode, due: Vec<Command>) {
    for command in due {
        let description = format!("{command:?}");
        match unsealed.propose_as_leader(command).await {
            Ok(_) => tracing::info!(description, "pruned an expired object"),
            Err(refusal) => tracing::debug!(description, %refusal, "failed to prune an expired object"),
        }
    }
}
