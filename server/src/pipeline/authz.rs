//! Authorization: builds a policy request from the applied state, and turns a denial into a refusal.

use policy::roles::{ANY_AUTHENTICATED, SUSPENDED_APPROVER};
use policy::{AccessRequest, PrincipalAttributes, Resource};
use types::{Action, Binding, NamespaceName, Principal, Reason, Refusal, Scope};

use super::authn::Caller;
use super::target::Target;
use crate::node::unsealed::{StateView, effective_time};

/// Checks that `principal` may perform `action` on `target`.
///
/// # Errors
/// Returns `PERMISSION_DENIED`, or `NOT_FOUND` if the caller may not learn whether the target exists.
pub(crate) fn authorize(
    state: &StateView,
    principal: &Principal,
    action: Action,
    target: &Target,
) -> Result<(), Refusal> {
    check_not_suspended(state, principal, action)?;
    let bindings: Vec<&Binding> = state.bindings_of(principal).collect();
    let resource = match target {
        Target::Cluster => Resource::cluster(),
        Target::Namespace(ns) | Target::Key(ns, _) | Target::Alias(ns, _) | Target::Aliased(ns, ..) => {
            Resource::in_namespace(ns)
        }
        Target::Entry(ns, name) => match (principal, state.entry(ns, name)) {
            (Principal::Agent(agent), Some(entry)) if state.is_parent(agent, ns, entry) => Resource::entry(ns, agent),
            _ => Resource::in_namespace(ns),
        },
        Target::Agent(name) => Resource::agent(name),
        Target::Operator(_) => Resource::cluster(),
    };
    let policy_request =
        AccessRequest { principal, action, resource, attributes: PrincipalAttributes { bindings: &bindings } };
    let decision = policy::authorize(&policy_request);
    if decision.is_allowed() {
        return Ok(());
    }
    if *target == Target::Cluster {
        if let Some(namespace) = readable_audit_namespace(&bindings, action) {
            let text = format!(
                "your role covers only the audit records of a namespace: pass `--namespace {namespace}` \
                 (CHANCERY_NAMESPACE is not enough), or set `namespace` in the request"
            );
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        // Every authenticated caller knows that the cluster exists, so "not found" would hide nothing.
        let text = "permission denied: ask an admin for a role that allows this operation";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    if let Some(scope) = scope_to_report(action, target) {
        let text = format!(
            "you have no role that allows {} in {scope}: `chancery whoami` lists your roles, and an admin grants one with \
             `chancery role grant`",
            action.as_str()
        );
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    let (kind, name) = describe_target(target);
    decision.check(kind, &name)
}

/// Authenticates and authorizes the caller of a stream again. Called before each update is sent.
///
/// # Errors
/// Returns [`Reason::CredentialRejected`] if the credential is no longer valid. Otherwise fails like [`authorize`].
pub(crate) fn reauthorize(state: &StateView, caller: &Caller, action: Action, target: &Target) -> Result<(), Refusal> {
    authorize(state, &caller.reauthenticate(state)?.principal, action, target)
}

fn check_not_suspended(state: &StateView, principal: &Principal, action: Action) -> Result<(), Refusal> {
    // Check against cluster time first, so that most calls do not read the clock.
    let until = state.suspension_end(principal, state.time()).filter(|until| effective_time(state) < *until);
    let Some(until) = until else { return Ok(()) };
    if ANY_AUTHENTICATED.contains(&action) || (state.approval_rules().is_some() && SUSPENDED_APPROVER.contains(&action))
    {
        return Ok(());
    }
    let text = format!("`{principal}` is suspended until {until}: another admin can run `chancery operator resume`");
    Err(Refusal::new(Reason::PermissionDenied, text))
}

/// Returns a namespace in which `bindings` allow `action`, if that is an audit search or tail.
fn readable_audit_namespace<'a>(bindings: &[&'a Binding], action: Action) -> Option<&'a NamespaceName> {
    if !matches!(action, Action::SearchRecords | Action::TailRecords) {
        return None;
    }
    bindings.iter().copied().find_map(|binding| match &binding.scope {
        Scope::Namespace(name) if policy::roles::actions(binding.role).contains(&action) => Some(name),
        _ => None,
    })
}

/// Returns the scope to name in the error when a create or list call is denied. For these calls, "not found" would be
/// misleading.
///
/// Such a denial depends only on the caller's roles, so it does not reveal whether the object or namespace exists.
fn scope_to_report(action: Action, target: &Target) -> Option<String> {
    use Action as A;
    match action {
        A::CreateNamespace | A::EnrollOperator => Some("the cluster".to_owned()),
        A::CreateKey
        | A::ImportKey
        | A::CreateAlias
        | A::CreateEntry
        | A::BatchWriteEntries
        | A::IssueCertificate
        | A::ListKeys
        | A::ListAliases
        | A::ListEntries
        | A::WatchEntries
        | A::SearchRecords
        | A::TailRecords
        | A::ListRevocations => target.namespace().ok().map(|namespace| format!("namespace `{namespace}`")),
        _ => None,
    }
}

/// Returns the kind and name by which a refusal refers to `target`.
fn describe_target(target: &Target) -> (&'static str, String) {
    match target {
        Target::Cluster => ("the", "cluster".to_owned()),
        Target::Namespace(ns) => ("namespace", ns.to_string()),
        Target::Key(_, key) => ("key", key.to_string()),
        Target::Entry(_, entry) => ("entry", entry.to_string()),
        Target::Agent(agent) => ("agent", agent.to_string()),
        Target::Operator(operator) => ("operator", operator.to_string()),
        Target::Alias(_, alias) => ("alias", alias.to_string()),
        // Use the same wording as for a key, so that the refusal does not reveal the alias's target.
        Target::Aliased(_, alias, _) => ("key", alias.to_string()),
    }
}
