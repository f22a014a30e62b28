//! Admission: decides who pays for an authenticated call, and applies the rate limits before it is executed.

use audit::{DetailValue, Event, Tenant};
use policy::roles::ANY_AUTHENTICATED;
use types::action::ActionKind;
use types::{Action, LimitValues, NamespaceName, Principal, Refusal, Role};

use super::authn::Caller;
use super::mutation::plan::is_privileged;
use super::target::Target;
use crate::node::Node;
use crate::node::rate_limits::{Call, Cost, Rejection};
use crate::node::unsealed::{StateView, UnsealedNode};

/// Typical size of the field names, numbers, action and source address of an audit record.
pub const RECORD_OVERHEAD_BYTES: usize = 220;

/// Charges a call, and stores in `caller` the accounts that pay for its audit records.
///
/// `authorized` is the call's target, or `None` if the caller may not act on it. The charge and the error of a denied
/// call therefore do not reveal whether its target exists.
///
/// # Errors
/// Fails if a limit is exceeded. The rejection is counted, and must not get an audit record of its own.
pub(super) fn admit(
    node: &Node,
    state: &StateView,
    caller: &mut Caller,
    action: Action,
    authorized: Option<&Target>,
    mut cost: Cost,
) -> Result<(), Refusal> {
    let principal = &caller.principal;
    let no_overrides = LimitValues::new();
    let reject = |rejection: Rejection| {
        node.metrics.record_rate_limited(rejection.limit);
        rejection.refusal
    };
    let target_namespace = authorized.and_then(Target::containing_namespace);
    // An admin is exempt except for data-plane calls, so that no tenant can lock an admin out.
    let is_data_plane = action.kind() == ActionKind::Use && target_namespace.is_some();
    let bindings = || {
        let groups = state.groups_of(principal, &caller.authentication.external_groups);
        state.active_bindings(principal, &groups, state.now())
    };
    let is_person = matches!(principal, Principal::Operator(_) | Principal::User(_));
    if authorized.is_some()
        && !is_data_plane
        && is_person
        && bindings().iter().any(|binding| binding.role == Role::Admin)
    {
        return Ok(());
    }
    // A role at cluster scope also authorizes calls in namespaces that do not exist, which must not each get a budget.
    let existing = target_namespace.filter(|name| state.namespace(name).is_some());
    let namespace = match Tenant::of_call(principal, existing, state.path_prefixes()) {
        None => return Ok(()),
        Some(Tenant::Namespace(namespace)) => Some(namespace),
        Some(Tenant::Principal(_)) => None,
    };
    match authorized {
        None => cost = Cost::default(),
        Some(target) if uses_slow_private_key(state, action, target) => cost.rsa_operations = cost.batch_items.max(1),
        Some(_) => {}
    }
    let is_denied = authorized.is_none() || (ANY_AUTHENTICATED.contains(&action) && bindings().is_empty());
    let row = namespace.as_ref().and_then(|name| state.namespace(name));
    let overrides = row.map_or(&no_overrides, |row| &row.settings.limits);
    let call = Call { principal, action, source: caller.source, namespace, overrides, is_denied, cost };
    caller.admission = node.rate_limits.admit(&call).map_err(reject)?;
    Ok(())
}

/// Charges a namespace for the records of traffic to its services, which the agent `caller` has reported.
///
/// # Errors
/// Fails if the namespace, or the agent's share of it, is over a limit. The records must then not be written.
pub fn admit_traffic<'a>(
    node: &Node,
    state: &StateView,
    caller: &Caller,
    namespace: &NamespaceName,
    events: impl Iterator<Item = &'a Event>,
) -> Result<(), Refusal> {
    let mut caller = caller.clone();
    let target = Target::Namespace(namespace.clone());
    admit(node, state, &mut caller, Action::HttpRequest, Some(&target), Cost::default())?;
    caller.admission.charge_audit_bytes(events.map(record_bytes).sum());
    Ok(())
}

/// Charges the caller for a log entry of `bytes`, which the backup destination must take. Admins and deployers pay
/// nothing. They can change the limits, and their plans and migrations can be large.
///
/// # Errors
/// Returns `RateLimited` if the caller or its namespace has not paid for its earlier entries yet.
pub fn admit_log_entry(
    node: &Node,
    unsealed: &UnsealedNode,
    caller: &Caller,
    bytes: usize,
    is_revocation: bool,
) -> Result<(), Refusal> {
    let state = unsealed.state();
    if !state.has_destination() || is_privileged(&state, caller) {
        return Ok(());
    }
    let cost = unsealed.protection.speed.cost(bytes as u64, unsealed.log_tail.bytes() as u64);
    caller.admission.take_log_bytes(bytes as u64, cost, is_revocation).map_err(|rejection| {
        node.metrics.record_rate_limited(rejection.limit);
        rejection.refusal
    })
}

/// Returns the size of an event's leaf without encoding it. The fields that a caller can enlarge are counted exactly.
pub(super) fn record_bytes(event: &Event) -> u64 {
    let principal = match &event.principal {
        Principal::Workload(id) => id.trust_domain().as_str().len() + id.path().len(),
        Principal::User(user) => user.provider().as_str().len() + user.name().len(),
        _ => 0,
    };
    let credential = event.credential.as_ref().map_or(0, |text| r#","credential":"""#.len() + text.as_str().len());
    let detail = event.detail.iter().map(|(name, value)| {
        let value = match value {
            DetailValue::Text(text) => text.as_str().len(),
            DetailValue::Count(_) => 4,
            DetailValue::Digest(_) | DetailValue::Hmac(_) => 64,
        };
        name.as_str().len() + r#""":{"text":""},"#.len() + value
    });
    (RECORD_OVERHEAD_BYTES + principal + credential + event.resource.as_str().len() + detail.sum::<usize>()) as u64
}

/// Returns whether the call uses an RSA or ML-DSA private key. Both count toward the limit on RSA operations.
fn uses_slow_private_key(state: &StateView, action: Action, target: &Target) -> bool {
    use Action as A;
    let is_decryption = matches!(action, A::Decrypt | A::BatchDecrypt | A::ReEncrypt | A::BatchReEncrypt);
    (is_decryption || matches!(action, A::Sign | A::BatchSign | A::AsymmetricDecrypt | A::BatchAsymmetricDecrypt))
        && target.key().is_ok_and(|(namespace, name)| {
            state.key(&namespace, &name).is_some_and(|key| key.algorithm.is_slow_to_use())
        })
}

#[cfg(test)]
mod tests {
    use audit::{Detail, LogName, Text};
    use types::{NodeId, Time};

    use super::*;

    #[test]
    fn charged_size_is_close_to_the_leaf() {
        let principal = Principal::parse(&format!("spiffe://td/ns/pay/{}", "a".repeat(500))).expect("valid principal");
        let mut event = Event::allowed(Time(1_800_000_000_000), principal, Action::Encrypt);
        event.resource = Text::sanitize(&"r".repeat(200));
        event.credential = Some(Text::sanitize(&"c".repeat(80)));
        event.source = Some(([10, 0, 0, 1], 50_000).into());
        event.detail = Detail::new().count("version", 1).text("audience", &"a".repeat(900));
        let charged = record_bytes(&event);
        let actual = event.into_record(LogName::Node(NodeId(1)), 1_000_000).to_leaf().len() as u64;
        assert!(charged.abs_diff(actual) < 64, "{charged} for {actual}");
    }
}
