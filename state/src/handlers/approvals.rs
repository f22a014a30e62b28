//! Handles multi-admin approvals (`docs/spec/approvals.md`). Other admins sign the exact change, and their signatures
//! are counted when the entry that makes the change is applied.

use std::collections::BTreeMap;

use kms::{MinPeriods, Origin};
use types::approvals::{ApprovalKind, change_bytes, signed_bytes};
use types::limits::{
    APPROVAL_REQUEST_BYTES_MAX, APPROVAL_TTL, APPROVALS_MAX, APPROVALS_PER_OPERATOR_MAX, OPERATOR_SUSPENSION_COOLDOWN,
};
use types::{Action, OperatorName, Principal, Reason, Refusal, Revision, Role, Time};

use crate::State;
use crate::command::{Command, JoinKind, Proposal, Reply};
use crate::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::rows::{ApprovalRules, PendingChange, Signature};

pub(crate) fn handle(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    match command {
        Command::RequestApproval { action, request } => create_request(ctx, *action, request),
        Command::Approve { approval, spki, signature } => approve(ctx, *approval, spki, signature),
        Command::DeleteApproval { approval, action: by } => delete(ctx, *approval, *by),
        Command::SetApprovalRules { required } => set_rules(ctx, required.as_ref()),
        _ => refuse(Reason::Internal, "expected an approval command"),
    }
}

/// Checks that a proposal has enough approvals, and returns the approval request that it uses, if it needs one.
///
/// Approvals are only demanded for a command that would succeed and change something. This lets a repeated command find
/// that its change has already been made.
///
/// # Errors
/// Returns `ApprovalRequired` if approvals are missing, or `PermissionDenied` if the rules set no threshold for the
/// operation. If approvals are missing and the command would fail anyway, returns that error instead.
pub(crate) fn check(state: &State, proposal: &Proposal, leader_time: Time) -> Result<Option<Revision>, Refusal> {
    match find_approval(state, proposal, leader_time) {
        Err(refusal) if refusal.reason == Reason::ApprovalRequired => {
            if state.would_change(proposal, leader_time)? {
                Err(refusal)
            } else {
                Ok(None)
            }
        }
        result => result,
    }
}

fn find_approval(state: &State, proposal: &Proposal, leader_time: Time) -> Result<Option<Revision>, Refusal> {
    let Some(kind) = approval_category(state, proposal, leader_time) else { return Ok(None) };
    // Without a request there is nothing an approver could have signed, so use a hash that matches no approval.
    let change_hash = proposal.request.map_or([0; 32], |request| request.body_hash);
    let approval = state.check_change_approved(kind, &proposal.actor, &change_hash, leader_time)?;
    if let (Some(approval_id), Command::GrantRole(binding)) = (approval, &proposal.command)
        && let Principal::Operator(name) = &binding.principal
        && state.operator(name).is_none_or(|row| row.revision > approval_id)
    {
        // The approvals were given for the operator that had this name at the time.
        let message = format!(
            "`{name}` was enrolled or re-enrolled after approvals/{} was requested: delete that request and create a new one",
            approval_id.0
        );
        return refuse(Reason::ApprovalRequired, message);
    }
    Ok(approval)
}

/// Deletes the approval request after its change was made, so that it cannot be used twice.
pub(crate) fn consume(ctx: &mut ApplyContext<'_>, approval: Option<Revision>) {
    let row = approval.and_then(|approval_id| Some((approval_id, ctx.state.remove_approval(approval_id)?)));
    let Some((approval_id, row)) = row else { return };
    ctx.audit_text("approval", &format!("approvals/{}", approval_id.0));
    ctx.audit_text("approved_by", &approver_names(&row));
}

