//! Dry-runs the steps of a plan on one copy of the state (`docs/spec/approvals.md` §2).

use types::{Action, Refusal, Revision};

use super::approval_check::{check_not_void, target_version};
use crate::areas;
use crate::limits::DECISION_TTL;
use crate::model::{ApprovalStep, PlannedCommand, Proposal, ProtectionCommand};
use crate::store::State;

/// A dry run of a plan, and what it has found so far.
pub struct PlanCheck {
    /// The state after the steps so far. Nothing that is derived from it may be cached outside the dry run.
    pub state: State,
    /// The steps that succeeded, as an approval stores them.
    pub steps: Vec<ApprovalStep>,
    /// The commands of those steps.
    pub commands: Vec<PlannedCommand>,
    /// Whether one of those steps needs approval.
    pub requires_approval: bool,
    /// The approvals whose remaining steps match so far, each with whether it is void.
    pub matches: Vec<(Revision, bool)>,
    /// The state before the first step, against which all steps are authorized.
    real: State,
}

impl PlanCheck {
    /// Starts a dry run of `step_count` steps.
    #[must_use]
    pub fn new(state: &State, step_count: usize) -> Self {
        let candidates = state.approval_table().iter().filter(|(_, row)| {
            row.step_count.saturating_sub(row.completed) as usize == step_count && row.is_pending(state.now())
        });
        let matches = candidates.map(|(id, _)| (*id, false)).collect();
        let steps = Vec::new();
        let commands = Vec::new();
        Self { state: state.clone(), steps, commands, requires_approval: false, matches, real: state.clone() }
    }

    /// Runs the next step as if it were approved. `proposal` is what the leader would build from `request`.
    ///
    /// # Errors
    /// Returns the refusal of the command's handler.
    pub fn run(&mut self, action: Action, request: Vec<u8>, proposal: &Proposal) -> Result<(), Refusal> {
        let Self { state, steps, real, .. } = self;
        let last_real = Revision(real.index());
        let command = &proposal.command;
        let position = u32::try_from(steps.len()).unwrap_or(u32::MAX);
        self.matches.retain_mut(|(id, is_void)| {
            let Some(row) = state.approval(*id) else { return false };
            let index = row.completed.saturating_add(position);
            *is_void = *is_void || check_not_void(state, (*id, row), index, command, last_real).is_err();
            state.may_execute(row, &proposal.actor, proposal.origin.is_deployer, state.now())
                && state.step_table().get(&(*id, index)).is_some_and(|s| s.action == action && s.request == request)
        });
        let target = (state.resource_revision(command) <= last_real).then(|| target_version(state, command));
        // A step that changes nothing needs no approval. Stop comparing hashes once one step does.
        let before = (!self.requires_approval && areas::describe(command).needs_approval(state, proposal))
            .then(|| state.content_hash());
        let has_effects = state.run_unchecked(proposal)?;
        self.requires_approval |= before.is_some_and(|before| has_effects || state.content_hash() != before);
        steps.push(ApprovalStep { action, request, target });
        self.commands.push(PlannedCommand {
            command: command.clone(),
            preconditions: real.preconditions(command, real.time().after(DECISION_TTL)),
            decision: proposal.origin.decision.clone(),
            is_deployer: proposal.origin.is_deployer,
        });
        // The real step would not return before its key material is usable.
        if state.has_unprotected_material() {
            let advance = ProtectionCommand::Advance { stored: None, protected: Revision(state.index()) };
            state.run_unchecked(&Proposal::new(proposal.actor.clone(), proposal.at, advance.into()))?;
        }
        Ok(())
    }
}
