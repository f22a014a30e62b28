//! Quarantines identities and revokes SVIDs. Such SVIDs are rejected even though their authority is trusted.

use ca::RevocationTarget;
use types::limits::{REVOCATION_REASON_BYTES_MAX, REVOCATIONS_PER_NAMESPACE_MAX, SVID_TTL_MAX};
use types::{NamespaceName, Reason, Refusal};

use crate::command::{Reply, RevocationAction, RevocationChange};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::{RevokedItem, SvidRevocation};

pub(crate) fn handle(ctx: &mut ApplyContext<'_>, change: &RevocationChange) -> HandlerResult {
    let RevocationChange { namespace, target, action, reason } = change;
    check(ctx, change)?;
    // An SVID with this entry's sequence or a later one is signed by a node that has applied the entry.
    let last_sequence = ctx.state.sequence_at(ctx.revision).saturating_sub(1);
    let (max_sequence, expires) = match action {
        RevocationAction::Quarantine => (None, None),
        RevocationAction::ReleaseQuarantine | RevocationAction::Revoke => {
            (Some(last_sequence), Some(ctx.now.after(SVID_TTL_MAX)))
        }
    };
    remove_expired(ctx, namespace);
    let (since, actor, revision) = (ctx.now, ctx.actor.clone(), ctx.revision);
    let by_admin = match action {
        // A released row keeps counting against the same limit: the admins' or the entry-admins'.
        RevocationAction::ReleaseQuarantine => {
            ctx.state.revocations(namespace).any(|(existing, row)| existing == target && row.by_admin)
        }
        RevocationAction::Quarantine | RevocationAction::Revoke => ctx.state.has_admin_role(ctx.actor),
    };
    let row = SvidRevocation { max_sequence, since, expires, actor, by_admin, reason: reason.clone(), revision };
    ctx.state.put_revocation(namespace.clone(), target.clone(), row);
    ctx.add_to_journal(RevokedItem::SvidsRevoked(namespace.clone(), target.clone(), max_sequence));
    ctx.audit_text("svids", &target.to_string());
    ctx.audit_text("reason", reason);
    Ok(Reply::Done)
}

fn check(ctx: &ApplyContext<'_>, change: &RevocationChange) -> Result<(), Refusal> {
    let RevocationChange { namespace, target, action, reason } = change;
    let trust_domain = ctx.state.trust_domain().filter(|_| ctx.state.namespace(namespace).is_some());
    target.check_owner(trust_domain.ok_or_else(|| Refusal::not_found("namespace", namespace))?, namespace)?;
    if reason.len() > REVOCATION_REASON_BYTES_MAX || reason.chars().any(char::is_control) {
        let message = format!("the reason must be a single line of at most {REVOCATION_REASON_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    let existing = ctx.state.revocations(namespace).find(|(existing, _)| *existing == target).map(|(_, row)| row);
    let quarantined = existing.is_some_and(|row| row.max_sequence.is_none());
    let (is_admin, set_by_admin) = (ctx.state.has_admin_role(ctx.actor), existing.is_some_and(|row| row.by_admin));
    // Admins have a limit of their own, so that an entry-admin cannot use it up.
    let is_full = || {
        ctx.state.revocations(namespace).filter(|(_, row)| row.by_admin == is_admin).count()
            >= REVOCATIONS_PER_NAMESPACE_MAX
    };
    match (action, target) {
        (RevocationAction::Quarantine, RevocationTarget::Serial(_)) => {
            refuse(Reason::InvalidArgument, "only an identity can be quarantined: revoke a single SVID instead")
        }
        (RevocationAction::ReleaseQuarantine, _) if !quarantined => {
            refuse(Reason::PreconditionFailed, format!("`{target}` is not quarantined"))
        }
        (RevocationAction::ReleaseQuarantine, _) if set_by_admin && !is_admin => refuse(
            Reason::PermissionDenied,
            format!("`{target}` was quarantined by an admin: only an admin can release it"),
        ),
        // An admin takes over an entry-admin's quarantine. Otherwise the entry-admin could still release it.
        (RevocationAction::Quarantine, _) if quarantined && is_admin && !set_by_admin && !is_full() => Ok(()),
        (RevocationAction::Quarantine | RevocationAction::Revoke, _) if quarantined => refuse(
            Reason::PreconditionFailed,
            format!("`{target}` is already quarantined, so all its SVIDs are rejected"),
        ),
        _ if *action != RevocationAction::ReleaseQuarantine
            && existing.is_none_or(|row| row.by_admin != is_admin)
            && is_full() =>
        {
            let message = format!(
                "a namespace can have at most {REVOCATIONS_PER_NAMESPACE_MAX} quarantines and revocations: release some first"
            );
            refuse(Reason::LimitExceeded, message)
        }
        _ => Ok(()),
    }
}

/// Removes the revocations whose SVIDs have all expired.
fn remove_expired(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) {
    let expired: Vec<RevocationTarget> = ctx
        .state
        .all_revocations(namespace)
        .filter(|(_, row)| row.is_expired(ctx.now))
        .map(|(target, _)| target.clone())
        .collect();
    for target in expired {
        ctx.state.remove_revocation(namespace.clone(), target);
    }
}
