//! Where requests meet policy: the question is put together from applied state, the answer becomes a refusal or nothing.

use policy::roles::{EVERYBODY, SUSPENDED_APPROVER};
use policy::{Facts, Question, Resource};
use types::{Action, Binding, Principal, Reason, Refusal};

use super::authn::Caller;
use super::target::Target;
use crate::core::{StateView, judging_time};

/// Whether `principal` may do that to `target`, as the state knows both.
///
/// # Errors
/// `PERMISSION_DENIED`, or `NOT_FOUND` when the caller may not even know that the target exists.
pub(crate) fn decide(state: &StateView, principal: &Principal, action: Action, target: &Target) -> Result<(), Refusal> {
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
    let question = Question { principal, action, resource, facts: Facts { bindings: &bindings } };
    let decision = policy::decide(&question);
    if decision.is_allowed() {
        return Ok(());
    }
    if *target == Target::Cluster {
        // Everybody who is enrolled knows that the cluster exists: there is nothing to hide behind "not found".
        let text = "you may not do this, ask an admin for a role that allows it";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    if let Some(scope) = scope_to_report(action, target) {
        let text = format!(
            "you have no role that allows {} in {scope}: `chancery whoami` lists your roles, and an admin grants one with \
             `chancery operator grant`",
            action.as_str()
        );
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    let (kind, name) = shown(target);
    decision.check(kind, &name)
}

/// Whether whoever was allowed to follow something may still: asked before anything new is told.
///
/// # Errors
/// [`Reason::CredentialRejected`] when the credential does not count any more; as [`decide`].
pub(crate) fn still_may(state: &StateView, caller: &Caller, action: Action, target: &Target) -> Result<(), Refusal> {
    decide(state, &caller.again(state)?.principal, action, target)
}

fn check_not_suspended(state: &StateView, principal: &Principal, action: Action) -> Result<(), Refusal> {
    // Check against cluster time first, so that most calls do not read the clock.
    let until = state.suspension_end(principal, state.time()).filter(|until| judging_time(state) < *until);
    let Some(until) = until else { return Ok(()) };
    if EVERYBODY.contains(&action) || (state.approval_rules().is_some() && SUSPENDED_APPROVER.contains(&action)) {
        return Ok(());
    }
    let text = format!("`{principal}` is suspended until {until}: another admin can run `chancery operator resume`");
    Err(Refusal::new(Reason::PermissionDenied, text))
}

/// The scope to name when a call that creates or lists objects is denied, where "not found" would mislead.
///
/// Such a denial depends only on the caller's roles, so it does not reveal whether the object or namespace exists.
fn scope_to_report(action: Action, target: &Target) -> Option<String> {
    use Action as A;
    match action {
        A::CreateNamespace | A::EnrolOperator => Some("the cluster".to_owned()),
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
        | A::ListDistrusted => target.namespace().ok().map(|namespace| format!("namespace `{namespace}`")),
        _ => None,
    }
}

/// How a target is spoken of in a refusal.
fn shown(target: &Target) -> (&'static str, String) {
    match target {
        Target::Cluster => ("the", "cluster".to_owned()),
        Target::Namespace(ns) => ("namespace", ns.to_string()),
        Target::Key(_, key) => ("key", key.to_string()),
        Target::Entry(_, entry) => ("entry", entry.to_string()),
        Target::Agent(agent) => ("agent", agent.to_string()),
        Target::Operator(operator) => ("operator", operator.to_string()),
        Target::Alias(_, alias) => ("alias", alias.to_string()),
        // Whoever may not know is told what is said of a key of that name.
        Target::Aliased(_, alias, _) => ("key", alias.to_string()),
    }
}
