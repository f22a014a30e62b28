//! Checks that a command has the approvals it needs, and advances them once it has succeeded.

use audit::Detail;
use types::{Action, Cause, Member, Principal, Reason, Refusal, Revision};

use crate::areas;
use crate::areas::access::approvals;
use crate::areas::context::ApplyContext;
use crate::areas::description::Description;
use crate::model::{Command, GroupCommand, KeyCommand, PendingChange, Proposal, RoleCommand};
use crate::store::{State, codec};

/// The approvals whose next step is a proposal.
#[derive(Default)]
pub(crate) struct Matches {
    /// All of them advance, because plans can start with the same steps.
    approvals: Vec<Revision>,
    /// One that has all its signatures, and the names of its approvers.
    approved: Option<(Revision, String)>,
    /// The requester of that approval, unless it is the proposal's actor.
    pub(super) requester: Option<Principal>,
    /// The proposal's action, if it resets the signatures of other approvals.
    resets: Option<Action>,
}

impl Matches {
    /// Returns what the audit records say about an approval that has all its signatures. Nothing advances.
    pub(super) fn approved(state: &State, (id, row): (Revision, &PendingChange), actor: &Principal) -> Self {
        let requester = (row.requester != *actor).then(|| row.requester.clone());
        Self { approved: Some((id, approver_names(state, row, actor))), requester, ..Self::default() }
    }
}

impl State {
    /// Checks a proposal's approvals in advance, so that the leader does not append an entry that would be refused.
    ///
    /// # Errors
    /// Returns `ApprovalRequired` if approvals are missing, or the error of a command that would fail anyway.
    pub fn check_approved(&self, proposal: &Proposal) -> Result<(), Refusal> {
        check(self, proposal, &areas::describe(&proposal.command)).map(drop)
    }

    /// Runs a command's handler as the entry after the last one, and returns whether it had effects outside the state.
    /// Preconditions and approvals are not checked, so call this only on a copy of the state.
    pub(super) fn run_unchecked(&mut self, proposal: &Proposal) -> Result<bool, Refusal> {
        let index = self.index().saturating_add(1);
        let awaited = self.protection().awaited;
        self.progress_mut().index = index;
        let mut ctx = ApplyContext {
            now: self.now(),
            state: self,
            actor: &proposal.actor,
            requester: &proposal.actor,
            revision: Revision(index),
            effects: Vec::new(),
            detail: Detail::new(),
        };
        areas::apply(&mut ctx, proposal)?;
        let has_effects = !ctx.effects.is_empty();
        // That a response waits until the entry is protected is not a change.
        self.await_protection(awaited);
        Ok(has_effects)
    }
}

/// Checks that a proposal has enough approvals, and returns those whose next step it is, even if it needs none.
///
/// Approvals are only demanded for a command that would succeed and change something. This lets a repeated command find
/// that its change has already been made.
///
/// # Errors
/// Returns `ApprovalRequired` if approvals are missing. If the command would fail anyway, returns that error instead.
pub(crate) fn check(state: &State, proposal: &Proposal, description: &Description<'_>) -> Result<Matches, Refusal> {
    let Proposal { actor, origin, command, .. } = proposal;
    // Without a request there is nothing an approver could have signed, so use a hash that matches no approval.
    let request_hash = proposal.request.map_or([0; 32], |request| request.body_hash);
    let now = state.now();
    let mut matches = Matches::default();
    let mut refusal = None;
    for (id, row) in state.approvals_at_step(actor, origin.is_deployer, request_hash, now) {
        let void = check_not_void(state, (id, row), row.completed, command, Revision(state.index())).err();
        if void.is_none() {
            matches.approvals.push(id);
        }
        if void.is_none() && state.missing_signatures(row, now) == 0 {
            if matches.approved.is_none() {
                matches = Matches { approvals: matches.approvals, ..Matches::approved(state, (id, row), actor) };
            }
        } else if row.requester == *actor || row.completed > 0 {
            refusal = Some(void.unwrap_or_else(|| state.approval_required(Some((id, row)), now)));
        }
    }
    let changes_state = || -> Result<bool, Refusal> {
        let mut copy = state.clone();
        Ok(copy.run_unchecked(proposal)? || copy.content_hash() != state.content_hash())
    };
    if matches.approved.is_none() && description.needs_approval(state, proposal) && changes_state()? {
        return Err(refusal.unwrap_or_else(|| state.approval_required(None, now)));
    }
    // Tenants and automated responses must not be able to keep resetting signatures, and neither must a logout.
    let is_emergency_stop = || {
        description.impact.revokes_access
            && !matches!(command, Command::AccessToken(_))
            && state.approval_table().len() > 0
            && state.has_admin_role(actor)
            && match description.action {
                Action::SetExternalAuthorities | Action::SyncExternalAuthorities => {
                    changes_external_trust(state, proposal)
                }
                _ => changes_state().unwrap_or_default(),
            }
    };
    matches.resets = (matches.approved.is_some() || is_emergency_stop()).then_some(description.action);
    Ok(matches)
}

