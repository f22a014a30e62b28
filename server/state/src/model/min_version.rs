//! The cluster version that each command needs (`docs/spec/compatibility.md`).

use kms::{Algorithm, RotationCause};
use types::Role;
use types::approvals::ApprovalKind;

use super::{
    AccessTokenCommand, AgentCommand, AliasCommand, ApiTlsCommand, ApprovalCommand, AttestorCommand, AuditCommand,
    AuthorityCommand, ClusterCommand, Command, EntryCommand, FederationCommand, GroupCommand, IssuerCommand,
    JoinTokenCommand, KeyCommand, NamespaceCommand, NodeCommand, OperatorCommand, PeerUnsealCommand, PolicyCommand,
    PostureCommand, RevocationAction, RoleCommand, RootKeyCommand, ScimCommand, SignalCommand, UsageCommand,
};

impl Command {
    /// Returns the lowest cluster version at which every node understands this command.
    #[must_use]
    pub fn min_version(&self) -> u32 {
        match self {
            Self::Key(KeyCommand::Create { settings, .. }) if settings.masking.is_some() => 2,
            Self::Key(KeyCommand::Create { algorithm, .. }) => algorithm_version(*algorithm),
            Self::Attestor(AttestorCommand::Set { attestor, .. }) => trust_source_version(&attestor.trust_source),
            Self::Cluster(ClusterCommand::SetLimits(_)) => 2,
            Self::Revocation(command) => revocation_action_version(command.action),
            Self::Role(
                RoleCommand::Grant(binding)
                | RoleCommand::GrantUntil(binding, _)
                | RoleCommand::Revoke(binding)
                | RoleCommand::Prune(binding),
            ) => role_version(binding.role),
            Self::Approval(ApprovalCommand::Request { action, .. } | ApprovalCommand::Delete { action, .. }) => {
                action.since_version().unwrap_or(1)
            }
            Self::Approval(ApprovalCommand::SetRules { required }) => {
                required.iter().flatten().map(|(kind, _)| approval_kind_version(*kind)).max().unwrap_or(1)
            }
            Self::Policy(PolicyCommand::Apply { .. }) => 1,
            Self::Group(GroupCommand::Create { .. } | GroupCommand::Update { .. } | GroupCommand::Delete { .. }) => 1,
            Self::Issuer(
                IssuerCommand::Set { .. }
                | IssuerCommand::Delete { .. }
                | IssuerCommand::UpdateKeys { .. }
                | IssuerCommand::SetFetchError { .. },
            ) => 1,
            Self::AccessToken(
                AccessTokenCommand::Create { .. }
                | AccessTokenCommand::Logout { .. }
                | AccessTokenCommand::Revoke { .. }
                | AccessTokenCommand::RevokeAll { .. },
            ) => 1,
            Self::AccessToken(AccessTokenCommand::CreateLink { .. } | AccessTokenCommand::RedeemLink { .. }) => 2,
            Self::Scim(
                ScimCommand::CreateUser { .. }
                | ScimCommand::UpdateUser { .. }
                | ScimCommand::DeleteUser { .. }
                | ScimCommand::CreateGroup { .. }
                | ScimCommand::UpdateGroup { .. }
                | ScimCommand::DeleteGroup { .. },
            ) => 1,
            Self::Signal(SignalCommand::Receive { .. } | SignalCommand::SetRisk { .. } | SignalCommand::Prune) => 1,
            Self::Posture(PostureCommand::Change { .. } | PostureCommand::Refresh { .. }) => 1,
            Self::Compliance(_) => 2,
            Self::Detection(_) | Self::Finding(_) | Self::Response(_) => 2,
            Self::Subject(_) | Self::Hold(_) => 2,
            Self::CertificateIssuer(_) | Self::CertificateProfile(_) | Self::Certificate(_) => 2,
            Self::Acme(_) => 2,
            Self::Compromise(_) => 2,
            Self::Key(KeyCommand::AddVersion { cause: RotationCause::Compromise, .. }) => 2,
            Self::Namespace(NamespaceCommand::Create { settings, .. } | NamespaceCommand::Update { settings, .. })
                if settings.subjects_max.is_some() || !settings.path_prefixes.is_empty() =>
            {
                2
            }
            Self::Node(
                NodeCommand::RedeemToken { info: super::NodeInfo { seals, .. }, .. }
                | NodeCommand::Update { change: super::NodeChange::Seals(seals), .. },
            ) => seals.iter().map(|kind| kind.min_version()).max().unwrap_or(1),
            Self::Operator(OperatorCommand::Recover { seal_proof, .. }) => seal_proof.kind.min_version(),
            // A new command, or a command with a new field set, gets its own arm here with the next version.
            Self::Key(
                KeyCommand::Update { .. }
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
                AttestorCommand::Delete { .. }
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
                | OperatorCommand::Revoke { .. },
            )
            | Self::Approval(ApprovalCommand::Approve { .. })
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
                NodeCommand::Report(..)
                | NodeCommand::Update { .. }
                | NodeCommand::Promote { .. }
                | NodeCommand::Remove { .. }
                | NodeCommand::SettleDeparture { .. }
                | NodeCommand::ReportErasure { .. },
            )
            | Self::Audit(
                AuditCommand::Prune { .. } | AuditCommand::Archived { .. } | AuditCommand::Delivered { .. },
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

// These matches have no wildcard, so that a new value does not compile until it is given a version.

const fn algorithm_version(algorithm: Algorithm) -> u32 {
    match algorithm {
        Algorithm::Aes256Gcm
        | Algorithm::ChaCha20Poly1305
        | Algorithm::HmacSha256
        | Algorithm::HmacSha384
        | Algorithm::HmacSha512
        | Algorithm::Ed25519
        | Algorithm::EcdsaP256Sha256
        | Algorithm::EcdsaP384Sha384
        | Algorithm::RsaPss2048Sha256
        | Algorithm::RsaPss3072Sha256
        | Algorithm::RsaPss4096Sha512
        | Algorithm::RsaPkcs12048Sha256
        | Algorithm::RsaPkcs13072Sha256
        | Algorithm::RsaPkcs14096Sha512
        | Algorithm::RsaOaep2048Sha256
        | Algorithm::RsaOaep3072Sha256
        | Algorithm::RsaOaep4096Sha256
        | Algorithm::RsaAesKeyWrap3072Sha256
        | Algorithm::RsaAesKeyWrap4096Sha256
        | Algorithm::RsaPss4096Sha256
        | Algorithm::RsaPkcs14096Sha256 => 1,
        Algorithm::Ff1Aes256
        | Algorithm::Aes256Siv
        | Algorithm::HmacSha256Token
        | Algorithm::MlDsa44
        | Algorithm::MlDsa65
        | Algorithm::MlDsa87 => 2,
    }
}

fn trust_source_version(source: &ca::TrustSource) -> u32 {
    match source {
        ca::TrustSource::Issuer(_) | ca::TrustSource::Roots(_) => 1,
        ca::TrustSource::Kubernetes(_) => 2,
    }
}

const fn role_version(role: Role) -> u32 {
    match role {
        Role::Admin
        | Role::KeyAdmin
        | Role::KeyUser
        | Role::KeyEncrypter
        | Role::EntryAdmin
        | Role::Auditor
        | Role::KeySigner
        | Role::KeyVerifier
        | Role::Deliverer
        | Role::KeyDecrypter
        | Role::PolicyAdmin => 1,
        Role::Masker | Role::Unmasker | Role::PartialUnmasker | Role::SubjectUser | Role::SubjectAdmin => 2,
        Role::CertificateRequester | Role::CertificateAdmin => 2,
    }
}

const fn approval_kind_version(kind: ApprovalKind) -> u32 {
    match kind {
        ApprovalKind::Destroy
        | ApprovalKind::Export
        | ApprovalKind::Loosen
        | ApprovalKind::Release
        | ApprovalKind::ResetTime
        | ApprovalKind::Rekey
        | ApprovalKind::Govern
        | ApprovalKind::Import
        | ApprovalKind::Seal
        | ApprovalKind::RemoveNode
        | ApprovalKind::Policy => 1,
    }
}

const fn revocation_action_version(action: RevocationAction) -> u32 {
    match action {
        RevocationAction::Quarantine | RevocationAction::ReleaseQuarantine | RevocationAction::Revoke => 1,
    }
}

#[cfg(test)]
mod tests {
    use types::Action;

    use super::*;

    #[test]
    fn approval_request_needs_the_version_of_its_action() {
        for &action in Action::ALL {
            let command = Command::Approval(ApprovalCommand::Request { action, request: Vec::new() });
            assert_eq!(command.min_version(), action.since_version().unwrap_or(1), "{action:?}");
        }
    }

    #[test]
    fn masking_needs_version_2() {
        let create = |algorithm, masking| {
            Command::Key(KeyCommand::Create {
                namespace: types::NamespaceName::default_namespace(),
                name: types::KeyName::parse("cards").expect("valid name"),
                id: types::KeyId([1; 16]),
                algorithm,
                settings: kms::KeySettings { masking, ..kms::KeySettings::default() },
                material: kms::WrappedMaterial::symmetric(vec![0]),
            })
        };
        assert_eq!(create(Algorithm::Aes256Gcm, None).min_version(), 1);
        assert_eq!(create(Algorithm::Aes256Siv, None).min_version(), 2);
        // `apply` refuses this command, but an older node could not even decode it.
        assert_eq!(create(Algorithm::Aes256Gcm, Some(kms::masking::MaskingSettings::default())).min_version(), 2);
    }

    #[test]
    fn aws_kms_seal_needs_version_2() {
        use crate::{NodeChange, SealKind};
        let update = |kind: SealKind| {
            Command::Node(NodeCommand::Update {
                node: types::NodeId(1),
                change: NodeChange::Seals(kind.with_recovery()),
            })
        };
        assert_eq!((update(SealKind::Shamir).min_version(), update(SealKind::AwsKms).min_version()), (1, 2));
    }

    #[test]
    fn every_algorithm_has_a_supported_version() {
        for &algorithm in Algorithm::ALL {
            assert!(algorithm_version(algorithm) <= crate::VERSION_NEWEST, "{algorithm:?}");
        }
    }
}
