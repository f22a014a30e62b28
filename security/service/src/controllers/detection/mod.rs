//! Runs the threat detector on the leader, and copies its checkpoints to the other nodes (docs/spec/detection.md §3).
//!
//! `merge` orders the records of all logs, `engine` evaluates them on its own thread, and `alerts` commits the results.
//! `term` drives the three while this node is the leader. Nothing here holds a lock that a request waits for.

mod alerts;
mod checkpoints;
mod configuration;
mod coverage;
mod engine;
mod leaf;
mod merge;
mod term;

use std::sync::Arc;
use std::time::Duration;

use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use tokio::time::sleep;

use crate::EnforcementSource;
use crate::detection::Detection;

/// How long a deposed or stopping leader may take to save its last checkpoint.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before the detector is started again after a failure.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>, enforcement: EnforcementSource) {
    let copy = unsealed.stop.run_until_cancelled(checkpoints::copy_from_leader(&node, &unsealed));
    futures::future::join(copy, detect_while_leader(&node, &unsealed, enforcement)).await;
}

async fn detect_while_leader(node: &Node, unsealed: &UnsealedNode, enforcement: EnforcementSource) {
    while next_leader_tick(unsealed, TICK_INTERVAL).await {
        let result = tokio::select! {
            result = term::run(node, unsealed, enforcement) => result,
            () = wait_until_overdue(unsealed) => Ok(()),
        };
        unsealed.local::<Detection>().clear();
        if let Err(error) = result {
            tracing::warn!(%error, "the detector has stopped; restarting it if this node is still the leader");
            unsealed.stop.run_until_cancelled(sleep(RESTART_DELAY)).await;
        }
    }
}

/// Returns whether the detector should keep running on this node.
fn is_leading(unsealed: &UnsealedNode) -> bool {
    unsealed.is_leader() && !unsealed.stop.is_cancelled()
}

/// Waits until [`SAVE_TIMEOUT`] after this node has stopped leading.
async fn wait_until_overdue(unsealed: &UnsealedNode) {
    while is_leading(unsealed) {
        sleep(TICK_INTERVAL).await;
    }
    sleep(SAVE_TIMEOUT).await;
}
