//! Requests that do not change state: reads of the replicated state, and uses of keys and authorities under the lease.

use std::marker::PhantomData;
use std::sync::Arc;

use audit::{Detail, Tenant};
use futures::future::BoxFuture;
use prost::Message;
use proto::rpc::Unary;
use types::action::ActionKind;
use types::budget::Disclosure;
use types::{Action, Reason, Refusal};

use super::access::Access;
use super::admission::admit;
use super::audit_scope::AuditScope;
use super::authn::{Caller, Credentials, authenticate};
use super::authz::{authorize_fallback, authorize_request};
use super::budget::{self, Reservation};
use super::context::{RequestContext, Response, ResponseFuture};
use super::denied_versions::DeniedVersions;
use super::freshness;
use super::freshness::ReadOptions;
use super::policy_time;
use super::request::ApiRequest;
use super::stream::MessageStream;
use super::target::Target;
use crate::node::Node;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{StateView, UnsealedNode};

/// The inputs available to an authorized query.
#[derive(Debug)]
pub struct QueryContext<'a> {
    /// The node that serves the query.
    pub node: &'a Arc<Node>,
    /// Its keys, replica and audit logs.
    pub unsealed: &'a UnsealedNode,
    /// The state against which the query was authorized.
    pub state: StateView,
    /// The authenticated caller.
    pub caller: &'a Caller,
    /// The resource for which the query was authorized.
    pub target: &'a Target,
    /// Collects the key versions that the query needed but was not allowed to use.
    pub denied_versions: &'a DeniedVersions,
}

impl QueryContext<'_> {
    /// Returns the tenant whose share of the node's resources the query uses.
    pub fn tenant(&self) -> Tenant {
        self.caller.tenant(&self.state, self.target.containing_namespace())
    }
}

/// The consistency level of the state from which a query is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The state includes everything acknowledged before the call. Fails without a quorum.
    Linearizable,
    /// The state is whatever this node has applied. Works without a quorum.
    Local,
}

/// A request that does not change state. `F` is the feature that handles it.
pub trait Query<F, Kind = Unary>: ApiRequest<Kind> + Send + Sized + 'static {
    /// The action that is authorized and written to the audit record.
    const ACTION: Action = Action::of_rpc(Self::PATH);
    /// The consistency level. By default, reads are linearizable and key uses rely on the lease.
    const CONSISTENCY: Consistency = match Self::ACTION.kind() {
        ActionKind::Use => Consistency::Local,
        ActionKind::Read | ActionKind::Mutate => Consistency::Linearizable,
    };
    /// Whether the node must hold a lease. True for queries that use keys or sign.
    const REQUIRES_LEASE: bool = matches!(Self::ACTION.kind(), ActionKind::Use);
    /// Whether [`Query::caller`] reads a credential from the message. A client without any credential must not be able
    /// to cause a linearizable read.
    const HAS_OWN_CREDENTIAL: bool = false;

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

    /// Returns the most items that the query can disclose. Budgets charge that many, less the failures in its
    /// batch summary. It is called only for the actions in `Disclosure::of_action`.
    fn budget_items(&self, _state: &StateView, _target: &Target) -> u64 {
        self.cost().batch_items.max(1)
    }

    /// Returns whether the query refers to something that this node has not applied yet, so that it should wait for a
    /// newer state.
    fn needs_newer_state(&self, _state: &StateView, _target: &Target) -> bool {
        false
    }

    /// Returns the resource that the query acts on. `state` resolves names that appear only inside a ciphertext. The
    /// default is the cluster, on which policies permit an action only if its `on` in `actions.toml` lists `Cluster`.
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    /// Returns everything that the query needs permission for, starting with its action on `target`.
    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target)]
    }

    /// Returns the weaker actions to try on the target, in order, if [`Query::accesses`] are denied. The handler must
    /// then limit its response to what `Authorization::allowed_action` returns.
    fn fallback_actions(&self) -> &'static [Action] {
        &[]
    }

    /// Checks without using a key that the query's options suit it. An evaluation calls this instead of
    /// [`Query::execute`], so both must share the check.
    fn check_options(&self, _key: &kms::Key) -> Result<(), Refusal> {
        Ok(())
    }

    /// Executes the query. Returns the response and additional details for the audit record.
    fn execute(
        self,
        context: &QueryContext<'_>,
    ) -> impl Future<Output = Result<(Self::Output, Detail), Refusal>> + Send;
}

/// Truncates `items` to one more than `max`, so that validation still rejects them. A helper for [`Query::trim`].
pub fn trim<T>(items: &mut Vec<T>, max: usize) {
    items.truncate(max + 1);
    items.shrink_to_fit();
}

