//! Operators and their credentials.

use serde::{Deserialize, Serialize};
use types::{EarlierDeadline, LaterDeadline, Moment, NodeId, OperatorName, Revision, SpkiHash, Time};

use super::SealKind;

/// A change to an operator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OperatorCommand {
    /// Enrolls an operator's key, or a new key for a revoked operator.
    Enroll {
        /// Operator name.
        name: OperatorName,
        /// SHA-256 of the operator's public key.
        spki: SpkiHash,
        /// When the enrollment expires.
        expires: Time,
    },
    /// Extends an operator's credential.
    Renew {
        /// The operator.
        name: OperatorName,
        /// The new expiry.
        expires: Time,
    },
    /// Blocks an operator for [`crate::limits::OPERATOR_SUSPENSION`].
    Suspend {
        /// The operator.
        name: OperatorName,
    },
    /// Ends an operator's suspension early.
    Resume {
        /// The operator.
        name: OperatorName,
    },
    /// Revokes an operator. The last admin cannot be revoked.
    Revoke {
        /// Operator name.
        name: OperatorName,
    },
    /// Enrolls an admin using a node's seal as proof. This is the break-glass path when no admin is left
    /// (docs/spec/seal.md).
    Recover {
        /// Operator name, which must never have been used.
        name: OperatorName,
        /// SHA-256 of the operator's public key.
        spki: SpkiHash,
        /// When the enrollment expires.
        expires: Time,
        /// The seal that was presented as proof.
        seal_proof: SealProof,
        /// Epoch of the root key that the seal yielded. It must still be active, or the proof is outdated.
        root_epoch: u32,
    },
    /// Like [`Self::Revoke`], but an operator that is already revoked is not an error. Replies with the number of
    /// secrets that it revoked.
    EnsureRevoked {
        /// Operator name.
        name: OperatorName,
        /// Whether to also revoke the SCIM tokens and ACME keys that the operator created.
        with_secrets: bool,
    },
}

/// A node's seal that was unlocked as proof for an admin recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealProof {
    /// The node that owns the seal.
    pub node: NodeId,
    /// Slot number of the seal on that node.
    pub slot: u32,
    /// Type of the seal.
    pub kind: SealKind,
    /// Describes the seal type and the numbers of the shares used. Contains no secrets.
    pub description: String,
}

/// A person or automation that administers the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operator {
    /// SHA-256 of the operator's public key.
    pub spki: SpkiHash,
    /// When this key was enrolled.
    pub enrolled: Time,
    /// When the enrollment expires.
    pub expires: EarlierDeadline,
    /// When the operator was revoked.
    pub revoked: Option<Time>,
    /// When its latest suspension ends or ended.
    pub suspended_until: Option<LaterDeadline>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// Marks an operator whose admin role derives from break-glass recovery, and has not been reviewed by a regular admin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// When the operator was marked.
    pub at: Moment,
    /// The seal that was presented as proof.
    pub seal_proof: SealProof,
    /// The marked admin that enrolled this operator or made it an admin. `None` if it was recovered directly.
    pub marked_by: Option<OperatorName>,
    /// How many admins were added or revived after a direct recovery, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admins_added: Option<u32>,
    /// The entry that set the mark.
    pub revision: Revision,
}
