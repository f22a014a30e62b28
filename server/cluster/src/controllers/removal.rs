//! Detects that this node was removed from the cluster, and shuts it down (docs/spec/membership.md).

use std::sync::Arc;
use std::time::Duration;

use chancery_client::Address;
use kernel::common::clock::ClockReading;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use raft::Members;
use tokio::sync::watch;

use crate::lifecycle::decommission;
use crate::trust_document::fetch_trust_statement;

/// How long a node goes without a lease before it checks whether it was removed, and the interval between such checks.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for asking the other nodes whether this node is still in the cluster.
const REMOVAL_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The step of the node loop that checks for removal.
#[derive(Default)]
pub(super) struct RemovalCheck {
    /// When the node last checked whether it was removed, or last held a valid lease.
    last_removal_check: Option<ClockReading>,
}

impl RemovalCheck {
    /// Handles the removal of this node. Returns whether it has been removed.
    ///
    /// A node stops serving once it applies its own removal, and shuts down when Raft no longer needs its vote. A node
    /// that missed its removal finds out by asking the other nodes after it has been without a lease for a while.
    pub(super) async fn reconcile(
        &mut self,
        node: &Arc<Node>,
        unsealed: &UnsealedNode,
        members: &watch::Receiver<Members>,
    ) -> bool {
        let now = ClockReading::now();
        let removed = node.check_not_removed(unsealed).is_err();
        if removed {
            unsealed.lease.relinquish();
        }
        if !removed && unsealed.lease.is_held(now) {
            self.last_removal_check = Some(now);
            return false;
        }
        let is_voter = members.borrow().is_voter(unsealed.node);
        let interval = if removed { REMOVAL_CHECK_INTERVAL / 5 } else { REMOVAL_CHECK_INTERVAL };
        let last_check = *self.last_removal_check.get_or_insert(now);
        let should_check = now.boot.saturating_sub(last_check.boot) >= interval;
        if should_check {
            self.last_removal_check = Some(now);
        }
        if (removed && !is_voter) || (should_check && is_removed_per_peers(node, unsealed).await) {
            // Use a new task, because decommissioning waits for the current task to end.
            let task_node = Arc::clone(node);
            node.spawn_finite("decommission", async move { decommission::shut_down(&task_node).await });
            return true;
        }
        removed
    }
}

/// Detects a removal that happened while this node was offline. Returns true if the trust document, signed by the
/// cluster key, no longer lists this node and no peer accepts its connections.
async fn is_removed_per_peers(node: &Node, unsealed: &UnsealedNode) -> bool {
    let state = unsealed.state();
    let Some(row) = state.cluster() else { return false };
    let others = state.nodes().filter(|(id, _)| *id != unsealed.node);
    let endpoints: Vec<Address> =
        others.filter_map(|(_, other)| Address::parse(&other.info.api_address).ok()).collect();
    let Some(statement) = fetch_trust_statement(&node.identity, row, endpoints, REMOVAL_CHECK_TIMEOUT).await else {
        return false;
    };
    // A later generation does not list this node either, but `supersession` handles that.
    let is_current = statement.generation == row.generation.get() && statement.sequence >= state.trust_sequence();
    let own_spki = node.identity.spki();
    let is_listed = statement.nodes.iter().any(|trusted| trusted.spki == own_spki);
    is_current && !is_listed && !is_accepted_by_any_peer(unsealed).await
}

/// Returns whether any peer responds to this node on the peer port.
async fn is_accepted_by_any_peer(unsealed: &UnsealedNode) -> bool {
    for id in unsealed.raft.membership().all.keys().copied().filter(|id| *id != unsealed.node) {
        let Ok(mut client) = unsealed.peer_client(id) else { continue };
        let mut request = tonic::Request::new(proto::member::v1::HelloRequest {});
        request.set_timeout(Duration::from_millis(500));
        if client.hello(request).await.is_ok() {
            return true;
        }
    }
    false
}
