//! The node's audit store. No response is sent before its audit record is written here (invariant 6).
//!
//! The store holds the `cluster` log, which `apply` produces, this node's own log, and any copies of other nodes'
//! logs. Each log has a thread that syncs queued records in batches ([`writer`]) to an uncompressed segment ([`raw`]).
//! Closed segments are compressed ([`compressed`]) and indexed ([`index`]), and later pruned ([`maintenance`]).
//! docs/spec/audit.md specifies the formats.
//!
//! This crate does not decide what to record or prune, commit heads to Raft, or fetch leaves from peers.

mod compressed;
mod disk;
mod error;
mod files;
mod frame;
pub mod fuzzing;
mod group_commit;
mod index;
pub mod limits;
mod log;
mod maintenance;
mod marker;
mod open;
mod proofs;
mod query;
mod raw;
mod recover;
mod reserve;
mod search;
mod summary;
mod syncer;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use audit::{Chunk, Event, Frontier, Hash, Head, LogName, Record};
use daemon::DiskWrites;
pub use error::{AuditUnavailable, OpenError, ReadError};
use index::Index;
use log::Log;
pub use log::Receipt;
pub use maintenance::SegmentInfo;
pub use open::{DiskSizes, PartialAuditStore};
use parking_lot::{Mutex, RwLock};
pub use proofs::InclusionProof;
pub use query::{OutcomeKind, Query};
use reserve::Reserve;
pub use search::Page;
pub use syncer::Observer;
use tokio::sync::watch;
use writer::WriterOptions;

use crate::limits::{MESSAGE_BYTES_MAX, PAGE_SIZE_MAX};

/// Number of uncompressed segments of a log, including the open one, above which [`AuditStore::insert`] compresses.
const RAW_SEGMENTS_MAX: usize = 2;
/// A page of records ends at about this many bytes of leaves. A response has each record twice: as a leaf and as
/// fields.
const PAGE_LEAF_BYTES: usize = MESSAGE_BYTES_MAX / 3;

/// The audit store of one node. Clones share the store; dropping the last one syncs the queued records and closes it.
#[derive(Clone)]
pub struct AuditStore {
    shared: Arc<Shared>,
}

/// The position of a record in an audit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The log that contains the record.
    pub log: LogName,
    /// The index of the record.
    pub index: u64,
}

/// What [`AuditStore::append`] waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The record is synced, and can be read.
    Synced,
    /// The record is written, so it survives a crash of the process. A few milliseconds later, it is synced.
    Written,
}

struct Shared {
    dir: PathBuf,
    options: Arc<WriterOptions>,
    /// This node's own log and the cluster log. Both are also in `logs`.
    own: Arc<Log>,
    cluster: Arc<Log>,
    logs: RwLock<BTreeMap<LogName, Arc<Log>>>,
    index: Index,
    reserve: Arc<Reserve>,
    budget_bytes: u64,
    /// Serializes changes to the set of logs and closed segments. The value is true once the store is closed.
    maintenance: Mutex<bool>,
    possible_loss: Mutex<Option<u64>>,
}

impl AuditStore {
    /// Appends an event to this node's log and resolves once it is synced or written. Only then may the response be
    /// sent. Dropping the future does not remove a queued record.
    ///
    /// # Errors
    /// Fails if the record could not be made durable. The response must then not be sent.
    pub fn append(&self, event: Event, until: Durability) -> impl Future<Output = Result<Position, AuditUnavailable>> {
        // The event is boxed before the future is created, or every enclosing future would reserve space for it.
        let event = Box::new(event);
        async move {
            let index = self.shared.own.append_event(event, until).await?.recorded().await?;
            Ok(Position { log: self.node_log(), index })
        }
    }

    /// Waits until every record that [`AuditStore::append`] has acknowledged is synced.
    ///
    /// # Errors
    /// Fails if the log is closed or has failed.
    pub async fn sync(&self) -> Result<(), AuditUnavailable> {
        self.shared.own.append_leaves(0, Vec::new()).await?.recorded().await.map(drop)
    }

    /// Returns for how long an acknowledged record has been waiting for its sync, or zero.
    #[must_use]
    pub fn sync_lag(&self) -> Duration {
        self.shared.own.syncer.backlog_age().unwrap_or_default()
    }

    /// Returns the index before which this node's log may have lost unsynced records, as in a power cut. Every record
    /// waits for its sync until [`AuditStore::clear_possible_loss`] is called.
    #[must_use]
    pub fn possible_loss(&self) -> Option<u64> {
        *self.shared.possible_loss.lock()
    }

    /// Forgets the possible loss, once the cluster has recorded it.
    pub async fn clear_possible_loss(&self) {
        let clear = |shared: &Shared| {
            let _guard = shared.lock_for_maintenance()?;
            let index = shared.possible_loss.lock().take();
            Ok(index.inspect(|_| shared.own.syncer.marker.remove()))
        };
        let _ = self.run_blocking(clear).await;
    }

