//! The writer thread of a log. It drains the queue, writes the batch, syncs once, and then notifies the callers.
//!
//! A failed sync disables the log until restart, because the kernel may have dropped the dirty pages and would report
//! success on the next sync. A failed write fails only its own batch: the file is truncated, and the log continues once
//! there is space.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use audit::{Event, Head, LogName};
use tokio::sync::{mpsc, oneshot, watch};
use types::limits::{AUDIT_BATCH_BYTES, AUDIT_BATCH_MAX, AUDIT_LEAF_BYTES_MAX, AUDIT_SEGMENT_BYTES};

use super::disk::{Disk, LogFile};
use super::error::AuditUnavailable;
use super::files::LogFiles;
use super::frame::Tail;
use super::recover::{RecoveredLog, create_segment};
use super::reserve::Reserve;
use crate::common::wake_batch;

/// After a batch with at least this many urgent jobs (those other than issuance records), the writer pauses to let the
/// next batch grow. Larger batches save syncs and thread wake-ups, which cost CPU time on a busy node. With fewer jobs
/// the pause only adds latency: at 16 calls in flight it reduced throughput by 4%.
const BUSY_BATCH_JOBS: u32 = 32;
/// Length of the pause after a busy batch. It is small compared with the latency at that load.
const BUSY_BATCH_PAUSE: Duration = Duration::from_micros(100);
/// How long the writer delays the sync of an issuance record to batch it with others: the delay per other issuance in
/// progress, and the maximum delay.
///
/// Any other kind of record ends the wait and shares the sync. Without the delay, the syncs of a mass renewal would
/// take disk time from encryption requests (ADR 0019).
const ISSUANCE_DELAY: (Duration, Duration) = (Duration::from_micros(25), Duration::from_micros(2_500));

/// Tells a caller that its records are durable, with the index of the first.
pub(super) type CompletionSender = oneshot::Sender<Result<u64, AuditUnavailable>>;

/// Records to be made durable.
pub(super) enum Job {
    /// An event of this node, which is assigned the next index.
    Event(Box<Event>, CompletionSender),
    /// Leaves produced by `apply`, with the index of the first. Leaves that are already stored are skipped.
    Leaves(u64, Vec<Vec<u8>>, CompletionSender),
}

impl Job {
    /// Returns true unless the job is an issuance record. Issuance records can wait, because agents renew SVIDs before
    /// they expire.
    pub(super) fn is_urgent(&self) -> bool {
        !matches!(self, Self::Event(event, _) if event.action.is_issuance())
    }
}

/// The records that one sync made durable.
pub(super) struct SyncedBatch<'a> {
    /// The log's size before the sync.
    pub(super) before: u64,
    /// The log's size after the sync.
    pub(super) after: u64,
    /// The synced events, in order. A log receives either events or leaves, so the first event has index `before`.
    pub(super) events: &'a [Event],
}

/// Appends to one log.
pub(super) struct Writer {
    log: LogName,
    disk: Arc<dyn Disk>,
    files: Arc<LogFiles>,
    file: Box<dyn LogFile>,
    /// The durable end of the log.
    tail: Tail,
    /// The durable length of the file.
    len: u64,
    segment_bytes: u64,
    reserve: Arc<Reserve>,
    /// Number of issuances in progress whose records will be written to this log.
    pending_issuances: Arc<AtomicU32>,
    /// The batching delay for issuance records; see `ISSUANCE_DELAY`.
    issuance_delay: (Duration, Duration),
    /// The reason why the log is disabled, if it is.
    failure: Option<String>,
    /// Set together with `failure`, for other threads.
    failed: Arc<AtomicBool>,
}

/// Records that are written and synced together.
struct Batch {
    tail: Tail,
    synced: u64,
    bytes: Vec<u8>,
    waiters: Vec<(CompletionSender, u64)>,
    events: Vec<Event>,
    /// Number of jobs in the batch that are not issuance records.
    urgent: u32,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.waiters.len() >= AUDIT_BATCH_MAX || self.bytes.len() >= AUDIT_BATCH_BYTES
    }
}

