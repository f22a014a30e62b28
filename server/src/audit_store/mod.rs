//! The node's audit store. No response is sent before its audit record is durable here (invariant 6).
//!
//! There are two logs. The `cluster` log holds the leaves produced by `apply` and is identical on every node. The
//! node's own log records all other responses. Each log has a thread that syncs queued records in batches ([`writer`]),
//! segment files that are verified on every read ([`files`]) and on open ([`recover`]), and a head that is committed to
//! Raft. Search uses an index that can be deleted at any time ([`index`]). docs/spec/audit.md specifies the formats.
//!
//! This module does not decide what to record, commit heads to Raft, or fetch leaves from peers.

mod disk;
mod error;
mod files;
mod follower;
mod frame;
pub(crate) mod fuzzing;
mod index;
mod indexer;
mod log;
mod proofs;
mod recover;
mod reserve;
mod search;
mod summary;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use audit::{Event, Head, LogName, Record, Report};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::NodeId;
use types::limits::{AUDIT_INDEX_BLOCK, PAGE_SIZE_MAX};

pub use error::{AuditUnavailable, OpenError, ReadError};
pub(crate) use follower::Follower;
pub use log::{IssuanceGuard, Receipt};
pub use proofs::InclusionProof;
pub use search::{OutcomeKind, Page, Query};

use disk::{Disk, RealDisk};
use index::Index;
use indexer::{Indexer, IndexerMessage};
use log::Log;
use reserve::Reserve;
use summary::SummaryBuilder;
use writer::{SyncedBatch, Writer};

/// The audit store of one node. Clones share the store; dropping the last one syncs the queued records and closes it.
#[derive(Clone)]
pub struct AuditStore {
    shared: Arc<Shared>,
}

/// A callback that receives this node's events once they are durable, with the index of the first. It must not block.
pub(crate) type Observer = Box<dyn Fn(u64, &[Event]) + Send>;

/// The position of a record in an audit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The log that contains the record.
    pub log: LogName,
    /// The index of the record.
    pub index: u64,
}

struct Shared {
    node: LogName,
    logs: Arc<BTreeMap<LogName, Log>>,
    index: Arc<Index>,
    reserve: Arc<Reserve>,
    stop: Arc<AtomicBool>,
    indexer_tx: SyncSender<IndexerMessage>,
    indexer: Mutex<Option<std::thread::JoinHandle<()>>>,
    proof_lock: Arc<tokio::sync::Mutex<()>>,
}

