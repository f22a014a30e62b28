//! Evaluates an access request. The decision contains the verdict, its reason, and whether the caller may know that the
//! resource exists.

use types::{Binding, NamespaceName, Principal, Reason, Refusal, Role, Scope};

use crate::roles::{self, AGENT, ANY_AUTHENTICATED, JOIN_TOKEN, LOCAL_ADMIN, NODE, SEAL};
use crate::{AccessRequest, Resource};

/// Whether a request is allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The request is allowed.
    Allow,
    /// The request is denied.
    Deny,
}

/// The reason for a verdict, for the audit record and `whoami`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecisionReason {
    /// Allowed by this role in this scope.
    Role(Role, Scope),
    /// Allowed for this kind of principal, regardless of roles.
    PrincipalKind,
    /// Denied because nothing grants the action.
    NoGrant,
    /// Denied because the resource belongs to another agent or node.
    NotOwner,
}

/// The result of authorizing a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// Whether the request is allowed.
    pub verdict: Verdict,
    /// The reason for the verdict.
    pub reason: DecisionReason,
    /// Whether the principal may know that the resource exists.
    pub visible: bool,
    /// The namespace that the decision depends on, if any. The decision is out of date once that namespace changes, or
    /// once principals, nodes or cluster-wide roles change.
    pub namespace: Option<NamespaceName>,
}

/// Authorizes a request. Anything that is not granted is denied.
#[must_use]
pub fn authorize(request: &AccessRequest<'_>) -> Decision {
    let (verdict, reason) = match evaluate(request) {
        Ok(reason) => (Verdict::Allow, reason),
        Err(reason) => (Verdict::Deny, reason),
    };
    let visible = verdict == Verdict::Allow || visible(request);
    Decision { verdict, reason, visible, namespace: request.resource.namespace.cloned() }
}

/// Returns whether the principal may know that the resource exists. If not, "not found" and "permission denied" must be
/// indistinguishable (invariant 10).
///
/// An agent sees its own resources, and a node sees all. An operator or workload sees resources in the scope of any of
/// its roles, so cluster-level resources require a cluster-scoped role.
#[must_use]
pub fn visible(request: &AccessRequest<'_>) -> bool {
    let AccessRequest { principal, resource, .. } = request;
    match principal {
        Principal::Agent(name) => resource.agent == Some(name),
        Principal::Node(_) => true,
        Principal::Operator(_) | Principal::Workload(_) => applicable_bindings(request).next().is_some(),
        Principal::LocalAdmin | Principal::JoinToken | Principal::Unauthenticated | Principal::Seal => false,
    }
}

impl Decision {
    /// Returns whether the request is allowed.
    #[must_use]
    pub const fn is_allowed(&self) -> bool {
        matches!(self.verdict, Verdict::Allow)
    }

    /// Converts a denial into a refusal for the resource of the given kind and name.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the request is denied, or `NotFound` if the caller may not know that the resource
    /// exists.
    pub fn check(&self, kind: &str, name: &impl std::fmt::Display) -> Result<(), Refusal> {
        match self {
            Self { verdict: Verdict::Allow, .. } => Ok(()),
            Self { visible: false, .. } => Err(Refusal::not_found(kind, name)),
            Self { visible: true, .. } => Err(Refusal::new(
                Reason::PermissionDenied,
                format!("permission denied on {kind} `{name}`; ask an admin for a role that allows this action"),
            )),
        }
    }
}

/// Returns `Ok` with the reason to allow the request, or `Err` with the reason to deny it.
fn evaluate(request: &AccessRequest<'_>) -> Result<DecisionReason, DecisionReason> {
    let AccessRequest { principal, action, resource, .. } = request;
    let is_enrolled = !matches!(
        principal,
        Principal::LocalAdmin | Principal::JoinToken | Principal::Unauthenticated | Principal::Seal
    );
    if is_enrolled && ANY_AUTHENTICATED.contains(action) {
        return Ok(DecisionReason::PrincipalKind);
    }
    match principal {
        Principal::Operator(_) | Principal::Workload(_) => applicable_bindings(request)
            .find(|binding| roles::actions(binding.role).contains(action))
            .map(|binding| DecisionReason::Role(binding.role, binding.scope.clone()))
            .ok_or(DecisionReason::NoGrant),
        Principal::Agent(name) => {
            let granted = applicable_bindings(request).find(|binding| roles::actions(binding.role).contains(action));
            let reason = allow_if_owner(AGENT.contains(action) || granted.is_some(), resource.agent == Some(name))?;
            Ok(granted.map_or(reason, |binding| DecisionReason::Role(binding.role, binding.scope.clone())))
        }
        // A node may call `ReportNode` and `UpdateNode` only for itself. Its other actions are not limited to its own
        // resources, because the leader rotates every CA and every key.
        Principal::Node(id) => {
            let own_or_shared =
                resource.node == Some(*id) || !matches!(action, types::Action::ReportNode | types::Action::UpdateNode);
            allow_if_owner(NODE.contains(action), own_or_shared)
        }
        Principal::JoinToken => allow_if_owner(JOIN_TOKEN.contains(action), true),
        Principal::Unauthenticated => Err(DecisionReason::NoGrant),
        Principal::LocalAdmin => allow_if_owner(LOCAL_ADMIN.contains(action), true),
        Principal::Seal => allow_if_owner(SEAL.contains(action), true),
    }
}

