//! Tracks admins that were created through break-glass recovery with a seal, until another admin reviews them
//! (`docs/spec/seal.md`).
//!
//! A recovered admin is marked, and so is every admin that a marked admin creates. Marked admins cannot clear a mark,
//! and cannot create or take over an unmarked admin. Only a key that was an admin's without the recovery can therefore
//! clear it. Users and members of groups cannot remove a mark, because the server lets only break-glass admins create
//! or change a break-glass admin.

use types::{Binding, Moment, OperatorName, Principal, Reason, Role, Scope, SpkiHash, Time};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::ApprovalContext;
use crate::limits::{OPERATORS_MAX, RECOVERY_APPROVAL_WAIVER, RECOVERY_RESERVE};
use crate::model::{Effect, Operator, Recovery, Reply, RoleGrant, SealProof};
use crate::store::State;

impl State {
    /// Returns an operator's break-glass recovery mark. It stays until an admin revokes or re-enrolls the operator.
    #[must_use]
    pub fn recovery(&self, name: &OperatorName) -> Option<&Recovery> {
        self.recovery_table().get(name)
    }

    /// Returns the operators that are valid at `now` and still carry a break-glass recovery mark.
    pub fn recovered_admins(&self, now: Moment) -> impl Iterator<Item = &OperatorName> {
        let recovered = self.recovery_table().iter().map(|(name, _)| name);
        recovered.filter(move |name| self.check_credential(&Principal::Operator((*name).clone()), now).is_ok())
    }
}

/// Enrolls an admin using a node's seal as proof, without any existing admin. No existing operator is changed: both the
/// name and the key must be new.
pub(crate) fn recover(
    ctx: &mut ApplyContext<'_>,
    name: &OperatorName,
    spki: SpkiHash,
    expires: Time,
    seal_proof: &SealProof,
    root_epoch: u32,
) -> HandlerResult {
    let principal = Principal::Operator(name.clone());
    let binding = Binding { principal: principal.clone(), role: Role::Admin, scope: Scope::Cluster };
    ctx.audit_text(
        "seal",
        &format!("seal {} of nodes/{}: {}", seal_proof.slot, seal_proof.node.0, seal_proof.description),
    );
    ctx.audit_count("root_epoch", u64::from(root_epoch));
    if root_epoch != ctx.state.root_epoch() {
        // The presented passphrase or shares may be the ones that a root key rotation just replaced.
        let message = format!("root key {root_epoch} is no longer active: present the seal credentials again");
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.state.check_seal_approved(seal_proof.node, seal_proof.kind)?;
    if let Some(row) = ctx.state.operator_table().get(name) {
        // A retry with the same key succeeds, because the caller may have missed the response.
        let is_retry = row.spki == spki && row.revoked.is_none() && ctx.state.recovery(name).is_some();
        if is_retry && ctx.state.binding_table().contains(&binding) {
            ctx.audit_count("changed", 0);
            return Ok(Reply::Done);
        }
        return refuse(
            Reason::AlreadyExists,
            format!(
                "operator `{name}` exists or existed before: recovery enrolls a new operator, so choose another name"
            ),
        );
    }
    let deadline = checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    checks::capacity("operators", ctx.state.operator_table().len(), OPERATORS_MAX + RECOVERY_RESERVE)?;
    let bindings_max = ctx.state.limits().bindings as usize + RECOVERY_RESERVE;
    checks::capacity("role bindings", ctx.state.binding_table().len(), bindings_max)?;
    let now = ctx.now;
    let revision = ctx.revision;
    ctx.state.put_operator(
        name.clone(),
        Operator { spki, enrolled: now.wall, expires: deadline, revoked: None, suspended_until: None, revision },
    );
    ctx.state.put_binding(binding, RoleGrant { at: now.wall, expires: None, revision, budget: None });
    let mark = Recovery { at: now, seal_proof: seal_proof.clone(), marked_by: None, admins_added: None, revision };
    ctx.state.put_recovery(name.clone(), mark);
    ctx.bump_global_revision();
    ctx.effects.push(Effect::OperatorRecovered { name: name.clone(), seal_proof: seal_proof.clone() });
    ctx.audit_text_change("spki_sha256", "", &spki.to_hex());
    ctx.audit_text_change("expires", "", &expires.to_rfc3339());
    ctx.audit_text("role", Role::Admin.as_str());
    Ok(Reply::Done)
}

/// Returns whether the actor may add an admin without approval, because a seal has just recovered it, and the admins
/// that were added since are too few to approve each other's changes. The seal's holders could add the same admins by
/// repeating the recovery. Older admins do not count, because their keys may be lost. An added admin counts even after
/// it has expired or was revoked, so that the waiver does not reopen.
pub(super) fn is_restoring_quorum(ctx: &ApprovalContext<'_>) -> bool {
    let Principal::Operator(actor) = ctx.actor else { return false };
    let state = ctx.state;
    let Some(mark) = state.recovery(actor).filter(|mark| mark.marked_by.is_none()) else { return false };
    !mark.at.at_most(RECOVERY_APPROVAL_WAIVER).has_passed(state.now())
        && mark.admins_added.unwrap_or(0) <= state.required_approvals()
}

/// Updates the marks after an operator was enrolled or re-enrolled. `was_valid` is true if the operator was already
/// valid with the same key.
pub(crate) fn on_enrolled(ctx: &mut ApplyContext<'_>, name: &OperatorName, was_valid: bool, is_same_key: bool) {
    // An expired operator keeps its roles, so re-enrolling it can create an admin.
    let adds_admin = !was_valid && ctx.state.bindings_of(&Principal::Operator(name.clone())).any(is_admin_binding);
    if adds_admin {
        count_added_admin(ctx.state);
    }
    let Principal::Operator(_) = ctx.actor else { return };
    if actor_mark(ctx).is_none() {
        ctx.state.remove_recovery(name);
    } else if adds_admin && !is_same_key {
        inherit_mark(ctx, name);
    }
}

/// Updates the mark after a role was granted.
pub(crate) fn on_role_granted(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    if let Principal::Operator(name) = &binding.principal
        && is_admin_binding(binding)
    {
        count_added_admin(ctx.state);
        inherit_mark(ctx, name);
    }
}

/// Counts a new admin toward the waiver of each directly recovered admin.
fn count_added_admin(state: &mut State) {
    let direct = state.recovery_table().iter().filter(|(_, mark)| mark.marked_by.is_none());
    for (name, mark) in direct.map(|(name, mark)| (name.clone(), mark.clone())).collect::<Vec<_>>() {
        let admins_added = Some(mark.admins_added.unwrap_or(0).saturating_add(1));
        state.put_recovery(name, Recovery { admins_added, ..mark });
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
    let row =
        Recovery { at: ctx.now, seal_proof, marked_by: Some(marked_by), admins_added: None, revision: ctx.revision };
    ctx.state.put_recovery(name.clone(), row);
}

/// Returns the actor's name and the seal proof behind its mark, or `None` if the actor is not marked.
fn actor_mark(ctx: &ApplyContext<'_>) -> Option<(OperatorName, SealProof)> {
    let Principal::Operator(name) = ctx.actor else { return None };
    ctx.state.recovery(name).map(|row| (name.clone(), row.seal_proof.clone()))
}
