//! SVIDs that are not to be believed although their authority is: whole identities in quarantine, and what was signed before a revocation.

use ca::Whose;
use types::limits::{DISTRUST_REASON_BYTES_MAX, DISTRUSTED_MAX, SVID_TTL_MAX};
use types::{NamespaceName, Reason, Refusal};

use crate::command::{DistrustChange, DistrustStep, Reply};
use crate::rows::{Distrusted, Withdrawn};
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, change: &DistrustChange) -> Handled {
    let DistrustChange { namespace, whose, step, reason } = change;
    check(turn, change)?;
    // Whoever signs from this entry on knows of it.
    let before = turn.state.sequence_at(turn.revision).saturating_sub(1);
    let (upto, until) = match step {
        DistrustStep::Quarantine => (None, None),
        DistrustStep::Release | DistrustStep::Revoke => (Some(before), Some(turn.now.after(SVID_TTL_MAX))),
    };
    forget(turn, namespace);
    let (since, by, revision) = (turn.now, turn.actor.clone(), turn.revision);
    let by_admin = match step {
        // A released row keeps counting against the same limit: the admins' or the entry-admins'.
        DistrustStep::Release => turn.state.distrusted(namespace).any(|(held, row)| held == whose && row.by_admin),
        DistrustStep::Quarantine | DistrustStep::Revoke => turn.state.has_admin_role(turn.actor),
    };
    let row = Distrusted { upto, since, until, by, by_admin, reason: reason.clone(), revision };
    turn.state.put_distrusted(namespace.clone(), whose.clone(), row);
    turn.withdraw(Withdrawn::Distrusted(namespace.clone(), whose.clone(), upto));
    turn.fact_text("svids", &whose.to_string());
    turn.fact_text("reason", reason);
    Ok(Reply::Done)
}

fn check(turn: &Turn<'_>, change: &DistrustChange) -> Result<(), Refusal> {
    let DistrustChange { namespace, whose, step, reason } = change;
    let trust_domain = turn.state.trust_domain().filter(|_| turn.state.namespace(namespace).is_some());
    whose.check_owner(trust_domain.ok_or_else(|| Refusal::not_found("namespace", namespace))?, namespace)?;
    if reason.len() > DISTRUST_REASON_BYTES_MAX || reason.chars().any(char::is_control) {
        let message = format!("a reason has at most {DISTRUST_REASON_BYTES_MAX} bytes, on one line");
        return refuse(Reason::InvalidArgument, message);
    }
    let held = turn.state.distrusted(namespace).find(|(held, _)| *held == whose).map(|(_, row)| row);
    let quarantined = held.is_some_and(|row| row.upto.is_none());
    let (is_admin, held_by_admin) = (turn.state.has_admin_role(turn.actor), held.is_some_and(|row| row.by_admin));
    // Admins have a limit of their own, so that an entry-admin cannot use it up.
    let is_full =
        || turn.state.distrusted(namespace).filter(|(_, row)| row.by_admin == is_admin).count() >= DISTRUSTED_MAX;
    match (step, whose) {
        (DistrustStep::Quarantine, Whose::Serial(_)) => {
            refuse(Reason::InvalidArgument, "a quarantine is for an identity: one SVID alone is revoked")
        }
        (DistrustStep::Release, _) if !quarantined => {
            refuse(Reason::PreconditionFailed, format!("`{whose}` is not in quarantine"))
        }
        (DistrustStep::Release, _) if held_by_admin && !is_admin => refuse(
            Reason::PermissionDenied,
            format!("`{whose}` was quarantined by an admin: only an admin can release it"),
        ),
        // An admin takes over an entry-admin's quarantine. Otherwise the entry-admin could still release it.
        (DistrustStep::Quarantine, _) if quarantined && is_admin && !held_by_admin && !is_full() => Ok(()),
        (DistrustStep::Quarantine | DistrustStep::Revoke, _) if quarantined => {
            refuse(Reason::PreconditionFailed, format!("`{whose}` is in quarantine already: nothing of it is believed"))
        }
        _ if *step != DistrustStep::Release && held.is_none_or(|row| row.by_admin != is_admin) && is_full() => {
            let message = format!("a namespace has at most {DISTRUSTED_MAX} quarantines and revocations: release some");
            refuse(Reason::LimitExceeded, message)
        }
        _ => Ok(()),
    }
}

/// Drops what is about SVIDs that have run out.
fn forget(turn: &mut Turn<'_>, namespace: &NamespaceName) {
    let over: Vec<Whose> = turn
        .state
        .distrusted_ever(namespace)
        .filter(|(_, row)| row.is_over(turn.now))
        .map(|(whose, _)| whose.clone())
        .collect();
    for whose in over {
        turn.state.remove_distrusted(namespace.clone(), whose);
    }
}