    /// Queues leaves for the cluster log, starting at index `first`. Waits only for queue capacity, so a single caller
    /// can preserve order without waiting for syncs. Leaves that are already stored are skipped, because Raft replay
    /// produces them again.
    ///
    /// # Errors
    /// Fails immediately if the log is closed. The receipt fails if the leaves could not be made durable, or if leaves
    /// before `first` are missing (after a snapshot was installed). The caller must then fetch the missing leaves from
    /// a peer first.
    pub async fn append_cluster(&self, first: u64, leaves: Vec<Vec<u8>>) -> Result<Receipt, AuditUnavailable> {
        self.shared.cluster.append_leaves(first, leaves).await
    }

    /// Durably stores leaves that the caller has verified. Creates the log if needed. The chunk may extend the log,
    /// start beyond its end, or start in a missing range. Leaves that are already stored are skipped.
    ///
    /// If background compression has fallen behind, the log's closed segments are compressed first. Copying a long
    /// history would otherwise take several times its usual disk space.
    ///
    /// # Errors
    /// Fails if that compression fails, or if the leaves could not be made durable.
    pub async fn insert(&self, name: LogName, chunk: Chunk) -> Result<(), AuditUnavailable> {
        let failed = move |error: &dyn std::fmt::Display| AuditUnavailable { log: name, reason: error.to_string() };
        let log = match self.shared.log(name) {
            Ok(log) => log,
            Err(_) => self.run_blocking(move |shared| shared.add_log(name)).await.map_err(|error| failed(&error))?,
        };
        let first = chunk.start.size();
        if first > log.size() {
            log.rotate(chunk.start.clone()).await?;
        }
        if chunk.leaves.is_empty() {
            Ok(())
        } else if log.files.missing().iter().any(|gap| gap.contains(&first)) {
            let fill = move |shared: &Shared| shared.fill_gap(&log.files, chunk).map_err(ReadError::io(&log.files.dir));
            self.run_blocking(fill).await.map_err(|error| failed(&error))
        } else {
            if log.files.trailing_raw_segments() > RAW_SEGMENTS_MAX {
                let files = Arc::clone(&log.files);
                let compress = move |shared: &Shared| shared.compress_log(&files).map_err(ReadError::io(&files.dir));
                self.run_blocking(compress).await.map_err(|error| failed(&error))?;
            }
            log.append_leaves(first, chunk.leaves).await?.recorded().await.map(drop)
        }
    }

    /// Returns the name of this node's own log.
    #[must_use]
    pub fn node_log(&self) -> LogName {
        self.shared.own.files.log
    }

    /// Returns the names of the stored logs.
    #[must_use]
    pub fn logs(&self) -> Vec<LogName> {
        self.shared.logs.read().keys().copied().collect()
    }

