//! Approvals for `AddSeal`, `DropSeal` and `Seal`.
//!
//! These calls change the answering node, not replicated state. As for an export, the leader spends the
//! approval in a log entry before the node acts. Only that step is a [`Mutation`].

use proto::cluster::v1 as wire;
use proto::cluster::v1::add_seal_request::Seal;
use state::{Command, Reply, State};
use types::approvals::{Guarded, change_bytes};
use types::{Action, Reason, Refusal, Revision};

use super::macros::request_fields;
use crate::core::judging_time;
use crate::request::authn::Caller;
use crate::request::mutation::{Desk, Mutation, without_id};
use crate::request::target::Target;
use crate::request::{approval, query};

/// Spends the approval for a seal change if the rules require one, or asks the other admins for it.
///
/// A repeated request id spends nothing, so one approval covers adding the same seal to every node. See
/// [`check_still_valid`] for when that ends.
pub(super) async fn require<M: Mutation>(desk: &query::Desk<'_>, request: M) -> Result<(), Refusal> {
    if desk.state.approval_rules().is_none() {
        return Ok(());
    }
    if request.validate_only() {
        return find_approval(&desk.state, desk.caller, request.in_earnest()).map(drop);
    }
    match approval::spend(desk.node, desk.core, request.clone(), desk.caller).await.map(drop) {
        Err(refusal) if refusal.reason == Reason::ApprovalRequired => {
            let (change, proof) = ((M::ACTION, without_id(request)), desk.caller.proof());
            Err(approval::ask(desk.node, desk.core, change, (desk.caller.clone(), &proof), refusal).await)
        }
        spent => spent,
    }
}

/// Returns a copy of the request without its passphrase, which must not reach the log or another node.
pub(super) fn without_passphrase(request: &wire::AddSealRequest) -> wire::AddSealRequest {
    let seal = match &request.seal {
        Some(Seal::Passphrase(_)) => Some(Seal::Passphrase(wire::PassphraseSeal::default())),
        other => other.clone(),
    };
    wire::AddSealRequest { seal, request_id: request.request_id.clone(), validate_only: request.validate_only }
}

impl Mutation for wire::AddSealRequest {
    const ACTION: Action = Action::AddSeal;
    type Answer = wire::Approval;
    request_fields!(dry);

    fn redacted(self) -> Self {
        without_passphrase(&self)
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        spend_command(desk, self.clone())
    }

    fn answer(&self, desk: &Desk<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        check_still_valid(desk)
    }
}

impl Mutation for wire::DropSealRequest {
    const ACTION: Action = Action::DropSeal;
    type Answer = wire::Approval;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        spend_command(desk, self.clone())
    }

    fn answer(&self, desk: &Desk<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        check_still_valid(desk)
    }
}

impl Mutation for wire::SealRequest {
    const ACTION: Action = Action::Seal;
    type Answer = wire::Approval;
    request_fields!();

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        spend_command(desk, self.clone())
    }

    fn answer(&self, desk: &Desk<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        check_still_valid(desk)
    }
}

/// Refuses a repeated request id if anything that the approval depended on has changed since it was spent: a seal was
/// dropped, or the root key, the nodes, the principals or the rules changed.
fn check_still_valid(desk: &Desk<'_>) -> Result<wire::Approval, Refusal> {
    match desk.state.remembered(&desk.caller.principal, desk.request_id) {
        Some(spent) if spent.index >= desk.state.global_revision().0 => Ok(wire::Approval::default()),
        _ => {
            let text = "the cluster has changed since this approval was used: repeat the command to request a new one";
            Err(Refusal::new(Reason::PreconditionFailed, text))
        }
    }
}

fn spend_command<M: Mutation>(desk: &Desk<'_>, request: M) -> Result<Command, Refusal> {
    let approval = find_approval(desk.state, desk.caller, request)?;
    let approval = approval.ok_or_else(|| Refusal::new(Reason::Stale, "approval rules were turned off: try again"))?;
    Ok(Command::DeleteApproval { approval, by: M::ACTION })
}

fn find_approval<M: Mutation>(state: &State, caller: &Caller, request: M) -> Result<Option<Revision>, Refusal> {
    let change = crypto::hash::sha256(&change_bytes(M::ACTION, &without_id(request)));
    state.check_agreed(Guarded::Seal, &caller.principal, &change, judging_time(state))
}
