//! The entry point of the state machine. Read this file first.
//!
//! [`State::apply`] is deterministic: the time, actor, request ID, generated IDs and wrapped keys are all in the log
//! entry, and deadlines are checked against the replicated time, which each entry advances first. It then goes through six steps: detect a retry, check its
//! version and actor, check its preconditions, check approvals, run its handler, and append its audit record. A
//! refused entry changes only the time, the idempotency table and the audit log.
//!
//! Authorization is not done here. The `policy` crate does it before the entry is proposed, and this module only checks
//! that the revisions it read are still current.

use audit::{Detail, Event, LogName};
use types::approvals::at_step;
use types::{Moment, Reason, Refusal, Revision};

use super::approval_check::{Matches, check_not_void};
use super::idempotency::Lookup;
use super::versions::SupportedVersions;
use super::{approval_check, idempotency, preconditions};
use crate::areas;
use crate::areas::context::ApplyContext;
use crate::areas::description::{Actor, Description};
use crate::model::{
    ApprovalCommand, AuditLeaf, ClusterCommand, Command, Effect, Entry, NodeCommand, Outcome, PlannedCommand,
    PostureCommand, Proposal, Reply, UsageCommand, Validation,
};
use crate::store::State;

/// The result of a command, before its audit record is built.
struct CommandResult {
    reply: Result<Reply, Refusal>,
    effects: Vec<Effect>,
    detail: Detail,
    step_records: Vec<AuditLeaf>,
}