/// Returns the category of approval that a command requires, if any. The match is exhaustive, so every new command must
/// be classified.
fn approval_category(state: &State, proposal: &Proposal, leader_time: Time) -> Option<ApprovalKind> {
    use Command as C;
    let Proposal { actor, command, .. } = proposal;
    let is_self = |name: &OperatorName| matches!(actor, Principal::Operator(actor_name) if actor_name == name);
    let is_approver = |name: &OperatorName| {
        state.is_admin(name) && state.check_credential(&Principal::Operator(name.clone()), leader_time).is_ok()
    };
    let actor_is_suspended = || state.suspension_end(actor, leader_time).is_some();
    match command {
        C::DestroyKey { .. } | C::DestroyNamespace { .. } => Some(ApprovalKind::Destroy),
        C::UpdateNamespace { name, settings } => {
            let MinPeriods { rotation, waiting_period } = state.namespace(name)?.settings.min_periods();
            let lowers_minimum =
                settings.min_rotation_period < rotation || settings.min_waiting_period < waiting_period;
            lowers_minimum.then_some(ApprovalKind::Loosen)
        }
        C::ReleaseNamespace { .. } => Some(ApprovalKind::Release),
        C::ResetTime => Some(ApprovalKind::ResetTime),
        C::RotateRootKey { .. } => Some(ApprovalKind::Rekey),
        C::ApiTls(change) => matches!(change, crate::ApiTlsChange::Activate(_)).then_some(ApprovalKind::Rekey),
        C::SetApprovalRules { .. } => Some(ApprovalKind::Govern),
        C::GrantRole(binding) => (binding.role == Role::Admin).then_some(ApprovalKind::Govern),
        // The holder of a new or revived key could approve changes in that admin's name.
        C::EnrollOperator { name, spki, expires } => {
            let is_valid = state.check_credential(&Principal::Operator(name.clone()), leader_time).is_ok();
            let same_key = is_valid && state.operator(name).is_some_and(|row| row.spki == *spki);
            // An earlier expiry removes an approver, and a later one extends a term that the others agreed to.
            let is_harmless = |old: Time| *expires == old || (*expires < old && is_self(name));
            let keeps_term = state.operator(name).is_some_and(|row| is_harmless(row.expires));
            (state.is_admin(name) && !(same_key && keeps_term)).then_some(ApprovalKind::Govern)
        }
        // Admins may always give up their own access, for example after their key was stolen.
        C::RevokeOperator { name } => {
            (!is_self(name) && (is_approver(name) || actor_is_suspended())).then_some(ApprovalKind::Govern)
        }
        C::RevokeRole(binding) => {
            let targets_approver =
                matches!(&binding.principal, Principal::Operator(name) if !is_self(name) && is_approver(name));
            (binding.role == Role::Admin && targets_approver).then_some(ApprovalKind::Govern)
        }
        // The cooldown keeps one admin from locking another out with repeated suspensions.
        C::SuspendOperator { name } if is_approver(name) => {
            let last_end = state.operator(name)?.suspended_until?;
            (leader_time < last_end.after(OPERATOR_SUSPENSION_COOLDOWN)).then_some(ApprovalKind::Govern)
        }
        C::SuspendOperator { .. } | C::ResumeOperator { .. } => actor_is_suspended().then_some(ApprovalKind::Govern),
        C::RenewOperator { name, .. } => state.is_admin(name).then_some(ApprovalKind::Govern),
        C::CreateKey { material, .. } | C::AddKeyVersion { material, .. } | C::AddPreActiveVersion { material, .. } => {
            matches!(material.origin, Origin::Imported { .. }).then_some(ApprovalKind::Import)
        }
        // The leader removes a replaced node by itself; the replacement's join token was approved.
        C::RemoveNode { .. } => (!matches!(actor, Principal::Node(_))).then_some(ApprovalKind::RemoveNode),
        C::SetPeerUnseal { enabled } => {
            (*enabled && !state.peer_unseal().is_some_and(|row| row.enabled)).then_some(ApprovalKind::Seal)
        }
        C::ApproveUnseal { .. } => Some(ApprovalKind::Seal),
        // A new node receives the root key, and anyone with access to its machine can enroll admins.
        C::CreateJoinToken { kind, .. } => {
            matches!(kind, JoinKind::Node | JoinKind::Replacement(_)).then_some(ApprovalKind::Govern)
        }
        // An approved operation that changes no other state, such as an export, runs after this entry.
        C::DeleteApproval { action, .. } => ApprovalKind::for_action(*action),
        // The rest needs no approval. `tests/authz/approvals.txt` gives the reason for each.
        C::Init { .. }
        | C::CreateNamespace { .. }
        | C::RestoreNamespace { .. }
        | C::ExecuteNamespaceDestruction { .. } => None,
        C::RecoverOperator { .. } | C::RevokeAgent { .. } => None,
        C::RedeemNodeToken { .. } | C::RedeemAgentToken { .. } | C::AckBundle { .. } | C::ReportNode(_) => None,
        C::UpdateKey { .. } => None,
        C::ActivateVersion { .. } | C::SetKeyEnabled { .. } | C::RestoreKey { .. } | C::ExecuteDestruction { .. } => {
            None
        }
        C::CreateAlias { .. } | C::UpdateAlias { .. } | C::DeleteAlias { .. } => None,
        C::CreateEntry { .. } | C::UpdateEntry { .. } | C::DeleteEntry { .. } | C::PruneEntry { .. } => None,
        C::PruneAgent { .. } | C::TaintAuthority { .. } | C::RotateAuthorities | C::Attestors(_) => None,
        C::Trust(_) | C::WriteEntries(_) => None,
        C::PublishAuthority { .. } | C::AdvanceAuthority { .. } | C::PromoteNode { .. } => None,
        C::SettleDeparture { .. } | C::ReportErasure { .. } | C::RaiseVersion { .. } | C::OpenGeneration { .. } => None,
        C::SetLease { .. }
        | C::SettleLease { .. }
        | C::ConfirmTime { .. }
        | C::LeaseUsage { .. }
        | C::CountUses { .. } => None,
        C::CancelRootKeyRotation | C::StageRootKey { .. } | C::ConfirmRootKey { .. } | C::ActivateRootKey { .. } => {
            None
        }
        C::CancelUnsealGrant { .. } | C::TransferRootKey(_) => None,
        C::RevokeJoinToken { .. } | C::UpdateNode { .. } => None,
        C::RequestApproval { .. } | C::Approve { .. } => None,
    }
}

