//! Halts this node if another node's API serves a trust document of a later generation
//! (docs/spec/continuous-backup.md §5).
//!
//! A restored or promoted node has a new key, so it looks like a dead peer on the peer port. Its API still responds.

use std::sync::Arc;
use std::time::Duration;

use chancery_client::Address;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kernel::node::Node;
use kernel::node::protection::superseded_message;
use kernel::node::unsealed::UnsealedNode;
use types::{Generation, NodeId};

use crate::peers::{fetch_trust_statement, hello};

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
    let mut queries: FuturesUnordered<_> =
        unsealed.state().nodes().map(|(id, _)| later_generation(node, unsealed, id, timeout)).collect();
    while let Some(result) = queries.next().await {
        if let Some(generation) = result {
            node.halt(&superseded_message(generation));
            return;
        }
    }
}

/// Returns the generation that is served at the API address of node `id`, if it is later than ours.
async fn later_generation(node: &Node, unsealed: &UnsealedNode, id: NodeId, timeout: Duration) -> Option<Generation> {
    if hello(node, unsealed, id).await.is_some() {
        return None;
    }
    let (cluster, address) = {
        let state = unsealed.state();
        (state.cluster()?.clone(), Address::parse(&state.node(id)?.info.api_address).ok()?)
    };
    let statement = fetch_trust_statement(node, &cluster, vec![address], timeout).await?;
    Generation::try_from(statement.generation).ok().filter(|generation| *generation > cluster.generation)
}