/// Runs a query through the request pipeline, for a front end or handler that has the decoded message.
///
/// # Errors
/// Returns the refusal of the stage that failed.
pub async fn serve<F: 'static, Q: Query<F, Output: Message + Default>>(
    node: &Arc<Node>,
    context: RequestContext,
    query: Q,
) -> Result<Response<Q::Output>, Refusal> {
    serve_unary(node, context, AnyQuery::unary(query)).await?.decode()
}

/// A query of any type whose response is encoded as `T`. With it, the pipeline is compiled once for all operations.
pub(super) struct AnyQuery<T> {
    action: Action,
    consistency: Consistency,
    requires_lease: bool,
    has_own_credential: bool,
    request: Box<dyn DynQuery<T>>,
}

impl AnyQuery<Vec<u8>> {
    pub(super) fn unary<F: 'static, Q: Query<F, Output: Message>>(query: Q) -> Self {
        Self::new(query, |response| response.encode_to_vec())
    }
}

impl<T: 'static> AnyQuery<T> {
    pub(super) fn new<F: 'static, K: 'static, Q: Query<F, K>>(mut query: Q, encode: fn(Q::Output) -> T) -> Self {
        query.trim();
        let request = Box::new(TypedQuery::<F, K, Q, T> { query, encode, feature: PhantomData });
        Self {
            action: Q::ACTION,
            consistency: Q::CONSISTENCY,
            requires_lease: Q::REQUIRES_LEASE,
            has_own_credential: Q::HAS_OWN_CREDENTIAL,
            request,
        }
    }
}

/// The methods of [`Query`] in a form that allows trait objects.
trait DynQuery<T>: Send {
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal>;
    fn cost(&self) -> Cost;
    fn budget_items(&self, state: &StateView, target: &Target) -> u64;
    fn needs_newer_state(&self, state: &StateView, target: &Target) -> bool;
    fn target(&self, state: &StateView, caller: &Caller) -> Result<Target, Refusal>;
    fn accesses(&self, state: &StateView, caller: &Caller, target: &Target) -> Vec<Access>;
    fn fallback_actions(&self) -> &'static [Action];
    fn check_options(&self, key: &kms::Key) -> Result<(), Refusal>;
    fn execute<'a>(self: Box<Self>, context: &'a QueryContext<'_>) -> BoxFuture<'a, Result<(T, Detail), Refusal>>;
}

struct TypedQuery<F, K, Q: Query<F, K>, T> {
    query: Q,
    encode: fn(Q::Output) -> T,
    feature: PhantomData<fn(F)>,
}

impl<F: 'static, K: 'static, Q: Query<F, K>, T: 'static> DynQuery<T> for TypedQuery<F, K, Q, T> {
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        self.query.caller(state, credentials)
    }

    fn cost(&self) -> Cost {
        self.query.cost()
    }

    fn budget_items(&self, state: &StateView, target: &Target) -> u64 {
        self.query.budget_items(state, target)
    }

    fn needs_newer_state(&self, state: &StateView, target: &Target) -> bool {
        self.query.needs_newer_state(state, target)
    }

    fn target(&self, state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        self.query.target(state, caller)
    }

    fn accesses(&self, state: &StateView, caller: &Caller, target: &Target) -> Vec<Access> {
        self.query.accesses(state, caller, target)
    }

    fn fallback_actions(&self) -> &'static [Action] {
        self.query.fallback_actions()
    }

    fn check_options(&self, key: &kms::Key) -> Result<(), Refusal> {
        self.query.check_options(key)
    }

    fn execute<'a>(self: Box<Self>, context: &'a QueryContext<'_>) -> BoxFuture<'a, Result<(T, Detail), Refusal>> {
        Box::pin(async move {
            let (response, detail) = self.query.execute(context).await?;
            Ok(((self.encode)(response), detail))
        })
    }
}

/// Runs a query with one response through the request pipeline.
pub(super) fn serve_unary(
    node: &Arc<Node>,
    context: RequestContext,
    query: AnyQuery<Vec<u8>>,
) -> ResponseFuture<'_, Vec<u8>> {
    Box::pin(accept_and_execute(node, context, query))
}

/// Runs a query with a stream of responses through the request pipeline.
pub(super) fn serve_streaming(
    node: &Arc<Node>,
    context: RequestContext,
    query: AnyQuery<MessageStream<Vec<u8>>>,
) -> ResponseFuture<'_, MessageStream<Vec<u8>>> {
    Box::pin(accept_and_execute(node, context, query))
}

