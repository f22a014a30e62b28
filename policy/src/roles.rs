//! The actions that each role and kind of principal may perform. `policy/tests/authz-matrix.txt` shows the resulting
//! matrix.

use types::{Action, Role};

/// Actions of the admin role: everything that a person or automation can do.
const ADMIN: &[Action] = &[
    Action::CreateKey,
    Action::ListKeys,
    Action::GetKey,
    Action::ListKeyVersions,
    Action::UpdateKey,
    Action::RotateKey,
    Action::EnableKey,
    Action::DisableKey,
    Action::DestroyKey,
    Action::ActivateKeyVersion,
    Action::RestoreKey,
    // Importing and exporting expose key material to the caller, so key admins may do neither.
    Action::ImportKey,
    Action::ImportKeyVersion,
    Action::ExportKeyVersion,
    Action::Encrypt,
    Action::Decrypt,
    Action::GenerateDataKey,
    Action::ReEncrypt,
    Action::GetPublicKey,
    Action::Sign,
    Action::Verify,
    Action::GenerateMac,
    Action::VerifyMac,
    Action::AsymmetricDecrypt,
    Action::BatchEncrypt,
    Action::BatchDecrypt,
    Action::BatchGenerateDataKeys,
    Action::BatchReEncrypt,
    Action::BatchSign,
    Action::BatchVerify,
    Action::BatchGenerateMacs,
    Action::BatchVerifyMacs,
    Action::BatchAsymmetricDecrypt,
    Action::EncryptStream,
    Action::DecryptStream,
    Action::GenerateRandom,
    Action::CreateAlias,
    Action::UpdateAlias,
    Action::DeleteAlias,
    Action::GetAlias,
    Action::ListAliases,
    Action::CreateEntry,
    Action::UpdateEntry,
    Action::DeleteEntry,
    Action::BatchWriteEntries,
    Action::GetEntry,
    Action::ListEntries,
    Action::WatchEntries,
    Action::QuarantineIdentity,
    Action::ReleaseIdentity,
    Action::RevokeSvids,
    Action::ListRevocations,
    Action::IssueCertificate,
    Action::SetRelationship,
    Action::DeleteRelationship,
    Action::ListRelationships,
    Action::ListAgents,
    Action::RevokeAgent,
    Action::DeleteAgent,
    Action::SetAttestor,
    Action::DeleteAttestor,
    Action::ListAttestors,
    Action::ListAuthorities,
    Action::TaintAuthority,
    Action::RotateAuthorities,
    Action::PrepareApiRoot,
    Action::ActivateApiRoot,
    Action::SetApiNames,
    Action::GetClusterStatus,
    Action::CreateJoinToken,
    Action::ListJoinTokens,
    Action::RevokeJoinToken,
    Action::SetLease,
    Action::ResetTime,
    Action::ConfirmTime,
    Action::TransferLeader,
    Action::DrainNode,
    Action::RemoveNode,
    Action::PromoteNode,
    Action::UpgradeCluster,
    Action::CreateBackup,
    Action::ListBackups,
    Action::CreateNamespace,
    Action::UpdateNamespace,
    Action::ReleaseNamespace,
    Action::DestroyNamespace,
    Action::RestoreNamespace,
    Action::GetNamespace,
    Action::ListNamespaces,
    Action::EnrollOperator,
    Action::RevokeOperator,
    Action::SuspendOperator,
    Action::ResumeOperator,
    Action::RenewOperator,
    Action::ListOperators,
    Action::GrantRole,
    Action::RevokeRole,
    Action::ListBindings,
    Action::Unseal,
    Action::Seal,
    Action::GetSealStatus,
    Action::RotateRootKey,
    Action::CancelRootKeyRotation,
    Action::GetRootKey,
    Action::SetPeerUnseal,
    Action::ApproveUnseal,
    Action::CancelUnsealGrant,
    Action::AddSeal,
    Action::DeleteSeal,
    Action::ListRecords,
    Action::TailRecords,
    Action::SearchRecords,
    Action::GetHead,
    Action::GetInclusionProof,
    Action::GetConsistencyProof,
    Action::ReadLeaves,
    Action::CreateApproval,
    Action::Approve,
    Action::DeleteApproval,
    Action::GetApproval,
    Action::ListApprovals,
    Action::SetApprovalRules,
    Action::GetApprovalRules,
];

