//! The kinds of change that can require approval by several admins, and the bytes that approvers sign
//! (`docs/spec/approvals.md`).

use serde::{Deserialize, Serialize};

use crate::{Action, ClusterId, Revision};

/// Domain separator of approval signatures.
const DOMAIN_SEPARATOR: &[u8] = b"chancery approval 1\0";

/// A kind of change that approval rules can apply to. Add new kinds at the end, because stored maps are sorted by
/// variant order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ApprovalKind {
    /// Key material is destroyed or scheduled for destruction.
    Destroy,
    /// Key material is exported from the cluster.
    Export,
    /// A namespace's minimum rotation period or minimum waiting period is lowered.
    Loosen,
    /// A namespace leaves restore quarantine.
    Release,
    /// Cluster time is set back.
    ResetTime,
    /// The root key or the API root is replaced.
    Rekey,
    /// The set of approvers or the required number of approvals changes.
    Govern,
    /// Key material that is known outside the cluster is imported.
    Import,
    /// The ways to unseal a node change.
    Seal,
    /// A node is removed from the cluster.
    RemoveNode,
    /// The cluster's policies, its identity providers, its external authorities or its groups change.
    Policy,
}

impl ApprovalKind {
    /// Every kind, in stored order.
    pub const ALL: [Self; 11] = [
        Self::Destroy,
        Self::Export,
        Self::Loosen,
        Self::Release,
        Self::ResetTime,
        Self::Rekey,
        Self::Govern,
        Self::Import,
        Self::Seal,
        Self::RemoveNode,
        Self::Policy,
    ];

    /// Returns the name used in approval rules.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Destroy => "destroy",
            Self::Export => "export",
            Self::Loosen => "loosen",
            Self::Release => "release",
            Self::ResetTime => "reset-time",
            Self::Rekey => "rekey",
            Self::Govern => "govern",
            Self::Import => "import",
            Self::Seal => "seal",
            Self::RemoveNode => "remove-node",
            Self::Policy => "policy",
        }
    }

    /// Parses the name used in approval rules.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }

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
