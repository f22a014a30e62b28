//! Writes the cluster audit log's leaves from `apply` to disk in order, and fills gaps from peers.
//!
//! A gap appears when this node installs a snapshot, because it never applied the entries that the snapshot covers. The
//! missing leaves are fetched from other nodes and written first.

use std::sync::Arc;
use std::time::Duration;

use audit::LogName;
use audit_store::AuditUnavailable;
use state::AuditLeaf;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::limits;
use crate::node::audit_logs;
use crate::node::unsealed::UnsealedNode;

/// Delay before retrying a failed write or fetch, and between checks for a gap while no leaves arrive.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Minimum interval between syncs of the cluster audit log.
///
/// No response waits for these syncs, because the Raft log keeps each entry until its leaf is durable. Syncing every
/// leaf would compete with the Raft log for the disk.
const SYNC_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The background task that writes the cluster audit log.
#[derive(Debug)]
pub struct AuditRecorder {
    /// Provides the audit store, and the peers from which missing leaves are fetched.
    pub unsealed: Arc<UnsealedNode>,
    /// Leaves in apply order.
    pub leaves: mpsc::UnboundedReceiver<AuditLeaf>,
    /// Publishes the number of durable leaves.
    pub durable_leaves: watch::Sender<u64>,
}

impl AuditRecorder {
    /// Runs until the node is sealed or stopped.
    ///
    /// Failed writes are retried, since a full disk may be cleared. No leaves are lost, because Raft takes no snapshot
    /// until they are durable and can recreate them by replay.
    pub async fn run(mut self) {
        let stop = self.unsealed.stop.clone();
        stop.run_until_cancelled(self.record_all()).await;
    }

    async fn record_all(&mut self) {
        let mut batch = Vec::new();
        loop {
            self.durable_leaves.send_replace(self.size());
            let applied = self.unsealed.state().cluster_audit_head().size;
            let received = match timeout(RETRY_DELAY, self.leaves.recv_many(&mut batch, limits::PAGE_SIZE_MAX)).await {
                Ok(0) => return,
                Ok(received) => received,
                // All leaves below `applied` would have arrived by now, so the missing ones were in a snapshot.
                Err(_) => {
                    self.fill_gap(applied).await;
                    continue;
                }
            };
            for run in batch.chunk_by(|leaf, next| leaf.index + 1 == next.index) {
                while let Err(error) = self.write(run).await {
                    tracing::error!(%error, "failed to write the cluster audit log; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
            batch.clear();
            self.durable_leaves.send_replace(self.size());
            // Skip the delay after a full batch, because more leaves are probably waiting.
            if received < limits::PAGE_SIZE_MAX {
                sleep(SYNC_INTERVAL_MIN).await;
            }
        }
    }

    /// Writes consecutive leaves, after fetching any that are missing before them.
    async fn write(&self, run: &[AuditLeaf]) -> Result<(), AuditUnavailable> {
        let first = run.first().map_or(0, |leaf| leaf.index);
        self.fill_gap(first).await;
        let leaves = run.iter().map(|leaf| leaf.bytes.clone()).collect();
        self.unsealed.audit.append_cluster(first, leaves).await?.recorded().await.map(drop)
    }

    fn size(&self) -> u64 {
        self.unsealed.audit.head(LogName::Cluster).map_or(0, |head| head.size)
    }

    /// Fetches leaves from peers until the local log has at least `size`.
    async fn fill_gap(&self, size: u64) {
        while self.size() < size {
            let head = self.unsealed.state().cluster_audit_head();
            if audit_logs::copy_log(&self.unsealed, &head).await.size < size {
                sleep(RETRY_DELAY).await;
            }
        }
        // `copy_log` may have stopped short of the committed head, but `apply` supplies the remaining leaves.
        audit_logs::mark_caught_up(&self.unsealed, LogName::Cluster);
    }
}
