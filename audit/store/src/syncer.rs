//! Syncs a log's written records, and only then lets readers, heads and the observer see them.
//!
//! The writer normally syncs before it notifies the callers. A deferred batch is synced afterward, on a second thread,
//! so that later callers do not wait for that sync either.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use audit::{Event, Frontier, LogName};
use daemon::DiskWrites;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use crate::disk::SyncFn;
use crate::error::AuditUnavailable;
use crate::marker::Marker;
use crate::raw::{Layout, RawSegment};

/// How long deferred records are collected before a sync.
const SYNC_DELAY: Duration = Duration::from_millis(2);
/// No batch is deferred beyond this many unsynced bytes.
pub(super) const UNSYNCED_BYTES_MAX: u64 = 1_024 * 1_024;
/// The thread exits and removes the marker once nothing has been deferred for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A callback that receives events once they are durable, with the index of the first. It must not block.
pub type Observer = Box<dyn Fn(u64, &[Event]) + Send>;

/// The durable state of one log.
pub(super) struct Syncer {
    log: LogName,
    /// The tree of the durable records. Its root is computed on demand, because most syncs are never asked for it.
    pub(super) durable: watch::Sender<Frontier>,
    /// The reason why the log is disabled, if it is.
    pub(super) failure: OnceLock<String>,
    pub(super) writes: DiskWrites,
    pub(super) marker: Marker,
    /// Locked throughout a sync, so that batches become durable in order.
    observer: Mutex<Option<Observer>>,
    /// The deferred batches that are not durable yet, oldest first. `None` unless the marker and the thread exist.
    backlog: Mutex<Option<VecDeque<WrittenBatch>>>,
    backlog_changed: Condvar,
}

/// Records that are written but not synced. The writer syncs before it changes segments.
pub(super) struct WrittenBatch {
    pub(super) segment: Arc<RawSegment>,
    pub(super) sync: SyncFn,
    pub(super) layout: Layout,
    /// The tree that ends with these records.
    pub(super) frontier: Frontier,
    pub(super) events: Vec<Event>,
    pub(super) written_at: Instant,
}

impl Syncer {
    pub(super) fn new(log: LogName, durable: Frontier, marker: Marker, observer: Option<Observer>) -> Self {
        Self {
            log,
            durable: watch::Sender::new(durable),
            failure: OnceLock::new(),
            writes: DiskWrites::default(),
            marker,
            observer: Mutex::new(observer),
            backlog: Mutex::default(),
            backlog_changed: Condvar::new(),
        }
    }

    /// Makes the deferred batches durable, and then `newest`.
    pub(super) fn sync(&self, newest: Option<WrittenBatch>) -> Result<(), AuditUnavailable> {
        let observer = self.observer.lock();
        self.check_enabled()?;
        let backlog = self.backlog.lock();
        let count = backlog.as_ref().map_or(0, VecDeque::len);
        let Some(last) = backlog.iter().flatten().chain(&newest).next_back() else { return Ok(()) };
        let sync = Arc::clone(&last.sync);
        let _write = self.writes.start();
        drop(backlog);
        sync().map_err(|error| self.disable(format!("sync failed: {error}; fix the disk and restart the node")))?;
        let deferred: Vec<_> = self.backlog.lock().iter_mut().flat_map(|backlog| backlog.drain(..count)).collect();
        for WrittenBatch { segment, layout, frontier, events, .. } in deferred.into_iter().chain(newest) {
            segment.extend(layout);
            let first = self.durable.send_replace(frontier).size();
            observer.as_ref().inspect(|observe| observe(first, &events));
        }
        Ok(())
    }

    /// Leaves a batch for the thread to sync. Syncs it now if the backlog is too large or older than `age_max`, or if
    /// a loss could not be detected because the marker cannot be created.
    pub(super) fn defer(self: &Arc<Self>, batch: WrittenBatch, age_max: Duration) -> Result<(), AuditUnavailable> {
        let mut guard = self.backlog.lock();
        if guard.is_none() && self.marker.create().is_ok() {
            let syncer = Arc::clone(self);
            let thread = std::thread::Builder::new().name("audit-sync".to_owned()).spawn(move || syncer.run());
            *guard = thread.inspect_err(|_| self.marker.remove()).ok().map(|_| VecDeque::new());
        }
        let fits = batch.layout.len - batch.segment.len() <= UNSYNCED_BYTES_MAX;
        let is_recent = |oldest: &WrittenBatch| oldest.written_at.elapsed() < age_max;
        let Some(backlog) = guard.as_mut().filter(|backlog| fits && backlog.front().is_none_or(is_recent)) else {
            drop(guard);
            return self.sync(Some(batch));
        };
        backlog.push_back(batch);
        self.backlog_changed.notify_one();
        self.check_enabled()
    }

    /// Syncs the deferred batches and stops the thread. The marker remains if they may have been lost.
    pub(super) fn close(&self) {
        let is_synced = self.sync(None).is_ok();
        let mut backlog = self.backlog.lock();
        if backlog.take().is_some() && is_synced {
            self.marker.remove();
        }
        self.backlog_changed.notify_one();
    }

    /// Returns the age of the oldest deferred batch. Never waits for the lock, whose holder may be using a hung disk.
    pub(super) fn backlog_age(&self) -> Option<Duration> {
        Some(self.backlog.try_lock()?.as_ref()?.front()?.written_at.elapsed())
    }

    pub(super) fn check_enabled(&self) -> Result<(), AuditUnavailable> {
        self.failure.get().map_or(Ok(()), |reason| Err(AuditUnavailable { log: self.log, reason: reason.clone() }))
    }

    /// Makes the log refuse all records until the node restarts.
    pub(super) fn disable(&self, reason: String) -> AuditUnavailable {
        tracing::error!(log = %self.log, reason, "the audit log has failed and accepts no more records");
        let _ = self.failure.set(reason.clone());
        self.marker.invalidate();
        AuditUnavailable { log: self.log, reason }
    }

    fn run(&self) {
        let is_idle = |backlog: &mut Option<VecDeque<_>>| backlog.as_ref().is_some_and(VecDeque::is_empty);
        loop {
            let mut backlog = self.backlog.lock();
            self.backlog_changed.wait_while_for(&mut backlog, is_idle, IDLE_TIMEOUT);
            if backlog.take_if(|backlog| backlog.is_empty()).is_some() {
                self.marker.remove();
            }
            if backlog.is_none() {
                return;
            }
            drop(backlog);
            std::thread::sleep(SYNC_DELAY);
            if self.sync(None).is_err() {
                return;
            }
        }
    }
}
