//! Moves leadership away from a node whose disk is hung, whose clock is wrong or that cannot use the backup
//! destination, if another voter can do better.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kernel::node::Node;
use kernel::node::protection::DestinationStatus;
use kernel::node::unsealed::UnsealedNode;
use proto::member::v1::HelloResponse;
use types::NodeId;

use crate::peers::hello;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the destination must have been failing. By then, the other nodes have noticed if it fails for them too.
const DESTINATION_FAILURE_MIN: Duration = Duration::from_secs(20);
/// Minimum time between two transfers because of the destination. Followers only read it, so their writes may fail too.
const DESTINATION_TRANSFER_INTERVAL: Duration = Duration::from_secs(600);

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut last_transfer: Option<Instant> = None;
    let mut last_working = Instant::now();
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(TICK_INTERVAL)).await.is_some() {
        let DestinationStatus { is_configured, failure } = unsealed.protection.destination_status();
        if failure.is_none() {
            last_working = Instant::now();
        }
        let is_failing = last_working.elapsed() >= DESTINATION_FAILURE_MIN;
        // Only some nodes have the destination in their configuration, and this is not one of them.
        let is_missing = !is_configured && unsealed.state().has_destination();
        if unsealed.hung_disks.check().is_err() {
            transfer(&node, &unsealed, "a disk of this node is hung", |_| true).await;
        } else if unsealed.checked_time().is_err() {
            transfer(&node, &unsealed, "this node's clock differs from most others", |_| true).await;
        } else if is_missing
            || (is_failing && last_transfer.is_none_or(|last| last.elapsed() >= DESTINATION_TRANSFER_INTERVAL))
        {
            let state = unsealed.state();
            let has_working_destination = |peer: &HelloResponse| {
                let placement = state.node(NodeId(peer.node)).and_then(|row| row.placement.as_ref());
                peer.destination_failure.is_none() && placement.is_some_and(|sites| sites.destination_site.is_some())
            };
            if transfer(&node, &unsealed, "this node cannot use the backup destination", has_working_destination).await
            {
                last_transfer = Some(Instant::now());
            }
        }
    }
}

/// Transfers leadership to a ready voter for which `is_better` holds. Returns whether there was one.
async fn transfer(
    node: &Node,
    unsealed: &UnsealedNode,
    cause: &str,
    is_better: impl Fn(&HelloResponse) -> bool,
) -> bool {
    if !unsealed.is_leader() {
        return false;
    }
    let status = unsealed.raft.status();
    let others = status.members.voters.iter().filter(|id| **id != unsealed.node);
    let peers: Vec<_> = join_all(others.map(|id| hello(node, unsealed, *id))).await.into_iter().flatten().collect();
    // Raft's status stops changing while a vote waits for the disk, so ask the peers whether there is a newer leader.
    if peers.iter().any(|peer| peer.term > status.term) {
        return false;
    }
    let better = peers.iter().filter(|peer| peer.ready && is_better(peer));
    let Some(successor) = better.max_by_key(|peer| peer.applied_index).map(|peer| NodeId(peer.node)) else {
        return false;
    };
    tracing::warn!(%successor, "transferring leadership because {cause}");
    // With a hung Raft log, this node does not see the transfer succeed. The next tick retries if it has failed.
    let _ = unsealed.raft.transfer_leader(successor, TRANSFER_TIMEOUT).await;
    true
}
