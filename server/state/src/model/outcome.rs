//! The return value of `apply`: the reply, its audit leaf, and its effects outside the state.

use types::{KeyId, NamespaceName, OperatorName, Refusal};

use super::{Reply, SealProof};

/// The result of applying one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The reply for the caller.
    pub reply: Result<Reply, Refusal>,
    /// The leaf to append to the cluster audit log, identical on every node. `None` for an accepted progress report,
    /// and for a proposal whose preconditions failed (it is authorized and proposed again).
    pub record: Option<AuditLeaf>,
    /// If the entry executed a plan, the leaves of its steps. They precede `record` in the log.
    pub step_records: Vec<AuditLeaf>,
    /// What the node must do besides storing the new state.
    pub effects: Vec<Effect>,
}

/// The result that an entry would have if it were applied next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Validation {
    /// The reply for the caller.
    pub reply: Result<Reply, Refusal>,
    /// The event of the entry's audit record, if it would have one.
    pub event: Option<audit::Event>,
}

/// A leaf of the cluster audit log, with its index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditLeaf {
    /// Index in the `cluster` log, counted from 0 without gaps.
    pub index: u64,
    /// The encoded record (`docs/spec/audit.md` §2).
    pub bytes: Vec<u8>,
}

/// An action that each node takes outside the replicated state after it applies an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Versions of a key were destroyed, so its cached material must be wiped.
    KeyDestroyed {
        /// Key ID.
        key: KeyId,
        /// The destroyed versions.
        versions: Vec<u32>,
    },
    /// The namespace's cached key-encryption key and the cached material of all its keys must be wiped.
    NamespaceDestroyed(NamespaceName),
    /// An admin was enrolled through break-glass recovery. Every node logs this.
    OperatorRecovered {
        /// The new admin.
        name: OperatorName,
        /// The seal that was presented as proof.
        seal_proof: SealProof,
    },
}
