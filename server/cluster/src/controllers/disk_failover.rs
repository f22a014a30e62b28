//! Moves leadership and clients away from a node whose disk is hung, if another voter can do better.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kernel::node::Node;
use kernel::node::disks::Disk;
use kernel::node::unsealed::UnsealedNode;
use proto::member::v1::HelloResponse;
use types::NodeId;

use crate::peers::hello;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(TICK_INTERVAL)).await.is_some() {
        if Disk::ALL.into_iter().any(|disk| unsealed.hung_disks.contains(disk)) {
            reconcile(&node, &unsealed).await;
        } else {
            unsealed.hung_disks.set_journal_writable_elsewhere(false);
        }
    }
}

async fn reconcile(node: &Node, unsealed: &UnsealedNode) {
    let status = unsealed.raft.status();
    let others = status.members.voters.iter().filter(|id| **id != unsealed.node);
    let peers: Vec<_> = join_all(others.map(|id| hello(node, unsealed, *id))).await.into_iter().flatten().collect();
    let writes_journal = |peer: &HelloResponse| {
        peer.ready && peer.journal.as_ref().is_some_and(|journal| journal.enabled && journal.failure_start_ms == 0)
    };
    unsealed.hung_disks.set_journal_writable_elsewhere(peers.iter().any(writes_journal));

    // Raft's status stops changing while a vote waits for the disk, so ask the peers whether there is a newer leader.
    if !unsealed.is_leader() || peers.iter().any(|peer| peer.term > status.term) {
        return;
    }
    let is_only_journal_hung = unsealed.hung_disks.check().is_ok();
    let better = peers.iter().filter(|peer| if is_only_journal_hung { writes_journal(peer) } else { peer.ready });
    let Some(successor) = better.max_by_key(|peer| peer.applied_index).map(|peer| NodeId(peer.node)) else { return };
    tracing::warn!(%successor, "transferring leadership because a disk of this node is hung");
    // With a hung Raft log, this node does not see the transfer succeed. The next tick retries if it has failed.
    let _ = unsealed.raft.transfer_leader(successor, TRANSFER_TIMEOUT).await;
}
