//! Peer unseal, in which nodes unseal each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{EarlierDeadline, NodeId, Principal, Revision, RunningTime};

/// A change to the peer unseal setting or its grants, or a transfer of the root key to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PeerUnsealCommand {
    /// Enables or disables peer unseal, in which nodes unseal each other (docs/spec/seal.md).
    SetEnabled {
        /// Whether peer unseal is enabled. It is disabled by default.
        enabled: bool,
    },
    /// Grants a voter permission to receive the root key from a peer once.
    Approve {
        /// The voter.
        node: NodeId,
    },
    /// Cancels a voter's unseal grant. A node that is sealed manually cancels its own.
    CancelGrant {
        /// The voter.
        node: NodeId,
    },
    /// Records that the leader is about to send the root key to a voter. The entry commits before the key is sent.
    TransferRootKey(KeyTransfer),
}

/// A transfer of the root key to a restarted node, as observed by the leader that sends it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyTransfer {
    /// The receiving node.
    pub node: NodeId,
    /// The leader that sends the key.
    pub leader: NodeId,
    /// Address that the request came from.
    pub address: String,
    /// Whether `address` is the node's registered address, and a sealed node with this ID responds there.
    pub address_verified: bool,
}

/// The peer unseal setting, with its grants and recent key transfers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PeerUnseal {
    /// Whether peer unseal is enabled. It is disabled by default.
    pub enabled: bool,
    /// Unused unseal grants, by voter.
    pub grants: BTreeMap<NodeId, UnsealGrant>,
    /// When each voter last received the root key.
    pub last_transfers: BTreeMap<NodeId, RunningTime>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// An admin's permission for one voter to receive the root key once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsealGrant {
    /// When the grant expires.
    pub expires: EarlierDeadline,
    /// The granting admin. The grant is canceled if this admin loses access.
    pub granted_by: Principal,
}
