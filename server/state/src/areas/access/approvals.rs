//! Handles multi-admin approvals (`docs/spec/approvals.md`). Admins sign an exact list of steps, and their signatures
//! are counted when the entry that executes a step is applied.

use std::collections::BTreeMap;

use types::approvals::{
    RESET_NOTE, awaiting_signatures, change_bytes, is_atomic, plan_bytes, reset_bytes, signed_bytes,
};
use types::{Action, EarlierDeadline, Moment, OperatorName, Principal, Reason, Refusal, ResourceKind, Revision};

use super::join_tokens;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{
    APPROVAL_BYTES_MAX, APPROVAL_BYTES_PER_REQUESTER_MAX, APPROVAL_TTL, APPROVALS_MAX, APPROVALS_PER_REQUESTER_MAX,
    PLAN_BYTES_MAX, PLAN_STEP_OVERHEAD_BYTES, PLAN_STEPS_MAX, REQUEST_BYTES_MAX,
};
use crate::model::{
    ApprovalCommand, ApprovalRules, ApprovalStep, JoinKind, PendingChange, Reply, RequesterKind, Signature,
};
use crate::queries::page::{Page, page};
use crate::store::State;

/// The actions that decide who approves. Otherwise an admin could block its own removal by deleting every request for
/// it, so only the requester can delete an approver's request with one of these.
const GOVERNING_ACTIONS: [Action; 8] = [
    Action::SetApprovalRules,
    Action::GrantRole,
    Action::RevokeRole,
    Action::EnrollOperator,
    Action::RenewOperator,
    Action::RevokeOperator,
    Action::SuspendOperator,
    Action::ResumeOperator,
];

/// The actions that are often approved many at a time, and whose calls do not change what the others mean.
const BATCH_ACTIONS: [Action; 12] = [
    Action::CreateJoinToken,
    Action::ImportKey,
    Action::ImportKeyVersion,
    Action::ImportKmipObject,
    Action::ExportKeyVersion,
    Action::RotateKey,
    Action::EnableKey,
    Action::DestroyKey,
    Action::ReleaseIdentity,
    Action::ResumeOperator,
    Action::Seal,
    Action::ApproveUnseal,
];

