//! What several admins have to agree to, and the bytes that stand for it (`docs/spec/approvals.md`).

use serde::{Deserialize, Serialize};

use crate::{Action, ClusterId, Revision};

/// What signatures begin with.
const LABEL: &[u8] = b"chancery approval 1\0";

/// A kind of change that approval rules speak of. New kinds go at the end: the order is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Guarded {
    /// Material goes for good, now or later.
    Destroy,
    /// Material leaves the cluster.
    Export,
    /// A namespace's floor is lowered.
    Loosen,
    /// A namespace leaves restore quarantine.
    Release,
    /// State time goes back.
    ResetTime,
    /// The root key or the API root is replaced.
    Rekey,
    /// Who approves, or how many have to.
    Govern,
    /// Key material that is known outside the cluster is imported.
    Import,
    /// The ways to unseal a node change.
    Seal,
    /// A node is removed from the cluster.
    RemoveNode,
}

impl Guarded {
    /// Every kind, in stored order.
    pub const ALL: [Self; 10] = [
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
    ];

    /// Its name in rules.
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
        }
    }

    /// The kind of that name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }

    /// The kind that calls of an action may be of; none: they never need approvals.
    ///
    /// `tests/authz/approvals.txt` is the reviewed table of these decisions.
    #[must_use]
    pub const fn of(action: Action) -> Option<Self> {
        match action {
            Action::DestroyKey | Action::DestroyNamespace => Some(Self::Destroy),
            Action::ExportKeyVersion => Some(Self::Export),
            Action::UpdateNamespace => Some(Self::Loosen),
            Action::ReleaseNamespace => Some(Self::Release),
            Action::ResetTime => Some(Self::ResetTime),
            Action::Rekey | Action::ActivateApiRoot => Some(Self::Rekey),
            Action::SetApprovalRules | Action::GrantRole | Action::EnrolOperator | Action::CreateJoinToken => {
                Some(Self::Govern)
            }
            Action::RevokeOperator
            | Action::RevokeRole
            | Action::RenewOperator
            | Action::SuspendOperator
            | Action::ResumeOperator => Some(Self::Govern),
            Action::ImportKey | Action::ImportKeyVersion => Some(Self::Import),
            Action::Seal | Action::AddSeal | Action::DropSeal | Action::SetPeerUnseal | Action::ApproveUnseal => {
                Some(Self::Seal)
            }
            Action::RemoveNode => Some(Self::RemoveNode),
            _ => None,
        }
    }
}

/// What is hashed to name one change: the same request always gives the same bytes.
#[must_use]
pub fn change_bytes(action: Action, request: &[u8]) -> Vec<u8> {
    [action.as_str().as_bytes(), &[0], request].concat()
}

/// What an operator signs who agrees to a change; `change` is the SHA-256 of [`change_bytes`].
#[must_use]
pub fn signed_bytes(cluster: ClusterId, approval: Revision, change: &[u8; 32]) -> Vec<u8> {
    [LABEL, &cluster.0, &approval.0.to_be_bytes(), change].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_lists_each_kind_with_its_calls() {
        let page = include_str!("../../docs/spec/approvals.md");
        for kind in Guarded::ALL {
            let row = page.lines().find(|line| line.starts_with(&format!("| `{}` |", kind.as_str())));
            let row = row.expect("each kind has a row");
            let calls = Action::ALL.iter().filter(|action| Guarded::of(**action) == Some(kind));
            for (_, method) in calls.filter_map(|action| action.as_str().split_once('.')) {
                assert!(row.contains(&format!("`{method}`")), "{method}: {row}");
            }
            assert_eq!(Guarded::parse(kind.as_str()), Some(kind));
        }
    }

    #[test]
    fn what_is_signed_is_what_the_page_says() {
        let signed = signed_bytes(ClusterId([1; 16]), Revision(258), &[2; 32]);
        let expected = [b"chancery approval 1\0".as_slice(), &[1; 16], &[0, 0, 0, 0, 0, 0, 1, 2], &[2; 32]].concat();
        assert_eq!(signed, expected);
        assert_eq!(change_bytes(Action::DestroyKey, b"x"), b"KeyService.DestroyKey\0x");
    }
}