async fn accept_and_execute<T>(
    node: &Arc<Node>,
    context: RequestContext,
    query: AnyQuery<T>,
) -> Result<Response<T>, Refusal> {
    let unsealed = node.accept_request(query.action)?;
    if query.requires_lease {
        context.wait.for_lease(&unsealed).await;
    }
    execute_with_options(node, &unsealed, query, &context.credentials, context.read_options).await
}

/// Executes a query on this node. The query may have been forwarded by another node.
pub(super) async fn execute(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: AnyQuery<Vec<u8>>,
    credentials: &Credentials,
    options: Result<ReadOptions, Refusal>,
) -> Result<Vec<u8>, Refusal> {
    execute_with_options(node, unsealed, query, credentials, options).await.map(|response| response.message)
}

/// Predicts the response to a query. See [`Operation::evaluate`](super::operation::Operation::evaluate).
pub(super) async fn evaluate(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    query: AnyQuery<Vec<u8>>,
    mut caller: Caller,
) -> Result<Vec<u8>, Refusal> {
    let state = unsealed.state();
    let denied_versions = &DeniedVersions::default();
    let target = &query.request.target(&state, &caller)?;
    unsealed.policies.compile(&state, target.containing_namespace()).await;
    authorize_query(unsealed, &state, &mut caller, &query, &Ok(target.clone()))?;
    if query.action.kind() == ActionKind::Read {
        let context = QueryContext { node, unsealed, state, caller: &caller, target, denied_versions };
        return query.request.execute(&context).await.map(|(response, _)| response);
    }
    if let Some(key) = target.key().ok().and_then(|(namespace, name)| state.key(&namespace, &name)) {
        key.check_usable()?;
        query.request.check_options(key)?;
    }
    Ok(Vec::new())
}

