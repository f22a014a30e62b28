//! What each role may do, as a table. `policy/tests/authz-matrix.txt` shows what follows from it.

use types::{Action, Role};

/// What an admin may do: everything that a person or automation ever does.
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
    // Whoever imports a key knows it, and whoever exports one has it: neither is for those who only manage keys.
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
    Action::ListDistrusted,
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
    Action::EnrolOperator,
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
    Action::Rekey,
    Action::CancelRekey,
    Action::GetRootKey,
    Action::SetPeerUnseal,
    Action::ApproveUnseal,
    Action::CancelApproval,
    Action::AddSeal,
    Action::DropSeal,
    Action::ListRecords,
    Action::TailRecords,
    Action::SearchRecords,
    Action::GetHead,
    Action::GetInclusionProof,
    Action::CreateApproval,
    Action::Approve,
    Action::DeleteApproval,
    Action::GetApproval,
    Action::ListApprovals,
    Action::SetApprovalRules,
    Action::GetApprovalRules,
];

/// What an auditor may do: read everything, change and use nothing.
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
    Action::ListDistrusted,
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
    Action::GetApproval,
    Action::ListApprovals,
    Action::GetApprovalRules,
];

/// What a key user may do: use keys in every way there is, and find them.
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

/// The actions of a role, where its binding holds.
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
            A::ListDistrusted,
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

/// What anybody with a credential in good standing may do.
pub const EVERYBODY: &[Action] = &[Action::GetBundle, Action::GetApiTls, Action::WhoAmI];

/// The actions that a suspended admin keeps while approval rules are on, so that one admin cannot silence the other
/// approvers. The operator changes among them need approval, except for the first suspension of another admin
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

/// What a node does by itself. Which node it may speak for is decided beside this.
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
    Action::SettleDeparture,
    Action::AdvanceRootKey,
    Action::ReleaseRoot,
    Action::CancelApproval,
    Action::DeleteEntry,
    Action::PruneAgent,
    Action::LearnBundle,
    Action::LearnKeys,
];

/// What an agent does for itself.
pub const AGENT: &[Action] = &[Action::WatchAgent, Action::AckBundle];

/// What an agent does for the entries whose parent it is, where it has the role.
const DELIVERER: &[Action] = &[Action::IssueSvid, Action::IssueJwtSvid];

/// What the bearer of a join token does, once, and whoever has something else to show.
pub const JOIN_TOKEN: &[Action] = &[Action::RedeemAgentToken, Action::RedeemNodeToken, Action::Attest];

/// What whoever may open the admin socket of a node without a cluster does.
pub const LOCAL_ADMIN: &[Action] = &[Action::Init];

/// What whoever has opened a node's seal does.
pub const SEAL: &[Action] = &[Action::RecoverOperator];

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch or a stream is another way to do the same: it must open no door that is closed to a call of its own, nor close one.
    #[test]
    fn whoever_may_do_it_once_may_do_it_often_and_nobody_else() {
        use Action as A;
        let same = [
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
            for (once, often) in same {
                for action in often {
                    assert_eq!(actions(role).contains(action), actions(role).contains(&once), "{role}: {action:?}");
                }
            }
        }
    }
}
