//! Enrolls, recovers and revokes operators. An operator is a person or automation, identified by the hash of its public
//! key and enrolled for at most a year.

use types::limits::{BINDINGS_MAX, OPERATORS_MAX, RECOVERY_RESERVE};
use types::{Binding, OperatorName, Principal, Reason, Refusal, Role, Scope, SpkiHash, Time};

use super::{break_glass, checks, peer_unseal, roles, tokens};
use crate::command::{Command, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::outcome::Effect;
use crate::rows::{Operator, Recovery, RevokedItem, RoleGrant};

/// Enrolls a new operator, changes the expiry of an existing key, or gives a revoked or expired operator a new key.
pub(crate) fn enroll(ctx: &mut ApplyContext<'_>, name: &OperatorName, spki: SpkiHash, expires: Time) -> HandlerResult {
    let principal = Principal::Operator(name.clone());
    checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    let old = ctx.state.operator_table().get(name).cloned();
    match &old {
        None => checks::capacity("operators", ctx.state.operator_table().len(), OPERATORS_MAX)?,
        Some(old) if old.revoked.is_none() && old.expires > ctx.now && old.spki != spki => {
            return refuse(
                Reason::AlreadyExists,
                format!("operator `{name}` is enrolled with another key: revoke it first or choose another name"),
            );
        }
        Some(_) => {}
    }
    // Re-enrolling a valid operator with the same key grants no new access.
    let was_valid = old.as_ref().is_some_and(|old| old.spki == spki && old.revoked.is_none() && old.expires > ctx.now);
    let suspended_until = old.as_ref().filter(|old| old.spki == spki).and_then(|old| old.suspended_until);
    match old {
        Some(old) if old.spki != spki => {
            ctx.state.put_revoked_spki(old.spki, principal.clone());
            ctx.add_to_journal(RevokedItem::OperatorRevoked(name.clone(), old.spki));
        }
        Some(old) if expires < old.expires => {
            ctx.add_to_journal(RevokedItem::OperatorExpiryShortened(name.clone(), spki, expires))
        }
        _ => {}
    }
    if !was_valid {
        // Re-enrolling must not revive the operator's old unseal grants, join tokens or approval requests.
        peer_unseal::cancel_grants_by(ctx, &principal);
        tokens::revoke_created_by(ctx, &principal);
        super::approvals::delete_requests_of(ctx, &principal);
    }
    let row = Operator { spki, enrolled: ctx.now, expires, revoked: None, suspended_until, revision: ctx.revision };
    ctx.state.put_operator(name.clone(), row);
    break_glass::on_enrolled(ctx, name, was_valid);
    ctx.bump_global_revision();
    ctx.push_effect(Effect::PrincipalChanged(principal));
    ctx.audit_text("spki_sha256", &spki.to_hex());
    ctx.audit_text("expires", &expires.to_rfc3339());
    Ok(Reply::Done)
}

/// Enrolls an admin using a node's seal as proof, without any existing admin. No existing operator is changed: both the
/// name and the key must be new.
pub(crate) fn recover(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    let Command::RecoverOperator { name, spki, expires, seal_proof, root_epoch } = command else {
        return refuse(Reason::Internal, "expected a RecoverOperator command");
    };
    let (spki, expires) = (*spki, *expires);
    let principal = Principal::Operator(name.clone());
    let binding = Binding { principal: principal.clone(), role: Role::Admin, scope: Scope::Cluster };
    ctx.audit_text(
        "seal",
        &format!("seal {} of nodes/{}: {}", seal_proof.slot, seal_proof.node.0, seal_proof.description),
    );
    ctx.audit_count("root_epoch", u64::from(*root_epoch));
    if *root_epoch != ctx.state.root_epoch() {
        // The seal credentials may be the ones that the rotation just replaced.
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
    checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    checks::capacity("operators", ctx.state.operator_table().len(), OPERATORS_MAX + RECOVERY_RESERVE)?;
    checks::capacity("role bindings", ctx.state.binding_table().len(), BINDINGS_MAX + RECOVERY_RESERVE)?;
    let (now, revision) = (ctx.now, ctx.revision);
    ctx.state.put_operator(
        name.clone(),
        Operator { spki, enrolled: now, expires, revoked: None, suspended_until: None, revision },
    );
    ctx.state.put_binding(binding, RoleGrant { at: now, revision });
    ctx.state
        .put_recovery(name.clone(), Recovery { at: now, seal_proof: seal_proof.clone(), marked_by: None, revision });
    ctx.bump_global_revision();
    ctx.push_effect(Effect::PrincipalChanged(principal));
    ctx.push_effect(Effect::OperatorRecovered { name: name.clone(), seal_proof: seal_proof.clone() });
    ctx.audit_text("spki_sha256", &spki.to_hex());
    ctx.audit_text("expires", &expires.to_rfc3339());
    ctx.audit_text("role", Role::Admin.as_str());
    Ok(Reply::Done)
}

/// Revokes an operator and removes its roles, so that a later enrollment under the same name starts with none.
pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let Some(row) = ctx.state.operator_table().get(name).cloned() else {
        return Err(Refusal::not_found("operator", name));
    };
    if row.revoked.is_some() {
        return refuse(Reason::PreconditionFailed, format!("operator `{name}` is already revoked"));
    }
    let principal = Principal::Operator(name.clone());
    roles::check_not_last_admin(ctx, name)?;
    ctx.state.put_revoked_spki(row.spki, principal.clone());
    ctx.add_to_journal(RevokedItem::OperatorRevoked(name.clone(), row.spki));
    let now = ctx.now;
    ctx.state.put_operator(name.clone(), Operator { revoked: Some(now), revision: ctx.revision, ..row });
    ctx.state.remove_recovery(name);
    peer_unseal::cancel_grants_by(ctx, &principal);
    let bindings: Vec<_> = ctx.state.bindings_of(&principal).cloned().collect();
    for binding in &bindings {
        roles::remove(ctx, binding);
    }
    ctx.bump_global_revision();
    ctx.push_effect(Effect::PrincipalChanged(principal));
    ctx.audit_count("roles_removed", u64::try_from(bindings.len()).unwrap_or(u64::MAX));
    Ok(Reply::Done)
}
