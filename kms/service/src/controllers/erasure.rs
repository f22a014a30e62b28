//! Erases destroyed key material from this node's disk (docs/spec/destroy.md §2).
//!
//! The node advances its snapshots and log past the destruction, then reports the erasure to the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::node::unsealed::UnsealedNode;
use raft::ChangeError;
use state::{Command, NodeCommand};
use types::Revision;

/// How often to check whether an erasure is due.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying an erasure that failed for lack of disk space.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Timeout for one attempt. Allows for two snapshots of a million keys on a slow disk.
const ERASE_TIMEOUT: Duration = Duration::from_secs(120);
/// After an erasure, the node pauses this many times as long as it took. Tenants can request urgent erasures at any
/// rate, and each pass writes two snapshots.
const REST_FACTOR: u32 = 3;

/// Performs due erasures until the node is sealed or stopped. Failed attempts are retried and keep their progress.
pub(crate) async fn run(unsealed: Arc<UnsealedNode>) {
    let mut delay = TICK_INTERVAL;
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
        delay = TICK_INTERVAL;
        let state = unsealed.state();
        let due = state.erasure_due(unsealed.node, state.now());
        // A removed node cannot report an erasure.
        let Some(Revision(upto)) = due.filter(|_| state.node(unsealed.node).is_some()) else { continue };
        drop(state);
        tokio::select! {
            () = unsealed.stop.cancelled() => return,
            rest = erase(&unsealed, upto) => delay = delay.max(rest),
        }
    }
}

/// Makes one erasure attempt. Returns the minimum delay before the next one.
async fn erase(unsealed: &UnsealedNode, upto: u64) -> Duration {
    let started = Instant::now();
    let erased = match unsealed.raft.erase(upto, ERASE_TIMEOUT).await {
        Ok(erased) => erased,
        Err(error) => {
            tracing::warn!(through_index = upto, %error, "failed to erase destroyed key material from disk; retrying");
            return if matches!(error, ChangeError::DiskFull { .. }) { DISK_FULL_RETRY_DELAY } else { Duration::ZERO };
        }
    };
    let rest = started.elapsed().saturating_mul(REST_FACTOR);
    let command = Command::Node(NodeCommand::ReportErasure { node: unsealed.node, through: Revision(erased) });
    match unsealed.propose_own(command).await {
        Ok(_) => tracing::info!(through_index = erased, "erased destroyed key material from disk"),
        Err(refusal) => {
            tracing::warn!(through_index = erased, %refusal, "failed to report an erasure to the cluster; retrying")
        }
    }
    rest
}