/// Advances the approvals after their step was executed, so that it cannot be executed twice.
pub(crate) fn consume(ctx: &mut ApplyContext<'_>, matches: &Matches) {
    for approval_id in &matches.approvals {
        approvals::advance(ctx, *approval_id);
    }
    if let Some((approval_id, approvers)) = &matches.approved {
        ctx.audit_text("approval", &format!("approvals/{}", approval_id.0));
        ctx.audit_text("approved_by", approvers);
    }
    if let Some(requester) = &matches.requester {
        ctx.audit_text("requested_by", &requester.to_string());
    }
    if let Some(action) = matches.resets {
        approvals::reset_signatures(ctx, action);
    }
}

/// Checks that `command`, the approval's step at `index`, still means what it meant when it was requested. Revisions
/// after `last_real` are those of its earlier steps.
pub(super) fn check_not_void(
    state: &State,
    (id, row): (Revision, &PendingChange),
    index: u32,
    command: &Command,
    last_real: Revision,
) -> Result<(), Refusal> {
    let is_own = |revision: Revision| revision > last_real;
    let is_target_unchanged = || match state.step_table().get(&(id, index)).and_then(|step| step.target) {
        Some(version) => target_version(state, command) == version,
        None => is_own(state.resource_revision(command)),
    };
    let change = match changed_grantee(state, command, |revision| revision > id && !is_own(revision)) {
        // The approvals were given for the holder of this name when they were requested. The name may now belong to
        // someone else.
        Some(grantee @ Principal::Group(_)) => format!("`{grantee}` was changed"),
        Some(grantee) => format!("`{grantee}` was enrolled or re-enrolled"),
        None if row.is_plan && !is_target_unchanged() => format!("`{}` was changed", command.action_and_resource().1),
        None => return Ok(()),
    };
    let message = format!("{change} after approvals/{} was requested: delete that request and create a new one", id.0);
    Err(Refusal::new(Reason::ApprovalRequired, message).with_cause(Cause::ApprovalPending(id)))
}

/// Returns a number that changes when a command's target does. It is usually the target's revision.
pub(super) fn target_version(state: &State, command: &Command) -> u64 {
    match command {
        // A rotation changes a key's revision, but not what an update does, so hash everything else.
        Command::Key(KeyCommand::Update { namespace, name, .. }) => state.key(namespace, name).map_or(0, |key| {
            let rotation = key.rotation.as_ref().map(|rotation| (rotation.period, key.is_rotation_paused()));
            let primary = 0;
            let last_version = 0;
            let version_count = 0;
            let revision = Revision::NONE;
            let key = kms::Key { rotation: None, primary, last_version, version_count, revision, ..key.clone() };
            hash_number(&(key, rotation))
        }),
        Command::ApiTls(_) => hash_number(&state.api_tls_row().get(&()).map(|row| &row.names)),
        _ => state.resource_revision(command).0,
    }
}

/// Returns whether a proposal changes the external authorities or their access to the API. A sync's periodic report and
/// its restart change only its progress and revision, on which no signature depends. A change of the sync's principal
/// always uses an approval, which resets the signatures anyway.
fn changes_external_trust(state: &State, proposal: &Proposal) -> bool {
    let trust = |state: &State| state.external_authorities().map(|row| (row.document.clone(), row.allows_api));
    let mut copy = state.clone();
    copy.run_unchecked(proposal).is_ok() && trust(&copy) != trust(state)
}

fn hash_number(value: &impl serde::Serialize) -> u64 {
    crypto::hash::sha256(&codec::encode(value)).first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Returns an operator or group that would gain access from `command`, and whose revision `is_changed`.
fn changed_grantee<'a>(
    state: &'a State,
    command: &'a Command,
    is_changed: impl Fn(Revision) -> bool,
) -> Option<&'a Principal> {
    let has_changed = |principal: &Principal| match principal {
        Principal::Operator(name) => state.operator(name).is_some_and(|row| is_changed(row.revision)),
        Principal::Group(name) => state.group(name).is_some_and(|row| is_changed(row.revision)),
        _ => false,
    };
    let members = match command {
        Command::Role(
            RoleCommand::Grant(binding)
            | RoleCommand::GrantUntil(binding, _)
            | RoleCommand::GrantWithBudget { binding, .. },
        ) => match &binding.principal {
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

/// Names the admins that count for an approval. A requester that counts is left out if it is the record's `actor`.
fn approver_names(state: &State, row: &PendingChange, actor: &Principal) -> String {
    let now = state.now();
    let requester = match &row.requester {
        Principal::Operator(name) if row.requester != *actor && state.requester_counts(row, now) => Some(name),
        _ => None,
    };
    let names = requester.into_iter().chain(state.valid_signatures(row, now).map(|(name, _)| name));
    names.map(types::OperatorName::as_str).collect::<Vec<_>>().join(" ")
}
