//! Connects to other nodes, and makes the peer calls that several layers need.

use std::sync::Arc;
use std::time::Duration;

use chancery_client::Address;
use kernel::common::errors::log_internal;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use proto::member::v1::{DecommissionRequest, HelloRequest, HelloResponse};
use raft::Member;
use tonic::transport::Channel;
use tonic::{Request, Response};
use transport::tls;
use transport::tls::{Connector, PinSet, PinnedServerVerifier};
use types::{NodeId, Reason, Refusal, limits};

use crate::status::hello_response;

/// A node that does not respond to `Hello` within this time is reported as unreachable. It allows for a busy node, and
/// for a new connection to a distant site. It must be shorter than a client's attempt of `GetStatus`.
const HELLO_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Leaves time to respond to the change that waits for a hung node.
const SCALED_HELLO_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Creates a lazy connection to a peer port, pinned to the peer's key. Does not require Raft to be running.
pub(crate) fn dial(identity: &tls::Identity, member: &Member) -> Result<Channel, Refusal> {
    let address = Address::parse(&member.address).map_err(log_internal)?;
    let tls = tls::client_config(identity, PinnedServerVerifier::new(PinSet::new([member.spki])));
    let tls = tls.map_err(log_internal)?;
    tls::channel(Connector::new(address, Arc::new(tls))).map_err(log_internal)
}

/// Queries a node's status. Returns `None` if the node does not respond in time.
pub(crate) async fn hello(node: &Node, unsealed: &UnsealedNode, id: NodeId) -> Option<HelloResponse> {
    hello_within(node, unsealed, id, HELLO_TIMEOUT).await
}

/// Like [`hello`], but waits longer if the election timeout is long. Use it if a late response would refuse a change.
pub(crate) async fn hello_with_scaled_timeout(
    node: &Node,
    unsealed: &UnsealedNode,
    id: NodeId,
) -> Option<HelloResponse> {
    let timeout = (node.config.raft.election_timeout * 3 / 2).clamp(HELLO_TIMEOUT, SCALED_HELLO_TIMEOUT_MAX);
    hello_within(node, unsealed, id, timeout).await
}

async fn hello_within(node: &Node, unsealed: &UnsealedNode, id: NodeId, timeout: Duration) -> Option<HelloResponse> {
    if id == unsealed.node {
        return Some(hello_response(node));
    }
    let mut client = unsealed.peer_client(id).ok()?;
    let mut request = Request::new(HelloRequest {});
    request.set_timeout(timeout);
    let response = tokio::time::timeout(timeout, client.hello(request)).await.ok()?;
    response.ok().map(Response::into_inner)
}

/// Tells a node to stop serving and to commit the final head of its audit log. Returns the size of that log.
///
/// # Errors
/// Fails if the node is unreachable or its final report was not accepted.
pub(crate) async fn close_audit_log(unsealed: &UnsealedNode, id: NodeId) -> Result<u64, Refusal> {
    let mut request = Request::new(DecommissionRequest {});
    request.set_timeout(limits::CALL_TIMEOUT.to_std());
    let response = unsealed.peer_client(id)?.decommission(request).await;
    let response = response.map_err(|status| {
        let text = if status.message().is_empty() { "the node does not respond" } else { status.message() };
        Refusal::new(Reason::NoQuorum, text)
    })?;
    Ok(response.into_inner().audit_size)
}
