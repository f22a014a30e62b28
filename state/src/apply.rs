//! The entry point of the state machine. Read this file first.
//!
//! [`State::apply`] is deterministic: the time, actor, request ID, generated IDs and wrapped keys are all in the log
//! entry, and deadlines are checked against cluster time. An entry goes through six steps: detect a retry, check its
//! preconditions, check approvals, run its handler, build its audit record, and advance the audit log's frontier. A
//! refused entry changes only the idempotency table and the audit log.
//!
//! Authorization is not done here. The `policy` crate does it before the entry is proposed, and this module only checks
//! that the revisions it read are still current.

use audit::{Detail, Event, LogName};
use types::{Reason, Refusal, Time};

use crate::command::{Command, Entry, Proposal, Reply, TrustChange};
use crate::context::{ApplyContext, HandlerResult};
use crate::handlers::{
    activity, agents, aliases, api_tls, approvals, attestors, authorities, bootstrap, destroy, destroy_namespace,
    entries, federation, keys, membership, namespaces, nodes, operator_status, operators, peer_unseal, restore,
    revocations, roles, root_keys, settings, tokens, usage,
};
use crate::idempotency::{self, Lookup};
use crate::outcome::{AuditLeaf, Effect, Outcome};
use crate::{State, actors, audit_fields, preconditions};

/// The result of a command, before its audit record is built.
struct CommandResult {
    reply: Result<Reply, Refusal>,
    effects: Vec<Effect>,
    detail: Detail,
}

impl State {
    /// Applies one log entry. Entries must be applied exactly once, in ascending index order.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        let Entry { index, proposal } = entry;
        if *index <= self.index() {
            // A repeated index is a bug in the caller and must not change the state twice.
            let message = format!("entry {index} was already applied: the state is at index {}", self.index());
            return Outcome { reply: Err(Refusal::new(Reason::Internal, message)), record: None, effects: Vec::new() };
        }
        self.progress_mut().index = *index;
        let result = match idempotency::lookup(self, proposal) {
            Lookup::New => {
                let result = self.execute(*index, proposal);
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
        let record = self.append_audit_record(proposal, &result);
        Outcome { reply: result.reply, record, effects: result.effects }
    }

    /// Checks and executes a proposal that is not a retry.
    fn execute(&mut self, index: u64, proposal: &Proposal) -> CommandResult {
        let checked = self
            .check_initialized(&proposal.command)
            .and_then(|()| actors::check(proposal))
            .and_then(|()| preconditions::check(self, proposal));
        if let Err(refusal) = checked {
            return CommandResult::refused(refusal);
        }
        let mut ctx = ApplyContext {
            now: self.time(),
            leader_time: self.time().max(proposal.at),
            state: self,
            actor: &proposal.actor,
            revision: types::Revision(index),
            effects: Vec::new(),
            detail: Detail::new(),
        };
        let reply = match approvals::check(ctx.state, proposal, ctx.leader_time) {
            Ok(approval) => dispatch(&mut ctx, proposal).inspect(|_| approvals::consume(&mut ctx, approval)),
            Err(refusal) => Err(refusal),
        };
        let ApplyContext { effects, detail, .. } = ctx;
        CommandResult { effects: if reply.is_ok() { effects } else { Vec::new() }, reply, detail }
    }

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
        dispatch(&mut ctx, proposal)?;
        Ok(!ctx.effects.is_empty() || copy.content_hash() != self.content_hash())
    }

    /// Checks that `Init` is the first command, and that it is applied only once.
    fn check_initialized(&self, command: &Command) -> Result<(), Refusal> {
        match (self.is_initialized(), matches!(command, Command::Init { .. })) {
            (false, true) | (true, false) => Ok(()),
            (true, true) => Err(Refusal::new(Reason::AlreadyInitialized, "the cluster is already initialized")),
            (false, false) => {
                Err(Refusal::new(Reason::NotInitialized, "the cluster is not initialized: run `chancery init`"))
            }
        }
    }

