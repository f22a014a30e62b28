//! Enrolls, renews, suspends and revokes operators. An operator is a person or automation, identified by the hash of
//! its public key and enrolled for at most a year.

use types::{Action, Millis, Moment, OperatorName, Principal, Reason, Refusal, ResourceKind, SpkiHash, Time};

use super::join_tokens;
use super::{approvals, break_glass, roles};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, ApprovalContext, Description, Impact, Target};
use crate::areas::seal::peer_unseal;
use crate::areas::values::Values;
use crate::limits::{OPERATOR_SUSPENSION, OPERATOR_SUSPENSION_COOLDOWN, OPERATORS_MAX};
use crate::model::{Operator, OperatorCommand, Reply};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &OperatorCommand) -> Description<'_> {
    match command {
        // Re-enrolling may shorten the expiry.
        OperatorCommand::Enroll { name, spki, .. } => {
            Description::new(Action::EnrollOperator, target(name), Actor::Caller, Impact::REVOKES_AND_GROWS)
                .exempt_if(move |ctx| can_become_approver(ctx, name, *spki) && break_glass::is_restoring_quorum(ctx))
        }
        OperatorCommand::Renew { name, .. } => {
            Description::new(Action::RenewOperator, target(name), Actor::Caller, Impact::NONE)
        }
        OperatorCommand::Suspend { name } => {
            Description::new(Action::SuspendOperator, target(name), Actor::Caller, Impact::REVOKES)
                .exempt_if(move |ctx| is_emergency_suspension(ctx, name))
        }
        OperatorCommand::Resume { name } => {
            Description::new(Action::ResumeOperator, target(name), Actor::Caller, Impact::NONE)
        }
        OperatorCommand::Revoke { name } | OperatorCommand::EnsureRevoked { name, .. } => {
            let revokes_secrets = matches!(command, OperatorCommand::EnsureRevoked { with_secrets: true, .. });
            Description::new(Action::RevokeOperator, target(name), Actor::Caller, Impact::REVOKES)
                .exempt_if(move |ctx| !revokes_secrets && is_resignation(ctx, name))
        }
        // No existing operator changes.
        OperatorCommand::Recover { name, .. } => {
            let target = Target::named(format!("operators/{name}"));
            Description::new(Action::RecoverOperator, target, Actor::SealHolder, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &OperatorCommand) -> HandlerResult {
    match command {
        OperatorCommand::Enroll { name, spki, expires } => enroll(ctx, name, *spki, *expires),
        OperatorCommand::Renew { name, expires } => renew(ctx, name, *expires),
        OperatorCommand::Suspend { name } => suspend(ctx, name),
        OperatorCommand::Resume { name } => resume(ctx, name),
        // `areas::apply` revokes the secrets.
        OperatorCommand::EnsureRevoked { name, .. }
            if ctx.state.operator(name).is_some_and(|row| row.revoked.is_some()) =>
        {
            Ok(Reply::Done)
        }
        OperatorCommand::Revoke { name } | OperatorCommand::EnsureRevoked { name, .. } => revoke(ctx, name),
        OperatorCommand::Recover { name, spki, expires, seal_proof, root_epoch } => {
            break_glass::recover(ctx, name, *spki, *expires, seal_proof, *root_epoch)
        }
    }
}

impl State {
    /// Returns an operator, regardless of its status.
    #[must_use]
    pub fn operator(&self, name: &OperatorName) -> Option<&Operator> {
        self.operator_table().get(name)
    }

    /// When the suspension of `principal` ends, if it is an operator that is suspended at `now`.
    #[must_use]
    pub fn suspension_end(&self, principal: &Principal, now: Moment) -> Option<Time> {
        let Principal::Operator(name) = principal else { return None };
        let until = self.operator(name).filter(|row| row.revoked.is_none())?.suspended_until?;
        (!until.has_passed(now)).then(|| until.time(now))
    }

    /// Returns a page of operators ordered by name, regardless of their status.
    #[must_use]
    pub fn operators(
        &self,
        after: Option<&OperatorName>,
        size: usize,
    ) -> Page<(&OperatorName, &Operator), OperatorName> {
        page(self.operator_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}

/// Enrolls a new operator, changes the expiry of an existing key, or gives a revoked or expired operator a new key.
pub(crate) fn enroll(ctx: &mut ApplyContext<'_>, name: &OperatorName, spki: SpkiHash, expires: Time) -> HandlerResult {
    let principal = Principal::Operator(name.clone());
    let expires = checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    let old = ctx.state.operator_table().get(name).cloned();
    match &old {
        None => checks::capacity("operators", ctx.state.operator_table().len(), OPERATORS_MAX)?,
        Some(old) if old.revoked.is_none() && !old.expires.has_passed(ctx.now) && old.spki != spki => {
            return refuse(
                Reason::AlreadyExists,
                format!("operator `{name}` is enrolled with another key: revoke it first or choose another name"),
            );
        }
        Some(_) => {}
    }
    // Re-enrolling a valid operator with the same key grants no new access.
    let same_key = old.as_ref().filter(|old| old.spki == spki);
    let was_valid = same_key.is_some_and(|old| old.revoked.is_none() && !old.expires.has_passed(ctx.now));
    let is_same_key = same_key.is_some();
    let suspended_until = same_key.and_then(|old| old.suspended_until);
    let old_values = old.as_ref().map(|old| values(old, ctx.now)).unwrap_or_default();
    if let Some(old) = old.filter(|old| old.spki != spki) {
        ctx.state.put_revoked_spki(old.spki, principal.clone());
    }
    if !was_valid {
        // Re-enrolling must not revive the operator's old unseal grants, join tokens or approval requests.
        peer_unseal::cancel_grants_by(ctx, &principal);
        join_tokens::revoke_created_by(ctx, &principal);
        approvals::delete_requests_of(ctx, &principal);
    }
    let enrolled = ctx.now.wall;
    let row = Operator { spki, enrolled, expires, revoked: None, suspended_until, revision: ctx.revision };
    ctx.audit_changes(&old_values, &values(&row, ctx.now));
    ctx.state.put_operator(name.clone(), row);
    break_glass::on_enrolled(ctx, name, was_valid, is_same_key);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Revokes an operator and removes its roles and memberships. A later enrollment under the same name starts with none.
pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let Some(row) = ctx.state.operator_table().get(name).cloned() else {
        return Err(Refusal::not_found(ResourceKind::Operator, name));
    };
    if row.revoked.is_some() {
        return refuse(Reason::PreconditionFailed, format!("operator `{name}` is already revoked"));
    }
    let principal = Principal::Operator(name.clone());
    roles::check_not_last_admin(ctx, name)?;
    ctx.state.put_revoked_spki(row.spki, principal.clone());
    ctx.audit_changes(&values(&row, ctx.now), &Values::new());
    ctx.state.put_operator(name.clone(), Operator { revoked: Some(ctx.now.wall), revision: ctx.revision, ..row });
    ctx.state.remove_recovery(name);
    peer_unseal::cancel_grants_by(ctx, &principal);
    let roles_removed = roles::remove_principal(ctx, &principal);
    ctx.bump_global_revision();
    ctx.audit_count("roles_removed", roles_removed);
    Ok(Reply::Done)
}

/// Suspends an operator and cancels its unused join tokens and unseal grants. Repeating it does not extend a suspension.
pub(crate) fn suspend(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    let principal = Principal::Operator(name.clone());
    if principal == *ctx.actor {
        let message = format!(
            "you cannot suspend yourself: if your key is compromised, run `chancery auth operator revoke {name}`"
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if ctx.state.suspension_end(&principal, ctx.now).is_some() {
        return Ok(Reply::Done);
    }
    join_tokens::revoke_created_by(ctx, &principal);
    peer_unseal::cancel_grants_by(ctx, &principal);
    let until = ctx.now.at_least(OPERATOR_SUSPENSION);
    write(ctx, name, Operator { suspended_until: Some(until), ..row });
    Ok(Reply::Done)
}

/// Ends a suspension. The end time stays in the row, because the cooldown starts from it.
pub(crate) fn resume(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    let now = ctx.now;
    if row.suspended_until.is_none_or(|until| until.has_passed(now)) {
        return refuse(Reason::PreconditionFailed, format!("operator `{name}` is not suspended"));
    }
    write(ctx, name, Operator { suspended_until: Some(now.at_least(Millis::ZERO)), ..row });
    Ok(Reply::Done)
}

/// Extends a credential. It cannot shorten one or revive an expired one.
pub(crate) fn renew(ctx: &mut ApplyContext<'_>, name: &OperatorName, expires: Time) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    let deadline = checks::enrollment_expiry(expires, ctx.now)?;
    let old_end = row.expires.time(ctx.now);
    if row.expires.has_passed(ctx.now) {
        let message = format!(
            "the credential of operator `{name}` expired at {old_end}: enroll its key again with `chancery auth \
             operator enroll`"
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if expires < old_end {
        let message = format!(
            "the credential of operator `{name}` is already valid until {old_end}: use a longer TTL, or shorten it with \
             `chancery auth operator enroll {name} --public-key-file FILE --ttl DURATION`"
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    write(ctx, name, Operator { expires: deadline.max(row.expires), ..row });
    Ok(Reply::Done)
}

fn find_unrevoked(ctx: &ApplyContext<'_>, name: &OperatorName) -> Result<Operator, Refusal> {
    match ctx.state.operator(name) {
        None => Err(Refusal::not_found(ResourceKind::Operator, name)),
        Some(row) if row.revoked.is_some() => {
            refuse(Reason::PreconditionFailed, format!("operator `{name}` is revoked: enroll it again with a new key"))
        }
        Some(row) => Ok(row.clone()),
    }
}

fn write(ctx: &mut ApplyContext<'_>, name: &OperatorName, row: Operator) {
    let old_values = ctx.state.operator(name).map(|old| values(old, ctx.now)).unwrap_or_default();
    ctx.audit_changes(&old_values, &values(&row, ctx.now));
    ctx.state.put_operator(name.clone(), Operator { revision: ctx.revision, ..row });
    ctx.bump_global_revision();
}

fn target(name: &OperatorName) -> Target<'_> {
    Target::named(format!("operators/{name}")).with_revision(move |state| state.operator(name).map(|row| row.revision))
}

/// Whether an enrollment adds a new operator, or revives an expired admin with the same key.
fn can_become_approver(ctx: &ApprovalContext<'_>, name: &OperatorName, spki: SpkiHash) -> bool {
    ctx.state.operator(name).is_none_or(|row| row.spki == spki && ctx.state.is_admin(name) && !ctx.is_approver(name))
}

/// Whether one admin may suspend the operator. A cooldown keeps it from locking out an approver with repeated
/// suspensions, and a suspended admin can only suspend approvers.
fn is_emergency_suspension(ctx: &ApprovalContext<'_>, name: &OperatorName) -> bool {
    // Clocks that are ahead must not make an approver look expired.
    let operator = Principal::Operator(name.clone());
    let is_unexpired = ctx.state.check_credential(&operator, ctx.state.now().without_wall_time()).is_ok();
    let may_approve = ctx.is_approver(name) || (ctx.state.is_admin(name) && is_unexpired);
    if !may_approve {
        return ctx.state.suspension_end(ctx.actor, ctx.state.now()).is_none();
    }
    let last_end = ctx.state.operator(name).and_then(|row| row.suspended_until);
    last_end.is_none_or(|end| ctx.state.now().running.since(end.running()) >= OPERATOR_SUSPENSION_COOLDOWN)
}

/// Whether the actor revokes itself, for example after its key was stolen, and leaves enough admins to approve changes.
fn is_resignation(ctx: &ApprovalContext<'_>, name: &OperatorName) -> bool {
    let remaining = ctx.state.active_admins(ctx.state.now()).filter(|admin| *admin != name).count();
    matches!(ctx.actor, Principal::Operator(actor) if actor == name)
        && remaining > ctx.state.required_approvals() as usize
}

/// Returns an operator's credential for its audit records.
fn values(row: &Operator, now: Moment) -> Values {
    Values::new()
        .text("spki_sha256", &row.spki.to_hex())
        .text("expires", &row.expires.time(now).to_rfc3339())
        .list("suspended_until", row.suspended_until.map(|until| until.time(now).to_rfc3339()))
}
