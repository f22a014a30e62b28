//! Classifies which commands revoke access. The leader acknowledges such a command only after a fence, when no node can
//! serve the earlier state anymore (docs/spec/lease.md §2). The match is exhaustive, so every new command must be
//! classified.

use crate::command::{AuthorityStep, Command};

impl Command {
    /// Whether the command may revoke access, so that a node that has not applied it could allow too much.
    #[must_use]
    pub const fn requires_fence(&self) -> bool {
        match self {
            Self::SetKeyEnabled { enabled, .. } => !*enabled, // A key or a version stops being usable.
            Self::DestroyKey { .. } // Permanent, whether immediate or scheduled.
            | Self::DestroyNamespace { .. } // Covers everything in the namespace.
            | Self::RemoveNode { .. } // The node stops serving and signing when its lease expires.
            | Self::RevokeOperator { .. } // A principal can no longer authenticate.
            | Self::SuspendOperator { .. }
            | Self::RevokeAgent { .. }
            | Self::EnrollOperator { .. } // Re-enrolling may shorten the expiry.
            | Self::RevokeRole(_)
            | Self::DeleteEntry { .. } // An identity is no longer issued, or issued differently.
            | Self::UpdateEntry { .. }
            | Self::UpdateAlias { .. } // The alias points to another key, or to none.
            | Self::DeleteAlias { .. }
            | Self::TaintAuthority { .. } // The authority stops signing.
            | Self::SetApprovalRules { .. } // Exports may now require approval.
            | Self::UpdateNamespace { .. } => true, // May remove a DNS suffix or deny a profile.
            Self::Init { .. } // These only add access.
            | Self::CreateNamespace { .. }
            | Self::GrantRole(_)
            | Self::ResumeOperator { .. }
            | Self::RenewOperator { .. }
            | Self::RecoverOperator { .. } // No existing operator changes.
            | Self::SetPeerUnseal { .. } // Key transfers are log entries, ordered after this one.
            | Self::ApproveUnseal { .. }
            | Self::CancelUnsealGrant { .. }
            | Self::RequestApproval { .. }
            | Self::Approve { .. }
            | Self::DeleteApproval { .. } // Approvals are also checked in log entries.
            | Self::TransferRootKey(_)
            | Self::CreateJoinToken { .. }
            | Self::RevokeJoinToken { .. } // A redemption is a log entry too, so it is ordered after this one.
            | Self::CreateKey { .. }
            | Self::CreateAlias { .. }
            | Self::CreateEntry { .. }
            | Self::AddKeyVersion { .. } // Earlier versions stay usable.
            | Self::AddPreActiveVersion { .. }
            | Self::ActivateVersion { .. }
            | Self::PruneEntry { .. } // The entry had already expired.
            | Self::PruneAgent { .. } // The agent has been silent for months.
            | Self::RotateAuthorities // Issued SVIDs stay valid.
            | Self::ApiTls(_) // Serving certificates grant no access.
            | Self::ExecuteDestruction { .. } // Access was revoked when it was scheduled.
            | Self::ExecuteNamespaceDestruction { .. }
            | Self::RestoreKey { .. }
            | Self::RestoreNamespace { .. }
            | Self::PromoteNode { .. }
            | Self::RaiseVersion { .. }
            | Self::RotateRootKey { .. } // The wrapping key does not affect access.
            | Self::CancelRootKeyRotation
            | Self::SetLease { .. } // Fences allow for the longer lease and for any clock.
            | Self::SettleLease { .. }
            | Self::ResetTime
            | Self::ConfirmTime { .. }
            | Self::ReleaseNamespace { .. }
            | Self::SettleDeparture { .. }
            | Self::OpenGeneration { .. } // No node of the new generation is running yet.
            | Self::RedeemNodeToken { .. } // A node or agent reports on itself.
            | Self::AckBundle { .. }
            | Self::PublishAuthority { .. }
            | Self::ReportNode(_)
            | Self::UpdateNode { .. }
            | Self::ReportErasure { .. }
            | Self::LeaseUsage { .. } // No other node held the quota.
            | Self::CountUses { .. }
            | Self::Attestors(_) // Only the leader admits agents.
            | Self::RedeemAgentToken { .. } => false, // Replaces the agent's key; a ban is the fenced way.
            // The wrapping key does not affect access.
            Self::StageRootKey { .. } | Self::ConfirmRootKey { .. } | Self::ActivateRootKey { .. } => false,
            Self::WriteEntries(batch) => batch.requires_fence(),
            Self::Trust(change) => change.requires_fence(),
            Self::UpdateKey { change, .. } => change.may_restrict_use(),
            Self::AdvanceAuthority { step, .. } => step.requires_fence(),
        }
    }
}

impl AuthorityStep {
    /// Always false: the leader proposes these steps with no caller waiting, and each node also checks its own
    /// authority against its own clock.
    const fn requires_fence(self) -> bool {
        match self {
            Self::Activate | Self::Drain | Self::Retire => false,
        }
    }
}
