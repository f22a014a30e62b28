//! Queries that only some nodes can serve. For example, issuance needs an active authority and a leadership transfer
//! needs the leader.
//!
//! Any node accepts such a query and relays it over the peer port with the caller's credentials. The node that serves
//! it authenticates, authorizes and audits it.

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use prost::Message;
use proto::member::v1::ForwardResponse;
use proto::rpc::ServerStreaming;
use tonic::{Request, Status};
use transport::headers::INDEX_HEADER;
use types::{Action, NodeId, Reason, Refusal};

use super::audit_scope::AuditScope;
use super::authn::{Credentials, authenticate};
use super::context::{RequestContext, Response};
use super::freshness::ReadOptions;
use super::query;
use super::query::{AnyQuery, Consistency, Query};
use super::stream::MessageStream;
use crate::common::grpc_status::refusal;
use crate::common::trace;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Timeout for one node's response.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for a query that usually takes long, and for the start of a stream.
pub const SLOW_RELAY_TIMEOUT: Duration = Duration::from_secs(30);
/// If a node has not responded after its timeout divided by this, the query is also sent to the next node. Without
/// this, clients would time out before the cluster noticed that its leader is hung.
const HEDGE_DIVISOR: u32 = 10;

/// A query that is relayed to a node that can serve it.
pub trait RelayedQuery<F>: Query<F, Output: Message> + Message + Default {
    /// Whether the query has side effects on the node that serves it. Such a query runs to completion even if the
    /// caller disconnects, so that its effects are always audited.
    const HAS_SIDE_EFFECTS: bool;
    /// Timeout for one node's response.
    const TIMEOUT: Duration = RELAY_TIMEOUT;

    /// Returns the nodes that can serve the query, best first. This node serves it locally if it is in the list or the
    /// list is empty.
    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId>;
}

/// Like [`RelayedQuery`], for a query with a stream of responses.
pub trait RelayedStream<F>: Query<F, ServerStreaming> + Message + Default {
    /// Returns the other nodes that can serve the query, best first, or none if this node serves it.
    fn candidate_nodes(unsealed: &UnsealedNode) -> Vec<NodeId>;
}

/// A [`RelayedQuery`] of any type.
pub struct AnyRelayedQuery {
    action: Action,
    has_side_effects: bool,
    requires_lease: bool,
    needs_leader: bool,
    timeout: Duration,
    request: Box<dyn DynRelayedQuery>,
}

impl AnyRelayedQuery {
    pub(crate) fn new<F: 'static, Q: RelayedQuery<F>>(mut query: Q) -> Self {
        query.trim();
        let request = Box::new(Typed(query, PhantomData));
        Self {
            action: Q::ACTION,
            has_side_effects: Q::HAS_SIDE_EFFECTS,
            requires_lease: Q::REQUIRES_LEASE,
            needs_leader: Q::CONSISTENCY == Consistency::Linearizable,
            timeout: Q::TIMEOUT,
            request,
        }
    }
}

trait DynRelayedQuery: Send + Sync {
    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId>;
    fn encode(&self) -> Vec<u8>;
    fn into_query(self: Box<Self>) -> AnyQuery<Vec<u8>>;
}

struct Typed<F, Q>(Q, PhantomData<fn() -> F>);

impl<F: 'static, Q: RelayedQuery<F>> DynRelayedQuery for Typed<F, Q> {
    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        self.0.candidate_nodes(unsealed)
    }

    fn encode(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }

    fn into_query(self: Box<Self>) -> AnyQuery<Vec<u8>> {
        AnyQuery::unary(self.0)
    }
}

/// Runs a relayed query through the request pipeline.
pub async fn serve(
    node: &Arc<Node>,
    context: RequestContext,
    query: AnyRelayedQuery,
) -> Result<Response<Vec<u8>>, Refusal> {
    let unsealed = node.accept_request(query.action)?;
    if query.requires_lease {
        context.wait.for_lease(&unsealed).await;
    }
    let mut candidates = query.request.candidate_nodes(&unsealed);
    if candidates.is_empty()
        && query.needs_leader
        && unsealed.raft.leader().is_none()
        && !context.credentials.is_empty()
    {
        context.wait.for_leader(&unsealed).await;
        candidates = query.request.candidate_nodes(&unsealed);
    }
    if candidates.is_empty() && !query.has_side_effects {
        return query::serve_unary(node, context, query.request.into_query()).await;
    }
    route(node, &unsealed, candidates, query, &context).await.map(Response::new)
}

