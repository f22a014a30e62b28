//! Limits the CPU time that calls spend on a namespace's policies.
//!
//! The other rate limits apply after authorization, because who pays depends on its result. This one must apply before
//! it: a tenant writes its own policies, and can make each decision take milliseconds.

use std::time::{Duration, Instant};

use audit::Tenant;
use types::{Action, LimitValues, NamespaceName, Principal, Refusal};

use super::authn::Caller;
use super::target::Target;
use crate::limits::POLICY_CPU_DIVISOR;
use crate::node::Node;
use crate::node::rate_limits::{Call, Cost, Rejection};
use crate::node::unsealed::{StateView, UnsealedNode};

/// The limit's name in metrics and audit records.
const LIMIT: &str = "policy_time";
/// Calls and streams that were already admitted continue until the debt exceeds this.
const ADMITTED_DEBT_MAX: Duration = Duration::from_secs(5);

/// Measures one decision, and charges its time on drop.
pub(super) struct DecisionTimer<'a> {
    unsealed: &'a UnsealedNode,
    account: (NamespaceName, Tenant),
    started: Instant,
}

/// Compiles the policies for `target`, and checks that the call may evaluate them. Authorize it without another await.
///
/// # Errors
/// Fails if the caller's tenant has used its time. The rejection is counted, and must not get an audit record of its own.
pub(super) async fn admit(
    node: &Node,
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &Caller,
    action: Action,
    target: Option<&Target>,
) -> Result<(), Refusal> {
    let namespace = target.and_then(Target::containing_namespace);
    unsealed.policies.compile(state, namespace).await;
    let Some(account) = account(state, caller, namespace) else { return Ok(()) };
    check(unsealed, &account, Duration::ZERO).inspect_err(|refusal| {
        let namespace = match &account.1 {
            Tenant::Namespace(name) => Some(name.clone()),
            Tenant::Principal(_) => None,
        };
        let principal = &caller.principal;
        let source = caller.source;
        let overrides = &LimitValues::new();
        let cost = Cost::default();
        let call = Call { principal, action, source, namespace, overrides, is_denied: false, cost };
        node.rate_limits.rejections.count(&call, &Rejection { limit: LIMIT, refusal: refusal.clone() });
        node.metrics.record_rate_limited(LIMIT);
    })
}

impl<'a> DecisionTimer<'a> {
    /// Starts a decision about a resource in `namespace`. Returns `None` if it is not charged.
    ///
    /// # Errors
    /// Fails if the caller's tenant is far over its limit, as it can be with streams or calls in two namespaces.
    pub(super) fn start(
        unsealed: &'a UnsealedNode,
        state: &StateView,
        caller: &Caller,
        namespace: Option<&NamespaceName>,
    ) -> Result<Option<Self>, Refusal> {
        let Some(account) = account(state, caller, namespace) else { return Ok(None) };
        check(unsealed, &account, ADMITTED_DEBT_MAX)?;
        Ok(Some(Self { unsealed, account, started: Instant::now() }))
    }
}

impl Drop for DecisionTimer<'_> {
    fn drop(&mut self) {
        self.unsealed.policies.time.charge_cpu_time(&self.account, self.started.elapsed(), POLICY_CPU_DIVISOR);
    }
}

/// Returns the namespace and who pays for evaluating its policies. Returns `None` if it has none, for an admin, who
/// must be able to delete them, and for a request that an admin only evaluates.
///
/// The result of the decision is not known yet. So a namespace pays only for its own workloads and for the callers that
/// have a role in it, and no other caller can use up its time.
fn account(state: &StateView, caller: &Caller, namespace: Option<&NamespaceName>) -> Option<(NamespaceName, Tenant)> {
    let namespace =
        namespace.filter(|name| state.policy_set(Some(name)).is_some_and(|set| !set.documents.is_empty()))?;
    let principal = &caller.principal;
    if caller.is_hypothetical || caller.is_admin(state) {
        return None;
    }
    let has_role = !matches!(principal, Principal::Workload(_)) && {
        let groups = state.groups_of(principal, &caller.authentication.external_groups);
        let bindings = state.active_bindings(principal, &groups, state.now());
        bindings.iter().any(|binding| binding.scope.namespace().is_none_or(|name| name == namespace))
    };
    Some((namespace.clone(), caller.tenant(state, has_role.then_some(namespace))))
}

fn check(unsealed: &UnsealedNode, account: &(NamespaceName, Tenant), debt_max: Duration) -> Result<(), Refusal> {
    let debt = unsealed.policies.time.debt(account);
    let (namespace, tenant) = account;
    if debt <= debt_max {
        return Ok(());
    }
    let text = format!(
        "`{tenant}` exceeded `{LIMIT}` for the policies of namespace `{namespace}`: slow down, or narrow the scopes of \
         their conditional statements"
    );
    Err(Refusal::rate_limited(&text, debt))
}
