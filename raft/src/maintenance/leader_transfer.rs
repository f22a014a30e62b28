//! Transfers leadership away from a leader that is low on disk space.
//!
//! The leader queries the voters and picks the one with the least replication lag that has enough space. If there is
//! none, it remains the leader, because a leaderless cluster could not even report that it is full.

use std::time::Duration;

use futures::future::join_all;
use openraft::Raft;
use proto::raft::v1 as wire;
use types::NodeId;

use crate::apply::Applier;
use crate::machine::Machine;
use crate::peer::{self, ConnectionPool};
use crate::status::Status;
use crate::type_config::TypeConfig;

/// Timeout for a voter to report its disk space.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between transfer attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum replication lag, in entries, of a transfer target.
const LAG_MAX: u64 = 1_000;

/// Transfers leadership to a voter with enough disk space, if there is one. Always sleeps afterward, so that not every
/// disk check queries the voters.
pub(super) async fn transfer_to_voter_with_space<M: Machine>(
    raft: &Raft<TypeConfig, Applier<M>>,
    pool: &ConnectionPool,
    status: &Status,
) {
    let others = status.members.voters.iter().filter(|id| **id != status.node);
    let queries = others.filter_map(|id| {
        let lag = status.lag.get(id).copied().flatten()?;
        let member = status.members.get(*id)?;
        (lag <= LAG_MAX).then_some(async move { has_disk_space(pool, *id, member).await.then_some((lag, *id)) })
    });
    let best = join_all(queries).await.into_iter().flatten().min();
    if let Some((_, target)) = best {
        tracing::warn!(%target, "this node is low on disk space; transferring leadership");
        if let Err(error) = raft.trigger().transfer_leader(target.0).await {
            tracing::warn!(%error, "failed to transfer leadership");
        }
    }
    tokio::time::sleep(RETRY_INTERVAL).await;
}

async fn has_disk_space(pool: &ConnectionPool, id: NodeId, member: &crate::member::Member) -> bool {
    let mut client = pool.client(id, pool.peer_channels(id, member).control);
    let response = client.check_disk_space(peer::peer_request(pool.local_node(), id, wire::CheckDiskSpaceRequest {}));
    matches!(tokio::time::timeout(QUERY_TIMEOUT, response).await, Ok(Ok(reply)) if !reply.get_ref().low)
}
