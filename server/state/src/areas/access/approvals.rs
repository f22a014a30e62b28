//! Handles multi-admin approvals (`docs/spec/approvals.md`). Other admins sign the exact change, and their signatures
//! are counted when the entry that makes the change is applied.

use std::collections::BTreeMap;

use types::approvals::{ApprovalKind, change_bytes, signed_bytes};
use types::limits::{
    APPROVAL_BYTES_MAX, APPROVAL_BYTES_PER_OPERATOR_MAX, APPROVAL_REQUEST_BYTES_MAX, APPROVAL_TTL, APPROVALS_MAX,
    APPROVALS_PER_OPERATOR_MAX,
};
use types::{Action, OperatorName, Principal, Reason, Refusal, ResourceKind, Revision, Time};

use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Approval, Description, Impact, Target};
use crate::areas::values::Values;
use crate::model::{ApprovalCommand, ApprovalRules, JoinKind, PendingChange, Reply, Signature};
use crate::queries::page::{Page, page};
use crate::store::State;

pub(crate) fn describe(command: &ApprovalCommand) -> Description<'_> {
    let request = |id: &Revision| Target::named(format!("approvals/{}", id.0));
    match command {
        ApprovalCommand::Request { .. } => {
            Description::new(Action::CreateApproval, Target::cluster(), Actor::Caller, Approval::Never, Impact::NONE)
        }
        ApprovalCommand::Approve { approval: id, .. } => {
            Description::new(Action::Approve, request(id), Actor::Caller, Approval::Never, Impact::NONE)
        }
        // Need not wait for all nodes to apply this (no fence), because approvals are checked when a later log entry is
        // applied.
        ApprovalCommand::Delete { approval: id, action } => {
            let target = request(id).with_revision(move |state| state.approval(*id).map(|_| *id));
            // For an operation that changes no other state, such as an export, this log entry consumes the approval.
            // The operation runs afterward.
            let approval = ApprovalKind::for_action(*action).map_or(Approval::Never, Approval::Always);
            Description::new(*action, target, Actor::Caller, approval, Impact::NONE)
        }
        // Exports may now require approval.
        ApprovalCommand::SetRules { .. } => {
            let target = Target::cluster().with_revision(|state| state.approval_rules().map(|row| row.revision));
            let approval = Approval::Always(ApprovalKind::Govern);
            Description::new(Action::SetApprovalRules, target, Actor::Caller, approval, Impact::REVOKES)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ApprovalCommand) -> HandlerResult {
    match command {
        ApprovalCommand::Request { action, request } => create_request(ctx, *action, request),
        ApprovalCommand::Approve { approval, spki, signature } => approve(ctx, *approval, spki, signature),
        ApprovalCommand::Delete { approval, action } => delete(ctx, *approval, *action),
        ApprovalCommand::SetRules { required } => set_rules(ctx, required.as_ref()),
    }
}

impl State {
    /// Returns the approval rules, or `None` if approvals are disabled.
    #[must_use]
    pub fn approval_rules(&self) -> Option<&ApprovalRules> {
        self.approval_rules_row().get(&())
    }

    /// Returns an approval request, which may have expired.
    #[must_use]
    pub fn approval(&self, approval_id: Revision) -> Option<&PendingChange> {
        self.approval_table().get(&approval_id)
    }

    /// Returns a page of pending approval requests, oldest first.
    #[must_use]
    pub fn approvals(
        &self,
        after: Option<Revision>,
        size: usize,
        leader_time: Time,
    ) -> Page<(Revision, &PendingChange), Revision> {
        let from = after.map_or(Revision::NONE, |after| Revision(after.0.saturating_add(1)));
        let pending = self.approval_table().range(from..).filter(|(_, row)| is_pending(row, self.time(), leader_time));
        page(pending.map(|(approval_id, row)| (*approval_id, row)), size, |(approval_id, _)| *approval_id)
    }

    /// Returns the requester's pending approval request for the given change.
    #[must_use]
    pub fn find_approval(
        &self,
        requester: &Principal,
        change_hash: &[u8; 32],
        leader_time: Time,
    ) -> Option<(Revision, &PendingChange)> {
        let matching = self.approval_table().iter().find(|(_, row)| {
            row.requester == *requester && row.change_hash == *change_hash && is_pending(row, self.time(), leader_time)
        });
        matching.map(|(approval_id, row)| (*approval_id, row))
    }

    /// Returns the time at which an approval request expires.
    #[must_use]
    pub fn approval_expiry(row: &PendingChange) -> Time {
        row.requested_at.after(APPROVAL_TTL)
    }

    /// Returns the number of approvals that a request needs. Zero means that the operation is denied, or that approvals
    /// were disabled.
    #[must_use]
    pub fn approvals_required(&self, row: &PendingChange) -> u32 {
        let rules = self.approval_rules().map(|rules| &rules.required);
        let count = ApprovalKind::for_action(row.action).zip(rules).and_then(|(kind, required)| required.get(&kind));
        count.copied().unwrap_or_default()
    }

    /// Returns the signatures that currently count: those of valid admins, made with their current key.
    pub fn valid_signatures<'a>(
        &'a self,
        row: &'a PendingChange,
        leader_time: Time,
    ) -> impl Iterator<Item = (&'a OperatorName, &'a Signature)> {
        row.signatures.iter().filter(move |(name, signature)| {
            let key_matches =
                self.operator(name).is_some_and(|operator| operator.spki == ca::spki_hash(&signature.spki));
            let credential = self.check_credential(&Principal::Operator((*name).clone()), leader_time);
            key_matches && credential.is_ok() && self.is_admin(name)
        })
    }

    /// Checks that the requester's change has enough approvals, and returns the approval request that it uses, if it
    /// needs one.
    ///
    /// # Errors
    /// Returns `ApprovalRequired` if approvals are missing, or `PermissionDenied` if the rules set no threshold for
    /// `kind`.
    pub fn check_change_approved(
        &self,
        kind: ApprovalKind,
        requester: &Principal,
        change_hash: &[u8; 32],
        leader_time: Time,
    ) -> Result<Option<Revision>, Refusal> {
        let Some(rules) = self.approval_rules() else { return Ok(None) };
        let required = rules.required.get(&kind).copied().unwrap_or_default();
        if required == 0 {
            let message =
                format!("this operation is denied: the approval rules set no threshold for `{}`", kind.as_str());
            return Err(Refusal::new(Reason::PermissionDenied, message));
        }
        let Some((approval_id, row)) = self.find_approval(requester, change_hash, leader_time) else {
            let mut message = format!("this change requires approval by other admins ({required} needed)");
            if !matches!(requester, Principal::Operator(name) if self.is_admin(name)) {
                message.push_str(", which only a break-glass admin can request");
            }
            return Err(Refusal::new(Reason::ApprovalRequired, message));
        };
        let valid_count = self.valid_signatures(row, leader_time).count();
        if u32::try_from(valid_count).is_ok_and(|valid_count| valid_count < required) {
            let message =
                format!("approvals/{} has {valid_count} of {required} approvals by other admins", approval_id.0);
            return Err(Refusal::new(Reason::ApprovalRequired, message));
        }
        Ok(Some(approval_id))
    }
}