pub(crate) fn describe(command: &ApprovalCommand) -> Description<'_> {
    let request = |id: &Revision| Target::named(format!("approvals/{}", id.0));
    match command {
        // Admins must be able to request the changes that free a full disk.
        ApprovalCommand::Request { is_plan, kind, .. } => {
            let impact = if *is_plan || *kind != RequesterKind::Approver { Impact::GROWS } else { Impact::NONE };
            Description::new(Action::CreateApproval, Target::cluster(), Actor::Caller, impact)
        }
        ApprovalCommand::Approve { approval: id, .. } => {
            Description::new(Action::Approve, request(id), Actor::Caller, Impact::NONE)
        }
        // Need not wait for all nodes to apply this (no fence), because approvals are checked when a later log entry is
        // applied. For an operation that changes no other state, such as an export, this log entry consumes the
        // approval, and the operation runs afterward.
        ApprovalCommand::Delete { approval: id, action } => {
            let target = request(id).with_revision(move |state| state.approval(*id).map(|_| *id));
            Description::new(*action, target, Actor::Caller, Impact::NONE)
        }
        // Exports may now require approval, and admins may lose the use of keys.
        ApprovalCommand::SetRules { .. } => {
            let target = Target::cluster().with_revision(|state| state.approval_rules().map(|row| row.revision));
            Description::new(Action::SetApprovalRules, target, Actor::Caller, Impact::REVOKES)
        }
        ApprovalCommand::Execute { approval: id, steps } => {
            let revokes_access = steps.iter().any(|step| step.command.requires_fence());
            let grows_state = steps.iter().any(|step| step.command.grows_state());
            Description::new(Action::ExecutePlan, request(id), Actor::Caller, Impact { revokes_access, grows_state })
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ApprovalCommand) -> HandlerResult {
    match command {
        ApprovalCommand::Request { steps, is_plan, kind, replaces } => {
            create_request(ctx, steps, *is_plan, *kind, replaces)
        }
        ApprovalCommand::Approve { approval, spki, signature } => approve(ctx, *approval, spki, signature),
        ApprovalCommand::Delete { approval, action } => delete(ctx, *approval, *action),
        ApprovalCommand::SetRules { required } => set_rules(ctx, *required),
        // The engine has checked the approval, and has run the steps.
        ApprovalCommand::Execute { approval, steps } => {
            ctx.audit_count("steps", steps.len() as u64);
            remove_where(ctx.state, |id, _| id == approval);
            reset_signatures(ctx, Action::ExecutePlan);
            Ok(Reply::Done)
        }
    }
}

impl State {
    /// Returns the approval rules, or `None` if approvals are disabled.
    #[must_use]
    pub fn approval_rules(&self) -> Option<&ApprovalRules> {
        self.approval_rules_row().get(&())
    }

    /// Returns how many admins must agree to a change in addition to the first. Zero means that approvals are disabled.
    #[must_use]
    pub fn required_approvals(&self) -> u32 {
        self.approval_rules().map_or(0, |rules| rules.required)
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
        now: Moment,
    ) -> Page<(Revision, &PendingChange), Revision> {
        let from = after.map_or(Revision::NONE, |after| Revision(after.0.saturating_add(1)));
        let pending = self.approval_table().range(from..).filter(|(_, row)| row.is_pending(now));
        page(pending.map(|(approval_id, row)| (*approval_id, row)), size, |(approval_id, _)| *approval_id)
    }

    /// Returns all steps of an approval, in order.
    pub fn approval_steps(&self, approval_id: Revision) -> impl Iterator<Item = &ApprovalStep> {
        self.step_table().range((approval_id, 0)..=(approval_id, u32::MAX)).map(|(_, step)| step)
    }

    /// Returns whether an approval's requester currently counts as its first approver.
    #[must_use]
    pub fn requester_counts(&self, row: &PendingChange, now: Moment) -> bool {
        row.kind == RequesterKind::Approver
            && matches!(&row.requester, Principal::Operator(name) if self.is_admin(name))
            && self.check_credential(&row.requester, now).is_ok()
    }

    /// Returns the number of signatures that an approval needs in all.
    #[must_use]
    pub fn required_signatures(&self, row: &PendingChange, now: Moment) -> u32 {
        self.required_approvals().saturating_add(u32::from(!self.requester_counts(row, now)))
    }

    /// Returns the number of signatures that an approval still lacks.
    #[must_use]
    pub fn missing_signatures(&self, row: &PendingChange, now: Moment) -> usize {
        let given = self.valid_signatures(row, now).count();
        (self.required_signatures(row, now) as usize).saturating_sub(given)
    }

    /// Returns the signatures that currently count: those of valid admins, made with their current key.
    pub fn valid_signatures<'a>(
        &'a self,
        row: &'a PendingChange,
        now: Moment,
    ) -> impl Iterator<Item = (&'a OperatorName, &'a Signature)> {
        row.signatures.iter().filter(move |(name, signature)| {
            let key_matches =
                self.operator(name).is_some_and(|operator| operator.spki == ca::spki_hash(&signature.spki));
            let credential = self.check_credential(&Principal::Operator((*name).clone()), now);
            key_matches && credential.is_ok() && self.is_admin(name)
        })
    }

    /// Returns the approval that allows the requester's call, for an operation that always needs one under approval
    /// rules. Returns `None` if there are no rules.
    ///
    /// # Errors
    /// Returns `ApprovalRequired` if signatures are missing.
    pub fn check_change_approved(
        &self,
        requester: &Principal,
        request_hash: &[u8; 32],
        now: Moment,
    ) -> Result<Option<Revision>, Refusal> {
        if self.approval_rules().is_none() {
            return Ok(None);
        }
        match self.approvals_at_step(requester, false, *request_hash, now).next() {
            Some((approval_id, row)) if self.missing_signatures(row, now) == 0 => Ok(Some(approval_id)),
            pending => Err(self.approval_required(pending, now)),
        }
    }

    /// Returns a plan that has all its signatures, and that `actor` may execute.
    ///
    /// # Errors
    /// Returns `ApprovalRequired` if signatures are missing, and otherwise `NotFound`.
    pub fn approved_plan(
        &self,
        approval_id: Revision,
        actor: &Principal,
        is_deployer: bool,
        now: Moment,
    ) -> Result<&PendingChange, Refusal> {
        let row = self
            .approval(approval_id)
            .filter(|row| row.is_plan && self.may_execute(row, actor, is_deployer, now))
            .ok_or_else(|| Refusal::not_found(ResourceKind::Approval, &approval_id.0))?;
        if self.missing_signatures(row, now) > 0 {
            return Err(self.approval_required(Some((approval_id, row)), now));
        }
        Ok(row)
    }

    /// Returns the pending approvals whose next step is the request with this hash, and that `actor` may execute.
    pub(crate) fn approvals_at_step<'a>(
        &'a self,
        actor: &'a Principal,
        is_deployer: bool,
        request_hash: [u8; 32],
        now: Moment,
    ) -> impl Iterator<Item = (Revision, &'a PendingChange)> {
        self.approval_table().iter().map(|(approval_id, row)| (*approval_id, row)).filter(move |(_, row)| {
            row.next_hash == Some(request_hash) && self.may_execute(row, actor, is_deployer, now)
        })
    }

    /// Returns whether an approval is pending, and `actor` may execute it. No deployer acts for a suspended requester.
    pub(crate) fn may_execute(&self, row: &PendingChange, actor: &Principal, is_deployer: bool, now: Moment) -> bool {
        let is_deputy = row.is_plan && is_deployer && self.suspension_end(&row.requester, now).is_none();
        (row.requester == *actor || is_deputy) && row.is_pending(now)
    }

    /// Returns the refusal of a request that lacks approval. It names `pending` if that can still get its signatures.
    pub(crate) fn approval_required(&self, pending: Option<(Revision, &PendingChange)>, now: Moment) -> Refusal {
        let Some((approval_id, row)) = pending.filter(|_| self.check_enough_admins(now).is_ok()) else {
            let required = self.required_approvals();
            let message = format!(
                "this change requires approval by other admins: {required} if a break-glass admin requests it with \
                 its enrolled key, and otherwise {}",
                required.saturating_add(1)
            );
            return Refusal::new(Reason::ApprovalRequired, message);
        };
        let given = self.valid_signatures(row, now).count();
        let mut refusal = awaiting_signatures(approval_id, given, self.required_signatures(row, now));
        if row.reset.is_some() {
            refusal.message = format!("{RESET_NOTE}; {}", refusal.message);
        }
        refusal
    }

    fn check_enough_admins(&self, now: Moment) -> Result<(), Refusal> {
        let count = self.active_admins(now).count();
        if count > self.required_approvals() as usize {
            return Ok(());
        }
        let message = format!(
            "too few break-glass admins remain to approve a change ({count}): add one by running `chancery auth \
             operator recover` on a node's host"
        );
        refuse(Reason::PreconditionFailed, message)
    }
}