    /// Appends the result's record to the cluster audit log (PROTOCOLS: audit). Nothing is recorded for a node's
    /// accepted reports about its own audit log, for failed preconditions (the request is authorized and proposed
    /// again), or before the cluster is initialized.
    fn append_audit_record(&mut self, proposal: &Proposal, result: &CommandResult) -> Option<AuditLeaf> {
        let is_log_report = matches!(proposal.command, Command::ReportNode(_) | Command::CountUses { .. });
        if (is_log_report && result.reply.is_ok()) || idempotency::is_conflict(&result.reply) || !self.is_initialized()
        {
            return None;
        }
        let mut event = Event::allowed(self.time(), proposal.actor.clone(), audit_fields::action(&proposal.command));
        event.resource = audit::Text::sanitize(&audit_fields::resource(&proposal.command));
        event.outcome = audit_fields::outcome(&result.reply);
        event.request_id = proposal.request.map(|request| request.id);
        event.detail = result.detail.clone();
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

fn dispatch_trust_change(ctx: &mut ApplyContext<'_>, change: &TrustChange) -> HandlerResult {
    match change {
        TrustChange::Revocation(change) => revocations::handle(ctx, change),
        TrustChange::Federation(change) => federation::handle(ctx, change),
    }
}

/// Routes each command to its handler.
fn dispatch(ctx: &mut ApplyContext<'_>, proposal: &Proposal) -> HandlerResult {
    use Command as C;
    let command = &proposal.command;
    match command {
        C::Init { .. } => bootstrap::init(ctx, proposal),
        C::CreateNamespace { name, id, settings, kek_wrapped } => {
            namespaces::create(ctx, name, *id, settings, kek_wrapped)
        }
        C::UpdateNamespace { name, settings } => namespaces::update(ctx, name, settings),
        C::EnrollOperator { name, spki, expires } => operators::enroll(ctx, name, *spki, *expires),
        C::RevokeOperator { name } => operators::revoke(ctx, name),
        C::SuspendOperator { name } => operator_status::suspend(ctx, name),
        C::ResumeOperator { name } => operator_status::resume(ctx, name),
        C::RenewOperator { name, expires } => operator_status::renew(ctx, name, *expires),
        C::RecoverOperator { .. } => operators::recover(ctx, command),
        C::GrantRole(binding) => roles::grant(ctx, binding),
        C::RevokeRole(binding) => roles::revoke(ctx, binding),
        C::CreateJoinToken { .. } => tokens::create(ctx, command),
        C::RevokeJoinToken { id } => tokens::revoke(ctx, id),
        C::RedeemNodeToken { token, secret_hash, info, learner } => {
            nodes::redeem(ctx, token, secret_hash, info, *learner)
        }
        C::RedeemAgentToken { .. } | C::RevokeAgent { .. } | C::PruneAgent { .. } | C::AckBundle { .. } => {
            agents::handle(ctx, command)
        }
        C::CreateKey { .. }
        | C::UpdateKey { .. }
        | C::AddKeyVersion { .. }
        | C::AddPreActiveVersion { .. }
        | C::ActivateVersion { .. }
        | C::SetKeyEnabled { .. } => keys::handle(ctx, command),
        C::DestroyKey { .. } | C::RestoreKey { .. } | C::ExecuteDestruction { .. } => destroy::handle(ctx, command),
        C::DestroyNamespace { .. } | C::RestoreNamespace { .. } | C::ExecuteNamespaceDestruction { .. } => {
            destroy_namespace::handle(ctx, command)
        }
        C::CreateEntry { .. } | C::UpdateEntry { .. } | C::DeleteEntry { .. } | C::PruneEntry { .. } => {
            entries::handle(ctx, command)
        }
        C::WriteEntries(batch) => entries::write_batch(ctx, batch),
        C::ApiTls(change) => api_tls::handle(ctx, change),
        C::Attestors(change) => attestors::handle(ctx, change),
        C::Trust(change) => dispatch_trust_change(ctx, change),
        C::PublishAuthority { .. } | C::AdvanceAuthority { .. } | C::TaintAuthority { .. } | C::RotateAuthorities => {
            authorities::handle(ctx, command)
        }
        C::ReportNode(report) => nodes::report(ctx, report),
        C::UpdateNode { node, change } => nodes::update(ctx, *node, change),
        C::RemoveNode { .. } => membership::remove(ctx, command),
        C::PromoteNode { node } => membership::promote(ctx, *node),
        C::RaiseVersion { version } => membership::raise_version(ctx, *version),
        C::SetLease { duration: length } => settings::set_lease(ctx, *length),
        C::SettleLease { revision } => settings::settle_lease(ctx, *revision),
        C::ResetTime => settings::reset_time(ctx),
        C::ConfirmTime { to } => settings::confirm_time(ctx, *to),
        C::OpenGeneration { .. } => restore::open_generation(ctx, proposal),
        C::ReleaseNamespace { name } => restore::release(ctx, name),
        C::LeaseUsage { .. } => usage::lease(ctx, command),
        C::CountUses { .. } => activity::count_uses(ctx, command),
        C::ReportErasure { node, through: upto } => destroy::report_erasure(ctx, *node, *upto),
        C::SettleDeparture { node } => membership::settle_departure(ctx, *node),
        C::SetPeerUnseal { .. } | C::ApproveUnseal { .. } | C::CancelUnsealGrant { .. } | C::TransferRootKey(_) => {
            peer_unseal::handle(ctx, command)
        }
        C::RotateRootKey { .. }
        | C::CancelRootKeyRotation
        | C::StageRootKey { .. }
        | C::ConfirmRootKey { .. }
        | C::ActivateRootKey { .. } => root_keys::handle(ctx, command),
        C::CreateAlias { .. } | C::UpdateAlias { .. } | C::DeleteAlias { .. } => aliases::handle(ctx, command),
        C::RequestApproval { .. } | C::Approve { .. } | C::DeleteApproval { .. } | C::SetApprovalRules { .. } => {
            approvals::handle(ctx, command)
        }
    }
}
