//! Implements openraft's storage traits for entries and votes.
//!
//! Entries are encrypted when written and decrypted when read. A failed write or sync is permanent, because later
//! results from the disk cannot be trusted. The store rejects all further writes, and openraft stops the node.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Weak};
use std::time::Duration;

use daemon::DiskWrites;
use futures::Stream;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};
use raft_log::api::raft_log_writer::RaftLogWriter;
use tokio::sync::oneshot;

use super::record::{EncryptedPayload, FlushCallback, LogPosition, StoredVote};
use super::wal::{self, Wal};
use super::watermark::{Watermark, WatermarkFile};
use crate::cipher::{FileKind, LocalNode, RecordCipher};
use crate::codec;
use crate::config::{APPLY_BATCH, BATCH_BYTES};
use crate::system::blocking;
use crate::type_config::{Entry, LogId, TypeConfig, Vote};

/// Appends wait while this many flushes are pending. raft-log queues 1,024 and then blocks the calling thread, which
/// would stop the peer port too.
const PENDING_FLUSHES_MAX: u64 = 512;
const PENDING_FLUSHES_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// This node's log. Clones share the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    log: Mutex<Wal>,
    watermark: Mutex<(WatermarkFile, Watermark)>,
    sync_tracker: SyncTracker,
    log_writes: DiskWrites,
    watermark_writes: DiskWrites,
    local_node: LocalNode,
    cipher: Arc<dyn RecordCipher>,
    /// Must be declared after `log`. Fields are dropped in order, so the log has released its directory lock by the
    /// time this field is dropped.
    open_token: Arc<()>,
}

/// A weak reference to the log that also reports when its directory can be opened again.
pub(crate) struct WeakLogStore {
    open_token: Weak<()>,
    shared: Weak<Shared>,
}

/// A log file that no longer accepts entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClosedLogFile {
    /// All entries up to this index are in this file or an earlier one.
    pub(crate) covered_index: u64,
    /// The file has no entries after this index, so it is removed once the log is purged this far.
    pub(crate) end_index: u64,
}

impl WeakLogStore {
    pub(crate) fn is_released(&self) -> bool {
        self.open_token.strong_count() == 0
    }

    /// Returns the log, unless it has been dropped.
    pub(crate) fn upgrade(&self) -> Option<LogStore> {
        self.shared.upgrade().map(|shared| LogStore { shared })
    }
}

/// Tracks the results of syncs. Updated by raft-log's flush thread.
#[derive(Clone, Default)]
pub(crate) struct SyncTracker(Arc<Mutex<SyncState>>);

#[derive(Default)]
struct SyncState {
    highest: Option<LogPosition>,
    failure: Option<String>,
    appended_bytes: u64,
}

impl SyncTracker {
    /// Records the result of flushing a batch that contains entries up to `position`.
    pub(crate) fn record(&self, position: Option<LogPosition>, result: &io::Result<()>) {
        let mut state = self.0.lock();
        match result {
            Ok(()) => state.highest = state.highest.max(position),
            Err(error) => state.failure = Some(error.to_string()),
        }
    }
}

impl LogStore {
    pub(super) fn new(
        log: Wal,
        watermark_file: WatermarkFile,
        watermark: Watermark,
        local_node: LocalNode,
        cipher: Arc<dyn RecordCipher>,
    ) -> Self {
        let state = SyncState { highest: None, failure: None, appended_bytes: log.on_disk_size() };
        let sync_tracker = SyncTracker(Arc::new(Mutex::new(state)));
        let shared = Shared {
            log: Mutex::new(log),
            watermark: Mutex::new((watermark_file, watermark)),
            sync_tracker,
            log_writes: DiskWrites::default(),
            watermark_writes: DiskWrites::default(),
            local_node,
            cipher,
            open_token: Arc::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the size of the log at startup plus the bytes appended since then.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.shared.sync_tracker.0.lock().appended_bytes
    }

    /// Returns the writes to the log and those to the watermark file.
    pub(crate) fn disk_writes(&self) -> [DiskWrites; 2] {
        [self.shared.log_writes.clone(), self.shared.watermark_writes.clone()]
    }

    /// Returns the ID of the last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.log().log_state().purged().copied().map(LogId::from)
    }

    /// Closes the active log file.
    pub(crate) async fn close_file(&self) -> io::Result<ClosedLogFile> {
        // Read the last index before closing the file, so that the entry at that index is in the closed file or an
        // earlier one.
        let covered_index = self.last_index();
        let active_file = wal::active_file(&self.log());
        let store = self.clone();
        blocking(move || {
            while !wal::pad_file(&mut *store.lock_for_write()?, active_file)? {}
            Ok::<(), io::Error>(())
        })
        .await?;
        self.sync(|_| Ok(())).await?;
        Ok(ClosedLogFile { covered_index, end_index: self.last_index() })
    }

    /// Returns the index of the last entry, or 0 if the log is empty.
    pub(crate) fn last_index(&self) -> u64 {
        self.log().log_state().last().map_or(0, |position| position.index)
    }