impl State {
    /// Applies one log entry. Entries must be applied exactly once, in ascending index order.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        self.apply_with(entry, &SupportedVersions::CURRENT)
    }

    /// Applies one log entry as a build that supports `versions` does.
    pub fn apply_with(&mut self, entry: &Entry, versions: &SupportedVersions) -> Outcome {
        let Entry { index, proposal } = entry;
        if *index <= self.index() {
            // A repeated index is a bug in the caller and must not change the state twice.
            let message = format!("entry {index} was already applied: the state is at index {}", self.index());
            let reply = Err(Refusal::new(Reason::Internal, message));
            return Outcome { reply, record: None, step_records: Vec::new(), effects: Vec::new() };
        }
        self.progress_mut().index = *index;
        self.advance_time(proposal);
        let description = areas::describe(&proposal.command);
        let result = match idempotency::lookup(self, proposal) {
            Lookup::New => {
                let result = self.execute(proposal, &description, versions);
                idempotency::store(self, proposal, &result.reply, *index);
                result
            }
            Lookup::Duplicate { outcome, index } => CommandResult::repeated(outcome, index),
            Lookup::Refused(refusal) => CommandResult::refused(refusal),
        };
        let record = self.append_audit_record(proposal, &description, &result);
        Outcome { reply: result.reply, record, step_records: result.step_records, effects: result.effects }
    }

    /// Returns what applying `proposal` as the next entry would result in, and changes nothing.
    ///
    /// It costs less than applying the entry to a copy, because it neither stores the result nor encodes the record.
    #[must_use]
    pub fn validate(&self, proposal: &Proposal, versions: &SupportedVersions) -> Validation {
        let description = areas::describe(&proposal.command);
        let result = match idempotency::lookup(self, proposal) {
            Lookup::New => {
                let mut copy = self.clone();
                copy.progress_mut().index = self.index().saturating_add(1);
                copy.advance_time(proposal);
                copy.execute(proposal, &description, versions)
            }
            Lookup::Duplicate { outcome, index } => CommandResult::repeated(outcome, index),
            Lookup::Refused(refusal) => CommandResult::refused(refusal),
        };
        let event = self.audit_event(proposal, &description, &result);
        Validation { reply: result.reply, event }
    }

    fn advance_time(&mut self, proposal: &Proposal) {
        if let Some(uptime) = proposal.uptime {
            areas::cluster::clock::advance(self, uptime);
        }
    }

    /// Returns the time of an entry. If it starts a cluster or a generation, no voter has reported a clock yet, so the
    /// proposer's counts.
    fn entry_time(&self, proposal: &Proposal) -> Moment {
        match proposal.command {
            Command::Cluster(ClusterCommand::Init(_)) => Moment::start(proposal.at),
            Command::Cluster(ClusterCommand::OpenGeneration(_)) => Moment { wall: proposal.at, ..self.now() },
            _ => self.now(),
        }
    }

    /// Checks and executes a proposal that is not a retry.
    fn execute(
        &mut self,
        proposal: &Proposal,
        description: &Description<'_>,
        versions: &SupportedVersions,
    ) -> CommandResult {
        let checked = versions
            .check_command(self, &proposal.command)
            .and_then(|()| self.check_initialized(&proposal.command))
            .and_then(|()| check_actor(proposal, description.actor))
            .and_then(|()| preconditions::check(self, proposal, &description.target));
        if let Err(refusal) = checked {
            return CommandResult::refused(refusal);
        }
        let result = match &proposal.command {
            Command::Approval(ApprovalCommand::Execute { approval, steps }) => {
                self.execute_plan(proposal, *approval, steps)
            }
            _ => approval_check::check(self, proposal, description).map(|matches| self.run_handler(proposal, &matches)),
        };
        result.unwrap_or_else(CommandResult::refused)
    }

    /// Runs the steps of an approved plan on a copy of the state, each with an audit record of its own. The copy
    /// replaces the state only if all of them succeed, so no reader ever sees a part of the plan.
    fn execute_plan(
        &mut self,
        proposal: &Proposal,
        approval: Revision,
        steps: &[PlannedCommand],
    ) -> Result<CommandResult, Refusal> {
        let is_deployer = steps.iter().all(|step| step.is_deployer);
        let row = self.approved_plan(approval, &proposal.actor, is_deployer, self.now())?;
        if row.step_count.saturating_sub(row.completed) as usize != steps.len() {
            return Err(Refusal::new(Reason::Conflict, "another call has executed a step of the plan: try again"));
        }
        let matches = Matches::approved(self, (approval, row), &proposal.actor);
        let last_real = Revision(self.index().saturating_sub(1));
        let mut copy = self.clone();
        let mut effects = Vec::new();
        let mut step_records = Vec::new();
        for (index, step) in (row.completed..).zip(proposal.steps()) {
            let description = areas::describe(&step.command);
            check_actor(&step, description.actor)?;
            preconditions::check(self, &step, &description.target)?;
            check_not_void(&copy, (approval, row), index, &step.command, last_real)?;
            let result = copy.run_handler(&step, &matches);
            step_records.extend(copy.append_audit_record(&step, &description, &result));
            result.reply.map_err(|refusal| at_step(index, refusal))?;
            effects.extend(result.effects);
        }
        let result = copy.run_handler(proposal, &matches);
        *self = copy;
        Ok(CommandResult { effects, step_records, ..result })
    }

    /// Runs a command's handler as a part of the current entry. If it succeeds, consumes the approvals.
    fn run_handler(&mut self, proposal: &Proposal, matches: &Matches) -> CommandResult {
        let mut ctx = ApplyContext {
            now: self.entry_time(proposal),
            revision: Revision(self.index()),
            state: self,
            actor: &proposal.actor,
            requester: matches.requester.as_ref().unwrap_or(&proposal.actor),
            effects: Vec::new(),
            detail: Detail::new(),
        };
        let reply = areas::apply(&mut ctx, proposal).inspect(|_| approval_check::consume(&mut ctx, matches));
        let ApplyContext { effects, detail, .. } = ctx;
        CommandResult {
            effects: if reply.is_ok() { effects } else { Vec::new() },
            reply,
            detail,
            step_records: Vec::new(),
        }
    }

    /// Checks that `Init` is the first command, and that it is applied only once.
    fn check_initialized(&self, command: &Command) -> Result<(), Refusal> {
        match (self.is_initialized(), matches!(command, Command::Cluster(ClusterCommand::Init(_)))) {
            (false, true) | (true, false) => Ok(()),
            (true, true) => Err(Refusal::new(Reason::AlreadyInitialized, "the cluster is already initialized")),
            (false, false) => {
                Err(Refusal::new(Reason::NotInitialized, "the cluster is not initialized: run `chancery init`"))
            }
        }
    }

    /// Appends the result's record, if it has one, to the cluster audit log (`docs/spec/audit.md` §1).
    fn append_audit_record(
        &mut self,
        proposal: &Proposal,
        description: &Description<'_>,
        result: &CommandResult,
    ) -> Option<AuditLeaf> {
        let event = self.audit_event(proposal, description, result)?;
        let frontier = &mut self.progress_mut().audit;
        let record = event.into_record(LogName::Cluster, frontier.size());
        let bytes = record.to_leaf();
        Some(AuditLeaf { index: frontier.push(&bytes), bytes })
    }

    /// Returns the audit event for a result. There is none:
    ///
    /// - for a node's accepted report, unless it makes wall time jump, and an agent's report of an unchanged posture;
    /// - for accepted leases and pruning of plaintext budgets, because each call that uses one has its own record;
    /// - for accepted archive, delivery and backup log progress, and for pruning that changed nothing;
    /// - for failed preconditions, because the request is authorized and proposed again;
    /// - before the cluster is initialized.
    fn audit_event(&self, proposal: &Proposal, description: &Description<'_>, result: &CommandResult) -> Option<Event> {
        let is_periodic_report = matches!(
            proposal.command,
            Command::Usage(
                UsageCommand::Count { .. }
                    | UsageCommand::LeaseBudget { .. }
                    | UsageCommand::ReturnBudget(..)
                    | UsageCommand::PruneBudgets
            ) | Command::Posture(PostureCommand::Refresh { .. })
                | Command::Protection(_)
        );
        let is_progress = matches!(proposal.command, Command::Audit(_) | Command::Node(NodeCommand::Report(_)))
            && result.detail == Detail::new();
        if ((is_periodic_report || is_progress) && result.reply.is_ok())
            || idempotency::is_conflict(&result.reply)
            || !self.is_initialized()
        {
            return None;
        }
        let mut event = Event::allowed(self.time(), proposal.actor.clone(), description.action);
        event.resource = match &result.reply {
            // An alert does not know which finding it will become part of.
            Ok(Reply::Finding(id)) => audit::Text::sanitize(&format!("findings/{id}")),
            _ => audit::Text::sanitize(&description.target.name),
        };
        event.outcome = audit_outcome(&result.reply);
        event.request_id = proposal.request.map(|request| request.id);
        event.source = proposal.origin.source;
        event.front_end = proposal.origin.front_end;
        event.credential.clone_from(&proposal.origin.credential);
        event.detail = result.detail.clone().merge(&proposal.origin.decision);
        Some(event)
    }
}

