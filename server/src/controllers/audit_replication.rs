//! Writes the cluster audit log's leaves from `apply` to disk in order, and fills gaps from peers.
//!
//! A gap appears when this node installs a snapshot, because it never applied the entries that the snapshot covers. The
//! missing leaves are fetched from other nodes and written first. They are not verified here: `audit verify` compares
//! the whole log with the head committed through Raft.

use std::sync::Arc;
use std::time::Duration;

use audit::LogName;
use proto::member::v1::FetchAuditLeavesRequest;
use state::AuditLeaf;
use tokio::sync::{mpsc, watch};
use types::limits;

use crate::audit_store::AuditUnavailable;
use crate::node::unsealed::UnsealedNode;

/// Delay before retrying a failed write or fetch.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Minimum interval between syncs of the cluster audit log.
///
/// No response waits for these syncs, because the Raft log keeps each entry until its leaf is durable. Syncing every
/// leaf would compete with the Raft log for the disk.
const SYNC_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The background task that writes the cluster audit log.
#[derive(Debug)]
pub(crate) struct AuditRecorder {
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
    pub(crate) async fn run(mut self) {
        self.publish_size();
        let mut batch = Vec::new();
        loop {
            let received = tokio::select! {
                () = self.unsealed.stop.cancelled() => return,
                received = self.leaves.recv_many(&mut batch, limits::PAGE_SIZE_MAX) => received,
            };
            let Some(first) = batch.first().map(|leaf| leaf.index).filter(|_| received > 0) else { return };
            if let Err(gap) = self.fill_gap(first).await {
                tracing::warn!(%gap, "no peer could fill a gap in the cluster audit log; retrying");
            }
            let leaves: Vec<_> = batch.drain(..).map(|leaf| leaf.bytes).collect();
            while let Err(error) = self.write(first, leaves.clone()).await {
                tracing::error!(%error, "failed to write the cluster audit log; retrying");
                let delay = tokio::time::sleep(RETRY_DELAY);
                tokio::select! {
                    () = self.unsealed.stop.cancelled() => return,
                    () = delay => {}
                }
            }
            // Skip the delay after a full batch, because more leaves are probably waiting.
            if received < limits::PAGE_SIZE_MAX {
                let _ = tokio::time::timeout(SYNC_INTERVAL_MIN, self.unsealed.stop.cancelled()).await;
            }
        }
    }

    async fn write(&self, first: u64, leaves: Vec<Vec<u8>>) -> Result<(), AuditUnavailable> {
        self.unsealed.audit.append_cluster(first, leaves).await?.recorded().await?;
        self.publish_size();
        Ok(())
    }

    fn size(&self) -> u64 {
        self.unsealed.audit.head(LogName::Cluster).map_or(0, |head| head.size)
    }

    fn publish_size(&self) {
        self.durable_leaves.send_replace(self.size());
    }

    /// Fetches the leaves between the end of the local log and index `first`. Retries until it has them all or the node
    /// stops.
    async fn fill_gap(&self, first: u64) -> Result<(), String> {
        while self.size() < first {
            let local_size = self.size();
            for peer in self.unsealed.raft.membership().all.keys() {
                if let Some(leaves) = self.fetch(*peer, local_size, first - local_size).await
                    && self.write(local_size, leaves).await.is_ok()
                {
                    break;
                }
            }
            if self.size() == local_size {
                let delay = tokio::time::sleep(RETRY_DELAY);
                tokio::select! {
                    () = self.unsealed.stop.cancelled() => return Err(format!("stopped at leaf {local_size} of {first}")),
                    () = delay => {}
                }
            }
        }
        Ok(())
    }

    async fn fetch(&self, peer: types::NodeId, start_index: u64, count: u64) -> Option<Vec<Vec<u8>>> {
        let count_max = u32::try_from(count.min(limits::PAGE_SIZE_MAX as u64)).ok()?;
        let mut request = tonic::Request::new(FetchAuditLeavesRequest { start_index, max_count: count_max });
        request.set_timeout(limits::CALL_TIMEOUT.to_std());
        let response = self.unsealed.peer_client(peer).ok()?.fetch_audit_leaves(request).await.ok()?.into_inner();
        (!response.leaves.is_empty()).then_some(response.leaves)
    }
}