    /// Writes buffered records to the OS without syncing. They were never acknowledged, so they need not be durable.
    pub(crate) fn flush_without_sync(&self) {
        let result = self.lock_for_write().and_then(|mut log| log.flush(false, None));
        if let Err(error) = result {
            tracing::debug!(%error, "failed to write the commit index hint");
        }
    }

    /// Waits until the files freed by the last purge have been removed. This takes two syncs, because raft-log removes
    /// the files after syncing the purge and before the next sync.
    pub(crate) async fn wait_for_file_removal(&self) -> io::Result<()> {
        self.sync(|_| Ok(())).await?;
        self.sync(|_| Ok(())).await
    }

    /// Returns a reference that does not keep the log open.
    pub(crate) fn downgrade(&self) -> WeakLogStore {
        WeakLogStore { open_token: Arc::downgrade(&self.shared.open_token), shared: Arc::downgrade(&self.shared) }
    }

    /// Checks that every log entry and the watermark file can be decrypted. Blocks.
    pub(crate) fn verify(&self) -> io::Result<()> {
        let (mut from, end) = {
            let log = self.log();
            let state = log.log_state();
            let next_index =
                |position: Option<&LogPosition>| position.map_or(0, |position| position.index.saturating_add(1));
            (next_index(state.purged()), next_index(state.last()))
        };
        while from < end {
            let batch = self.read(from, end.min(from.saturating_add(APPLY_BATCH)), BATCH_BYTES)?;
            // Entries purged in the meantime are skipped.
            from = batch.last().map_or(end, |entry| entry.log_id.index.saturating_add(1));
        }
        let mut guard = self.shared.watermark.lock();
        guard.0.read().map(drop).map_err(io::Error::other)
    }