/// Relays an encoded query with a stream of responses. Returns `None` if this node must execute it.
pub(super) async fn relay_stream(
    node: &Arc<Node>,
    context: &RequestContext,
    action: Action,
    candidate_nodes: fn(&UnsealedNode) -> Vec<NodeId>,
    request: &[u8],
) -> Option<Result<MessageStream<Vec<u8>>, Refusal>> {
    let unsealed = &node.accept_request(action).ok()?;
    let candidates = Some(candidate_nodes(unsealed)).filter(|candidates| !candidates.is_empty())?;
    let min_index = context.read_options.as_ref().ok()?.min_index;
    let credentials = &context.credentials;
    let scope = AuditScope::new(node, action);
    credentials.catch_up_with_bearer(node, unsealed).await;
    authenticate(&unsealed.state(), credentials).ok()?;
    let attempts = candidates.into_iter().map(|peer| async move {
        let mut client = unsealed.peer_stream_client(peer).map_err(Some)?;
        let mut request = Request::new(credentials.forward(action, request.to_vec()));
        if let Some(token) = min_index {
            request.metadata_mut().insert(INDEX_HEADER, token.into());
        }
        let _span = trace::forward(request.metadata_mut());
        let response = tokio::time::timeout(SLOW_RELAY_TIMEOUT, client.forward_stream(request)).await;
        response.map_err(|_| None)?.map_err(|error| refusal(&error))
    });
    let result = first_response(attempts, SLOW_RELAY_TIMEOUT).await?;
    scope.record_metrics(&result);
    let interrupted = || Refusal::new(Reason::NodeNotReady, "the relayed stream was interrupted: call again");
    let to_refusal = move |error: Status| refusal(&error).unwrap_or_else(interrupted);
    // The stream ends with an error when this node stops, so that it does not look complete.
    let stop = unsealed.stop.clone();
    let closing = node.drain.closing.clone();
    let next = move |responses: Option<tonic::Streaming<ForwardResponse>>| {
        let stop = stop.clone();
        let closing = closing.clone();
        async move {
            let mut responses = responses?;
            let message = tokio::select! {
                biased;
                () = stop.cancelled() => Err(interrupted()),
                () = closing.cancelled() => Err(interrupted()),
                message = responses.next() => message?.map(|message| message.response).map_err(to_refusal),
            };
            let rest = message.is_ok().then_some(responses);
            Some((message, rest))
        }
    };
    Some(result.map(|response| futures::stream::unfold(Some(response.into_inner()), next).boxed()))
}

/// Executes a relayed query on this node. The query may have been forwarded by another node.
pub(super) async fn execute(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: AnyRelayedQuery,
    credentials: &Credentials,
    options: Result<ReadOptions, Refusal>,
) -> Result<Vec<u8>, Refusal> {
    let has_side_effects = query.has_side_effects;
    let query = query.request.into_query();
    if !has_side_effects {
        return query::execute(node, unsealed, query, credentials, options).await;
    }
    let unsealed = node.unsealed()?;
    let node = Arc::clone(node);
    let credentials = credentials.clone();
    super::run_to_completion(async move { query::execute(&node, &unsealed, query, &credentials, options).await }).await
}

async fn route(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut candidates: Vec<NodeId>,
    query: AnyRelayedQuery,
    context: &RequestContext,
) -> Result<Vec<u8>, Refusal> {
    let credentials = &context.credentials;
    let scope = AuditScope::new(node, query.action);
    while !candidates.contains(&unsealed.node) {
        credentials.catch_up_with_bearer(node, unsealed).await;
        // Unauthenticated requests are never relayed.
        if authenticate(&unsealed.state(), credentials).is_err() {
            break;
        }
        let Ok(ReadOptions { min_index, .. }) = context.read_options else { break };
        let attempts = candidates.iter().map(|peer| relay_to(unsealed, *peer, &query, credentials, min_index));
        if let Some(result) = first_response(attempts.collect::<Vec<_>>().into_iter(), query.timeout).await {
            scope.record_metrics(&result);
            return result;
        }
        // Try again if an election changes the candidates.
        context.wait.for_leader(unsealed).await;
        let previous = std::mem::replace(&mut candidates, query.request.candidate_nodes(unsealed));
        if candidates == previous {
            break;
        }
    }
    // Honor the index token, but never read a stale state: the query may be one that only the leader can serve.
    let options = context.read_options.clone().map(|options| ReadOptions { stale: false, ..options });
    // If no other node served the query, executing it locally produces the refusal and its audit record.
    execute(node, unsealed, query, credentials, options).await
}

