//! Requests that do not change state: reads of the replicated state, and uses of keys and authorities under the lease.

use std::sync::Arc;
use std::time::Instant;

use audit::Detail;
use policy::roles::ACME_ACCOUNT;
use types::action::ActionKind;
use types::{Action, Refusal};

use super::access::Access;
use super::admission::admit;
use super::audit_scope::AuditScope;
use super::authn::{Caller, Credentials, authenticate};
use super::authz::{authorize_fallback, authorize_request};
use super::context::{RequestContext, Response};
use super::denied_versions::DeniedVersions;
use super::freshness::{self, ReadOptions};
use super::target::Target;
use crate::node::Node;
use crate::node::lease::ClockReading;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{StateView, UnsealedNode};

/// The inputs available to an authorized query.
#[derive(Debug)]
pub(crate) struct QueryContext<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) unsealed: &'a UnsealedNode,
    pub(crate) state: StateView,
    pub(crate) caller: &'a Caller,
    /// The resource for which the query was authorized.
    pub(crate) target: &'a Target,
    /// Collects the key versions that the query needed but was not allowed to use.
    pub(crate) denied_versions: &'a DeniedVersions,
}

/// The consistency level of the state from which a query is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consistency {
    /// The state includes everything acknowledged before the call. Fails without a quorum.
    Linearizable,
    /// The state is whatever this node has applied. Works without a quorum.
    Local,
}

/// A request that does not change state.
pub(crate) trait Query: Send + Sized + 'static {
    /// The action that is authorized and written to the audit record.
    const ACTION: Action;
    /// The consistency level. By default, reads are linearizable and key uses rely on the lease.
    const CONSISTENCY: Consistency = match Self::ACTION.kind() {
        ActionKind::Use => Consistency::Local,
        ActionKind::Read | ActionKind::Mutate => Consistency::Linearizable,
    };
    /// Whether the node must hold a lease. True for queries that use keys or sign.
    const REQUIRES_LEASE: bool = matches!(Self::ACTION.kind(), ActionKind::Use);
    /// The response message.
    type Output: Send;

    /// Authenticates the caller. The default uses [`authenticate`].
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        authenticate(state, credentials)
    }

    /// Truncates oversized lists before the first await, because many small items take far more memory than their
    /// encoding. The truncated request must still fail validation.
    fn trim(&mut self) {}

    /// Returns the work that the rate limits charge for. RSA operations are added from the target key.
    fn cost(&self) -> Cost {
        Cost::default()
    }

    /// Returns whether the query refers to something that this node has not applied yet, so that it should wait for a
    /// newer state.
    fn needs_newer_state(&self, _state: &StateView) -> bool {
        false
    }

    /// Returns the resource that the query acts on. `state` resolves names that appear only inside a ciphertext.
    fn target(&self, state: &StateView, caller: &Caller) -> Result<Target, Refusal>;

    /// Returns everything that the query needs permission for, starting with its action on `target`.
    fn accesses(&self, _state: &StateView, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target)]
    }

    /// Returns the weaker actions to try on the target, in order, if [`Query::accesses`] are denied. The handler must
    /// then limit its response to what `Authorization::allowed_action` returns.
    fn fallback_actions(&self) -> &'static [Action] {
        &[]
    }

    /// Executes the query. Returns the response and additional details for the audit record.
    fn execute(
        self,
        context: &QueryContext<'_>,
    ) -> impl Future<Output = Result<(Self::Output, Detail), Refusal>> + Send;
}

/// Truncates `items` to one more than `max`, so that validation still rejects them. A helper for [`Query::trim`].
pub(crate) fn trim<T>(items: &mut Vec<T>, max: usize) {
    items.truncate(max + 1);
    items.shrink_to_fit();
}

/// Runs a query through the request pipeline.
pub(crate) async fn serve<Q: Query>(
    node: &Arc<Node>,
    context: RequestContext,
    mut query: Q,
) -> Result<Response<Q::Output>, Refusal> {
    query.trim();
    let unsealed = node.accept_request(Q::ACTION)?;
    execute_with_options(node, &unsealed, query, &context.credentials, context.read_options).await
}

/// Executes a query on this node with the default read options. The query may have been forwarded by another node.
pub(crate) async fn execute<Q: Query>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: Q,
    credentials: &Credentials,
) -> Result<Q::Output, Refusal> {
    execute_with_options(node, unsealed, query, credentials, Ok(ReadOptions::default()))
        .await
        .map(|response| response.message)
}

