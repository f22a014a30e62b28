//! Suspending, resuming and renewing an operator. None of these changes its key or its roles.

use types::limits::OPERATOR_SUSPENSION;
use types::{OperatorName, Principal, Reason, Refusal, Time};

use super::{checks, peer_unseal, tokens};
use crate::command::Reply;
use crate::outcome::Effect;
use crate::rows::Operator;
use crate::turn::{Handled, Turn, refuse};

/// Suspends an operator and cancels its unused join tokens and unseal grants. Repeating it does not extend a suspension.
pub(crate) fn suspend(turn: &mut Turn<'_>, name: &OperatorName) -> Handled {
    let row = find_unrevoked(turn, name)?;
    let principal = Principal::Operator(name.clone());
    if principal == *turn.actor {
        let message =
            format!("you cannot suspend yourself: if your key is compromised, run `chancery operator revoke {name}`");
        return refuse(Reason::PreconditionFailed, message);
    }
    if turn.state.suspension_end(&principal, turn.reading).is_some() {
        return Ok(Reply::Done);
    }
    tokens::revoke_created_by(turn, &principal);
    peer_unseal::end_those_of(turn, &principal);
    let until = turn.reading.after(OPERATOR_SUSPENSION);
    turn.fact_text("until", &until.to_rfc3339());
    write(turn, name, Operator { suspended_until: Some(until), ..row });
    Ok(Reply::Done)
}

/// Ends a suspension. The end time stays in the row, because the cooldown starts from it.
pub(crate) fn resume(turn: &mut Turn<'_>, name: &OperatorName) -> Handled {
    let row = find_unrevoked(turn, name)?;
    let now = turn.now;
    if row.suspended_until.is_none_or(|until| until <= now) {
        return refuse(Reason::PreconditionFailed, format!("operator `{name}` is not suspended"));
    }
    write(turn, name, Operator { suspended_until: Some(now), ..row });
    Ok(Reply::Done)
}

/// Extends a credential. It cannot shorten one or revive an expired one.
pub(crate) fn renew(turn: &mut Turn<'_>, name: &OperatorName, expires: Time) -> Handled {
    let row = find_unrevoked(turn, name)?;
    checks::enrolment(expires, turn.now)?;
    if row.expires <= turn.reading {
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
    turn.fact_text("expires_before", &row.expires.to_rfc3339());
    turn.fact_text("expires", &expires.to_rfc3339());
    write(turn, name, Operator { expires, ..row });
    Ok(Reply::Done)
}

fn find_unrevoked(turn: &Turn<'_>, name: &OperatorName) -> Result<Operator, Refusal> {
    match turn.state.operator(name) {
        None => Err(Refusal::not_found("operator", name)),
        Some(row) if row.revoked.is_some() => {
            refuse(Reason::PreconditionFailed, format!("operator `{name}` is revoked: enroll it again with a new key"))
        }
        Some(row) => Ok(row.clone()),
    }
}

fn write(turn: &mut Turn<'_>, name: &OperatorName, row: Operator) {
    turn.state.put_operator(name.clone(), Operator { revision: turn.revision, ..row });
    turn.bump_global();
    turn.effect(Effect::PrincipalChanged(Principal::Operator(name.clone())));
}