    /// Returns the error message if a write or sync has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.shared.sync_tracker.0.lock().failure.clone()
    }

    /// Advances the durable watermark to the highest synced position. Blocks, but does no I/O if nothing has changed.
    pub(crate) fn advance_watermark(&self) -> io::Result<()> {
        // Read `highest` under the watermark lock. A truncation holds that lock while it lowers both `highest` and the
        // watermark.
        self.update_watermark(|watermark| {
            watermark.synced = watermark.synced.max(self.shared.sync_tracker.0.lock().highest)
        })
    }

    /// Applies `change` to the watermark, then writes and syncs the file if the value changed.
    fn update_watermark(&self, change: impl FnOnce(&mut Watermark)) -> io::Result<()> {
        let mut guard = self.shared.watermark.lock();
        let (watermark_file, watermark) = &mut *guard;
        let mut next = *watermark;
        change(&mut next);
        if next == *watermark {
            return Ok(());
        }
        let _write = self.shared.watermark_writes.start();
        if let Err(error) = watermark_file.write(&next) {
            self.mark_failed(&error);
            return Err(error);
        }
        *watermark = next;
        Ok(())
    }

    fn log(&self) -> MutexGuard<'_, Wal> {
        self.shared.log.lock()
    }

    /// Locks the log for writing. Fails if an earlier write or sync has failed.
    fn lock_for_write(&self) -> io::Result<MutexGuard<'_, Wal>> {
        match self.failure() {
            None => Ok(self.log()),
            Some(failure) => Err(io::Error::other(format!("an earlier write or sync failed: {failure}"))),
        }
    }

    /// Marks the log as failed, which rejects all further writes. The disk cannot be trusted after a failed sync.
    pub(crate) fn mark_failed(&self, error: &io::Error) {
        self.shared.sync_tracker.record(None, &Err(io::Error::new(error.kind(), error.to_string())));
    }

    /// Truncates the log at `committed.index` if it has a different entry there. Such an entry was never committed.
    pub(crate) async fn truncate_conflicting(&mut self, committed: LogId) -> io::Result<()> {
        let existing = self.read(committed.index, committed.index.saturating_add(1), 1)?;
        let Some(previous_index) =
            committed.index.checked_sub(1).filter(|_| existing.iter().any(|e| e.log_id != committed))
        else {
            return Ok(());
        };
        let keep = self.read(previous_index, committed.index, 1)?.first().map(|entry| entry.log_id).or(self.purged());
        self.truncate_after(keep).await
    }

    fn encrypt_entry(&self, entry: &Entry) -> io::Result<(LogPosition, EncryptedPayload)> {
        let position = LogPosition::from(&entry.log_id);
        let plaintext = codec::encode_payload(&entry.payload)?;
        let aad = self.shared.local_node.aad(FileKind::Log, &[position.term, position.index]);
        Ok((position, EncryptedPayload(self.shared.cipher.encrypt(FileKind::Log, &aad, &plaintext).into())))
    }

    fn decrypt_entry(&self, position: LogPosition, encrypted: &EncryptedPayload) -> io::Result<Entry> {
        let aad = self.shared.local_node.aad(FileKind::Log, &[position.term, position.index]);
        let plaintext = self.shared.cipher.decrypt(FileKind::Log, &aad, &encrypted.0).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("log entry {}: {error}", position.index))
        })?;
        Ok(Entry { log_id: position.into(), payload: codec::decode_payload(&plaintext)? })
    }

    /// Reads the entries in `from..to`, stopping once `bytes_max` is reached. Returns at least one entry if the range
    /// has any.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut encrypted = Vec::new();
        let mut bytes = 0;
        for record in self.log().read(from, to) {
            let (position, payload) = record?;
            bytes += payload.0.len();
            encrypted.push((position, payload));
            if bytes >= bytes_max {
                break;
            }
        }
        encrypted.iter().map(|(position, payload)| self.decrypt_entry(*position, payload)).collect()
    }

    /// Runs `write`, then flushes and waits for the sync to complete.
    async fn sync(&self, write: impl FnOnce(&mut Wal) -> io::Result<()>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        {
            let pending = self.shared.log_writes.start();
            let mut log = self.lock_for_write()?;
            write(&mut log)?;
            log.flush(true, Some(FlushCallback::Other(self.shared.sync_tracker.clone(), sender, pending)))?;
        }
        receiver.await.map_err(|_| io::Error::other("the log's flush thread has stopped"))?
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + openraft::OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().log_state().vote().map(|StoredVote(vote)| *vote))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, BATCH_BYTES)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + openraft::OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + openraft::OptionalSend,
    {
        let (from, to) = bounds(&range);
        let store = self.clone();
        // Read in batches, because the entries that a node needs to catch up may not fit in memory.
        let batches = futures::stream::unfold(Some(from), move |next| {
            let store = store.clone();
            async move {
                let from = next.filter(|from| *from < to)?;
                let read = store.read(from, to.min(from.saturating_add(APPLY_BATCH)), BATCH_BYTES);
                let (batch, next) = match read {
                    Ok(entries) => {
                        let next = entries.last().map(|entry| entry.log_id.index + 1);
                        (entries.into_iter().map(Ok).collect(), next)
                    }
                    Err(error) => (vec![Err(error)], None),
                };
                (!batch.is_empty()).then(|| (futures::stream::iter(batch), next))
            }
        });
        Box::pin(futures::StreamExt::flatten(batches))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.log();
        let state = log.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged().copied().map(LogId::from),
            last_log_id: state.last().copied().map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored_vote = StoredVote(*vote);
        self.sync(|log| log.save_vote(stored_vote).map(drop)).await?;
        // Update the watermark after the log, so that the watermark is never ahead of the log. Do so before responding,
        // so that a lost vote is always detected.
        let store = self.clone();
        blocking(move || store.update_watermark(|watermark| watermark.vote = Some(stored_vote))).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let position = LogPosition::from(&committed);
        let mut log = self.lock_for_write()?;
        let state = log.log_state();
        // The commit index is only a hint for the next startup. raft-log rejects one that is past the end of the log or
        // before the previous one.
        if Some(&position) > state.last() || Some(&position) < state.committed() {
            return Ok(());
        }
        // The hint stays buffered until the next write or shutdown. A node that restarts with a stale hint learns the
        // current value from the leader.
        log.commit(position).map(drop)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log().log_state().committed().copied().map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + openraft::OptionalSend,
        I::IntoIter: openraft::OptionalSend,
    {
        let encrypted = entries.into_iter().map(|entry| self.encrypt_entry(&entry)).collect::<io::Result<Vec<_>>>()?;
        let Some((last, _)) = encrypted.last() else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let last = *last;
        let bytes: usize = encrypted.iter().map(|(_, payload)| payload.0.len() + 48).sum();
        while self.shared.log_writes.pending() >= PENDING_FLUSHES_MAX && self.failure().is_none() {
            tokio::time::sleep(PENDING_FLUSHES_POLL_INTERVAL).await;
        }
        let pending = self.shared.log_writes.start();
        let mut log = self.lock_for_write()?;
        log.append(encrypted)?;
        self.shared.sync_tracker.0.lock().appended_bytes += u64::try_from(bytes).unwrap_or(0);
        log.flush(true, Some(FlushCallback::Entries(last, self.shared.sync_tracker.clone(), callback, pending)))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let keep = last_log_id.as_ref().map(LogPosition::from);
        if self.log().log_state().last().copied() <= keep {
            return Ok(());
        }
        // Wait for earlier appends to complete (the flush thread preserves order), or their callbacks would raise
        // `highest` again.
        self.sync(|_| Ok(())).await?;
        // Lower the watermark before truncating. A crash in between leaves the log ahead of the watermark, which is
        // harmless.
        let store = self.clone();
        blocking(move || {
            store.update_watermark(|watermark| {
                store.shared.sync_tracker.0.lock().highest = keep;
                watermark.synced = watermark.synced.min(keep);
            })
        })
        .await?;
        self.sync(|log| log.truncate(keep.map_or(0, |position| position.index + 1)).map(drop)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let position = LogPosition::from(&log_id);
        self.sync(|log| log.purge(position).map(drop)).await
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    // raft-log's map panics on an inverted range.
    (from, to.max(from))
}