fn create_request(ctx: &mut ApplyContext<'_>, action: Action, request: &[u8]) -> HandlerResult {
    if ctx.state.approval_rules().is_none() {
        return refuse(
            Reason::PreconditionFailed,
            "approvals are not enabled in this cluster: submit the change directly",
        );
    }
    // Otherwise one admin could make the request as a user or operator under their control, and approve it.
    ctx.state.check_break_glass_admin(ctx.actor, "request approval")?;
    if ApprovalKind::for_action(action).is_none() {
        return refuse(
            Reason::InvalidArgument,
            format!("`{}` never requires approval: submit it directly", action.as_str()),
        );
    }
    if request.len() > APPROVAL_REQUEST_BYTES_MAX {
        let message =
            format!("a request for approval can be at most {APPROVAL_REQUEST_BYTES_MAX} bytes: split the change");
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
    let own = || pending().filter(|(_, row)| row.requester == *ctx.actor);
    let own_bytes = request.len() + own().map(|(_, row)| row.request.len()).sum::<usize>();
    let all_bytes = request.len() + pending().map(|(_, row)| row.request.len()).sum::<usize>();
    if pending().count() >= APPROVALS_MAX
        || own().count() >= APPROVALS_PER_OPERATOR_MAX
        || all_bytes > APPROVAL_BYTES_MAX
        || own_bytes > APPROVAL_BYTES_PER_OPERATOR_MAX
    {
        let message = "too many pending approval requests: remove one with `chancery auth approval delete`";
        return refuse(Reason::LimitExceeded, message);
    }
    // Use only cluster time here, so that a leader with a fast clock cannot delete pending requests.
    let is_expired = |row: &PendingChange| ctx.state.time_since(row.requested_at) >= APPROVAL_TTL;
    let expired: Vec<_> =
        ctx.state.approval_table().iter().filter(|(_, row)| is_expired(row)).map(|(at, _)| *at).collect();
    for approval_id in expired {
        ctx.state.remove_approval(&approval_id);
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
    ctx.state.check_break_glass_admin(ctx.actor, "approve changes")?;
    let Principal::Operator(name) = ctx.actor else {
        return refuse(Reason::PermissionDenied, "only operators can approve changes");
    };
    if ctx.state.operator(name).is_none_or(|operator| operator.spki != ca::spki_hash(spki)) {
        return refuse(Reason::InvalidArgument, "`spki` does not match your enrolled key");
    }
    let cluster = ctx.state.require_cluster()?;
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
    // Otherwise a principal that is not an approver could block the policy that would lock it out.
    ctx.state.check_break_glass_admin(ctx.actor, "delete an approval request")?;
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
        // Bumping the global revision invalidates earlier `AddSeal` approvals. Otherwise one could be reused to bring
        // the dropped seal back.
        ctx.bump_global_revision();
    }
    ctx.state.remove_approval(&approval_id);
    Ok(Reply::Approval(approval_id))
}

/// Deletes the open requests of an operator that loses its key or its admin role, so that a successor with the same
/// name does not inherit their approvals.
pub(crate) fn delete_requests_of(ctx: &mut ApplyContext<'_>, requester: &Principal) {
    let requests = ctx.state.approval_table().iter().filter(|(_, row)| row.requester == *requester);
    for request in requests.map(|(request, _)| *request).collect::<Vec<_>>() {
        ctx.state.remove_approval(&request);
    }
}

fn set_rules(ctx: &mut ApplyContext<'_>, required: Option<&BTreeMap<ApprovalKind, u32>>) -> HandlerResult {
    // The thresholds are checked against the number of approvers other than the actor, so the actor must be one.
    ctx.state.check_break_glass_admin(ctx.actor, "set the approval rules")?;
    let values = |required: &BTreeMap<ApprovalKind, u32>| {
        Values::new().list("rules", required.iter().map(|(kind, count)| format!("{}={count}", kind.as_str())))
    };
    let old_values = ctx.state.approval_rules().map(|rules| values(&rules.required)).unwrap_or_default();
    let Some(required) = required else {
        ctx.state.remove_approval_rules();
        ctx.audit_changes(&old_values, &Values::new());
        return Ok(Reply::Done);
    };
    let required: BTreeMap<_, _> =
        required.iter().filter(|(_, count)| **count > 0).map(|(kind, n)| (*kind, *n)).collect();
    if !required.contains_key(&ApprovalKind::Govern) {
        let message = "`govern` must be at least 1, or the approval rules could never be changed again";
        return refuse(Reason::InvalidArgument, message);
    }
    let other_admins = ctx
        .state
        .active_admins(ctx.leader_time)
        .filter(|name| Principal::Operator((*name).clone()) != *ctx.actor)
        .count();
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
    ctx.audit_changes(&old_values, &values(&required));
    ctx.state.put_approval_rules(ApprovalRules { required, revision: ctx.revision });
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Deletes all approval requests when a new generation starts. The rules are kept.
pub(crate) fn delete_all(ctx: &mut ApplyContext<'_>) {
    let all: Vec<_> = ctx.state.approval_table().iter().map(|(approval_id, _)| *approval_id).collect();
    for approval_id in all {
        ctx.state.remove_approval(&approval_id);
    }
}

fn find_pending(ctx: &ApplyContext<'_>, approval_id: Revision) -> Result<PendingChange, Refusal> {
    let row = ctx.state.approval(approval_id).filter(|row| is_pending(row, ctx.now, ctx.leader_time)).cloned();
    row.ok_or_else(|| Refusal::not_found(ResourceKind::Approval, &approval_id.0))
}

/// Whether a request can still be approved and executed. It is valid for `APPROVAL_TTL` by both cluster time and the
/// leader's clock. It is not valid before its creation time, which can happen after cluster time is reset.
pub(crate) fn is_pending(row: &PendingChange, now: Time, leader_time: Time) -> bool {
    row.requested_at <= now
        && now < row.requested_at.after(APPROVAL_TTL)
        && leader_time.since(row.leader_time) < APPROVAL_TTL
}

pub(crate) fn approver_names(row: &PendingChange) -> String {
    row.signatures.keys().map(OperatorName::as_str).collect::<Vec<_>>().join(" ")
}
