//! Halts this node if another node's API serves a trust document of a later generation
//! (docs/spec/continuous-backup.md §5).
//!
//! A restored or promoted node has a new key, so it looks like a dead peer on the peer port. Its API still responds.
//! This is evidence only if the backup log cannot show a takeover. Otherwise, it is a copy at a member's address.

use std::sync::Arc;
use std::time::Duration;

use chancery_client::Address;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kernel::common::node_file::Halt;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use types::{Generation, NodeId};

use crate::peers::hello;
use crate::trust_document::fetch_trust_statement;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than [`FETCH_TIMEOUT`], because every start waits this long while a peer is down.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks once, so that a superseded node that is started again serves nothing.
pub(super) async fn check_before_first_lease(node: &Node, unsealed: &UnsealedNode) {
    check(node, unsealed, FIRST_FETCH_TIMEOUT).await;
}

/// Checks periodically until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let checks = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            check(&node, &unsealed, FETCH_TIMEOUT).await;
        }
    };
    unsealed.stop.run_until_cancelled(checks).await;
}

async fn check(node: &Node, unsealed: &UnsealedNode, timeout: Duration) {
    let mut queries: FuturesUnordered<_> = {
        let state = unsealed.state();
        let has_log = state.has_destination() && unsealed.protection.destination_status().failure.is_none();
        let needs_no_log = |id: &NodeId| !has_log || state.holds_protected_entries(*id);
        let peers = state.nodes().map(|(id, _)| id).filter(needs_no_log);
        peers.map(|id| later_generation(node, unsealed, id, timeout)).collect()
    };
    while let Some(result) = queries.next().await {
        if let Some((generation, address)) = result {
            let reason = format!(
                "generation {generation} has superseded this node, and is running at {address}. This node's data is \
                 unchanged. If that was intended, move the data directory aside, and join the host as a new node. If \
                 not, stop that server, delete `halted.json` from this data directory, and start this node again"
            );
            node.halt(Halt { reason, is_shown_by_log: false });
            return;
        }
    }
}

/// Returns the generation that is served at the API address of node `id`, and that address, if it is later than ours.
async fn later_generation(
    node: &Node,
    unsealed: &UnsealedNode,
    id: NodeId,
    timeout: Duration,
) -> Option<(Generation, Address)> {
    if hello(node, unsealed, id).await.is_some() {
        return None;
    }
    let (cluster, address) = {
        let state = unsealed.state();
        (state.cluster()?.clone(), Address::parse(&state.node(id)?.info.api_address).ok()?)
    };
    let statement = fetch_trust_statement(&node.identity, &cluster, vec![address.clone()], timeout).await?;
    let generation = Generation::try_from(statement.generation).ok()?;
    (generation > cluster.generation).then_some((generation, address))
}