/// Starts `attempts` in order and returns the first definitive result, or `None` if no node could serve the query. Each
/// attempt starts when an earlier one fails or after a part of its `timeout`.
async fn first_response<A>(
    mut attempts: impl Iterator<Item: Future<Output = Result<A, Option<Refusal>>>>,
    timeout: Duration,
) -> Option<Result<A, Refusal>> {
    let mut in_flight = FuturesUnordered::new();
    in_flight.push(attempts.next()?);
    loop {
        tokio::select! {
            Some(outcome) = in_flight.next() => match outcome {
                Ok(response) => return Some(Ok(response)),
                Err(Some(refusal)) if !is_node_specific(refusal.reason) => return Some(Err(refusal)),
                Err(error) => {
                    tracing::debug!(?error, "a node failed to serve a relayed query");
                    in_flight.extend(attempts.next());
                    if in_flight.is_empty() {
                        return None;
                    }
                }
            },
            () = tokio::time::sleep(timeout / HEDGE_DIVISOR) => in_flight.extend(attempts.next()),
        }
    }
}

/// Sends the query to one node. Returns `Err(None)` if there was no usable response.
async fn relay_to(
    unsealed: &UnsealedNode,
    peer: NodeId,
    query: &AnyRelayedQuery,
    credentials: &Credentials,
    min_index: Option<u64>,
) -> Result<Vec<u8>, Option<Refusal>> {
    let mut client = unsealed.peer_client(peer).map_err(Some)?;
    let mut request = Request::new(credentials.forward(query.action, query.request.encode()));
    request.set_timeout(query.timeout);
    if let Some(token) = min_index {
        request.metadata_mut().insert(INDEX_HEADER, token.into());
    }
    let _span = trace::forward(request.metadata_mut());
    let response = tokio::time::timeout(query.timeout, client.forward(request)).await.map_err(|_| None)?;
    Ok(response.map_err(|error| refusal(&error))?.into_inner().response)
}

/// Returns whether a refusal is specific to the node that sent it, so that another node may succeed.
const fn is_node_specific(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NoAuthority
            | Reason::NodeNotReady
            | Reason::Sealed
            | Reason::NotInitialized
            | Reason::NoQuorum
            | Reason::AuditUnavailable
            | Reason::Unimplemented
            | Reason::Draining
            | Reason::Removed
    )
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::{Instant, timeout};

    use super::*;

    /// Simulates nodes, each given as a delay in milliseconds and a result. Returns the final result, the nodes that
    /// were tried, and the elapsed time.
    async fn simulate(
        nodes: &[(u64, Result<u32, Option<Reason>>)],
    ) -> (Option<Result<u32, Reason>>, Vec<usize>, Duration) {
        let order = Mutex::new(Vec::new());
        let started = Instant::now();
        let attempts = nodes.iter().enumerate().map(|(index, (delay_ms, outcome))| {
            let order = &order;
            async move {
                order.lock().push(index);
                let _ = timeout(Duration::from_millis(*delay_ms), std::future::pending::<()>()).await;
                outcome.map_err(|reason| reason.map(|reason| Refusal::new(reason, "no")))
            }
        });
        let result =
            first_response(attempts, RELAY_TIMEOUT).await.map(|result| result.map_err(|refusal| refusal.reason));
        (result, order.into_inner(), started.elapsed())
    }

    /// Regression test: a hung leader used to be awaited until the client gave up (`chaos run --only pause`).
    #[tokio::test(start_paused = true)]
    async fn hung_node_triggers_hedged_request() {
        let (result, order, elapsed) = simulate(&[(3_000, Err(None)), (20, Ok(2)), (20, Ok(3))]).await;
        assert_eq!((result, order), (Some(Ok(2)), vec![0, 1]));
        assert!(elapsed < Duration::from_millis(400), "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn only_node_specific_errors_fail_over() {
        let no_authority = Err(Some(Reason::NoAuthority));
        let (result, order, elapsed) = simulate(&[(1, no_authority), (1, Err(None)), (1, Ok(3))]).await;
        assert_eq!((result, order), (Some(Ok(3)), vec![0, 1, 2]));
        assert!(elapsed < Duration::from_millis(10), "{elapsed:?}");
        let (result, order, _) = simulate(&[(1, Err(Some(Reason::PermissionDenied))), (1, Ok(2))]).await;
        assert_eq!((result, order), (Some(Err(Reason::PermissionDenied)), vec![0]));
        assert_eq!(simulate(&[(1, no_authority), (400, Err(None))]).await.0, None);
        assert_eq!(simulate(&[]).await.0, None);
    }
}
