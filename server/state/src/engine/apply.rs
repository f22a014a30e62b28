//! The entry point of the state machine. Read this file first.
//!
//! [`State::apply`] is deterministic: the time, actor, request ID, generated IDs and wrapped keys are all in the log
//! entry, and deadlines are checked against cluster time. An entry goes through six steps: detect a retry, check its
//! version and actor, check its preconditions, check approvals, run its handler, and append its audit record. A
//! refused entry changes only the idempotency table and the audit log.
//!
//! Authorization is not done here. The `policy` crate does it before the entry is proposed, and this module only checks
//! that the revisions it read are still current.

use audit::{Detail, Event, LogName};
use types::{Reason, Refusal};

use super::idempotency::Lookup;
use super::versions::SupportedVersions;
use super::{approval_check, idempotency, preconditions};
use crate::areas;
use crate::areas::context::ApplyContext;
use crate::areas::description::{Actor, Description};
use crate::model::{
    AuditLeaf, ClusterCommand, Command, Effect, Entry, NodeCommand, Outcome, PostureCommand, Proposal, Reply,
    UsageCommand,
};
use crate::store::State;

/// The result of a command, before its audit record is built.
struct CommandResult {
    reply: Result<Reply, Refusal>,
    effects: Vec<Effect>,
    detail: Detail,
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
            return Outcome { reply: Err(Refusal::new(Reason::Internal, message)), record: None, effects: Vec::new() };
        }
        self.progress_mut().index = *index;
        let description = areas::describe(&proposal.command);
        let result = match idempotency::lookup(self, proposal) {
            Lookup::New => {
                let before = self.time();
                let result = self.execute(entry, &description, versions);
                if self.time() < before {
                    idempotency::rewind(self);
                }
                idempotency::store(self, proposal, &result.reply, *index);
                result
            }
            Lookup::Duplicate { outcome, index } => CommandResult {
                reply: outcome,
                effects: Vec::new(),
                detail: Detail::new().count("repeats_entry", index),
            },
            Lookup::Refused(refusal) => CommandResult::refused(refusal),
        };
        let record = self.append_audit_record(proposal, &description, &result);
        Outcome { reply: result.reply, record, effects: result.effects }
    }

    /// Checks and executes a proposal that is not a retry.
    fn execute(&mut self, entry: &Entry, description: &Description<'_>, versions: &SupportedVersions) -> CommandResult {
        let Entry { index, proposal } = entry;
        let checked = versions
            .check_command(self, &proposal.command)
            .and_then(|()| self.check_initialized(&proposal.command))
            .and_then(|()| check_actor(proposal, description.actor))
            .and_then(|()| preconditions::check(self, proposal, &description.target));
        if let Err(refusal) = checked {
            return CommandResult::refused(refusal);
        }
        let mut ctx = ApplyContext {
            now: self.time(),
            leader_time: self.time().max(proposal.at),
            state: self,
            actor: &proposal.actor,
            revision: types::Revision(*index),
            effects: Vec::new(),
            detail: Detail::new(),
        };
        let reply = match approval_check::check(ctx.state, proposal, description, ctx.leader_time) {
            Ok(matches) => areas::apply(&mut ctx, proposal).inspect(|_| approval_check::consume(&mut ctx, &matches)),
            Err(refusal) => Err(refusal),
        };
        let ApplyContext { effects, detail, .. } = ctx;
        CommandResult { effects: if reply.is_ok() { effects } else { Vec::new() }, reply, detail }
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

    /// Appends the result's record to the cluster audit log (`docs/spec/audit.md` §1). No record is written:
    ///
    /// - for a node's accepted reports about its own audit log, and an agent's report of an unchanged posture;
    /// - for accepted leases and pruning of plaintext budgets, because each call that uses one has its own record;
    /// - for accepted archive, delivery and backup log progress, and for pruning that changed nothing;
    /// - for failed preconditions, because the request is authorized and proposed again;
    /// - before the cluster is initialized.
    fn append_audit_record(
        &mut self,
        proposal: &Proposal,
        description: &Description<'_>,
        result: &CommandResult,
    ) -> Option<AuditLeaf> {
        let is_periodic_report = matches!(
            proposal.command,
            Command::Node(NodeCommand::Report(_))
                | Command::Usage(
                    UsageCommand::Count { .. } | UsageCommand::LeaseBudget { .. } | UsageCommand::PruneBudgets
                )
                | Command::Posture(PostureCommand::Refresh { .. })
                | Command::Protection(_)
        );
        let is_audit_progress = matches!(proposal.command, Command::Audit(_)) && result.detail == Detail::new();
        if ((is_periodic_report || is_audit_progress) && result.reply.is_ok())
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
        let frontier = &mut self.progress_mut().audit;
        let record = event.into_record(LogName::Cluster, frontier.size());
        let bytes = record.to_leaf();
        Some(AuditLeaf { index: frontier.push(&bytes), bytes })
    }
}

impl CommandResult {
    fn refused(refusal: Refusal) -> Self {
        Self { reply: Err(refusal), effects: Vec::new(), detail: Detail::new() }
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
