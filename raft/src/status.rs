//! A node's view of itself and the cluster, used for `cluster status`, metrics and waiting for changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::{RaftMetrics, ServerState};
use types::NodeId;

use crate::member::Members;
use crate::storage::disk_monitor::DiskSpace;
use crate::type_config::{TypeConfig, to_members};

/// The Raft role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Receives the log but does not vote.
    Learner,
    /// Votes and follows a leader.
    Follower,
    /// Is requesting votes in an election.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// Has stopped. [`Status::failure`] gives the reason, unless the node was shut down.
    Stopped,
}

/// A node's Raft status at one point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// ID of this node.
    pub node: NodeId,
    /// Current role of this node.
    pub role: Role,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// Index of the last log entry, which may not be synced yet.
    pub last_log: Option<u64>,
    /// Index of the last entry known to be committed.
    pub committed: Option<u64>,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// Index of the last purged entry.
    pub purged: Option<u64>,
    /// The latest membership in the log. A change takes effect before it is committed (Raft §4.1).
    pub members: Arc<Members>,
    /// Replication lag of each other node in entries, or `None` if that node has not responded yet. Only set on the
    /// leader.
    pub lag: BTreeMap<NodeId, Option<u64>>,
    /// Level of free disk space on this node.
    pub disk_space: DiskSpace,
    /// The failure that stopped this node, such as a failed write or sync, or a bug. A failed node acknowledges no more
    /// entries.
    pub failure: Option<String>,
}

impl Status {
    /// Returns the status to use until openraft reports its first metrics.
    pub(crate) fn initial(node: NodeId, members: Members) -> Self {
        Self {
            node,
            role: Role::Learner,
            leader: None,
            term: 0,
            last_log: None,
            committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            members: Arc::new(members),
            lag: BTreeMap::new(),
            disk_space: DiskSpace::Sufficient,
            failure: None,
        }
    }

    pub(crate) fn from_metrics(metrics: &RaftMetrics<TypeConfig>) -> Self {
        let entries_behind = |matched: u64| metrics.last_log_index.map_or(0, |last| last.saturating_sub(matched));
        let lag = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
        Self {
            node: NodeId(metrics.id),
            role: match (&metrics.running_state, metrics.state) {
                (Err(_), _) | (_, ServerState::Shutdown) => Role::Stopped,
                (_, ServerState::Learner) => Role::Learner,
                (_, ServerState::Follower) => Role::Follower,
                (_, ServerState::Candidate) => Role::Candidate,
                (_, ServerState::Leader) => Role::Leader,
            },
            leader: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(|id| id.index),
            applied: metrics.last_applied.as_ref().map(|id| id.index),
            snapshot: metrics.snapshot.as_ref().map(|id| id.index),
            purged: metrics.purged.as_ref().map(|id| id.index),
            members: Arc::new(to_members(metrics.membership_config.membership())),
            lag: lag.map(|(id, matched)| (NodeId(*id), matched.as_ref().map(|id| entries_behind(id.index)))).collect(),
            disk_space: DiskSpace::Sufficient,
            failure: match &metrics.running_state {
                Ok(()) | Err(openraft::errors::Fatal::Stopped) => None,
                Err(error) => Some(error.to_string()),
            },
        }
    }
}
