//! Checks that a command has the approvals it needs, and consumes them once it has succeeded.

use audit::Detail;
use types::{Member, Principal, Reason, Refusal, Revision, Time};

use crate::areas;
use crate::areas::access::approvals::approver_names;
use crate::areas::context::{ApplyContext, refuse};
use crate::areas::description::{Approval, ApprovalContext};
use crate::model::{Command, GroupCommand, Proposal, RoleCommand};
use crate::store::State;

impl State {
    /// Runs the command on a copy of the state and returns whether it would change anything. Preconditions and
    /// approvals are not checked.
    ///
    /// # Errors
    /// Returns the handler's refusal.
    pub(crate) fn would_change(&self, proposal: &Proposal, leader_time: Time) -> Result<bool, Refusal> {
        let mut copy = self.clone();
        let mut ctx = ApplyContext {
            now: self.time(),
            leader_time,
            state: &mut copy,
            actor: &proposal.actor,
            revision: types::Revision(self.index().saturating_add(1)),
            effects: Vec::new(),
            detail: Detail::new(),
        };
        areas::apply(&mut ctx, proposal)?;
        Ok(!ctx.effects.is_empty() || copy.content_hash() != self.content_hash())
    }

    /// Checks a proposal's approvals in advance, so that the leader does not append an entry that would be refused.
    ///
    /// # Errors
    /// Returns the errors of [`State::check_change_approved`].
    pub fn check_approved(&self, proposal: &Proposal) -> Result<(), Refusal> {
        let rule = areas::describe(&proposal.command).approval;
        check(self, proposal, &rule, self.time().max(proposal.at)).map(drop)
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
pub(crate) fn check(
    state: &State,
    proposal: &Proposal,
    rule: &Approval<'_>,
    leader_time: Time,
) -> Result<Option<Revision>, Refusal> {
    match find_approval(state, proposal, rule, leader_time) {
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

fn find_approval(
    state: &State,
    proposal: &Proposal,
    rule: &Approval<'_>,
    leader_time: Time,
) -> Result<Option<Revision>, Refusal> {
    let ctx = ApprovalContext { state, actor: &proposal.actor, leader_time };
    let Some(kind) = rule.required_kind(&ctx) else { return Ok(None) };
    // Without a request there is nothing an approver could have signed, so use a hash that matches no approval.
    let change_hash = proposal.request.map_or([0; 32], |request| request.body_hash);
    let approval = state.check_change_approved(kind, &proposal.actor, &change_hash, leader_time)?;
    if let Some(approval_id) = approval
        && let Some(grantee) = changed_grantee(state, &proposal.command, approval_id)
    {
        // The approvals were given for the holder of this name when they were requested. The name may now belong to
        // someone else.
        let change = if matches!(grantee, Principal::Group(_)) { "changed" } else { "enrolled or re-enrolled" };
        let message = format!(
            "`{grantee}` was {change} after approvals/{} was requested: delete that request and create a new one",
            approval_id.0
        );
        return refuse(Reason::ApprovalRequired, message);
    }
    Ok(approval)
}

/// Returns an operator or group that would gain access from `command`, and that changed after the entry `since`.
fn changed_grantee<'a>(state: &'a State, command: &'a Command, since: Revision) -> Option<&'a Principal> {
    let has_changed = |principal: &Principal| match principal {
        Principal::Operator(name) => state.operator(name).is_none_or(|row| row.revision > since),
        Principal::Group(name) => state.group(name).is_none_or(|row| row.revision > since),
        _ => false,
    };
    let members = match command {
        Command::Role(RoleCommand::Grant(binding) | RoleCommand::GrantUntil(binding, _)) => match &binding.principal {
            principal if has_changed(principal) => return Some(principal),
            Principal::Group(name) => &state.group(name)?.members,
            _ => return None,
        },
        Command::Group(GroupCommand::Create { members, .. } | GroupCommand::Update { add: members, .. }) => members,
        _ => return None,
    };
    members.iter().find_map(|member| match member {
        Member::Principal(principal) if has_changed(principal) => Some(principal),
        _ => None,
    })
}

/// Deletes the approval request after its change was made, so that it cannot be used twice.
pub(crate) fn consume(ctx: &mut ApplyContext<'_>, approval: Option<Revision>) {
    let Some(approval_id) = approval else { return };
    let Some(approvers) = ctx.state.approval_table().get(&approval_id).map(approver_names) else { return };
    ctx.state.remove_approval(&approval_id);
    ctx.audit_text("approval", &format!("approvals/{}", approval_id.0));
    ctx.audit_text("approved_by", &approvers);
}
