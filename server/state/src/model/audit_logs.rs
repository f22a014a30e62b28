//! What has been pruned, archived and delivered of each audit log, and the logs of removed nodes.

use std::collections::BTreeMap;
use std::ops::Range;

use audit::{Frontier, Head, LogName};
use serde::{Deserialize, Serialize};
use types::{Millis, Moment, NodeId, RunningTime, Time};

/// [`AuditLog::sizes`] understates the age of a record by at most one part in this many.
const AGE_PRECISION: u64 = 16;

/// A step of audit log retention, archiving or delivery. Nodes propose all but `Lost`, and repeating one has no
/// effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuditCommand {
    /// Removes the oldest records of a log from all nodes.
    Prune {
        /// The log.
        log: LogName,
        /// The tree of all pruned records. Its size is the index of the first record that is kept.
        start: Frontier,
        /// The retention limit that was reached.
        cause: PruneCause,
    },
    /// Records that records `start..end` of a log were uploaded to the archive.
    Archived {
        /// The log.
        log: LogName,
        /// Index of the first uploaded record.
        start: u64,
        /// Index after the last uploaded record.
        end: u64,
    },
    /// Records how far a sink has received the logs.
    Delivered {
        /// The sink's name in the configuration file.
        sink: String,
        /// The index of the next record to deliver, per log. The cursors of other logs are unchanged.
        cursors: BTreeMap<LogName, u64>,
    },
    /// Records that no node has these records of a node's log, so that copying and archiving continue after them.
    Lost {
        /// The node that wrote the log.
        node: NodeId,
        /// The ranges that the leader found on no node.
        ranges: Vec<LostRange>,
    },
    /// Records that a node may have lost records that it had acknowledged but not synced.
    Unsynced {
        /// The node that wrote the log.
        node: NodeId,
        /// The size of the log when the node restarted.
        index: u64,
    },
}

types::named_enum! {
    /// Why records are pruned.
    #[derive(Serialize, Deserialize)]
    pub enum PruneCause {
        /// The records reached the maximum age.
        Age = "age",
        /// The logs reached their size limit.
        Size = "size",
    }
}

/// The retention state of one audit log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AuditLog {
    /// The tree of all pruned records. Its size is the index of the first record that the nodes keep.
    pub pruned: Frontier,
    /// Index of the first archived record. The archive holds `archive_start..archive_end` without holes.
    pub archive_start: u64,
    /// Index after the last archived record.
    pub archive_end: u64,
    /// Set once the log's node is no longer in the cluster.
    pub closed: Option<ClosedLog>,
    /// The ranges that an admin has accepted as lost, in order and apart from each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<LostRange>,
    /// The latest indexes before which unsynced records may be missing, and when each was reported.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsynced: BTreeMap<u64, Time>,
    /// Sizes that the log has had, oldest first. They prove the age of records, whose own dates may be wrong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<(RunningTime, u64)>,
}

/// Committed records that no node has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LostRange {
    /// The head of the records before the range. A proof against a later head would need the lost records, so this
    /// head takes its place.
    pub before: Head,
    /// Index after the last lost record.
    pub end: u64,
}

impl AuditLog {
    /// Returns the number of records, counted from index 0, that are known to be at least `age` old.
    #[must_use]
    pub fn count_older_than(&self, age: Millis, now: RunningTime) -> u64 {
        self.sizes.iter().rfind(|(at, _)| now.since(*at) >= age).map_or(0, |(_, size)| *size)
    }

    /// Adds the current size to [`Self::sizes`], and thins out the older ones.
    pub(crate) fn push_size(&mut self, size: u64, now: RunningTime) {
        self.sizes.push((now, size));
        let mut kept: Vec<(RunningTime, u64)> = Vec::with_capacity(self.sizes.len());
        for &(at, size) in &self.sizes {
            if matches!(*kept, [.., (before, _), _] if at.since(before).0 <= now.since(at).0 / AGE_PRECISION) {
                kept.pop();
            }
            kept.push((at, size));
        }
        self.sizes = kept;
    }

    /// Returns when the node last reported that unsynced records may be missing, at or after position `index`.
    #[must_use]
    pub fn last_unsynced(&self, index: u64) -> Option<Time> {
        self.unsynced.range(index..).map(|(_, time)| *time).max()
    }

    /// Returns the first index from `index` on that is not in a lost range.
    #[must_use]
    pub fn skip_lost(&self, index: u64) -> u64 {
        self.lost.iter().find(|lost| (lost.before.size..lost.end).contains(&index)).map_or(index, |lost| lost.end)
    }

    /// Returns the parts of `range` that are not lost.
    #[must_use]
    pub fn without_lost(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let starts = std::iter::once(0).chain(self.lost.iter().map(|lost| lost.end));
        let ends = self.lost.iter().map(|lost| lost.before.size).chain([u64::MAX]);
        let parts = starts.zip(ends).map(|(start, end)| start.max(range.start)..end.min(range.end));
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Returns the head against which record `index` can be proven: that before the next lost range, or `committed`.
    #[must_use]
    pub fn proving_head(&self, index: u64, committed: &Head) -> Head {
        let mut heads = self.lost.iter().map(|lost| lost.before);
        heads.find(|head| index < head.size && head.size < committed.size).unwrap_or(*committed)
    }
}

/// The end of the audit log of a node that is no longer in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClosedLog {
    /// The head up to which the cluster has the log. It covers at least the pruned records.
    pub head: Head,
    /// Number of records that the node is known to have written. Those after `head` are not available.
    pub committed_size: u64,
    /// When the node last reported, or when it was admitted if it never did.
    pub last_seen: Time,
    /// How the node left.
    pub cause: CloseCause,
}

/// How the node of a closed log left the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CloseCause {
    /// The node stopped serving and committed its final head before it was removed.
    Removed,
    /// The node was removed by force or by a quorum recovery, so it may have written records that it never committed.
    Forced,
    /// The cluster was restored from a backup, which does not contain the nodes' logs.
    Restored,
}

/// The delivery progress of one sink.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditSink {
    /// The index of the next record to deliver, per log.
    pub cursors: BTreeMap<LogName, u64>,
    /// When the sink last received records.
    pub updated: Moment,
}