impl PendingChange {
    /// Returns when the request can no longer be approved or executed.
    #[must_use]
    pub const fn expires(&self) -> EarlierDeadline {
        self.requested_at.at_most(APPROVAL_TTL)
    }

    pub(crate) fn is_pending(&self, now: Moment) -> bool {
        !self.expires().has_passed(now)
    }

    /// Returns the hash that approvers sign. It changes with each reset, so that an earlier review does not count.
    #[must_use]
    pub fn signed_hash(&self) -> [u8; 32] {
        self.reset.map_or(self.change_hash, |reset| crypto::hash::sha256(&reset_bytes(&self.change_hash, reset)))
    }
}

impl ApprovalStep {
    /// Returns the hash by which an approval's steps are signed.
    #[must_use]
    pub fn hash_all(steps: &[Self]) -> [u8; 32] {
        crypto::hash::sha256(&plan_bytes(steps.iter().map(|step| (step.action, step.request.as_slice()))))
    }

    /// Returns the size of a plan whose requests have the given lengths.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the plan or one of its steps is too large.
    pub fn check_size(mut lengths: impl ExactSizeIterator<Item = usize> + Clone) -> Result<usize, Refusal> {
        let bytes: usize = lengths.clone().map(|length| length + PLAN_STEP_OVERHEAD_BYTES).sum();
        if lengths.len() > PLAN_STEPS_MAX || bytes > PLAN_BYTES_MAX || lengths.any(|length| length > REQUEST_BYTES_MAX)
        {
            let message = format!(
                "a plan can have at most {PLAN_STEPS_MAX} steps of {REQUEST_BYTES_MAX} bytes each, and \
                 {PLAN_BYTES_MAX} bytes in all: split the change"
            );
            return refuse(Reason::LimitExceeded, message);
        }
        Ok(bytes)
    }

