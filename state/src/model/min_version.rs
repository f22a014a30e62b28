//! The cluster version that each command needs (`docs/spec/compatibility.md`).

use super::{
    AgentCommand, AliasCommand, ApiTlsCommand, ApprovalCommand, AttestorCommand, AuthorityCommand, ClusterCommand,
    Command, EntryCommand, FederationCommand, JoinTokenCommand, KeyCommand, NamespaceCommand, NodeCommand,
    OperatorCommand, PeerUnsealCommand, RoleCommand, RootKeyCommand, UsageCommand,
};

impl Command {
    /// Returns the lowest cluster version at which every node understands this command.
    #[must_use]
    pub const fn min_version(&self) -> u32 {
        match self {
            // A new command, or a command with a new field set, gets its own arm here with the next version.
            Self::Key(
                KeyCommand::Create { .. }
                | KeyCommand::Update { .. }
                | KeyCommand::AddVersion { .. }
                | KeyCommand::AddPreActiveVersion { .. }
                | KeyCommand::ActivateVersion { .. }
                | KeyCommand::SetEnabled { .. }
                | KeyCommand::Destroy { .. }
                | KeyCommand::Restore { .. }
                | KeyCommand::ExecuteDestruction { .. },
            )
            | Self::Alias(AliasCommand::Create { .. } | AliasCommand::Update { .. } | AliasCommand::Delete { .. })
            | Self::Usage(UsageCommand::Lease { .. } | UsageCommand::Count { .. })
            | Self::Entry(
                EntryCommand::Create { .. }
                | EntryCommand::Update { .. }
                | EntryCommand::Delete { .. }
                | EntryCommand::WriteBatch(..)
                | EntryCommand::Prune { .. },
            )
            | Self::Agent(
                AgentCommand::RedeemToken { .. }
                | AgentCommand::Revoke { .. }
                | AgentCommand::AckBundle { .. }
                | AgentCommand::Prune { .. },
            )
            | Self::Attestor(
                AttestorCommand::Set { .. }
                | AttestorCommand::Delete { .. }
                | AttestorCommand::Admit { .. }
                | AttestorCommand::UpdateKeys { .. }
                | AttestorCommand::SetFetchError { .. },
            )
            | Self::Authority(
                AuthorityCommand::Publish { .. }
                | AuthorityCommand::Advance { .. }
                | AuthorityCommand::Taint { .. }
                | AuthorityCommand::Rotate,
            )
            | Self::Revocation(_)
            | Self::Federation(
                FederationCommand::Set { .. }
                | FederationCommand::Delete { .. }
                | FederationCommand::UpdateBundle { .. }
                | FederationCommand::SetFetchError { .. },
            )
            | Self::ApiTls(
                ApiTlsCommand::Initialize(..)
                | ApiTlsCommand::Prepare(..)
                | ApiTlsCommand::Activate(..)
                | ApiTlsCommand::SetNames(..),
            )
            | Self::Namespace(
                NamespaceCommand::Create { .. }
                | NamespaceCommand::Update { .. }
                | NamespaceCommand::Release { .. }
                | NamespaceCommand::Destroy { .. }
                | NamespaceCommand::Restore { .. }
                | NamespaceCommand::ExecuteDestruction { .. },
            )
            | Self::Operator(
                OperatorCommand::Enroll { .. }
                | OperatorCommand::Renew { .. }
                | OperatorCommand::Suspend { .. }
                | OperatorCommand::Resume { .. }
                | OperatorCommand::Revoke { .. }
                | OperatorCommand::Recover { .. },
            )
            | Self::Role(RoleCommand::Grant(..) | RoleCommand::Revoke(..))
            | Self::Approval(
                ApprovalCommand::Request { .. }
                | ApprovalCommand::Approve { .. }
                | ApprovalCommand::Delete { .. }
                | ApprovalCommand::SetRules { .. },
            )
            | Self::Cluster(
                ClusterCommand::Init(..)
                | ClusterCommand::OpenGeneration(..)
                | ClusterCommand::RaiseVersion { .. }
                | ClusterCommand::SetLease { .. }
                | ClusterCommand::SettleLease { .. }
                | ClusterCommand::ResetTime
                | ClusterCommand::ConfirmTime { .. },
            )
            | Self::Node(
                NodeCommand::RedeemToken { .. }
                | NodeCommand::Report(..)
                | NodeCommand::Update { .. }
                | NodeCommand::Promote { .. }
                | NodeCommand::Remove { .. }
                | NodeCommand::SettleDeparture { .. }
                | NodeCommand::ReportErasure { .. },
            )
            | Self::JoinToken(JoinTokenCommand::Create { .. } | JoinTokenCommand::Revoke { .. })
            | Self::RootKey(
                RootKeyCommand::Rotate { .. }
                | RootKeyCommand::CancelRotation
                | RootKeyCommand::Stage { .. }
                | RootKeyCommand::Confirm { .. }
                | RootKeyCommand::Activate { .. },
            )
            | Self::PeerUnseal(
                PeerUnsealCommand::SetEnabled { .. }
                | PeerUnsealCommand::Approve { .. }
                | PeerUnsealCommand::CancelGrant { .. }
                | PeerUnsealCommand::TransferRootKey(..),
            ) => 1,
        }
    }
}
