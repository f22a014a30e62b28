//! Fetches a snapshot from a peer at startup when the local snapshots are corrupt.
//!
//! This is safe because the node's vote and the end of its log are intact, and the missing entries are all committed.
//! Any peer's snapshot can be used if it reaches the start of the local log.

use std::time::Duration;

use proto::raft::v1 as wire;
use tokio::time::Instant;
use tonic::Status;
use types::NodeId;

use super::admission::peer_request;
use super::convert;
use super::pool::ConnectionPool;
use super::snapshot_receiver::{ReceivedSnapshot, SnapshotReceiver};
use crate::config::PEER_CALL_TIMEOUT;
use crate::member::{Member, Members};
use crate::storage::snapshot::{SnapshotFile, SnapshotStore};
use crate::system::blocking;
use crate::type_config::LogId;

/// Delay between rounds of requests to the peers.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Asks each peer in turn for a snapshot that reaches `min_log_id`, retrying until `timeout`. Stores the snapshot and
/// returns it.
pub(crate) async fn fetch_snapshot(
    pool: &ConnectionPool,
    snapshots: &SnapshotStore,
    members: &Members,
    min_log_id: LogId,
    timeout: Duration,
) -> Result<SnapshotFile, String> {
    let others: Vec<_> = members.all.iter().filter(|(id, _)| **id != pool.local_node().node).collect();
    let receiver = SnapshotReceiver::new(snapshots.clone());
    let expires_at = Instant::now() + timeout;
    let mut last_error = "there is no other node to fetch it from".to_owned();
    while !others.is_empty() {
        for (id, member) in &others {
            match tokio::time::timeout_at(expires_at, fetch_from_peer(pool, &receiver, **id, member, min_log_id)).await
            {
                Ok(Ok(file)) => return store_snapshot(snapshots, file).await,
                Ok(Err(status)) => last_error = format!("{id}: {}", status.message()),
                Err(_) => return Err(last_error),
            }
        }
        if tokio::time::timeout_at(expires_at, tokio::time::sleep(RETRY_INTERVAL)).await.is_err() {
            break;
        }
    }
    Err(last_error)
}

async fn fetch_from_peer(
    pool: &ConnectionPool,
    receiver: &SnapshotReceiver,
    id: NodeId,
    member: &Member,
    min_log_id: LogId,
) -> Result<SnapshotFile, Status> {
    let partial = receiver.partial_snapshot().await?;
    let received = partial.map(|(_, summary)| wire::SnapshotProgress {
        ballot: None,
        chunks: summary.chunks,
        checksum: summary.checksum,
    });
    let query = wire::FetchSnapshotRequest {
        min_log_id: Some(convert::to_log_id(&min_log_id)),
        partial_log_id: partial.and_then(|(last, _)| last).as_ref().map(convert::to_log_id),
        progress: received,
    };
    let mut client = pool.client(id, pool.peer_channels(id, member).bulk);
    let request = peer_request(pool.local_node(), id, query);
    let response = tokio::time::timeout(PEER_CALL_TIMEOUT, client.fetch_snapshot(request)).await;
    let mut parts = response.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner();
    tracing::info!(from = %id, "fetching a snapshot from a peer because no local snapshot is usable");
    let ReceivedSnapshot { file, .. } = receiver.receive(&mut parts).await?;
    if file.meta().last_log_id < Some(min_log_id) {
        return Err(Status::failed_precondition("the peer's snapshot does not reach the start of this node's log"));
    }
    Ok(file)
}

/// Verifies and stores a received snapshot, or discards it on failure.
async fn store_snapshot(snapshots: &SnapshotStore, file: SnapshotFile) -> Result<SnapshotFile, String> {
    let snapshots = snapshots.clone();
    let result = blocking(move || snapshots.insert(&file).inspect_err(|_| SnapshotStore::discard(&file))).await;
    result.map_err(|error| error.to_string())
}