impl Writer {
    pub(super) fn new(disk: Arc<dyn Disk>, reserve: Arc<Reserve>, recovered: RecoveredLog) -> (Self, Arc<LogFiles>) {
        let RecoveredLog { files, tail, file, len, truncated_bytes: _ } = recovered;
        let (log, files) = (files.log, Arc::new(files));
        let writer = Self {
            log,
            disk,
            files: files.clone(),
            file,
            tail,
            len,
            segment_bytes: AUDIT_SEGMENT_BYTES,
            reserve,
            pending_issuances: Arc::default(),
            issuance_delay: ISSUANCE_DELAY,
            failure: None,
            failed: Arc::default(),
        };
        (writer, files)
    }

    /// Returns the counter of issuances in progress, which callers update before the records are created.
    pub(super) fn pending_issuances(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.pending_issuances)
    }

    /// A flag that is set once this writer accepts no more records.
    pub(super) fn failed(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.failed)
    }

    /// Overrides the size at which a new segment is started.
    #[cfg(test)]
    pub(super) fn with_segment_bytes(self, segment_bytes: u64) -> Self {
        Self { segment_bytes, ..self }
    }

    /// Overrides the batching delay for issuance records, both per issuance and in total.
    #[cfg(test)]
    pub(super) fn with_issuance_delay(self, delay: Duration) -> Self {
        Self { issuance_delay: (delay, delay), ..self }
    }

    /// Returns the durable head.
    pub(super) fn head(&self) -> Head {
        self.tail.frontier.head(self.log)
    }

    /// Processes jobs until all senders are dropped. After each sync, updates `head` and calls `after_sync`, which must
    /// not block.
    pub(super) fn run(
        mut self,
        mut jobs: mpsc::Receiver<Job>,
        head: &watch::Sender<Head>,
        mut after_sync: impl FnMut(SyncedBatch<'_>),
    ) {
        let waker = wake_batch::waker();
        while let Some(job) = next_job(&mut jobs, &waker) {
            let mut batch = self.new_batch();
            let before = batch.synced;
            self.stage(&mut batch, job);
            self.fill_batch(&mut batch, &mut jobs);
            let (events, urgent) = (std::mem::take(&mut batch.events), batch.urgent);
            let (waiters, result) = self.commit(batch);
            if result.is_ok() {
                head.send_replace(self.head());
                after_sync(SyncedBatch { before, after: self.tail.frontier.size(), events: &events });
            }
            for (done, first) in waiters {
                // The caller may have stopped waiting. Its record stays in the log.
                let _ = done.send(result.clone().map(|()| first));
            }
            if urgent >= BUSY_BATCH_JOBS {
                std::thread::sleep(BUSY_BATCH_PAUSE);
            }
        }
        self.trim_preallocation();
    }

    /// Drains the queue into `batch`. While the batch holds only issuance records, waits briefly for more.
    fn fill_batch(&self, batch: &mut Batch, jobs: &mut mpsc::Receiver<Job>) {
        let (per_issuance, max_delay) = self.issuance_delay;
        let others = self.pending_issuances.load(Ordering::Relaxed).saturating_sub(1);
        let (started, delay) = (Instant::now(), per_issuance.saturating_mul(others).min(max_delay));
        loop {
            while !batch.is_full() {
                let Ok(job) = jobs.try_recv() else { break };
                self.stage(batch, job);
            }
            let remaining = delay.saturating_sub(started.elapsed());
            if batch.urgent > 0 || batch.is_full() || remaining.is_zero() || jobs.is_closed() {
                return;
            }
            // Submitting an urgent job unparks this thread.
            std::thread::park_timeout(remaining);
        }
    }

    /// Trims the preallocated zeros from a segment that gets no more records. A failure is harmless.
    fn trim_preallocation(&mut self) {
        if self.failure.is_none() {
            let _ = self.file.truncate(self.len);
        }
    }

    fn new_batch(&self) -> Batch {
        let tail = self.tail.clone();
        let (synced, bytes, waiters, events) = (tail.frontier.size(), Vec::new(), Vec::new(), Vec::new());
        Batch { tail, synced, bytes, waiters, events, urgent: 0 }
    }

    fn stage(&self, batch: &mut Batch, job: Job) {
        batch.urgent += u32::from(job.is_urgent());
        match job {
            Job::Event(event, done) => {
                let index = batch.tail.frontier.size();
                let record = event.into_record(self.log, index);
                batch.tail.push(batch.synced, &record.to_leaf(), &mut batch.bytes);
                batch.events.push(record.event);
                batch.waiters.push((done, index));
            }
            Job::Leaves(first, leaves, done) => match self.stage_leaves(batch, first, &leaves) {
                Ok(()) => batch.waiters.push((done, first)),
                Err(error) => drop(done.send(Err(error))),
            },
        }
    }

    fn stage_leaves(&self, batch: &mut Batch, first: u64, leaves: &[Vec<u8>]) -> Result<(), AuditUnavailable> {
        let size = batch.tail.frontier.size();
        if first > size {
            return Err(self.unavailable(format!(
                "cannot append record {first} where {size} is next: fetch the missing records from a peer"
            )));
        }
        if leaves.iter().any(|leaf| leaf.is_empty() || leaf.len() > AUDIT_LEAF_BYTES_MAX) {
            return Err(self
                .unavailable(format!("the leaves starting at record {first} include one that is empty or too long")));
        }
        let already_stored = usize::try_from(size - first).unwrap_or(usize::MAX);
        for leaf in leaves.iter().skip(already_stored) {
            batch.tail.push(batch.synced, leaf, &mut batch.bytes);
        }
        Ok(())
    }

    fn commit(&mut self, batch: Batch) -> (Vec<(CompletionSender, u64)>, Result<(), AuditUnavailable>) {
        let Batch { tail, synced: _, bytes, waiters, events: _, urgent: _ } = batch;
        let result = match &self.failure {
            Some(reason) => Err(self.unavailable(reason.clone())),
            // Replayed leaves are durable already.
            None if bytes.is_empty() => Ok(()),
            None => self.write(&bytes),
        };
        if result.is_ok() && !bytes.is_empty() {
            self.tail = tail;
            self.len += bytes.len() as u64;
            self.rotate_segment();
            self.reserve.refill();
        }
        (waiters, result)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AuditUnavailable> {
        while let Err(error) = self.file.append(bytes) {
            let reason = format!("write failed: {error}");
            if let Err(error) = self.file.truncate(self.len) {
                return Err(self.disable(format!("{reason}, and the partial write could not be truncated: {error}")));
            }
            // Each retry shrinks the reserve, so the loop terminates.
            if error.kind() != ErrorKind::StorageFull || !self.reserve.release(bytes.len() as u64) {
                return Err(self.unavailable(reason));
            }
        }
        self.file
            .sync()
            .map_err(|error| self.disable(format!("sync failed: {error}; fix the disk and restart the node")))
    }

    /// Starts a new segment once the current one is full. If that fails, the current one keeps growing until a later
    /// attempt succeeds.
    fn rotate_segment(&mut self) {
        if self.len < self.segment_bytes {
            return;
        }
        match create_segment(&*self.disk, &self.files.dir, self.log, &self.tail) {
            Ok((file, len)) => {
                self.trim_preallocation();
                self.files.push(self.tail.frontier.size());
                (self.file, self.len) = (file, len);
            }
            Err(error) => {
                tracing::warn!(log = %self.log, %error, "cannot create the next audit log segment; continuing with the current one");
                // Remove the new segment file in case it was already renamed into place. It would conflict with further
                // records appended to the current segment.
                let path = super::files::segment_path(&self.files.dir, self.tail.frontier.size());
                match std::fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        self.disable(format!("cannot remove `{}`: {error}", path.display()));
                    }
                    _ => {}
                }
            }
        }
    }

    fn disable(&mut self, reason: String) -> AuditUnavailable {
        tracing::error!(log = %self.log, reason, "the audit log has failed and accepts no more records");
        self.failure = Some(reason.clone());
        self.failed.store(true, Ordering::Relaxed);
        self.unavailable(reason)
    }

    fn unavailable(&self, reason: String) -> AuditUnavailable {
        AuditUnavailable { log: self.log, reason }
    }
}

/// Waits for a job. Returns `None` once all senders are dropped. `waker` must unpark this thread.
fn next_job(jobs: &mut mpsc::Receiver<Job>, waker: &Waker) -> Option<Job> {
    loop {
        match jobs.poll_recv(&mut Context::from_waker(waker)) {
            Poll::Ready(job) => return job,
            Poll::Pending => std::thread::park(),
        }
    }
}
