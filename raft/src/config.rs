//! Raft settings for one node. The defaults are based on measurements (ADR 0002).
//!
//! This module does not read the environment. The server parses its own configuration and builds a [`Config`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use types::{ClusterId, NodeId, limits};

/// Raft settings for one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Cluster ID. It is sent with every peer request and bound to every encrypted record.
    pub cluster: ClusterId,
    /// ID of this node.
    pub node: NodeId,
    /// Directory for the log and the snapshots. It is created if it does not exist.
    pub dir: PathBuf,
    /// Path of the durable watermark file, which stores the vote and the highest synced log position. Keep it next to
    /// the node's credentials and outside `dir`, so that the loss of `dir` is detected: a voter that has lost its votes
    /// must not rejoin under the same ID.
    pub watermark_path: PathBuf,
    /// Interval between heartbeats.
    pub heartbeat_interval: Duration,
    /// Minimum time a follower waits before starting an election.
    pub election_timeout_min: Duration,
    /// Maximum time a follower waits before starting an election. It is also the length of openraft's leader lease.
    /// Failover therefore takes this long, plus a random election timeout between `election_timeout_min` and this
    /// value.
    pub election_timeout_max: Duration,
    /// Timeout for each step of a snapshot transfer. The final installation on the peer is allowed several times as
    /// long.
    pub install_snapshot_timeout: Duration,
    /// Minimum log growth, in bytes, that triggers a snapshot. Within a minute of the previous snapshot, the log must
    /// also have grown by half of that snapshot's size.
    pub snapshot_log_bytes_min: u64,
    /// Size in bytes at which a log file is closed and a new one is started.
    pub log_chunk_bytes: usize,
    /// Interval at which the synced end of the log is recorded in the durable watermark file.
    pub watermark_interval: Duration,
    /// How long a node whose snapshots are corrupt keeps trying to fetch one from its peers.
    pub repair_timeout: Duration,
    /// Free space thresholds for the disk that contains `dir`.
    pub disk_thresholds: DiskThresholds,
    /// Interval between free space checks.
    pub disk_check_interval: Duration,
}

/// Free space thresholds between the [`DiskSpace`](crate::DiskSpace) levels, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskThresholds {
    /// Space is low below this threshold.
    pub low: u64,
    /// After free space was low, it counts as sufficient again at or above this threshold.
    pub sufficient: u64,
    /// Space is exhausted below this threshold, if the active log file is also nearly full.
    pub exhausted: u64,
}

/// Maximum payload size of an entry: the largest API message plus an allowance for data added by the leader.
pub(crate) const PAYLOAD_BYTES_MAX: usize = limits::MESSAGE_BYTES_MAX + 256 * 1_024;
/// Maximum message size on the peer port. It fits one batch of entries, which ends once it exceeds [`BATCH_BYTES`].
pub(crate) const PEER_MESSAGE_BYTES_MAX: usize = 2 * PAYLOAD_BYTES_MAX;
/// No more entries are added to a batch once it reaches this size.
pub(crate) const BATCH_BYTES: usize = limits::MESSAGE_BYTES_MAX / 2;
/// Timeout for a peer to start responding, used when no openraft timeout applies.
pub(crate) const PEER_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of entries read from the log at a time for `apply`.
pub(crate) const APPLY_BATCH: u64 = 256;
/// How long entries are applied before yielding so that heartbeats are handled. Some entries take milliseconds to
/// apply.
pub(crate) const APPLY_YIELD_INTERVAL: Duration = Duration::from_millis(20);

impl Config {
    /// Returns the default settings, with the `raft/` directory and the `raft.witness` watermark file inside
    /// `data_dir`.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId, data_dir: &Path) -> Self {
        Self {
            cluster,
            node,
            dir: data_dir.join("raft"),
            watermark_path: data_dir.join("raft.witness"),
            heartbeat_interval: Duration::from_millis(150),
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_millis(1_000),
            install_snapshot_timeout: Duration::from_secs(10),
            snapshot_log_bytes_min: limits::SNAPSHOT_LOG_BYTES_MIN,
            log_chunk_bytes: 32 * 1_024 * 1_024,
            watermark_interval: Duration::from_secs(1),
            repair_timeout: Duration::from_secs(60),
            disk_thresholds: DiskThresholds {
                low: limits::DISK_LOW_BYTES,
                sufficient: limits::DISK_RESUME_BYTES,
                exhausted: limits::DISK_CRITICAL_BYTES,
            },
            disk_check_interval: limits::DISK_CHECK_INTERVAL.to_std(),
        }
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(crate) fn snapshot_dir(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// Builds the openraft configuration. Automatic snapshots and purges are disabled, and the maintenance task
    /// triggers them instead: openraft does not track the log size in bytes, and does not know that a snapshot must be
    /// verified before the log is purged.
    pub(crate) fn to_openraft(&self) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let config = openraft::Config {
            cluster_name: self.cluster.to_hex(),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min: millis(self.election_timeout_min),
            election_timeout_max: millis(self.election_timeout_max),
            install_snapshot_timeout: millis(self.install_snapshot_timeout),
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // A follower whose disk was rolled back must catch up, so that it can notice the rollback and stop.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        };
        Ok(Arc::new(config.validate()?))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
