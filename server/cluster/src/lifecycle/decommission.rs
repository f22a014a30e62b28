//! Decommissioning: the permanent removal of a node (docs/spec/membership.md).
//!
//! The node stops serving at the leader's request, learns that it was removed, and shuts down. A removed voter keeps
//! running Raft until it is no longer a voter, because committing its removal may need its vote.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kernel::common::node_file::write_removed;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, Phase};
use state::{Command, NodeCommand};
use types::Refusal;

use crate::phase_control::PhaseControl;
use crate::status::build_node_report;

/// Maximum time to wait for in-flight requests to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that stopped serving in order to be removed resumes if it is not removed within this time, for example
/// because the leader failed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops accepting requests, waits for those in flight, and commits the final head of this node's audit log to Raft.
/// Returns the size of the audit log.
///
/// # Errors
/// Fails if the final node report is not committed.
pub async fn retire(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) -> Result<u64, Refusal> {
    let was_draining = node.drain.is_active();
    node.drain.start();
    node.refuses_requests.store(true, Ordering::Relaxed);
    unsealed.raft.set_elections_enabled(false);
    node.in_flight_requests.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, node.in_flight_requests.wait()).await.is_err() {
        tracing::warn!(
            "requests are still in flight while this node retires; their audit records may not be committed"
        );
    }
    node.in_flight_requests.reopen();
    // Return the node lease and stop renewing it, so that revocations do not wait for this node to apply them.
    node.local::<PhaseControl>().retired.store(true, Ordering::Relaxed);
    unsealed.suspend_lease().await;
    let synced = unsealed.sync_audit().await;
    let report = build_node_report(node, unsealed);
    let size = report.audit_size;
    let reported = synced.and(unsealed.propose_own(Command::Node(NodeCommand::Report(report))).await);
    if let Err(refusal) = node.app.flush_activity(unsealed).await {
        tracing::warn!(%refusal, "failed to report this node's final key activity; no key version can be considered idle until a week after the node's removal");
    }
    let node = Arc::clone(node);
    let unsealed = Arc::clone(unsealed);
    Arc::clone(&unsealed).spawn_finite("removal timeout", async move {
        tokio::select! {
            () = unsealed.stop.cancelled() => {}
            () = tokio::time::sleep(REMOVAL_TIMEOUT) => {
                if node.check_not_removed(&unsealed).is_ok() {
                    tracing::warn!("this node's removal did not complete; resuming service");
                    node.local::<PhaseControl>().retired.store(false, Ordering::Relaxed);
                    unsealed.lease.resume();
                    node.refuses_requests.store(false, Ordering::Relaxed);
                    if !was_draining && node.drain.undo().is_ok() {
                        unsealed.raft.set_elections_enabled(true);
                    }
                }
            }
        }
    });
    reported.map(|_| size)
}

/// Shuts down a removed node. The data directory is marked first, so that the node cannot start again.
pub(crate) async fn shut_down(node: &Node) {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    let Phase::Unsealed(unsealed) = node.phase() else { return };
    let id = unsealed.node;
    if let Err(error) = write_removed(&node.data_dir, unsealed.cluster, id) {
        tracing::error!(%error, "failed to mark the data directory as removed");
    }
    node.set_phase(Phase::Removed(id));
    tracing::error!(
        "{id} was removed from the cluster: it no longer serves requests, and its data directory cannot be reused"
    );
    unsealed.close().await;
}