/// Authenticates, authorizes, charges, executes and audits a query, using a state that satisfies `options`.
async fn execute_with_options<T>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut query: AnyQuery<T>,
    credentials: &Credentials,
    options: Result<ReadOptions, Refusal>,
) -> Result<Response<T>, Refusal> {
    let scope = AuditScope::new(node, query.action);
    let _in_flight = node.in_flight_requests.token();
    let stale = options.as_ref().is_ok_and(|options| options.stale) && query.consistency == Consistency::Linearizable;
    // Check before reading the state. A lease that arrives during a later wait says nothing about that state, which may
    // lack an acknowledged revocation.
    let lease_on_arrival = (query.requires_lease || stale).then(|| unsealed.check_serving());
    let authn_result = read_and_authenticate(node, unsealed, &mut query, credentials, &options).await;
    let (mut caller, mut state, read_result) = authn_result.inspect_err(|refusal| {
        scope.count_authn_failure(credentials, refusal);
        scope.record_metrics(&Err::<(), _>(refusal.clone()));
    })?;
    let mut target = query.request.target(&state, &caller);
    policy_time::admit(node, unsealed, &state, &caller, query.action, target.as_ref().ok())
        .await
        .inspect_err(|refusal| scope.record_metrics(&Err::<(), _>(refusal.clone())))?;
    let mut authorization = authorize_query(unsealed, &state, &mut caller, &query, &target);
    let authorized = target.as_ref().ok().filter(|_| authorization.is_ok());
    admit(node, &state, &mut caller, query.action, authorized, query.request.cost())
        .inspect_err(|refusal| scope.record_metrics(&Err::<(), _>(refusal.clone())))?;
    // Wait only for authorized callers. Otherwise the delay would reveal what exists, and let any caller put load on
    // the leader.
    if authorization.is_ok()
        && target.as_ref().is_ok_and(|target| query.request.needs_newer_state(&state, target))
        && let Ok(newer) = unsealed.fresh_state().await
    {
        state = newer;
        target = query.request.target(&state, &caller);
        authorization = authorize_query(unsealed, &state, &mut caller, &query, &target);
    }
    let mut reservation = None;
    if let (Ok(()), Ok(()), Ok(resolved)) = (&authorization, &read_result, &target)
        && let Some(disclosure) = budget::limited_disclosure(&state, query.action, &caller, resolved)
    {
        let reserved = reserve_budget(node, unsealed, &mut state, &mut caller, &mut target, &mut query, disclosure);
        authorization = Box::pin(reserved).await.map(|reserved| reservation = Some(reserved));
    }
    let read_state = state.clone();
    let result = match (&target, authorization) {
        (Ok(_), _) if read_result.is_err() => Err(read_result.err().unwrap_or_else(crate::node::unsealed::no_leader)),
        (Ok(target), Ok(())) => {
            let context = QueryContext {
                node,
                unsealed,
                state,
                caller: &caller,
                target,
                denied_versions: &scope.denied_versions,
            };
            execute_under_lease(context, query, lease_on_arrival).await
        }
        (Err(refusal), _) => Err(refusal.clone()),
        (Ok(_), Err(refusal)) => Err(refusal),
    };
    if let Some(reservation) = reservation {
        let returned = result.as_ref().map_or(0, |(_, detail)| audit::succeeded_items(detail).unwrap_or(u64::MAX));
        budget::settle(&caller, reservation, returned);
    }
    let result = scope.finish(unsealed, &caller, target.as_ref().ok(), None, result).await?;
    let mut response = Response::new(result);
    freshness::set_index_header(&mut response.headers, &read_state, read_state.index());
    freshness::set_caller_headers(&mut response.headers, &read_state, &caller.principal);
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
async fn read_and_authenticate<T>(
    node: &Node,
    unsealed: &UnsealedNode,
    query: &mut AnyQuery<T>,
    credentials: &Credentials,
    options: &Result<ReadOptions, Refusal>,
) -> Result<(Caller, StateView, Result<(), Refusal>), Refusal> {
    credentials.catch_up_with_bearer(node, unsealed).await;
    let read_result = match (options, query.consistency) {
        _ if credentials.is_empty() && !query.has_own_credential => Ok(unsealed.state()),
        (Err(refusal), _) => Err(refusal.clone()),
        (Ok(options), consistency) => match options.await_min_index(unsealed).await {
            Err(refusal) => Err(refusal),
            Ok(()) if consistency == Consistency::Linearizable && !options.stale => {
                if let Err(refusal) = query.request.caller(&unsealed.state(), credentials)
                    && !node.rate_limits.allow_unknown_caller_read(credentials.source)
                {
                    return Err(refusal);
                }
                unsealed.fresh_state().await
            }
            Ok(()) => Ok(unsealed.state()),
        },
    };
    let state = read_result.as_ref().map_or_else(|_| unsealed.state(), Clone::clone);
    Ok((query.request.caller(&state, credentials)?, state, read_result.map(drop)))
}

fn authorize_query<T>(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    query: &AnyQuery<T>,
    target: &Result<Target, Refusal>,
) -> Result<(), Refusal> {
    let target = target.as_ref().map_err(Clone::clone)?;
    let accesses = query.request.accesses(state, caller, target);
    authorize_request(unsealed, state, caller, query.action, accesses).or_else(|refusal| {
        if refusal.reason == Reason::RateLimited {
            return Err(refusal);
        }
        let mut fallbacks = query.request.fallback_actions().iter().map(|action| Access::new(*action, target));
        if fallbacks.any(|access| authorize_fallback(unsealed, state, caller, access)) { Ok(()) } else { Err(refusal) }
    })
}

/// Reserves an authorized query's items in its budgets. After each wait for the leader, the query is
/// authenticated and authorized again, and continues with the newer state.
async fn reserve_budget<T>(
    node: &Node,
    unsealed: &UnsealedNode,
    state: &mut StateView,
    caller: &mut Caller,
    target: &mut Result<Target, Refusal>,
    query: &mut AnyQuery<T>,
    disclosure: Disclosure,
) -> Result<Reservation, Refusal> {
    loop {
        let resolved = target.as_ref().map_err(Clone::clone)?;
        let items = query.request.budget_items(state, resolved);
        if let Some(reserved) = budget::try_reserve(node, unsealed, state, caller, resolved, disclosure, items).await? {
            return Ok(reserved);
        }
        *state = unsealed.state();
        unsealed.policies.compile(state, resolved.containing_namespace()).await;
        caller.authentication = caller.reauthenticate(state)?.authentication;
        *target = query.request.target(state, caller);
        authorize_query(unsealed, state, caller, query, target)?;
    }
}

/// Executes a query, checking the lease. `lease_on_arrival` is `None` if the query needs no lease.
async fn execute_under_lease<T>(
    context: QueryContext<'_>,
    query: AnyQuery<T>,
    lease_on_arrival: Option<Result<(), Refusal>>,
) -> Result<(T, Detail), Refusal> {
    let Some(lease_on_arrival) = lease_on_arrival else { return query.request.execute(&context).await };
    lease_on_arrival?;
    context.unsealed.check_serving()?;
    let response = query.request.execute(&context).await?;
    // Check again, because the lease may have expired during execution.
    context.unsealed.check_serving()?;
    Ok(response)
}