impl AuditStore {
    /// Opens or creates the store in `dir`. Blocks while the newest segments are read.
    ///
    /// `committed` holds the latest heads committed to Raft for the cluster log and this node's log. Each log must
    /// contain all the records that its committed head covers. Only the cluster log may be shorter, because Raft replay
    /// or peers supply its missing leaves.
    ///
    /// `reserve_bytes` of disk space are reserved for records in case the disk fills up; production uses
    /// [`types::limits::AUDIT_RESERVE_BYTES`].
    ///
    /// # Errors
    /// Fails if this node's log is shorter than its committed head, or if a log differs from its head, is damaged, or
    /// cannot be read or written.
    pub fn open(dir: &Path, node: NodeId, committed: &[Head], reserve_bytes: u64) -> Result<Self, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Self::open_with(dir, node, committed, &disk, reserve_bytes, |writer| writer)
    }

    fn open_with(
        dir: &Path,
        node: NodeId,
        committed: &[Head],
        disk: &Arc<dyn Disk>,
        reserve_bytes: u64,
        configure: impl Fn(Writer) -> Writer,
    ) -> Result<Self, OpenError> {
        PartialAuditStore::begin_with(
            dir,
            node,
            &latest_head(committed, LogName::Cluster),
            disk,
            reserve_bytes,
            &configure,
        )?
        .finish_with(committed, Box::new(|_, _| {}), &configure)
    }

    /// Registers a certificate or JWT issuance in progress. When there are many, their records are batched into fewer
    /// syncs.
    #[must_use]
    pub fn track_issuance(&self) -> Option<IssuanceGuard> {
        self.shared.logs.get(&self.shared.node).map(Log::track_issuance)
    }

    /// Appends an event to this node's log and resolves when it is durable. Only then may the response be sent.
    /// Dropping the future does not remove a queued record.
    ///
    /// # Errors
    /// Fails if the record could not be made durable. The response must then not be sent.
    pub fn append(&self, event: Event) -> impl Future<Output = Result<Position, AuditUnavailable>> {
        let (log, event) = (self.shared.node, Box::new(event));
        // The event is boxed before the future is created, or every enclosing future would reserve space for it.
        async move {
            let index = self.writable_log(log)?.append_event(event).await?.recorded().await?;
            Ok(Position { log, index })
        }
    }

    /// Queues leaves for the cluster log, starting at index `first`. Waits only for queue capacity, so a single caller
    /// can preserve order without waiting for syncs. Leaves that are already stored are skipped, because Raft replay
    /// produces them again.
    ///
    /// # Errors
    /// Fails immediately if the log is closed. The receipt fails if the leaves could not be made durable, or if leaves
    /// before `first` are missing (after a snapshot was installed). The caller must then fetch the missing leaves from
    /// a peer and append them first.
    pub async fn append_cluster(&self, first: u64, leaves: Vec<Vec<u8>>) -> Result<Receipt, AuditUnavailable> {
        self.writable_log(LogName::Cluster)?.append_leaves(first, leaves).await
    }

    /// Returns the name of this node's own log.
    #[must_use]
    pub fn node_log(&self) -> LogName {
        self.shared.node
    }

    /// Returns the remaining bytes of the disk reserve. If none remain and the disk is full, the node stops serving
    /// requests and gives up its node lease.
    #[must_use]
    pub fn reserve_left_bytes(&self) -> u64 {
        self.shared.reserve.remaining_bytes()
    }

    /// Returns true if the disk is full and the reserve is exhausted. Nothing can be recorded, so no request may be
    /// served.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.shared.reserve.is_exhausted()
    }

    /// Whether a log accepts no more records until the node restarts, for example after a failed sync.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.shared.logs.values().any(Log::has_failed)
    }

    /// Returns the durable head of a log stored on this node. Only a durable head may be committed to Raft.
    #[must_use]
    pub fn head(&self, log: LogName) -> Option<Head> {
        self.shared.logs.get(&log).map(Log::head)
    }

    /// Subscribes to the durable head of a log. A subscriber reads from its last index up to the new size.
    #[must_use]
    pub fn subscribe(&self, log: LogName) -> Option<watch::Receiver<Head>> {
        self.shared.logs.get(&log).map(Log::subscribe)
    }

    /// Returns up to `limit` durable leaves in order, starting at index `from`. `limit` is capped at the maximum page
    /// size.
    ///
    /// # Errors
    /// Fails if the log is not stored on this node, is damaged in that range, or cannot be read.
    pub async fn leaves(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Vec<u8>>, ReadError> {
        self.run_blocking(move |shared| {
            let mut leaves = Vec::new();
            let until = from.saturating_add(limit.min(PAGE_SIZE_MAX) as u64);
            shared.log(log)?.read(from, until, |_, leaf| {
                leaves.push(leaf);
                true
            })?;
            Ok(leaves)
        })
        .await
    }

    /// Like [`AuditStore::leaves`], but decodes the leaves into records.
    ///
    /// # Errors
    /// Fails for the same reasons as [`AuditStore::leaves`].
    pub async fn records(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Record>, ReadError> {
        self.run_blocking(move |shared| {
            let mut records = Vec::new();
            let until = from.saturating_add(limit.min(PAGE_SIZE_MAX) as u64);
            shared.log(log)?.records(from, until, |record| {
                records.push(record);
                true
            })?;
            Ok(records)
        })
        .await
    }

    /// Searches the logs stored on this node, newest first.
    ///
    /// # Errors
    /// Fails if the page token belongs to another query, or if a log is not stored on this node, is damaged, or cannot
    /// be read.
    pub async fn search(&self, query: Query, page_size: usize, token: Option<String>) -> Result<Page, ReadError> {
        self.run_blocking(move |shared| {
            let logs = shared.logs.iter().map(|(name, log)| (*name, log));
            search::search(logs, &shared.index, &query, page_size, token.as_deref())
        })
        .await
    }

    /// Returns an inclusion proof for record `index` in the tree of the first `size` records. Returns `None` if `index`
    /// is not below `size`, or if fewer than `size` records are durable. The first proof after startup reads the whole
    /// log.
    ///
    /// # Errors
    /// Fails if the log is not stored on this node, is damaged, or cannot be read.
    pub async fn prove(&self, log: LogName, index: u64, size: u64) -> Result<Option<InclusionProof>, ReadError> {
        // Compute one proof at a time. Waiting callers occupy no thread, and a canceled call keeps the lock until its
        // work ends.
        let guard = Arc::clone(&self.shared.proof_lock).lock_owned().await;
        self.run_blocking(move |shared| {
            let _guard = guard;
            shared.log(log)?.prove(index, size)
        })
        .await
    }

    /// Reads a whole log and verifies it against its own head and against `heads`, which come from Raft or other
    /// sources.
    ///
    /// # Errors
    /// Fails if the log is not stored on this node, cannot be read, or has an invalid frame. The error then names the
    /// record.
    pub async fn verify(&self, log: LogName, heads: Vec<Head>) -> Result<Report, ReadError> {
        self.run_blocking(move |shared| shared.log(log)?.verify(&heads)).await
    }

    /// Stops accepting records and blocks until the queued ones are durable.
    pub(crate) fn close(&self) {
        self.shared.logs.values().for_each(Log::close);
    }

    /// The name of a thread that has exited although the store was not closed, if any.
    pub(crate) fn exited_thread(&self) -> Option<String> {
        if let Some((name, _)) = self.shared.logs.iter().find(|(_, log)| log.has_writer_exited()) {
            return Some(format!("audit-{name}"));
        }
        let indexer = self.shared.indexer.lock();
        indexer.as_ref().is_some_and(std::thread::JoinHandle::is_finished).then(|| "audit-index".to_owned())
    }

    fn writable_log(&self, log: LogName) -> Result<&Log, AuditUnavailable> {
        let missing = || AuditUnavailable { log, reason: "the log is not stored on this node".to_owned() };
        self.shared.logs.get(&log).ok_or_else(missing)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || work(&shared)).await.unwrap_or(Err(ReadError::Closing))
    }
}

