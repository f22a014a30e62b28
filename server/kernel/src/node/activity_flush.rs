//! Makes the nodes commit the activity that they have counted in memory.

use std::time::Duration;

use futures::future::join_all;
use proto::member::v1::FlushActivityRequest;

use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Maximum time to wait for a node to report its pending activity.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks every node to report its pending activity, before a decision that depends on current key use. Unreachable nodes
/// are skipped: `apply` knows how recent each node's last report is.
pub async fn flush_all_nodes(node: &Node, unsealed: &UnsealedNode) {
    let others =
        unsealed.state().nodes().map(|(node, _)| node).filter(|node| *node != unsealed.node).collect::<Vec<_>>();
    let others = join_all(others.into_iter().map(async |node| {
        let mut request = tonic::Request::new(FlushActivityRequest {});
        request.set_timeout(FLUSH_TIMEOUT);
        let response = async { unsealed.peer_client(node).ok()?.flush_activity(request).await.ok() };
        if response.await.is_none() {
            tracing::debug!(%node, "peer failed to report its key activity on request");
        }
    }));
    if let (Err(refusal), _) = futures::join!(node.app.flush_activity(unsealed), others) {
        tracing::debug!(%refusal, "failed to report this node's key activity");
    }
}