fn allow_if_owner(is_permitted: bool, is_owner: bool) -> Result<DecisionReason, DecisionReason> {
    match (is_permitted, is_owner) {
        (true, true) => Ok(DecisionReason::PrincipalKind),
        (true, false) => Err(DecisionReason::NotOwner),
        (false, _) => Err(DecisionReason::NoGrant),
    }
}

/// Returns the principal's valid bindings whose scope covers the resource.
fn applicable_bindings<'a>(request: &AccessRequest<'a>) -> impl Iterator<Item = &'a Binding> {
    let AccessRequest { principal, resource, attributes: facts, .. } = *request;
    let bindings = facts.bindings.iter().copied();
    bindings.filter(move |binding| {
        binding.principal == *principal && is_valid_binding(binding) && covers(&binding.scope, &resource)
    })
}

/// Returns whether a role binding is valid. Admin can be bound only to an operator, at cluster scope. Deliverer can be
/// bound only to an agent, and agents can have no other role. The state machine also rejects bindings that break these
/// rules.
fn is_valid_binding(binding: &Binding) -> bool {
    match binding.role {
        Role::Admin => matches!(binding.principal, Principal::Operator(_)) && binding.scope == Scope::Cluster,
        role => (role == Role::Deliverer) == matches!(binding.principal, Principal::Agent(_)),
    }
}

fn covers(scope: &Scope, resource: &Resource<'_>) -> bool {
    match scope {
        Scope::Cluster => true,
        Scope::Namespace(name) => resource.namespace == Some(name),
    }
}

#[cfg(test)]
mod tests {
    use types::{Action, OperatorName, SpiffeId};

    use super::*;
    use crate::PrincipalAttributes;

    fn operator(name: &str) -> Principal {
        Principal::Operator(OperatorName::parse(name).expect("valid name"))
    }

    fn namespace(name: &str) -> NamespaceName {
        NamespaceName::parse(name).expect("valid name")
    }

    #[track_caller]
    fn check(
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        bindings: &[&Binding],
        reason: Result<DecisionReason, DecisionReason>,
    ) {
        let decision =
            authorize(&AccessRequest { principal, action, resource, attributes: PrincipalAttributes { bindings } });
        let expected = reason.clone().unwrap_or_else(|reason| reason);
        assert_eq!((decision.is_allowed(), decision.reason), (reason.is_ok(), expected));
    }

    #[test]
    fn other_principals_bindings_are_ignored() {
        let binding = Binding { principal: operator("bob"), role: Role::Admin, scope: Scope::Cluster };
        check(
            &operator("bob"),
            Action::Seal,
            Resource::cluster(),
            &[&binding],
            Ok(DecisionReason::Role(Role::Admin, Scope::Cluster)),
        );
        check(&operator("eve"), Action::Seal, Resource::cluster(), &[&binding], Err(DecisionReason::NoGrant));
    }

    #[test]
    fn invalid_admin_binding_grants_nothing() {
        let ns = namespace("pay");
        let workload = Principal::Workload(SpiffeId::parse("spiffe://td/ns/pay/api").expect("valid SPIFFE ID"));
        let narrow =
            Binding { principal: operator("bob"), role: Role::Admin, scope: Scope::Namespace(namespace("pay")) };
        let machine = Binding { principal: workload.clone(), role: Role::Admin, scope: Scope::Cluster };
        check(&operator("bob"), Action::GetKey, Resource::in_namespace(&ns), &[&narrow], Err(DecisionReason::NoGrant));
        check(&workload, Action::GetKey, Resource::in_namespace(&ns), &[&machine], Err(DecisionReason::NoGrant));
    }

    #[test]
    fn invisible_resource_is_reported_as_not_found() {
        let (pay, other) = (namespace("pay"), namespace("other"));
        let bob = operator("bob");
        let binding =
            Binding { principal: bob.clone(), role: Role::KeyEncrypter, scope: Scope::Namespace(pay.clone()) };
        let authorize_in = |ns| {
            let resource = Resource::in_namespace(ns);
            let bindings = &[&binding];
            authorize(&AccessRequest {
                principal: &bob,
                action: Action::Decrypt,
                resource,
                attributes: PrincipalAttributes { bindings },
            })
        };
        let denied = authorize_in(&pay).check("key", &"orders").expect_err("decrypt is not granted");
        assert_eq!(denied.reason, Reason::PermissionDenied);
        assert_eq!(authorize_in(&other).check("key", &"orders"), Err(Refusal::not_found("key", &"orders")));
    }
}
