//! Suspending, resuming and renewing an operator. None of these changes its key or its roles.

use types::limits::OPERATOR_SUSPENSION;
use types::{OperatorName, Principal, Reason, Refusal, Time};

use super::{checks, peer_unseal, tokens};
use crate::command::Reply;
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::outcome::Effect;
use crate::rows::Operator;

/// Suspends an operator and cancels its unused join tokens and unseal grants. Repeating it does not extend a suspension.
pub(crate) fn suspend(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    let principal = Principal::Operator(name.clone());
    if principal == *ctx.actor {
        let message =
            format!("you cannot suspend yourself: if your key is compromised, run `chancery operator revoke {name}`");
        return refuse(Reason::PreconditionFailed, message);
    }
    if ctx.state.suspension_end(&principal, ctx.leader_time).is_some() {
        return Ok(Reply::Done);
    }
    tokens::revoke_created_by(ctx, &principal);
    peer_unseal::cancel_grants_by(ctx, &principal);
    let until = ctx.leader_time.after(OPERATOR_SUSPENSION);
    ctx.audit_text("until", &until.to_rfc3339());
    write(ctx, name, Operator { suspended_until: Some(until), ..row });
    Ok(Reply::Done)
}

/// Ends a suspension. The end time stays in the row, because the cooldown starts from it.
pub(crate) fn resume(ctx: &mut ApplyContext<'_>, name: &OperatorName) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    let now = ctx.now;
    if row.suspended_until.is_none_or(|until| until <= now) {
        return refuse(Reason::PreconditionFailed, format!("operator `{name}` is not suspended"));
    }
    write(ctx, name, Operator { suspended_until: Some(now), ..row });
    Ok(Reply::Done)
}

/// Extends a credential. It cannot shorten one or revive an expired one.
pub(crate) fn renew(ctx: &mut ApplyContext<'_>, name: &OperatorName, expires: Time) -> HandlerResult {
    let row = find_unrevoked(ctx, name)?;
    checks::enrollment_expiry(expires, ctx.now)?;
    if row.expires <= ctx.leader_time {
        let message = format!(
            "the credential of operator `{name}` expired at {}: enroll its key again with `chancery operator enroll`",
            row.expires
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if expires < row.expires {
        let message = format!(
            "the credential of operator `{name}` is already valid until {}: use a longer TTL, or shorten it with \
             `chancery operator enroll {name} --public-key-file FILE --ttl DURATION`",
            row.expires
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.audit_text("expires_before", &row.expires.to_rfc3339());
    ctx.audit_text("expires", &expires.to_rfc3339());
    write(ctx, name, Operator { expires, ..row });
    Ok(Reply::Done)
}

fn find_unrevoked(ctx: &ApplyContext<'_>, name: &OperatorName) -> Result<Operator, Refusal> {
    match ctx.state.operator(name) {
        None => Err(Refusal::not_found("operator", name)),
        Some(row) if row.revoked.is_some() => {
            refuse(Reason::PreconditionFailed, format!("operator `{name}` is revoked: enroll it again with a new key"))
        }
        Some(row) => Ok(row.clone()),
    }
}

fn write(ctx: &mut ApplyContext<'_>, name: &OperatorName, row: Operator) {
    ctx.state.put_operator(name.clone(), Operator { revision: ctx.revision, ..row });
    ctx.bump_global_revision();
    ctx.push_effect(Effect::PrincipalChanged(Principal::Operator(name.clone())));
}
