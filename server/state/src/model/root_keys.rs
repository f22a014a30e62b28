//! Commands and rows for root key rotation.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{NamespaceName, NodeId, Principal, Revision, RootId, Time};

/// Epoch of a new cluster's first root key.
pub const ROOT_EPOCH_FIRST: u32 = 1;

/// A step in a root key rotation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RootKeyCommand {
    /// Starts a root key rotation (docs/spec/seal.md).
    Rotate {
        /// Public data of the new shares, for nodes with a Shamir seal. Opaque to this crate.
        quorum: Option<Vec<u8>>,
    },
    /// Cancels the root key rotation in progress.
    CancelRotation,
    /// Records that the leader generated the new root key. It may replace an earlier staged key that no node has
    /// confirmed.
    Stage {
        /// Epoch of the new root key.
        epoch: u32,
        /// ID of the new root key.
        id: RootId,
    },
    /// Records that a node has stored the staged root key on disk.
    Confirm {
        /// The confirming node.
        node: NodeId,
        /// Epoch of the staged root key.
        epoch: u32,
        /// ID of the staged root key.
        id: RootId,
    },
    /// Activates the staged root key once every node has it, and stores all keys rewrapped under it.
    Activate {
        /// Epoch of the staged root key.
        epoch: u32,
        /// ID of the staged root key.
        id: RootId,
        /// Every namespace's key-encryption key, wrapped under the new root key.
        keks_wrapped: Vec<(NamespaceName, Vec<u8>)>,
        /// The cluster key, wrapped under the new root key.
        cluster_key_wrapped: Vec<u8>,
    },
}

/// The active and the staged root key. The row exists only once a rotation has been started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RootKeys {
    /// Epoch of the active root key, which wraps the cluster key and all key-encryption keys.
    pub epoch: u32,
    /// ID of the active root key. `None` for the first one, which was never staged.
    pub id: Option<RootId>,
    /// When the active root key was activated. `None` for the first one.
    pub since: Option<Time>,
    /// The next root key, while a rotation is in progress.
    pub staged: Option<StagedRoot>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A new root key that is being distributed to the nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StagedRoot {
    /// Epoch of the new root key.
    pub epoch: u32,
    /// ID of the key, once it has been generated.
    pub id: Option<RootId>,
    /// Public data of the new shares, if the rotation includes any.
    pub quorum: Option<Vec<u8>>,
    /// The principal that started the rotation.
    pub requested_by: Principal,
    /// When the rotation started.
    pub since: Time,
    /// The nodes that have stored the key on disk.
    pub confirmed: BTreeSet<NodeId>,
}
