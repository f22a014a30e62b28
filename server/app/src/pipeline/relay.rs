//! Queries that only some nodes can serve. For example, issuance needs an active authority and a leadership transfer
//! needs the leader.
//!
//! Any node accepts such a query and relays it over the peer port with the caller's credentials. The node that serves
//! it authenticates, authorizes and audits it.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt as _};
use tonic::Request;
use types::{NodeId, Reason, Refusal};

use super::audit_scope::AuditScope;
use super::authn::{Credentials, authenticate};
use super::context::{RequestContext, Response};
use super::denied_versions::DeniedVersions;
use super::query::{self, Query};
use crate::common::grpc_status::refusal;
use crate::common::trace;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Timeout for one node's response.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// If a node has not responded after this delay, the query is also sent to the next node. Without this, clients would
/// time out before the cluster noticed that its leader is hung.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// A query that is relayed to a node that can serve it.
pub(crate) trait RelayedQuery:
    Query<Output: prost::Message + Default + 'static> + prost::Message + Default + Clone + 'static
{
    /// Whether the query has side effects on the node that serves it. Such a query runs to completion even if the
    /// caller disconnects, so that its effects are always audited.
    const HAS_SIDE_EFFECTS: bool;

    /// Returns the nodes that can serve the query, best first. This node serves it locally if it is in the list or the
    /// list is empty.
    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId>;
}

/// Runs a relayed query through the request pipeline.
pub(crate) async fn serve<Q: RelayedQuery>(
    node: &Arc<Node>,
    context: RequestContext,
    mut query: Q,
) -> Result<Response<Q::Output>, Refusal> {
    query.trim();
    let unsealed = node.accept_request(Q::ACTION)?;
    route(node, &unsealed, query, &context.credentials).await.map(Response::new)
}

/// Executes a relayed query on this node. The query may have been forwarded by another node.
pub(crate) async fn execute<Q: RelayedQuery>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: Q,
    credentials: &Credentials,
) -> Result<Q::Output, Refusal> {
    if !Q::HAS_SIDE_EFFECTS {
        return query::execute(node, unsealed, query, credentials).await;
    }
    let (node, unsealed, credentials) = (Arc::clone(node), node.unsealed()?, credentials.clone());
    super::run_to_completion(async move { query::execute(&node, &unsealed, query, &credentials).await }).await
}

async fn route<Q: RelayedQuery>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: Q,
    credentials: &Credentials,
) -> Result<Q::Output, Refusal> {
    let candidates = query.candidate_nodes(unsealed);
    if candidates.contains(&unsealed.node) {
        return execute(node, unsealed, query, credentials).await;
    }
    let scope =
        AuditScope { node, action: Q::ACTION, started: Instant::now(), denied_versions: DeniedVersions::default() };
    credentials.catch_up_with_bearer(node, unsealed).await;
    // Unauthenticated requests are never relayed.
    if authenticate(&unsealed.state(), credentials).is_ok()
        && let Some(result) =
            first_response(candidates.into_iter().map(|peer| relay_to(unsealed, peer, &query, credentials))).await
    {
        scope.record_metrics(&result);
        return result;
    }
    // No other node served the query. Execute it locally, which produces the refusal and its audit record.
    execute(node, unsealed, query, credentials).await
}

/// Starts `attempts` in order and returns the first definitive result, or `None` if no node could serve the query. Each
/// attempt starts when an earlier one fails or after [`HEDGE_DELAY`].
async fn first_response<A>(
    mut attempts: impl Iterator<Item: Future<Output = Result<A, Option<Refusal>>>>,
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
            () = tokio::time::sleep(HEDGE_DELAY) => in_flight.extend(attempts.next()),
        }
    }
}

/// Sends the query to one node. Returns `Err(None)` if there was no usable response.
async fn relay_to<Q: RelayedQuery>(
    unsealed: &UnsealedNode,
    peer: NodeId,
    query: &Q,
    credentials: &Credentials,
) -> Result<Q::Output, Option<Refusal>> {
    let mut client = unsealed.peer_client(peer).map_err(Some)?;
    let mut request = Request::new(credentials.forward(Q::ACTION, query.encode_to_vec()));
    request.set_timeout(RELAY_TIMEOUT);
    let _span = trace::forward(request.metadata_mut());
    let response = tokio::time::timeout(RELAY_TIMEOUT, client.forward(request)).await.map_err(|_| None)?;
    let response = response.map_err(|error| refusal(&error))?.into_inner();
    <Q::Output as prost::Message>::decode(response.response.as_slice()).map_err(|_| None)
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
        let (order, started) = (Mutex::new(Vec::new()), Instant::now());
        let attempts = nodes.iter().enumerate().map(|(index, (delay_ms, outcome))| {
            let order = &order;
            async move {
                order.lock().push(index);
                let _ = timeout(Duration::from_millis(*delay_ms), std::future::pending::<()>()).await;
                outcome.map_err(|reason| reason.map(|reason| Refusal::new(reason, "no")))
            }
        });
        let result = first_response(attempts).await.map(|result| result.map_err(|refusal| refusal.reason));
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
