//! Nodes and their reports.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{Moment, NodeId, Revision, SpkiHash, Time, TokenId};

use super::{Placement, SealKind};

/// A change to a node, or a report by one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeCommand {
    /// Redeems a join token and admits a node. `apply` assigns the next node ID.
    RedeemToken {
        /// Token ID.
        token: TokenId,
        /// SHA-256 of the presented secret.
        secret_hash: [u8; 32],
        /// Addresses and identity of the new node.
        info: NodeInfo,
        /// If true, the node stays a learner until it is promoted.
        learner: bool,
    },
    /// Reports a node's audit log head and clock, which is its vote on wall time.
    Report(NodeReport),
    /// Records a change of a node's own addresses, seal types or placement.
    Update {
        /// The node, which is also the proposer.
        node: NodeId,
        /// What changed.
        change: NodeChange,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The learner to promote.
        node: NodeId,
    },
    /// Permanently removes a node from the cluster.
    Remove {
        /// The node to remove.
        node: NodeId,
        /// Size of the node's audit log when it stopped serving, as reported by the node. `None` if it was unreachable.
        final_audit_size: Option<u64>,
        /// The head of the leader's copy of the node's audit log. If it is shorter than the committed head, the
        /// records between them are lost. `None` stands for the committed head.
        copied_head: Option<audit::Head>,
        /// Remove the node even if the end of its audit log is unknown, or less than a majority of voters would be up
        /// afterward.
        forced: bool,
        /// Whether the node's keys may be compromised. If so, its authorities are tainted, and a compromise
        /// recovery starts.
        compromised: bool,
    },
    /// Records that a removed node's lease has expired.
    SettleDeparture {
        /// The removed node.
        node: NodeId,
    },
    /// Reports that a node has erased all log and snapshot data up to a log entry.
    ReportErasure {
        /// The reporting node.
        node: NodeId,
        /// The last erased entry, inclusive.
        through: Revision,
    },
}

/// A node's addresses and identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    /// SHA-256 of the node's public key.
    pub spki: SpkiHash,
    /// host:port of its peer port.
    pub peer_address: String,
    /// host:port of its API.
    pub api_address: String,
    /// The types of its approved seals: the one it was admitted with, and those added with `AddSeal`.
    pub seals: BTreeSet<SealKind>,
}

/// A change that a node records about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChange {
    /// The node was restarted with other advertised addresses.
    Addresses {
        /// host:port of its peer port.
        peer: String,
        /// host:port of its API.
        api: String,
    },
    /// An admin added or dropped a seal; these are the node's seal types now.
    Seals(BTreeSet<SealKind>),
    /// The node was started for the first time, or with other sites in its configuration.
    Placement(Placement),
}

/// A node's report of its audit log and clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The reporting node.
    pub node: NodeId,
    /// The node's wall clock when it proposed the report.
    pub clock: Time,
    /// Whether that clock is before the date of the node's build, and therefore has no vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_clock_unset: bool,
    /// Number of leaves in the node's audit log, all fsynced.
    pub audit_size: u64,
    /// RFC 6962 root hash of those leaves.
    pub audit_root: [u8; 32],
    /// The node's API address, which may change across restarts.
    pub api_address: String,
    /// Newest state machine version that the node's build supports.
    pub max_version: u32,
    /// Whether the node serves a bundle endpoint, which other trust domains may poll.
    pub serves_bundle: bool,
    /// The hash of the node's state, which every replica compares with its own. `apply` ignores it.
    pub state_hash: Option<StateHash>,
}

/// A removed node that may still hold a lease. Every leader treats the node as a lease holder until some leader records
/// that the lease has expired.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedNode {
    /// When the node was removed.
    pub at: Time,
    /// The entry that removed the node.
    pub revision: Revision,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The node's addresses and identity.
    pub info: NodeInfo,
    /// Whether the node is meant to be a voter. The Raft membership follows once the node has caught up.
    pub is_voter: bool,
    /// The node to remove once this one is a voter.
    pub replaces: Option<NodeId>,
    /// The sites that the node depends on. `None` until it has recorded them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// When the node was admitted.
    pub admitted: Moment,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A node's latest report of its clock and audit log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The node's wall clock when it reported.
    pub clock: Time,
    /// See [`NodeReport::is_clock_unset`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_clock_unset: bool,
    /// When the report was applied.
    pub at: Moment,
    /// Number of leaves in the node's audit log at the time of the report.
    pub audit_size: u64,
    /// RFC 6962 root hash of those leaves.
    pub audit_root: [u8; 32],
    /// Newest state machine version that the node's build supports.
    pub max_version: u32,
    /// Whether the node serves a bundle endpoint.
    pub serves_bundle: bool,
    /// The entry that carried the report.
    pub revision: Revision,
}

/// The hash of a replica's state after one log entry. See [`State::replica_hash`](crate::State::replica_hash).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateHash {
    /// Index of the last applied entry.
    pub index: u64,
    /// The hash after that entry.
    pub hash: [u8; 32],
}
