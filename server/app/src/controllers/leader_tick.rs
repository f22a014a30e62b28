//! The timer of the tasks that are idle unless this node is the leader.

use std::time::Duration;

use crate::node::unsealed::UnsealedNode;

/// Interval between checks for pending work.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Sleeps for `delay`, then waits until this node is the leader. Returns false if the node is sealed or stopped.
pub(super) async fn next_leader_tick(unsealed: &UnsealedNode, mut delay: Duration) -> bool {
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
