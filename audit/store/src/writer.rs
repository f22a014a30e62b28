//! The writer thread of a log. It drains the queue, writes the batch, syncs once, and then notifies the callers. If
//! every record of the batch allows it, the sync is deferred ([`crate::syncer`]).
//!
//! A failed sync disables the log until restart, because the kernel may have dropped the dirty pages and would report
//! success on the next sync. A failed write fails only its own batch: the file is truncated, and the log continues once
//! there is space.

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use audit::{Event, Frontier, LogName};
use daemon::wake_batch;
use tokio::sync::{mpsc, oneshot};

use crate::Durability;
use crate::disk::Disk;
use crate::error::AuditUnavailable;
use crate::files::{LogFiles, Segment, remove_if_present};
use crate::frame::Tail;
use crate::group_commit::GroupCommit;
use crate::limits::{AUDIT_BATCH_BYTES, AUDIT_BATCH_MAX, AUDIT_LEAF_BYTES_MAX};
use crate::raw::{Layout, RawSegment};
use crate::recover::{ActiveSegment, RecoveredLog, create_segment};
use crate::reserve::Reserve;
use crate::syncer::{Syncer, WrittenBatch};

/// Tells a caller that its records are as durable as it asked, with the index of the first.
pub(super) type CompletionSender = oneshot::Sender<Result<u64, AuditUnavailable>>;

/// Records to be made durable.
pub(super) enum Job {
    /// An event of this node, which is assigned the next index.
    Event(Box<Event>, Durability, CompletionSender),
    /// Leaves from `apply` or another node, with the index of the first. Leaves that are already stored are skipped.
    Leaves(u64, Vec<Vec<u8>>, CompletionSender),
    /// Closes the current segment. The next one starts at the given frontier if that is beyond the end of the log.
    Rotate(Frontier, CompletionSender),
}

/// The settings that all writers of a store share.
pub(super) struct WriterOptions {
    pub(super) disk: Arc<dyn Disk>,
    /// Size at which a segment is closed.
    pub(super) segment_bytes: u64,
    /// The longest wait for more records after a sync.
    pub(super) group_wait_max: Duration,
    /// No sync is deferred while an unsynced record is this old.
    pub(super) unsynced_age_max: Duration,
}

/// Appends to one log.
pub(super) struct Writer {
    log: LogName,
    options: Arc<WriterOptions>,
    pub(super) files: Arc<LogFiles>,
    active: ActiveSegment,
    /// The end of the written records, and its offset in the active segment.
    tail: Tail,
    offset: u64,
    /// `None` for a copy of another node's log, which must not use the space reserved for this node's records.
    reserve: Option<Arc<Reserve>>,
    syncer: Arc<Syncer>,
}

/// Records that are written and synced together.
struct Batch {
    tail: Tail,
    synced: u64,
    bytes: Vec<u8>,
    /// The file offset of `bytes`, and the position of their records.
    offset: u64,
    layout: Layout,
    /// A rotation to perform after the batch is written.
    rotation: Option<(Frontier, CompletionSender)>,
    waiters: Vec<(CompletionSender, u64)>,
    events: Vec<Event>,
    /// Whether no job has to wait for the sync.
    is_deferred: bool,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.waiters.len() >= AUDIT_BATCH_MAX || self.bytes.len() >= AUDIT_BATCH_BYTES || self.rotation.is_some()
    }

    fn push(&mut self, leaf: &[u8]) {
        self.tail.push(self.synced, leaf, &mut self.bytes);
        self.layout.push(&self.tail, self.offset + self.bytes.len() as u64);
    }
}

impl Writer {
    pub(super) fn new(
        options: Arc<WriterOptions>,
        reserve: Option<Arc<Reserve>>,
        recovered: RecoveredLog,
        syncer: Arc<Syncer>,
    ) -> Self {
        let RecoveredLog { files, tail, active, truncated_bytes: _ } = recovered;
        let log = files.log;
        let offset = active.segment.len();
        Self { log, options, files: Arc::new(files), active, tail, offset, reserve, syncer }
    }

    /// Processes jobs until all senders are dropped.
    pub(super) fn run(mut self, mut jobs: mpsc::Receiver<Job>, mut group: GroupCommit) {
        let waker = wake_batch::waker();
        while let Some(job) = next_job(&mut jobs, &waker) {
            let mut batch = self.new_batch();
            self.stage(&mut batch, job);
            while !batch.is_full()
                && let Ok(job) = jobs.try_recv()
            {
                self.stage(&mut batch, job);
            }
            let Batch { tail, bytes, layout, rotation, waiters, events, is_deferred, .. } = batch;
            let event_count = events.len();
            let result = self.commit(&bytes, tail, layout, events, is_deferred);
            // Count before notifying, or a caller that returns at once would be counted twice. Callers that do not wait
            // for a sync gain nothing from a group.
            let callers = (!is_deferred).then(|| event_count + jobs.len());
            for (done, first) in waiters {
                // The caller may have stopped waiting. Its record stays in the log.
                let _ = done.send(result.clone().map(|()| first));
            }
            if let Some((start, done)) = rotation {
                let result = self.rotate(start);
                let _ = done.send(result.map(|()| self.tail.frontier.size()));
            } else if result.is_ok() && self.offset >= self.options.segment_bytes {
                // After a failure the current segment keeps growing, until a later attempt succeeds.
                let _ = self.rotate(Frontier::new());
            }
            if let Some(callers) = callers {
                group.wait(callers, &jobs);
            }
        }
        self.syncer.close();
        self.trim_preallocation();
    }

