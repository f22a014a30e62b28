//! Errors from Raft operations. A request that the state machine refuses is not an error here: the refusal is in the
//! entry's reply.

use std::path::PathBuf;

use types::NodeId;

use crate::cipher::RecordAuthError;
use crate::config::Config;

/// Error returned when a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O operation failed.
    #[error("{context}: {source}")]
    Io {
        /// The operation that failed, including the path.
        context: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The log or the vote is older than what the durable watermark file recorded as synced, or a file in the middle of
    /// the log is corrupt. The node refuses to start, because a voter that has lost data could cause acknowledged
    /// writes to be lost.
    #[error("the raft log in `{}` is corrupt: {reason}; keep the directory for inspection and let this node rejoin under a new id", dir.display())]
    Corrupt {
        /// The log directory.
        dir: PathBuf,
        /// Description of the corruption.
        reason: String,
    },
    /// The files belong to another cluster or node, or were encrypted with a different key.
    #[error("cannot open `{}`: {source}; the data directory belongs to another node or cluster, or was written with a different storage key", path.display())]
    Undecryptable {
        /// The file that could not be decrypted.
        path: PathBuf,
        /// The decryption error.
        source: RecordAuthError,
    },
    /// The log has been purged, but no readable snapshot covers the purged entries and no peer supplied one.
    #[error("no snapshot in `{}` covers the log purged up to entry {purged}, and none could be fetched: {reason}; restart this node when another node is reachable, or let it rejoin under a new id", dir.display())]
    NoSnapshot {
        /// The snapshot directory.
        dir: PathBuf,
        /// Index of the last purged entry.
        purged: u64,
        /// The reason that no snapshot could be fetched from a peer.
        reason: String,
    },
    /// The configuration is invalid.
    #[error("invalid raft configuration: {0}")]
    Config(String),
    /// Raft failed during startup.
    #[error("failed to start raft: {0}")]
    Fatal(String),
}

/// Error returned when a proposed entry is not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader, and nothing was proposed. Retry on the leader, if one is known.
    #[error("this node is not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The entry was not committed before the timeout, but may still be. Retry with the same request ID.
    #[error("no quorum acknowledged the entry in time; it may still be committed")]
    NoQuorum,
    /// The leader changed, and the entry may or may not be committed. Retry with the same request ID.
    #[error("leadership changed before the entry was acknowledged; it may still be committed")]
    LeaderChanged {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The payload exceeds the maximum entry size. Nothing was proposed.
    #[error("an entry of {size} bytes is too large; the maximum is {max}")]
    TooLarge {
        /// Payload size in bytes.
        size: usize,
        /// Maximum payload size in bytes.
        max: usize,
    },
    /// Raft has stopped on this node after a shutdown or a failed write or sync. The node acknowledges no more entries.
    #[error("raft has stopped: {0}")]
    Fatal(String),
    /// This node is the leader and its disk is nearly full. Nothing was proposed.
    #[error(
        "the leader's disk has only {free_bytes} bytes free; free up space on it, or wait until another node becomes leader"
    )]
    DiskFull {
        /// Free space in bytes.
        free_bytes: u64,
    },
}

/// Error returned when a linearizable read is not currently possible.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader is known, or it cannot be reached.
    #[error("no leader is reachable")]
    NoLeader,
    /// The leader could not confirm its leadership, or this node did not catch up, before the timeout.
    #[error("no quorum confirmed the read in time")]
    NoQuorum,
    /// Raft has stopped on this node.
    #[error("raft has stopped: {0}")]
    Fatal(String),
}

/// Error returned by a membership change, leadership transfer, snapshot or erasure.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader. Retry on the leader, if one is known.
    #[error("this node is not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The change did not complete before the timeout, but may still take effect.
    #[error("the change timed out; it may still take effect")]
    NoQuorum,
    /// The current state does not allow the change, for example because another change is in progress or the node is
    /// unknown.
    #[error("cannot make the change: {0}")]
    Refused(String),
    /// The disk does not have enough free space for the operation.
    #[error("not enough disk space for another snapshot: free up {missing_bytes} more bytes")]
    DiskFull {
        /// Number of bytes that must be freed.
        missing_bytes: u64,
    },
    /// Raft has stopped on this node.
    #[error("raft has stopped: {0}")]
    Fatal(String),
}

impl OpenError {
    pub(crate) fn corrupt(config: &Config, reason: impl Into<String>) -> Self {
        Self::Corrupt { dir: config.log_dir(), reason: reason.into() }
    }

    /// Returns a `map_err` adapter that wraps an I/O error with `context`.
    pub(crate) fn io(context: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let context = context.into();
        move |source| Self::Io { context, source }
    }
}