impl CommandResult {
    fn refused(refusal: Refusal) -> Self {
        Self { reply: Err(refusal), effects: Vec::new(), detail: Detail::new(), step_records: Vec::new() }
    }

    /// Returns the result of a retry of the entry at `index`.
    fn repeated(reply: Result<Reply, Refusal>, index: u64) -> Self {
        let detail = Detail::new().count("repeats_entry", index);
        Self { reply, effects: Vec::new(), detail, step_records: Vec::new() }
    }
}

/// Maps a reply to an audit outcome. Authentication and authorization errors are `Deny`; all other errors are `Fail`.
const fn audit_outcome(reply: &Result<Reply, Refusal>) -> audit::Outcome {
    match reply {
        Ok(_) => audit::Outcome::Allow,
        Err(Refusal { reason, .. }) => match reason {
            Reason::PermissionDenied
            | Reason::TokenRejected
            | Reason::CredentialRejected
            | Reason::OutsideNamespace => audit::Outcome::Deny(*reason),
            _ => audit::Outcome::Fail(*reason),
        },
    }
}

/// Refuses a command that its actor is never allowed to propose.
fn check_actor(proposal: &Proposal, permitted: Actor<'_>) -> Result<(), Refusal> {
    if permitted.permits(proposal) {
        return Ok(());
    }
    Err(Refusal::new(Reason::PermissionDenied, format!("`{}` is not allowed to propose this change", proposal.actor)))
}