    /// Trims the preallocated zeros from a segment that gets no more records. A failure is harmless.
    fn trim_preallocation(&mut self) {
        if self.syncer.check_enabled().is_ok() {
            let _ = self.active.file.truncate(self.offset);
        }
    }

    fn new_batch(&self) -> Batch {
        Batch {
            tail: self.tail.clone(),
            synced: self.syncer.durable.borrow().size(),
            bytes: Vec::new(),
            offset: self.offset,
            layout: Layout::default(),
            rotation: None,
            waiters: Vec::new(),
            events: Vec::new(),
            is_deferred: true,
        }
    }

    fn stage(&self, batch: &mut Batch, job: Job) {
        batch.is_deferred &= matches!(job, Job::Event(_, Durability::Written, _));
        match job {
            Job::Event(event, _, done) => {
                let index = batch.tail.frontier.size();
                let record = event.into_record(self.log, index);
                batch.push(&record.to_leaf());
                batch.events.push(record.event);
                batch.waiters.push((done, index));
            }
            Job::Leaves(first, leaves, done) => match self.stage_leaves(batch, first, &leaves) {
                Ok(()) => batch.waiters.push((done, first)),
                Err(error) => drop(done.send(Err(error))),
            },
            Job::Rotate(start, done) => batch.rotation = Some((start, done)),
        }
    }

    fn stage_leaves(&self, batch: &mut Batch, first: u64, leaves: &[Vec<u8>]) -> Result<(), AuditUnavailable> {
        let size = batch.tail.frontier.size();
        if first > size {
            return Err(self.unavailable(format!(
                "cannot append record {first} where {size} is next: fetch the missing records from a peer"
            )));
        }
        if leaves.iter().any(|leaf| leaf.is_empty() || leaf.len() > AUDIT_LEAF_BYTES_MAX || leaf.contains(&b'\n')) {
            return Err(self.unavailable(format!("the leaves starting at record {first} include an invalid one")));
        }
        let already_stored = usize::try_from(size - first).unwrap_or(usize::MAX);
        for leaf in leaves.iter().skip(already_stored) {
            batch.push(leaf);
        }
        Ok(())
    }

    /// Writes a batch's frames, advances the log to `tail`, and syncs it or defers the sync.
    fn commit(
        &mut self,
        bytes: &[u8],
        tail: Tail,
        layout: Layout,
        events: Vec<Event>,
        is_deferred: bool,
    ) -> Result<(), AuditUnavailable> {
        // Replayed leaves are written already.
        if bytes.is_empty() {
            return self.syncer.sync(None);
        }
        self.syncer.check_enabled()?;
        let _write = self.syncer.writes.start();
        self.write(bytes)?;
        let segment = Arc::clone(&self.active.segment);
        let sync = self.active.file.sync_fn();
        let frontier = tail.frontier.clone();
        self.tail = tail;
        self.offset = layout.len;
        let batch = WrittenBatch { segment, sync, layout, frontier, events, written_at: Instant::now() };
        if is_deferred {
            self.syncer.defer(batch, self.options.unsynced_age_max)?;
        } else {
            self.syncer.sync(Some(batch))?;
        }
        self.reserve.as_ref().inspect(|reserve| reserve.refill());
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AuditUnavailable> {
        while let Err(error) = self.active.file.append(bytes) {
            let reason = format!("write failed: {error}");
            if let Err(error) = self.active.file.truncate(self.offset) {
                let reason = format!("{reason}, and the partial write could not be truncated: {error}");
                return Err(self.syncer.disable(reason));
            }
            // Each retry shrinks the reserve, so the loop terminates.
            let reserve = self.reserve.as_ref().filter(|_| error.kind() == ErrorKind::StorageFull);
            if !reserve.is_some_and(|reserve| reserve.release(bytes.len() as u64)) {
                return Err(self.unavailable(reason));
            }
        }
        Ok(())
    }

    /// Starts a new segment, at `start` if that is beyond the end of the log.
    fn rotate(&mut self, start: Frontier) -> Result<(), AuditUnavailable> {
        self.syncer.sync(None)?;
        let skips_ahead = start.size() > self.tail.frontier.size();
        let tail = if skips_ahead { Tail { frontier: start, ..Tail::default() } } else { self.tail.clone() };
        let previous = Arc::clone(&self.active.segment);
        let first = tail.frontier.size();
        let is_empty = previous.end() == previous.first;
        if is_empty && !skips_ahead && previous.path.exists() {
            return Ok(());
        }
        let _write = self.syncer.writes.start();
        match create_segment(&*self.options.disk, &self.files, &tail) {
            Ok(active) => {
                self.trim_preallocation();
                self.syncer.durable.send_replace(tail.frontier.clone());
                self.offset = active.segment.len();
                self.active = active;
                self.tail = tail;
                if is_empty && skips_ahead {
                    let _ = self.files.remove(&Segment::Raw(previous));
                }
                Ok(())
            }
            Err(error) => {
                tracing::warn!(log = %self.log, %error, "cannot create the next audit log segment; continuing with the current one");
                // Remove the new segment file in case it was already renamed into place. It would conflict with further
                // records appended to the current segment.
                let path = RawSegment::path(&self.files.dir, first);
                match remove_if_present(&path) {
                    Ok(()) => Err(self.unavailable(format!("cannot create a segment: {error}"))),
                    Err(error) => Err(self.syncer.disable(format!("cannot remove `{}`: {error}", path.display()))),
                }
            }
        }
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
