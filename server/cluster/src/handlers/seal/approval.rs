//! Approvals for `AddSeal`, `DeleteSeal` and `Seal`.
//!
//! These calls change the node that receives them, not the replicated state. As with a key export, the leader consumes
//! the approval in a log entry before the node acts. Only that step is a [`Mutation`].

use kernel::common::clock;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, encode_for_approval};
use kernel::pipeline::{approval, query};
use kernel::request_fields;
use proto::cluster::v1 as wire;
use proto::cluster::v1::add_seal_request::Seal;
use state::{ApprovalCommand, Command, Reply, State};
use types::approvals::change_bytes;
use types::{Reason, Refusal, Revision};

use crate::ClusterFeature;

/// Consumes the approval for a seal change if the rules require one. If the change is not approved yet, requests
/// approval from the other admins.
///
/// A repeated request ID consumes no further approval, so one approval covers adding the same seal to every node. See
/// [`check_still_valid`] for when the approval stops being reusable.
pub(crate) async fn require<M: Mutation<ClusterFeature>>(
    context: &query::QueryContext<'_>,
    request: M,
) -> Result<(), Refusal> {
    if context.state.approval_rules().is_none() {
        return Ok(());
    }
    if request.validate_only() {
        return find_approval(&context.state, context.caller, request.without_dry_run()).map(drop);
    }
    match approval::consume_approval(context.node, context.unsealed, request.clone(), context.caller).await {
        Err(refusal) if refusal.reason == Reason::ApprovalRequired => {
            let query::QueryContext { node, unsealed, caller, .. } = *context;
            Err(approval::request_approval(node, unsealed, caller, M::ACTION, encode_for_approval(request), refusal)
                .await)
        }
        result => result,
    }
}

/// Returns a copy of the request without its passphrase, which must not reach the log or another node.
pub(crate) fn without_passphrase(request: &wire::AddSealRequest) -> wire::AddSealRequest {
    let seal = match &request.seal {
        Some(Seal::Passphrase(_)) => Some(Seal::Passphrase(wire::PassphraseSeal::default())),
        other => other.clone(),
    };
    wire::AddSealRequest { seal, request_id: request.request_id.clone(), validate_only: request.validate_only }
}

impl Mutation<ClusterFeature> for wire::AddSealRequest {
    request_fields!(dry);

    fn redacted(self) -> Self {
        without_passphrase(&self)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        consume_approval_command(context, self.clone())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SealStatus, Refusal> {
        check_still_valid(context)
    }
}

impl Mutation<ClusterFeature> for wire::DeleteSealRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        consume_approval_command(context, self.clone())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SealStatus, Refusal> {
        check_still_valid(context)
    }
}

impl Mutation<ClusterFeature> for wire::SealRequest {
    request_fields!();

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        consume_approval_command(context, self.clone())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SealStatus, Refusal> {
        check_still_valid(context)
    }
}

/// Refuses a repeated request ID if anything that the approval depended on has changed since it was consumed: a seal
/// was dropped, or the root key, the nodes, the principals or the rules changed.
fn check_still_valid(context: &MutationContext<'_>) -> Result<wire::SealStatus, Refusal> {
    match context.state.idempotency_record(&context.caller.principal, context.request_id) {
        Some(record) if record.index >= context.state.global_revision().0 => Ok(wire::SealStatus::default()),
        _ => {
            let text = "the cluster has changed since this approval was used: repeat the command to request a new one";
            Err(Refusal::new(Reason::PreconditionFailed, text))
        }
    }
}

fn consume_approval_command<M: Mutation<ClusterFeature>>(
    context: &MutationContext<'_>,
    request: M,
) -> Result<Command, Refusal> {
    let approval = find_approval(context.state, context.caller, request)?;
    let approval =
        approval.ok_or_else(|| Refusal::new(Reason::Conflict, "approval rules were turned off: try again"))?;
    Ok(Command::Approval(ApprovalCommand::Delete { approval, action: M::ACTION }))
}

fn find_approval<M: Mutation<ClusterFeature>>(
    state: &State,
    caller: &Caller,
    request: M,
) -> Result<Option<Revision>, Refusal> {
    let change = crypto::hash::sha256(&change_bytes(M::ACTION, &encode_for_approval(request)));
    state.check_change_approved(&caller.principal, &change, clock::now(state))
}