    fn hash(&self) -> [u8; 32] {
        crypto::hash::sha256(&change_bytes(self.action, &self.request))
    }
}

fn create_request(
    ctx: &mut ApplyContext<'_>,
    steps: &[ApprovalStep],
    is_plan: bool,
    kind: RequesterKind,
    replaces: &[Revision],
) -> HandlerResult {
    if ctx.state.approval_rules().is_none() {
        let message = "approvals are not enabled in this cluster: submit the change directly";
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.state.check_enough_admins(ctx.now)?;
    if kind == RequesterKind::Approver {
        ctx.state.check_break_glass_admin(ctx.actor, "count as an approver")?;
    }
    let Some(first) = steps.first().filter(|_| steps.iter().any(|step| step.action.needs_approval())) else {
        return refuse(Reason::InvalidArgument, "none of these calls requires approval: submit them directly");
    };
    let bytes = ApprovalStep::check_size(steps.iter().map(|step| step.request.len()))?;
    let change_hash = ApprovalStep::hash_all(steps);
    ctx.audit_text("change_sha256", &hex(&change_hash));
    let actor = ctx.actor;
    let table = ctx.state.approval_table();
    let is_replaced = |id: &Revision, row: &PendingChange| row.requester == *actor && replaces.contains(id);
    let pending = table.iter().filter(|(id, row)| row.is_pending(ctx.now) && !is_replaced(id, row));
    let own: Vec<_> = pending.clone().filter(|(_, row)| row.requester == *actor).collect();
    let same_kind: Vec<_> = pending.filter(|(_, row)| row.kind == kind).collect();
    let is_same = |row: &PendingChange| (row.change_hash, row.is_plan, row.completed) == (change_hash, is_plan, 0);
    if let Some((approval_id, _)) = own.iter().find(|(_, row)| is_same(row)) {
        return Ok(Reply::Approval(**approval_id));
    }
    let is_full = |rows: &[(&Revision, &PendingChange)], count_max: usize, bytes_max: usize| {
        rows.len() >= count_max || bytes + rows.iter().map(|(_, row)| row.bytes).sum::<usize>() > bytes_max
    };
    if is_full(&own, APPROVALS_PER_REQUESTER_MAX, APPROVAL_BYTES_PER_REQUESTER_MAX)
        || is_full(&same_kind, APPROVALS_MAX, APPROVAL_BYTES_MAX)
    {
        let message = "too many pending approval requests: remove one with `chancery auth approval delete`";
        return refuse(Reason::LimitExceeded, message);
    }
    remove_where(ctx.state, |id, row| row.expires().has_passed_for_good(ctx.now) || is_replaced(id, row));
    let row = PendingChange {
        change_hash,
        next_hash: (!is_atomic(steps.iter().map(|step| step.action))).then(|| first.hash()),
        step_count: u32::try_from(steps.len()).unwrap_or(u32::MAX),
        completed: 0,
        bytes,
        is_plan,
        requester: actor.clone(),
        kind,
        requested_at: ctx.now,
        signatures: BTreeMap::new(),
        reset: None,
    };
    for (index, step) in (0..).zip(steps) {
        ctx.state.put_step((ctx.revision, index), step.clone());
    }
    audit_steps(ctx, ctx.revision, row.step_count);
    ctx.state.put_approval(ctx.revision, row);
    Ok(Reply::Approval(ctx.revision))
}

fn approve(ctx: &mut ApplyContext<'_>, approval_id: Revision, spki: &[u8], signature: &[u8]) -> HandlerResult {
    let mut row = find_pending(ctx, approval_id)?;
    ctx.audit_text("change_sha256", &hex(&row.signed_hash()));
    if row.requester == *ctx.actor && row.kind == RequesterKind::Approver {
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
    let signed = signed_bytes(cluster.id, approval_id, &row.signed_hash());
    if crypto::sign::verify_p256_spki(spki, &signed, signature).is_err() {
        return refuse(Reason::InvalidSignature, "the signature does not match this change and your key");
    }
    let signature = Signature { at: ctx.now.wall, spki: spki.to_vec(), signature: signature.to_vec() };
    row.signatures.insert(name.clone(), signature);
    audit_steps(ctx, approval_id, row.step_count);
    ctx.audit_text("requested_by", &row.requester.to_string());
    ctx.state.put_approval(approval_id, row);
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, approval_id: Revision, action: Action) -> HandlerResult {
    // Otherwise a principal that is not an approver could block the policy that would lock it out.
    if ctx.state.approval(approval_id).is_none_or(|row| row.requester != *ctx.actor) {
        ctx.state.check_break_glass_admin(ctx.actor, "delete another principal's request")?;
    }
    let mut row = find_pending(ctx, approval_id)?;
    ctx.audit_text("change_sha256", &hex(&row.signed_hash()));
    ctx.audit_text("requested_by", &row.requester.to_string());
    if row.requester != *ctx.actor
        && row.kind == RequesterKind::Approver
        && ctx.state.approval_steps(approval_id).any(|step| GOVERNING_ACTIONS.contains(&step.action))
    {
        if matches!(ctx.actor, Principal::Operator(name) if row.signatures.remove(name).is_some()) {
            ctx.audit_count("signature_withdrawn", 1);
            ctx.state.put_approval(approval_id, row);
            return Ok(Reply::Done);
        }
        let message = format!("only `{}` can delete this request: to reject it, do not approve it", row.requester);
        return refuse(Reason::PermissionDenied, message);
    }
    if action == Action::DeleteSeal {
        // Bumping the global revision invalidates earlier `AddSeal` approvals. Otherwise one could be reused to bring
        // the dropped seal back.
        ctx.bump_global_revision();
    }
    remove_where(ctx.state, |id, _| *id == approval_id);
    Ok(Reply::Approval(approval_id))
}

/// Records that the current entry has executed an approval's next step, and deletes the approval after its last.
pub(crate) fn advance(ctx: &mut ApplyContext<'_>, approval_id: Revision) {
    let Some(row) = ctx.state.approval(approval_id).cloned() else { return };
    let completed = row.completed.saturating_add(1);
    let Some(next_hash) = ctx.state.step_table().get(&(approval_id, completed)).map(ApprovalStep::hash) else {
        remove_where(ctx.state, |id, _| *id == approval_id);
        return;
    };
    ctx.state.put_approval(approval_id, PendingChange { next_hash: Some(next_hash), completed, ..row });
}

/// Discards the signatures of the pending approvals after a change with the action `applied`. They were given for an
/// earlier state, and a requester could otherwise hold them back until they undo that change, or combine with it.
pub(crate) fn reset_signatures(ctx: &mut ApplyContext<'_>, applied: Action) {
    let is_unaffected = |pending: Action| {
        // An admin must not be able to delay its own removal.
        matches!(pending, Action::RevokeOperator | Action::SuspendOperator)
            || !is_atomic([pending, applied].into_iter())
            || (pending == applied && BATCH_ACTIONS.contains(&applied))
    };
    let mut count = 0;
    for (id, row) in ctx.state.approval_table().clone().iter() {
        // If the steps can be sent one by one, there is only one, or all of them only create things.
        if row.next_hash.is_none() || !ctx.state.approval_steps(*id).take(1).all(|step| is_unaffected(step.action)) {
            count += row.signatures.len() as u64;
            let signatures = BTreeMap::new();
            let reset = Some(ctx.revision);
            ctx.state.put_approval(*id, PendingChange { signatures, reset, ..row.clone() });
        }
    }
    ctx.audit_nonzero("signatures_reset", count);
}

/// Deletes the open requests of an operator that loses its key or its admin role, so that a successor with the same
/// name does not inherit their approvals.
pub(crate) fn delete_requests_of(ctx: &mut ApplyContext<'_>, requester: &Principal) {
    remove_where(ctx.state, |_, row| row.requester == *requester);
}

fn set_rules(ctx: &mut ApplyContext<'_>, required: u32) -> HandlerResult {
    let old = ctx.state.required_approvals();
    if required == old {
        return Ok(Reply::Done);
    }
    let admins = ctx.state.active_admins(ctx.now).count();
    if required > 0 && admins <= required as usize {
        let message = format!(
            "these rules need {} break-glass admins, but there are only {admins}: enroll more admins first",
            u64::from(required) + 1
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.audit_count_change("required_approvals", old.into(), required.into());
    ctx.bump_global_revision();
    if required == 0 {
        // Otherwise their signatures would count again under later rules.
        delete_all(ctx);
        ctx.state.remove_approval_rules();
        return Ok(Reply::Done);
    }
    // Node join tokens created under the old rules would bypass the new ones.
    join_tokens::remove_where(ctx, |token| matches!(token.kind, JoinKind::Node | JoinKind::Replacement(_)));
    ctx.state.put_approval_rules(ApprovalRules { required, revision: ctx.revision });
    Ok(Reply::Done)
}

/// Deletes all approval requests, as when a new generation starts. The rules are kept.
pub(crate) fn delete_all(ctx: &mut ApplyContext<'_>) {
    remove_where(ctx.state, |_, _| true);
}

/// Removes approvals together with their steps.
fn remove_where(state: &mut State, is_removed: impl Fn(&Revision, &PendingChange) -> bool) {
    let rows = state.approval_table().iter().filter(|(id, row)| is_removed(id, row));
    for (id, step_count) in rows.map(|(id, row)| (*id, row.step_count)).collect::<Vec<_>>() {
        state.remove_approval(&id);
        for index in 0..step_count {
            state.remove_step(&(id, index));
        }
    }
}

fn audit_steps(ctx: &mut ApplyContext<'_>, approval_id: Revision, step_count: u32) {
    let action = ctx.state.approval_steps(approval_id).next().map_or("", |step| step.action.as_str());
    ctx.audit_text("approval_action", action);
    ctx.audit_count("steps", u64::from(step_count));
}

fn find_pending(ctx: &ApplyContext<'_>, approval_id: Revision) -> Result<PendingChange, Refusal> {
    let row = ctx.state.approval(approval_id).filter(|row| row.is_pending(ctx.now)).cloned();
    row.ok_or_else(|| Refusal::not_found(ResourceKind::Approval, &approval_id.0))
}