/// An audit store in which only the cluster log is open.
///
/// Opening the node's own log needs its committed head, which is known only after Raft has restored the state. The
/// cluster log needs no committed head, because Raft replay recreates any leaves missing at its end. It can therefore
/// be read while Raft is still restoring the state.
pub struct PartialAuditStore {
    dir: PathBuf,
    node: LogName,
    disk: Arc<dyn Disk>,
    reserve: Arc<Reserve>,
    indexer_tx: SyncSender<IndexerMessage>,
    indexer_rx: Receiver<IndexerMessage>,
    cluster: Log,
}

impl PartialAuditStore {
    /// Opens or creates the cluster log in `dir`. Blocks while its newest segment is read.
    ///
    /// # Errors
    /// Fails if the log is damaged, or cannot be read or written.
    pub fn begin(dir: &Path, node: NodeId, reserve_bytes: u64) -> Result<Self, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Self::begin_with(dir, node, &Head::empty(LogName::Cluster), &disk, reserve_bytes, &|writer| writer)
    }

    /// Opens this node's own log, which must contain its latest head in `committed`. `observer` receives all later
    /// events.
    ///
    /// # Errors
    /// Fails if the log is shorter than that head, differs from it, is damaged, or cannot be read or written.
    pub(crate) fn finish(self, committed: &[Head], observer: Observer) -> Result<AuditStore, OpenError> {
        self.finish_with(committed, observer, &|writer| writer)
    }

    fn begin_with(
        dir: &Path,
        node: NodeId,
        committed: &Head,
        disk: &Arc<dyn Disk>,
        reserve_bytes: u64,
        configure: &impl Fn(Writer) -> Writer,
    ) -> Result<Self, OpenError> {
        let (indexer_tx, indexer_rx) = sync_channel(INDEXER_QUEUE_CAPACITY);
        files::create_dir_durably(dir).map_err(OpenError::io(dir))?;
        let path = dir.join("reserve");
        let reserve = Arc::new(Reserve::open(&path, reserve_bytes).map_err(OpenError::io(&path))?);
        let cluster =
            open_log(dir, committed, (disk, &reserve), indexer_notifier(&indexer_tx, LogName::Cluster), configure)?;
        Ok(Self {
            dir: dir.to_owned(),
            node: LogName::Node(node),
            disk: disk.clone(),
            reserve,
            indexer_tx,
            indexer_rx,
            cluster,
        })
    }

    fn finish_with(
        self,
        committed: &[Head],
        observer: Observer,
        configure: &impl Fn(Writer) -> Writer,
    ) -> Result<AuditStore, OpenError> {
        let Self { dir, node, disk, reserve, indexer_tx, indexer_rx, cluster } = self;
        let mut notify_indexer = indexer_notifier(&indexer_tx, node);
        let after_sync = move |synced: SyncedBatch<'_>| {
            observer(synced.before, synced.events);
            notify_indexer(synced);
        };
        let node_log = open_log(&dir, &latest_head(committed, node), (&disk, &reserve), after_sync, configure)?;
        let logs = Arc::new(BTreeMap::from([(LogName::Cluster, cluster), (node, node_log)]));
        let (index, stop) = (Arc::new(Index::new(&dir)), Arc::new(AtomicBool::new(false)));
        let indexer = Indexer { logs: logs.clone(), index: index.clone(), stop: stop.clone() };
        let thread = std::thread::Builder::new()
            .name("audit-index".to_owned())
            .spawn(move || indexer.run(&indexer_rx))
            .map_err(OpenError::io(&dir))?;
        let indexer = Mutex::new(Some(thread));
        let proof_lock = Arc::default();
        Ok(AuditStore {
            shared: Arc::new(Shared { node, logs, index, reserve, stop, indexer_tx, indexer, proof_lock }),
        })
    }
}