/// Actions of the auditor role, which is read-only and cannot use keys.
const AUDITOR: &[Action] = &[
    Action::ListKeys,
    Action::GetKey,
    Action::ListKeyVersions,
    Action::GetPublicKey,
    Action::GetAlias,
    Action::ListAliases,
    Action::GetEntry,
    Action::ListEntries,
    Action::WatchEntries,
    Action::ListRevocations,
    Action::ListRelationships,
    Action::ListAgents,
    Action::ListAttestors,
    Action::ListAuthorities,
    Action::GetClusterStatus,
    Action::ListJoinTokens,
    Action::GetNamespace,
    Action::ListNamespaces,
    Action::ListOperators,
    Action::ListBindings,
    Action::GetSealStatus,
    Action::GetRootKey,
    Action::ListRecords,
    Action::TailRecords,
    Action::SearchRecords,
    Action::GetHead,
    Action::GetInclusionProof,
    Action::GetConsistencyProof,
    Action::ReadLeaves,
    Action::GetApproval,
    Action::ListApprovals,
    Action::GetApprovalRules,
];

/// Actions of the key user role: all cryptographic operations, and looking up keys.
const KEY_USER: &[Action] = &[
    Action::ListKeys,
    Action::GetKey,
    Action::Encrypt,
    Action::Decrypt,
    Action::GenerateDataKey,
    Action::ReEncrypt,
    Action::GetPublicKey,
    Action::Sign,
    Action::Verify,
    Action::GenerateMac,
    Action::VerifyMac,
    Action::AsymmetricDecrypt,
    Action::BatchEncrypt,
    Action::BatchDecrypt,
    Action::BatchGenerateDataKeys,
    Action::BatchReEncrypt,
    Action::BatchSign,
    Action::BatchVerify,
    Action::BatchGenerateMacs,
    Action::BatchVerifyMacs,
    Action::BatchAsymmetricDecrypt,
    Action::EncryptStream,
    Action::DecryptStream,
    Action::GenerateRandom,
    Action::GetAlias,
    Action::ListAliases,
    Action::GetNamespace,
];

/// Returns the actions that a role allows within the scope of its binding.
#[must_use]
pub const fn actions(role: Role) -> &'static [Action] {
    use Action as A;
    match role {
        Role::Admin => ADMIN,
        Role::KeyAdmin => &[
            A::CreateKey,
            A::ListKeys,
            A::GetKey,
            A::ListKeyVersions,
            A::UpdateKey,
            A::RotateKey,
            A::EnableKey,
            A::DisableKey,
            A::ActivateKeyVersion,
            A::GetPublicKey,
            A::CreateAlias,
            A::UpdateAlias,
            A::DeleteAlias,
            A::GetAlias,
            A::ListAliases,
            A::GetNamespace,
        ],
        Role::KeyUser => KEY_USER,
        Role::KeyEncrypter => &[
            A::GetKey,
            A::GetAlias,
            A::Encrypt,
            A::GenerateDataKey,
            A::BatchEncrypt,
            A::BatchGenerateDataKeys,
            A::EncryptStream,
            A::GenerateRandom,
        ],
        Role::EntryAdmin => &[
            A::CreateEntry,
            A::UpdateEntry,
            A::DeleteEntry,
            A::BatchWriteEntries,
            A::GetEntry,
            A::ListEntries,
            A::WatchEntries,
            A::QuarantineIdentity,
            A::ReleaseIdentity,
            A::RevokeSvids,
            A::ListRevocations,
            A::IssueCertificate,
            A::ListAgents,
            A::GetNamespace,
        ],
        Role::Auditor => AUDITOR,
        Role::KeySigner => {
            &[A::GetKey, A::GetPublicKey, A::GetAlias, A::Sign, A::GenerateMac, A::BatchSign, A::BatchGenerateMacs]
        }
        Role::KeyVerifier => {
            &[A::GetKey, A::GetPublicKey, A::GetAlias, A::Verify, A::VerifyMac, A::BatchVerify, A::BatchVerifyMacs]
        }
        Role::Deliverer => DELIVERER,
    }
}