fn create_request(ctx: &mut ApplyContext<'_>, action: Action, request: &[u8]) -> HandlerResult {
    if ctx.state.approval_rules().is_none() {
        return refuse(
            Reason::PreconditionFailed,
            "approvals are not enabled in this cluster: submit the change directly",
        );
    }
    if ApprovalKind::for_action(action).is_none() {
        return refuse(
            Reason::InvalidArgument,
            format!("`{}` never requires approval: submit it directly", action.as_str()),
        );
    }
    if request.len() > APPROVAL_REQUEST_BYTES_MAX {
        let message = format!("a request for approval can be at most {APPROVAL_REQUEST_BYTES_MAX} bytes");
        return refuse(Reason::LimitExceeded, message);
    }
    let change_hash = crypto::hash::sha256(&change_bytes(action, request));
    ctx.audit_text("approval_action", action.as_str());
    ctx.audit_text("change_sha256", &hex(&change_hash));
    if let Some((approval_id, _)) = ctx.state.find_approval(ctx.actor, &change_hash, ctx.leader_time) {
        return Ok(Reply::Approval(approval_id));
    }
    let is_pending = |row: &PendingChange| is_pending(row, ctx.now, ctx.leader_time);
    let pending = || ctx.state.approval_table().iter().filter(|(_, row)| is_pending(row));
    let own_count = pending().filter(|(_, row)| row.requester == *ctx.actor).count();
    if pending().count() >= APPROVALS_MAX || own_count >= APPROVALS_PER_OPERATOR_MAX {
        let message = "too many pending approval requests: remove one with `chancery approval delete`";
        return refuse(Reason::LimitExceeded, message);
    }
    // Use only cluster time here, so that a leader with a fast clock cannot delete pending requests.
    let is_expired = |row: &PendingChange| ctx.now >= row.requested_at.after(APPROVAL_TTL);
    let expired: Vec<_> =
        ctx.state.approval_table().iter().filter(|(_, row)| is_expired(row)).map(|(at, _)| *at).collect();
    for approval_id in expired {
        ctx.state.remove_approval(approval_id);
    }
    let (requester, signatures) = (ctx.actor.clone(), BTreeMap::new());
    ctx.state.put_approval(
        ctx.revision,
        PendingChange {
            action,
            request: request.to_vec(),
            change_hash,
            requester,
            requested_at: ctx.now,
            leader_time: ctx.leader_time,
            signatures,
        },
    );
    Ok(Reply::Approval(ctx.revision))
}

fn approve(ctx: &mut ApplyContext<'_>, approval_id: Revision, spki: &[u8], signature: &[u8]) -> HandlerResult {
    let mut row = find_pending(ctx, approval_id)?;
    ctx.audit_text("change_sha256", &hex(&row.change_hash));
    if row.requester == *ctx.actor {
        return refuse(Reason::PermissionDenied, "you cannot approve your own request: ask another admin");
    }
    let Principal::Operator(name) = ctx.actor else {
        return refuse(Reason::PermissionDenied, "only operators can approve changes");
    };
    if ctx.state.operator(name).is_none_or(|operator| operator.spki != ca::spki_hash(spki)) {
        return refuse(Reason::InvalidArgument, "`spki` does not match your enrolled key");
    }
    let Some(cluster) = ctx.state.cluster() else {
        return refuse(Reason::NotInitialized, "the cluster is not initialized");
    };
    let signed = signed_bytes(cluster.id, approval_id, &row.change_hash);
    if crypto::sign::verify_p256_spki(spki, &signed, signature).is_err() {
        return refuse(Reason::InvalidSignature, "the signature does not match this change and your key");
    }
    let signature = Signature { at: ctx.now, spki: spki.to_vec(), signature: signature.to_vec() };
    row.signatures.insert(name.clone(), signature);
    ctx.audit_text("approval_action", row.action.as_str());
    ctx.audit_text("requested_by", &row.requester.to_string());
    ctx.state.put_approval(approval_id, row);
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, approval_id: Revision, action: Action) -> HandlerResult {
    let row = find_pending(ctx, approval_id)?;
    ctx.audit_text("change_sha256", &hex(&row.change_hash));
    ctx.audit_text("requested_by", &row.requester.to_string());
    if action != Action::DeleteApproval {
        ctx.audit_text("approved_by", &approver_names(&row));
    } else if row.requester != *ctx.actor && ApprovalKind::for_action(row.action) == Some(ApprovalKind::Govern) {
        // Otherwise an admin could block their own removal by deleting every request for it.
        let message = format!("only `{}` can delete this request: to reject it, do not approve it", row.requester);
        return refuse(Reason::PermissionDenied, message);
    }
    if action == Action::DeleteSeal {
        // Ends the reuse of an earlier `AddSeal` approval, which could otherwise bring the dropped seal back.
        ctx.bump_global_revision();
    }
    ctx.state.remove_approval(approval_id);
    Ok(Reply::Approval(approval_id))
}

