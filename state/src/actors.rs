//! Checks which kind of principal may propose each command, independently of policy. Nodes report only on themselves,
//! agents acknowledge only for themselves, and join token holders only redeem. Every other command must carry the
//! preconditions of an authorization decision. This is defense in depth behind the `policy` crate.

use types::{Principal, Reason, Refusal};

use crate::command::{ApiTlsChange, AttestorChange, Command, FederationChange, Proposal, TrustChange};

/// Refuses a command that its actor is never allowed to propose.
pub(crate) fn check(proposal: &Proposal) -> Result<(), Refusal> {
    let Proposal { actor, preconditions, command, .. } = proposal;
    let allowed = match command {
        Command::Init { .. } | Command::OpenGeneration { .. } => *actor == Principal::LocalAdmin,
        Command::RedeemNodeToken { .. }
        | Command::RedeemAgentToken { .. }
        | Command::Attestors(AttestorChange::Admit { .. }) => *actor == Principal::JoinToken,
        Command::TransferRootKey(transfer) => *actor == Principal::Node(transfer.leader),
        // A node that is sealed manually cancels its own unseal grant.
        Command::CancelUnsealGrant { node } if matches!(actor, Principal::Node(_)) => *actor == Principal::Node(*node),
        // Requires a request ID, because every retry presents the proof again and must not enroll a second operator.
        Command::RecoverOperator { .. } => *actor == Principal::Seal && proposal.request.is_some(),
        Command::ReportNode(report) => *actor == Principal::Node(report.node),
        Command::UpdateNode { node, .. } => *actor == Principal::Node(*node),
        Command::PublishAuthority { node, .. }
        | Command::ReportErasure { node, .. }
        | Command::ConfirmRootKey { node, .. } => *actor == Principal::Node(*node),
        // The leader proposes these when they are due, and `apply` verifies that.
        Command::StageRootKey { .. } | Command::ActivateRootKey { .. } => matches!(actor, Principal::Node(_)),
        Command::AdvanceAuthority { .. }
        | Command::ApiTls(ApiTlsChange::Initialize(_))
        | Command::SettleLease { .. }
        | Command::SettleDeparture { .. }
        | Command::PruneEntry { .. }
        | Command::PruneAgent { .. }
        | Command::ExecuteDestruction { .. }
        | Command::ExecuteNamespaceDestruction { .. } => matches!(actor, Principal::Node(_)),
        // The leader removes a replaced node; `membership::remove` checks that a replacement was admitted.
        Command::RemoveNode { .. } if matches!(actor, Principal::Node(_)) => true,
        // The leader fetches from external endpoints.
        Command::Attestors(AttestorChange::UpdateKeys { .. } | AttestorChange::SetFetchError { .. })
        | Command::Trust(TrustChange::Federation(
            FederationChange::UpdateBundle { .. } | FederationChange::SetFetchError { .. },
        )) => {
            matches!(actor, Principal::Node(_))
        }
        Command::AckBundle { agent, .. } => *actor == Principal::Agent(agent.clone()),
        Command::LeaseUsage { node, .. } | Command::CountUses { node, .. } => *actor == Principal::Node(*node),
        Command::AddKeyVersion { cause: kms::RotationCause::Schedule | kms::RotationCause::Count, .. } => {
            matches!(actor, Principal::Node(_))
        }
        _ => matches!(actor, Principal::Operator(_) | Principal::Workload(_)) && preconditions.is_some(),
    };
    if allowed {
        return Ok(());
    }
    Err(Refusal::new(Reason::PermissionDenied, format!("`{actor}` is not allowed to propose this change")))
}
