//! Tracks admins that were created through break-glass recovery with a seal, until another admin reviews them
//! (`docs/spec/seal.md`).
//!
//! A recovered admin is marked, and so is every admin that a marked admin creates. Marked admins cannot clear a mark,
//! and cannot create or take over an unmarked admin. Only an admin that does not derive from the recovery can therefore
//! clear it.

use types::{Binding, OperatorName, Principal, Role, Scope};

use crate::context::ApplyContext;
use crate::rows::Recovery;

/// Updates the mark after an operator was enrolled or re-enrolled. `was_valid` is true if the operator was already
/// valid with the same key.
pub(crate) fn on_enrolled(ctx: &mut ApplyContext<'_>, name: &OperatorName, was_valid: bool) {
    let Principal::Operator(_) = ctx.actor else { return };
    if actor_mark(ctx).is_none() {
        ctx.state.remove_recovery(name);
    } else if !was_valid && ctx.state.bindings_of(&Principal::Operator(name.clone())).any(is_admin_binding) {
        // An expired operator keeps its roles, so re-enrolling it can create an admin.
        inherit_mark(ctx, name);
    }
}

/// Updates the mark after a role was granted.
pub(crate) fn on_role_granted(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    if let Principal::Operator(name) = &binding.principal
        && is_admin_binding(binding)
    {
        inherit_mark(ctx, name);
    }
}

fn is_admin_binding(binding: &Binding) -> bool {
    binding.role == Role::Admin && binding.scope == Scope::Cluster
}

/// Marks `name` if the actor is marked. An existing mark is kept.
fn inherit_mark(ctx: &mut ApplyContext<'_>, name: &OperatorName) {
    let Some((marked_by, seal_proof)) = actor_mark(ctx) else { return };
    if ctx.state.recovery(name).is_some() {
        return;
    }
    ctx.audit_text("recovery_granted_by", marked_by.as_str());
    let row = Recovery { at: ctx.now, seal_proof, marked_by: Some(marked_by), revision: ctx.revision };
    ctx.state.put_recovery(name.clone(), row);
}

/// Returns the actor's name and the seal proof behind its mark, or `None` if the actor is not marked.
fn actor_mark(ctx: &ApplyContext<'_>) -> Option<(OperatorName, crate::command::SealProof)> {
    let Principal::Operator(name) = ctx.actor else { return None };
    ctx.state.recovery(name).map(|row| (name.clone(), row.seal_proof.clone()))
}