/// Actions allowed to every operator, workload, agent and node with a valid credential.
pub const ANY_AUTHENTICATED: &[Action] = &[Action::GetBundle, Action::GetApiTls, Action::WhoAmI];

/// The actions that a suspended admin keeps while approval rules are on, so that one admin cannot lock out the other
/// approvers by suspending them.
///
/// Suspending, resuming or revoking an operator still needs approval, except for the first suspension of another admin
/// (`docs/spec/approvals.md` §3).
pub const SUSPENDED_APPROVER: &[Action] = &[
    Action::GetApprovalRules,
    Action::ListApprovals,
    Action::GetApproval,
    Action::CreateApproval,
    Action::Approve,
    Action::ListOperators,
    Action::SuspendOperator,
    Action::ResumeOperator,
    Action::RevokeOperator,
];

/// Actions that a node performs on its own initiative. `authorize` separately checks which node it may act for.
pub const NODE: &[Action] = &[
    Action::RotateKey,
    Action::DestroyKey,
    Action::DestroyNamespace,
    Action::AdvanceAuthority,
    Action::ReportNode,
    Action::UpdateNode,
    Action::RemoveNode,
    Action::ReportErasure,
    Action::LeaseUsage,
    Action::CountUses,
    Action::PruneAuditLog,
    Action::ReportArchived,
    Action::ReportDelivered,
    Action::SettleDeparture,
    Action::AdvanceRootKey,
    Action::ReleaseRoot,
    Action::CancelUnsealGrant,
    Action::DeleteEntry,
    Action::PruneAgent,
    Action::LearnBundle,
    Action::LearnKeys,
];

/// Actions that an agent may perform for itself without a role.
pub const AGENT: &[Action] = &[Action::WatchAgent, Action::AckBundle];

/// Actions of the deliverer role, which apply only to registration entries whose parent is the calling agent.
const DELIVERER: &[Action] = &[Action::IssueSvid, Action::IssueJwtSvid];

/// Actions for joining the cluster with a one-time join token or by attestation.
pub const JOIN_TOKEN: &[Action] = &[Action::RedeemAgentToken, Action::RedeemNodeToken, Action::Attest];

/// Actions allowed to a caller on the admin socket of an uninitialized node.
pub const LOCAL_ADMIN: &[Action] = &[Action::Init];

/// Actions allowed to a caller that has proven it can unseal the node.
pub const SEAL: &[Action] = &[Action::RecoverOperator];

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch or streaming action must be allowed for exactly the same roles as the corresponding single action.
    #[test]
    fn batch_and_stream_permissions_match_single_calls() {
        use Action as A;
        let equivalents = [
            (A::Encrypt, &[A::BatchEncrypt, A::EncryptStream][..]),
            (A::Decrypt, &[A::BatchDecrypt, A::DecryptStream]),
            (A::GenerateDataKey, &[A::BatchGenerateDataKeys]),
            (A::ReEncrypt, &[A::BatchReEncrypt]),
            (A::Sign, &[A::BatchSign]),
            (A::Verify, &[A::BatchVerify]),
            (A::GenerateMac, &[A::BatchGenerateMacs]),
            (A::VerifyMac, &[A::BatchVerifyMacs]),
            (A::AsymmetricDecrypt, &[A::BatchAsymmetricDecrypt]),
            (A::CreateEntry, &[A::BatchWriteEntries]),
            (A::UpdateEntry, &[A::BatchWriteEntries]),
            (A::DeleteEntry, &[A::BatchWriteEntries]),
        ];
        for role in Role::ALL {
            for (single, bulk) in equivalents {
                for action in bulk {
                    assert_eq!(actions(role).contains(action), actions(role).contains(&single), "{role}: {action:?}");
                }
            }
        }
    }
}