fn latest_head(committed: &[Head], log: LogName) -> Head {
    let latest = committed.iter().filter(|head| head.log == log).max_by_key(|head| head.size);
    latest.copied().unwrap_or_else(|| Head::empty(log))
}

fn open_log(
    dir: &Path,
    committed: &Head,
    (disk, reserve): (&Arc<dyn Disk>, &Arc<Reserve>),
    after_sync: impl FnMut(SyncedBatch<'_>) + Send + 'static,
    configure: &impl Fn(Writer) -> Writer,
) -> Result<Log, OpenError> {
    Log::open(disk.clone(), reserve.clone(), &dir.join(committed.log.to_string()), committed, configure, after_sync)
}

/// Capacity of the indexer's queue. Messages that do not fit are dropped, and the indexer reads those blocks itself.
const INDEXER_QUEUE_CAPACITY: usize = 16;

/// Returns a callback to run after each sync. When a block of records is complete, it notifies the indexer, and
/// includes the block's summary if the events are available.
///
/// Other syncs do not wake the indexer, because a thread wake-up costs a request more than its encryption does.
fn indexer_notifier(
    indexer_tx: &SyncSender<IndexerMessage>,
    log: LogName,
) -> impl FnMut(SyncedBatch<'_>) + Send + 'static {
    let (indexer_tx, mut builder) = (indexer_tx.clone(), SummaryBuilder::new(log));
    move |synced| {
        for (block, summary) in builder.add(synced.before, synced.events) {
            let _ = indexer_tx.try_send(IndexerMessage::Summary(log, block, summary));
        }
        if synced.events.is_empty() && synced.before / AUDIT_INDEX_BLOCK != synced.after / AUDIT_INDEX_BLOCK {
            let _ = indexer_tx.try_send(IndexerMessage::Wake);
        }
    }
}

impl Shared {
    fn log(&self, log: LogName) -> Result<&Log, ReadError> {
        self.logs.get(&log).ok_or(ReadError::UnknownLog(log))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.indexer_tx.try_send(IndexerMessage::Wake);
        self.logs.values().for_each(Log::close);
        let indexer = self.indexer.lock().take();
        if indexer.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the audit indexer thread panicked");
        }
    }
}

impl std::fmt::Debug for AuditStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AuditStore").field("node", &self.shared.node).finish_non_exhaustive()
    }
}