/// Authenticates, authorizes, executes and audits a query, using a state that satisfies `options`.
async fn execute_with_options<Q: Query>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut query: Q,
    credentials: &Credentials,
    options: Result<ReadOptions, Refusal>,
) -> Result<Response<Q::Output>, Refusal> {
    let scope =
        AuditScope { node, action: Q::ACTION, started: Instant::now(), denied_versions: DeniedVersions::default() };
    let (_in_flight, _signing_request) =
        (node.in_flight_requests.token(), Q::ACTION.is_issuance().then(|| unsealed.audit.track_issuance()));
    let authn_result = read_and_authenticate(node, unsealed, &mut query, credentials, &options).await;
    let stale = options.is_ok_and(|options| options.stale) && Q::CONSISTENCY == Consistency::Linearizable;
    let (mut caller, mut state, read_result) = authn_result.inspect_err(|refusal| {
        scope.count_authn_failure(credentials, refusal);
        scope.record_metrics(&Err::<(), _>(refusal.clone()));
    })?;
    let mut target = query.target(&state, &caller);
    if let Ok(target) = &target {
        unsealed.policies.compile(&state, target.containing_namespace()).await;
    }
    let mut authorization = authorize_query(unsealed, &state, &mut caller, &query, &target);
    let authorized = target.as_ref().ok().filter(|_| authorization.is_ok());
    admit(node, &state, &mut caller, (Q::ACTION, authorized), query.cost())
        .inspect_err(|refusal| scope.record_metrics(&Err::<(), _>(refusal.clone())))?;
    // Wait only for authorized callers. Otherwise the delay would reveal what exists, and let any caller put load on
    // the leader.
    if authorization.is_ok()
        && query.needs_newer_state(&state)
        && let Ok(newer) = unsealed.fresh_state().await
    {
        state = newer;
        target = query.target(&state, &caller);
        authorization = authorize_query(unsealed, &state, &mut caller, &query, &target);
    }
    let read_state = state.clone();
    let result = match (&target, authorization) {
        (Ok(_), _) if read_result.is_err() => Err(read_result.err().unwrap_or_else(crate::node::unsealed::no_leader)),
        (Ok(target), Ok(())) => {
            let requires_lease = Q::REQUIRES_LEASE || stale;
            let context = QueryContext {
                node,
                unsealed,
                state,
                caller: &caller,
                target,
                denied_versions: &scope.denied_versions,
            };
            // Boxed so that the handler's memory is freed before waiting for the audit record, and is still in the CPU
            // cache for the next request.
            Box::pin(execute_under_lease(context, query, requires_lease)).await
        }
        (Err(refusal), _) => Err(refusal.clone()),
        (Ok(_), Err(refusal)) => Err(refusal),
    };
    let result = scope.finish(unsealed, &caller, target.as_ref().ok(), None, result).await?;
    let mut response = Response::new(result);
    freshness::set_index_header(&mut response.headers, &read_state, read_state.index());
    freshness::set_credential_expiry_header(&mut response.headers, &read_state, &caller.principal);
    if stale {
        freshness::set_age_header(&mut response.headers, unsealed);
    }
    Ok(response)
}

/// Reads the state and authenticates the caller. Also returns whether the requested consistency was achieved.
///
/// A client without a credential never causes a call to the leader, and clients with unknown credentials cause only a
/// limited number. Without a quorum, the caller is authenticated against the local state, so that the audit record of
/// the failure can name it. `query` is borrowed mutably only because it may not be `Sync`.
async fn read_and_authenticate<Q: Query>(
    node: &Node,
    unsealed: &UnsealedNode,
    query: &mut Q,
    credentials: &Credentials,
    options: &Result<ReadOptions, Refusal>,
) -> Result<(Caller, StateView, Result<(), Refusal>), Refusal> {
    credentials.catch_up_with_bearer(node, unsealed).await;
    let read_result = match (options, Q::CONSISTENCY) {
        _ if credentials.is_empty() && !ACME_ACCOUNT.contains(&Q::ACTION) => Ok(unsealed.state()),
        (Err(refusal), _) => Err(refusal.clone()),
        (Ok(options), consistency) => match options.await_min_index(unsealed).await {
            Err(refusal) => Err(refusal),
            Ok(()) if consistency == Consistency::Linearizable && !options.stale => {
                if let Err(refusal) = query.caller(&unsealed.state(), credentials)
                    && !node.rate_limits.allow_unknown_caller_read()
                {
                    return Err(refusal);
                }
                unsealed.fresh_state().await
            }
            Ok(()) => Ok(unsealed.state()),
        },
    };
    let state = read_result.as_ref().map_or_else(|_| unsealed.state(), Clone::clone);
    Ok((query.caller(&state, credentials)?, state, read_result.map(drop)))
}

fn authorize_query<Q: Query>(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    query: &Q,
    target: &Result<Target, Refusal>,
) -> Result<(), Refusal> {
    let target = target.as_ref().map_err(Clone::clone)?;
    authorize_request(unsealed, state, caller, Q::ACTION, query.accesses(state, target)).or_else(|refusal| {
        let mut fallbacks = query.fallback_actions().iter().map(|action| Access::new(*action, target));
        if fallbacks.any(|access| authorize_fallback(unsealed, state, caller, access)) { Ok(()) } else { Err(refusal) }
    })
}

/// Executes a query, checking the lease if required.
async fn execute_under_lease<Q: Query>(
    context: QueryContext<'_>,
    query: Q,
    requires_lease: bool,
) -> Result<(Q::Output, Detail), Refusal> {
    if !requires_lease {
        return query.execute(&context).await;
    }
    context.unsealed.lease.check(ClockReading::now())?;
    let response = query.execute(&context).await?;
    // Check again, because the lease may have expired during execution.
    context.unsealed.lease.check(ClockReading::now())?;
    Ok(response)
}