/// Deletes the open requests of an operator that loses its key or its admin role, so that a successor with the same
/// name does not inherit their approvals.
pub(crate) fn delete_requests_of(ctx: &mut ApplyContext<'_>, requester: &Principal) {
    let requests = ctx.state.approval_table().iter().filter(|(_, row)| row.requester == *requester);
    for request in requests.map(|(request, _)| *request).collect::<Vec<_>>() {
        ctx.state.remove_approval(request);
    }
}

fn set_rules(ctx: &mut ApplyContext<'_>, required: Option<&BTreeMap<ApprovalKind, u32>>) -> HandlerResult {
    let Some(required) = required else {
        ctx.state.remove_approval_rules();
        ctx.audit_text("rules", "none");
        return Ok(Reply::Done);
    };
    let required: BTreeMap<_, _> =
        required.iter().filter(|(_, count)| **count > 0).map(|(kind, n)| (*kind, *n)).collect();
    if !required.contains_key(&ApprovalKind::Govern) {
        let message = "`govern` must be at least 1, or the approval rules could never be changed again";
        return refuse(Reason::InvalidArgument, message);
    }
    let other_admins =
        ctx.state.admins(ctx.leader_time).filter(|name| Principal::Operator((*name).clone()) != *ctx.actor).count();
    if let Some((kind, count)) =
        required.iter().find(|(_, count)| usize::try_from(**count).is_ok_and(|n| n > other_admins))
    {
        let message = format!(
            "`{}` requires approval by {count} other admins, but there are only {other_admins}: enroll more admins first",
            kind.as_str()
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if ctx.state.approval_rules().is_some_and(|rules| rules.required == required) {
        return Ok(Reply::Done);
    }
    // Node join tokens created under the old rules would bypass the new ones.
    let admits_node = |kind: &JoinKind| matches!(kind, JoinKind::Node | JoinKind::Replacement(_));
    let tokens: Vec<_> =
        ctx.state.token_table().iter().filter(|(_, row)| admits_node(&row.kind)).map(|(id, _)| *id).collect();
    tokens.iter().for_each(|id| ctx.state.remove_token(id));
    let parts: Vec<_> = required.iter().map(|(kind, count)| format!("{}={count}", kind.as_str())).collect();
    ctx.audit_text("rules", &parts.join(" "));
    ctx.state.put_approval_rules(ApprovalRules { required, revision: ctx.revision });
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Deletes all approval requests when a new generation starts. The rules are kept.
pub(crate) fn delete_all(ctx: &mut ApplyContext<'_>) {
    let all: Vec<_> = ctx.state.approval_table().iter().map(|(approval_id, _)| *approval_id).collect();
    for approval_id in all {
        ctx.state.remove_approval(approval_id);
    }
}

fn find_pending(ctx: &ApplyContext<'_>, approval_id: Revision) -> Result<PendingChange, Refusal> {
    let row = ctx.state.approval(approval_id).filter(|row| is_pending(row, ctx.now, ctx.leader_time)).cloned();
    row.ok_or_else(|| Refusal::not_found("approval", &approval_id.0))
}

/// Whether a request can still be approved and executed. It is valid for `APPROVAL_TTL` by both cluster time and the
/// leader's clock. It is not valid before its creation time, which can happen after cluster time is reset.
pub(crate) fn is_pending(row: &PendingChange, now: Time, leader_time: Time) -> bool {
    row.requested_at <= now
        && now < row.requested_at.after(APPROVAL_TTL)
        && leader_time.since(row.leader_time) < APPROVAL_TTL
}

fn approver_names(row: &PendingChange) -> String {
    row.signatures.keys().map(OperatorName::as_str).collect::<Vec<_>>().join(" ")
}
