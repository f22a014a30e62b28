//! Cluster membership: the address and key of each node.
//!
//! These are plain data types. The server decides which nodes join, and commits the change through the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{NodeId, SpkiHash};

/// Address and key of one node in the membership.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// `host:port` of the node's peer port.
    pub address: String,
    /// SHA-256 of the SubjectPublicKeyInfo of the node's key. The peer port accepts no other key for this node.
    pub spki: SpkiHash,
}

impl Default for Member {
    /// Returns a placeholder with no address and an all-zero key hash. openraft's test suite requires this.
    fn default() -> Self {
        Self { address: String::new(), spki: SpkiHash([0; 32]) }
    }
}

/// The membership at one position in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// All voters and learners, by node ID.
    pub all: BTreeMap<NodeId, Member>,
    /// The voters. During joint consensus, this includes both the old and the new configuration.
    pub voters: BTreeSet<NodeId>,
    /// Whether a voter change is in progress, so that a quorum is needed in both configurations (joint consensus).
    pub is_joint: bool,
    /// The voters that are in only one of the two configurations during joint consensus.
    pub changing_voters: BTreeSet<NodeId>,
}

impl Members {
    /// Returns the node with the given ID.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.all.get(&id)
    }

    /// Returns whether the node is a voter.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id)
    }

    /// Returns whether the node is a voter that is not being promoted or removed. Only such a node can make up for the
    /// failure of another voter.
    #[must_use]
    pub fn is_stable_voter(&self, id: NodeId) -> bool {
        self.is_voter(id) && !self.changing_voters.contains(&id)
    }
}