    /// Returns the size of all segment files in bytes. The search index and the reserve are not included.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.logs().into_iter().map(|log| self.log_bytes(log)).sum()
    }

    /// Returns the size of one log's segment files in bytes.
    #[must_use]
    pub fn log_bytes(&self, log: LogName) -> u64 {
        self.shared.log(log).map_or(0, |log| log.files.len())
    }

    /// Returns the disk space that the segment files should stay within, in bytes.
    #[must_use]
    pub fn budget_bytes(&self) -> u64 {
        self.shared.budget_bytes
    }

    /// Returns the remaining bytes of the disk reserve. If none remain and the disk is full, the node stops serving
    /// requests and gives up its node lease.
    #[must_use]
    pub fn reserve_left_bytes(&self) -> u64 {
        self.shared.reserve.remaining_bytes()
    }

    /// Returns the size of the full disk reserve in bytes.
    #[must_use]
    pub fn reserve_target_bytes(&self) -> u64 {
        self.shared.reserve.target_bytes()
    }

    /// Returns true if the disk is full and the reserve is exhausted. Nothing can be recorded, so no request may be
    /// served.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.shared.reserve.is_exhausted()
    }

    /// Whether this node's log or the cluster log accepts no more records until the node restarts, for example after a
    /// failed sync.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        [&self.shared.own, &self.shared.cluster].iter().any(|log| log.syncer.failure.get().is_some())
    }

    /// Returns the writes to this node's log and those to the cluster log, so that the caller can detect a hung disk.
    #[must_use]
    pub fn disk_writes(&self) -> [DiskWrites; 2] {
        [self.shared.own.syncer.writes.clone(), self.shared.cluster.syncer.writes.clone()]
    }

    /// Returns the durable head of a log stored on this node. Only a durable head may be committed to Raft.
    #[must_use]
    pub fn head(&self, log: LogName) -> Option<Head> {
        self.shared.log(log).ok().map(|log| log.head())
    }

    /// Subscribes to the tree of a log's durable records. A subscriber reads from its last index up to the new size.
    #[must_use]
    pub fn subscribe(&self, log: LogName) -> Option<watch::Receiver<Frontier>> {
        self.shared.log(log).ok().map(|log| log.syncer.durable.subscribe())
    }

    /// Returns the ranges before the end of a log that are neither stored nor pruned.
    #[must_use]
    pub fn missing(&self, log: LogName) -> Vec<Range<u64>> {
        self.shared.log(log).map(|log| log.files.missing()).unwrap_or_default()
    }

    /// Reads durable leaves in `from..until`. Stops early at a gap, or before the leaves exceed `max_bytes`. The chunk
    /// is empty only if the range has no durable record; it then starts at `from` or at the end of the log.
    ///
    /// # Errors
    /// Fails if the log is not stored on this node, or if record `from` is pruned, missing, damaged or unreadable.
    pub async fn read(&self, log: LogName, from: u64, until: u64, max_bytes: usize) -> Result<Chunk, ReadError> {
        self.run_blocking(move |shared| shared.log(log)?.read(from, until, max_bytes)).await
    }

    /// Returns up to `limit` durable leaves in order, starting at index `from`. `limit` is capped at the maximum page
    /// size.
    ///
    /// # Errors
    /// Fails like [`AuditStore::read`].
    pub async fn leaves(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Vec<u8>>, ReadError> {
        Ok(self.read(log, from, page_end(from, limit), usize::MAX).await?.leaves)
    }

    /// Like [`AuditStore::leaves`], but decodes the leaves into records, and returns only as many as fit in a response.
    ///
    /// # Errors
    /// Fails like [`AuditStore::read`].
    pub async fn records(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Record>, ReadError> {
        self.run_blocking(move |shared| {
            let chunk = shared.log(log)?.read(from, page_end(from, limit), PAGE_LEAF_BYTES)?;
            chunk.leaves.iter().zip(from..).map(|(leaf, index)| log::decode(log, index, leaf)).collect()
        })
        .await
    }

    /// Searches the stored logs, newest first. Skips pruned and missing records.
    ///
    /// # Errors
    /// Fails if the page token belongs to another query, or if a log is not stored on this node, is damaged, or cannot
    /// be read.
    pub async fn search(&self, query: Query, page_size: usize, token: Option<String>) -> Result<Page, ReadError> {
        self.run_blocking(move |shared| {
            let logs = shared.all_logs();
            let logs = logs.iter().map(|log| (log.files.log, &**log));
            search::search(logs, &shared.index, &query, page_size, token.as_deref())
        })
        .await
    }

    /// Returns an inclusion proof for record `index` in the tree of the first `size` records. Returns `None` if `index`
    /// is not below `size`, or if fewer than `size` records are durable.
    ///
    /// # Errors
    /// Fails like [`AuditStore::read`].
    pub async fn prove(&self, log: LogName, index: u64, size: u64) -> Result<Option<InclusionProof>, ReadError> {
        self.run_blocking(move |shared| shared.log(log)?.prove(index, size)).await
    }

    /// Returns a proof that the tree of `new` records extends the tree of `old` records (RFC 9162 §2.1.4). Returns
    /// `None` if `old` exceeds `new`, or if fewer than `new` records are durable.
    ///
    /// # Errors
    /// Fails like [`AuditStore::read`], in particular if the old tree ends among the pruned records.
    pub async fn prove_consistency(&self, log: LogName, old: u64, new: u64) -> Result<Option<Vec<Hash>>, ReadError> {
        self.run_blocking(move |shared| shared.log(log)?.prove_consistency(old, new)).await
    }

    /// Stops accepting records and blocks until the queued ones are durable.
    pub fn close(&self) {
        *self.shared.maintenance.lock() = true;
        self.shared.all_logs().iter().for_each(|log| log.close());
    }

    /// The name of a thread that has exited although the store was not closed, if any.
    pub fn exited_thread(&self) -> Option<String> {
        self.shared.all_logs().iter().find(|log| log.has_writer_exited()).map(|log| format!("audit-{}", log.files.log))
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || work(&shared)).await.unwrap_or(Err(ReadError::Closing))
    }
}

impl Shared {
    fn log(&self, log: LogName) -> Result<Arc<Log>, ReadError> {
        self.logs.read().get(&log).cloned().ok_or(ReadError::UnknownLog(log))
    }

    fn all_logs(&self) -> Vec<Arc<Log>> {
        self.logs.read().values().cloned().collect()
    }

    /// Locks the set of logs and closed segments against other changes.
    ///
    /// # Errors
    /// Fails once the store is closed, because the next unseal may already have opened the directory again.
    fn lock_for_maintenance(&self) -> Result<parking_lot::MutexGuard<'_, bool>, ReadError> {
        Some(self.maintenance.lock()).filter(|is_closed| !**is_closed).ok_or(ReadError::Closing)
    }

    /// Creates a copy of another node's log, unless it exists.
    fn add_log(&self, name: LogName) -> Result<Arc<Log>, ReadError> {
        let _guard = self.lock_for_maintenance()?;
        self.log(name).or_else(|_| {
            let log = Log::open(&self.options, None, &self.dir, &Head::empty(name), None);
            let log = Arc::new(log.map_err(std::io::Error::other).map_err(ReadError::io(&self.dir))?);
            self.logs.write().insert(name, Arc::clone(&log));
            Ok(log)
        })
    }
}

fn page_end(from: u64, limit: usize) -> u64 {
    from.saturating_add(limit.min(PAGE_SIZE_MAX) as u64)
}

impl std::fmt::Debug for AuditStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AuditStore").field("node", &self.node_log()).finish_non_exhaustive()
    }
}
