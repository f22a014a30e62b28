//! The return value of `apply`: the reply, its audit leaf, and hints for background tasks.

use ca::Parent;
use types::{KeyId, NamespaceName, NodeId, OperatorName, Principal, Refusal, SpkiHash};

use crate::command::{Reply, SealProof};

/// The result of applying one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The reply for the caller.
    pub reply: Result<Reply, Refusal>,
    /// The leaf to append to the cluster audit log, identical on every node. `None` for an accepted node report, and
    /// for a proposal whose preconditions failed (it is authorized and proposed again).
    pub record: Option<AuditLeaf>,
    /// Hints about what else the change affects.
    pub effects: Vec<Effect>,
}

/// A leaf of the cluster audit log, with its index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditLeaf {
    /// Index in the `cluster` log, counted from 0 without gaps.
    pub index: u64,
    /// The encoded record (`docs/spec/audit.md` §2).
    pub bytes: Vec<u8>,
}

/// A hint that something has changed. Losing a hint is harmless, because its consumers also read the state at startup
/// and on every tick.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The leader adds the node to the Raft membership.
    NodeAdmitted(NodeId),
    /// The trust document must be rebuilt and signed.
    TrustChanged,
    /// The new bundle must be sent to watching agents.
    BundleChanged,
    /// Cached material and handles of the key must be revalidated.
    KeyChanged(KeyId),
    /// Versions of a key were destroyed, so its cached material must be wiped.
    KeyDestroyed {
        /// Key ID.
        key: KeyId,
        /// The destroyed versions.
        versions: Vec<u32>,
    },
    /// The namespace's cached key-encryption key and the cached material of all its keys must be wiped.
    NamespaceDestroyed(NamespaceName),
    /// The namespace's settings or role bindings changed.
    NamespaceChanged(NamespaceName),
    /// Entries with this parent changed, so its agents must be sent an update.
    EntriesChanged(Parent),
    /// The principal's status or roles changed, so its connections and streams must be rechecked.
    PrincipalChanged(Principal),
    /// The authority's lifecycle state changed.
    AuthorityChanged(SpkiHash),
    /// An admin was enrolled through break-glass recovery. Every node logs this.
    OperatorRecovered {
        /// The new admin.
        name: OperatorName,
        /// The seal that was presented as proof.
        seal_proof: SealProof,
    },
}
