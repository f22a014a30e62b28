//! The kinds of change that can require approval by several admins, and the bytes that approvers sign
//! (`docs/spec/approvals.md`).

use serde::{Deserialize, Serialize};

use crate::{Action, ClusterId, Revision, named_enum};

/// Domain separator of approval signatures.
const DOMAIN_SEPARATOR: &[u8] = b"chancery approval 1\0";

named_enum! {
    /// A kind of change that approval rules can apply to. Add new kinds at the end, because stored maps are sorted by
    /// variant order.
    #[derive(Serialize, Deserialize)]
    pub enum ApprovalKind {
        /// Key material is destroyed or scheduled for destruction.
        Destroy = "destroy",
        /// Key material is exported from the cluster.
        Export = "export",
        /// A namespace's minimum rotation period or minimum waiting period is lowered.
        Loosen = "loosen",
        /// A namespace leaves restore quarantine.
        Release = "release",
        /// Cluster time is set back.
        ResetTime = "reset-time",
        /// The root key or the API root is replaced.
        Rekey = "rekey",
        /// The set of approvers or the required number of approvals changes.
        Govern = "govern",
        /// Key material that is known outside the cluster is imported.
        Import = "import",
        /// The ways to unseal a node change.
        Seal = "seal",
        /// A node is removed from the cluster.
        RemoveNode = "remove-node",
        /// The cluster's policies, its identity providers, its external authorities or its groups change.
        Policy = "policy",
    }
}

impl ApprovalKind {
    /// Returns the kind of change that an action can make, or `None` if it never requires approval.
    ///
    /// Each feature's `tests/approvals.txt` is the reviewed table of these decisions.
    #[must_use]
    pub const fn for_action(action: Action) -> Option<Self> {
        match action {
            Action::DestroyKey | Action::DestroyNamespace | Action::EraseSubjects => Some(Self::Destroy),
            Action::DeleteCertificateIssuer => Some(Self::Destroy),
            Action::ExportKeyVersion => Some(Self::Export),
            Action::UpdateNamespace | Action::DeleteHold => Some(Self::Loosen),
            Action::ReleaseNamespace => Some(Self::Release),
            Action::CreateException => Some(Self::Loosen),
            Action::ResetTime => Some(Self::ResetTime),
            Action::RotateRootKey | Action::ActivateApiRoot | Action::StartRecovery | Action::FinishRecovery => {
                Some(Self::Rekey)
            }
            Action::SetApprovalRules | Action::GrantRole | Action::EnrollOperator | Action::CreateJoinToken => {
                Some(Self::Govern)
            }
            Action::RevokeOperator
            | Action::RevokeRole
            | Action::RenewOperator
            | Action::SuspendOperator
            | Action::ResumeOperator => Some(Self::Govern),
            Action::ImportKey | Action::ImportKeyVersion => Some(Self::Import),
            Action::Seal | Action::AddSeal | Action::DeleteSeal | Action::SetPeerUnseal | Action::ApproveUnseal => {
                Some(Self::Seal)
            }
            Action::RemoveNode => Some(Self::RemoveNode),
            Action::ApplyPolicies
            | Action::SetIdentityProvider
            | Action::DeleteIdentityProvider
            | Action::CreateScimToken => Some(Self::Policy),
            Action::CreateGroup | Action::UpdateGroup | Action::DeleteGroup => Some(Self::Policy),
            Action::SetLoginRole | Action::CreateLoginSecret | Action::SetExternalAuthorities => Some(Self::Policy),
            _ => None,
        }
    }
}

/// Returns the bytes that are hashed to identify a change. The same request always yields the same bytes.
#[must_use]
pub fn change_bytes(action: Action, request: &[u8]) -> Vec<u8> {
    [action.as_str().as_bytes(), &[0], request].concat()
}

/// Returns the message that an operator signs to approve a change. `change` is the SHA-256 of [`change_bytes`].
#[must_use]
pub fn signed_bytes(cluster: ClusterId, approval: Revision, change: &[u8; 32]) -> Vec<u8> {
    [DOMAIN_SEPARATOR, &cluster.0, &approval.0.to_be_bytes(), change].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_lists_each_kind_with_its_actions() {
        let spec = include_str!("../../../docs/spec/approvals.md");
        for kind in ApprovalKind::ALL {
            let row = spec.lines().find(|line| line.starts_with(&format!("| `{}` |", kind.as_str())));
            let row = row.expect("each kind has a row");
            let calls = Action::ALL.iter().filter(|action| ApprovalKind::for_action(**action) == Some(kind));
            for (_, method) in calls.filter_map(|action| action.as_str().split_once('.')) {
                assert!(row.contains(&format!("`{method}`")), "{method}: {row}");
            }
            assert_eq!(ApprovalKind::parse(kind.as_str()), Some(kind));
        }
    }

    #[test]
    fn signed_bytes_match_spec() {
        let signed = signed_bytes(ClusterId([1; 16]), Revision(258), &[2; 32]);
        let expected = [b"chancery approval 1\0".as_slice(), &[1; 16], &[0, 0, 0, 0, 0, 0, 1, 2], &[2; 32]].concat();
        assert_eq!(signed, expected);
        assert_eq!(change_bytes(Action::DestroyKey, b"x"), b"KeyService.DestroyKey\0x");
    }
}
