//! The error for a denied request. It gives the reason only to a caller that may know that the target exists
//! (invariant 10).

use policy::roles::ADMIN_SEPARATION;
use policy::{Decision, Request, Settings};
use state::State;
use types::{Action, Binding, FrontEnd, NamespaceName, Principal, Reason, Refusal, ResourceKind, Scope};

use super::authz::moment_at;
use super::target::Target;

const ADVICE: &str = "`chancery auth whoami` lists your roles, and an admin grants one with `chancery role grant`";

/// Returns the denial of the compatible APIs. They choose the action and target by what exists, so it names neither.
#[must_use]
pub fn without_target() -> Refusal {
    let text =
        "permission denied: no role or policy allows this call; an admin grants a role with `chancery role grant`";
    Refusal::new(Reason::PermissionDenied, text)
}

/// Returns the error for `request`, which `decision` denied. `knows_target` is true for an agent that acts on itself
/// or on an entry that it delivers, and for a caller that was allowed another of the request's actions on `target`.
pub(crate) fn refusal(
    state: &State,
    request: &Request,
    front_end: FrontEnd,
    target: &Target,
    decision: &Decision,
    knows_target: bool,
) -> Refusal {
    let denied = |text: String| Refusal::new(Reason::PermissionDenied, text);
    let Request { principal, action, .. } = request;
    let action = *action;
    let name = policy::canonical_action(action).name();
    // The target is the finding's namespace if it has one, so any other wording would reveal that it exists.
    if action == Action::GetFinding {
        return denied(format!("the finding does not exist, or no role or policy allows you to read it; {ADVICE}"));
    }
    // Another client's object looks like one that does not exist.
    if let (Action::UseSharedKmipObject, Target::Key(_, key)) = (action, target) {
        return Refusal::not_found(ResourceKind::Key, key);
    }
    let bindings = state.active_bindings(principal, &request.groups, moment_at(state, request.context.now));
    // Every authenticated caller knows that the cluster exists, so "not found" would hide nothing.
    let is_cluster_wide = matches!(target, Target::Cluster | Target::Named(_) | Target::IdentityProvider(_));
    let is_visible = match principal {
        Principal::Agent(_) => knows_target,
        _ => {
            knows_target
                || matches!(decision, Decision::Forbid { would_permit: true, .. })
                || !policy::roles_on(principal, bindings.iter().copied(), &request.resource, &Settings::default())
                    .is_empty()
        }
    };
    match decision {
        // Only an admin gets this, and it may know what exists.
        Decision::Forbid { policy, .. } if **policy == *ADMIN_SEPARATION => {
            return denied(format!(
                "the role `admin` does not allow {name} while approval rules are on: use an identity that has a role \
                 for it, or request one with `chancery role grant`, which another admin must approve"
            ));
        }
        Decision::Forbid { policy, .. } if is_visible || is_cluster_wide => {
            return denied(format!(
                "{name} is forbidden by the policy `{policy}`: ask its owner, or run `chancery policy explain`"
            ));
        }
        Decision::Error { policy, .. } if is_visible || is_cluster_wide => {
            return denied(format!(
                "{name} is denied because the policy `{policy}` failed to evaluate: ask its owner to fix it"
            ));
        }
        _ => {}
    }
    if is_cluster_wide {
        return denied(match readable_audit_namespace(&bindings, action) {
            Some(namespace) => format!(
                "your role covers only the audit records of a namespace: pass `--namespace {namespace}` \
                 (CHANCERY_NAMESPACE is not enough), or set `namespace` in the request"
            ),
            None => format!("permission denied: no role or policy allows you to call {name}; {ADVICE}"),
        });
    }
    if matches!(front_end, FrontEnd::Vault | FrontEnd::Aws | FrontEnd::Kmip) && !is_visible {
        return without_target();
    }
    if let Some(scope) = scope_to_report(action, target) {
        return denied(format!("you have no role that allows {name} in {scope}: {ADVICE}"));
    }
    if let Target::Ciphertext(ns, _) = target
        && (is_visible || bindings.iter().any(|binding| binding.scope.namespace() == Some(ns)))
    {
        return denied(format!(
            "permission denied: no role or policy allows you to call {name} with the key of this ciphertext; {ADVICE}"
        ));
    }
    let (kind, resource) = describe_target(target);
    if is_visible {
        denied(format!(
            "permission denied on {kind} `{resource}`: no role or policy allows you to call {name}; {ADVICE}"
        ))
    } else {
        Refusal::not_found(kind, &resource)
    }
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
        | A::CreateKmipObject
        | A::ImportKmipObject
        | A::LocateKmipObjects
        | A::CreateAlias
        | A::CreateEntry
        | A::CreateCertificate
        | A::ListCertificates
        | A::ListCertificateProfiles
        | A::ListKeys
        | A::ListAliases
        | A::ListEntries
        | A::WatchEntries
        | A::SearchRecords
        | A::TailRecords
        | A::ApplyPolicies
        | A::ListPolicies
        | A::EvaluatePolicies
        | A::ListAccess
        | A::GrantRole
        | A::RevokeRole
        | A::ListBindings
        | A::GetExpiries
        | A::ListFindings
        | A::CreateAcmeKey
        | A::ListAcmeKeys
        | A::ListAcmeAccounts
        | A::ListRevocations => target.namespace().ok().map(|namespace| format!("namespace `{namespace}`")),
        _ => None,
    }
}

/// Returns the kind and name by which a refusal refers to `target`.
fn describe_target(target: &Target) -> (ResourceKind, String) {
    match target {
        Target::Cluster | Target::Named(_) | Target::IdentityProvider(_) => {
            (ResourceKind::Resource, target.to_string())
        }
        Target::Namespace(ns) | Target::Ciphertext(ns, _) => (ResourceKind::Namespace, ns.to_string()),
        Target::Key(_, key) => (ResourceKind::Key, key.to_string()),
        Target::Entry(_, entry) => (ResourceKind::Entry, entry.to_string()),
        Target::Agent(agent) => (ResourceKind::Agent, agent.to_string()),
        Target::Operator(operator) => (ResourceKind::Operator, operator.to_string()),
        Target::Alias(_, alias) => (ResourceKind::Alias, alias.to_string()),
        // Use the same wording as for a key, so that the refusal does not reveal the alias's target.
        Target::Aliased(_, alias, _) => (ResourceKind::Key, alias.to_string()),
    }
}
