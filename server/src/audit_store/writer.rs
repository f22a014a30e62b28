//! The one thread that appends to a log: take whatever waits, write it, sync once, then let the answers go.
//!
//! A failed sync ends the log until restart: the kernel may have dropped the pages, and would report success the next
//! time. A failed write only refuses its own batch: it is cut off again, and the log goes on when there is room.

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
use super::recover::{Recovered, begin_file};
use super::reserve::Reserve;
use crate::round;

/// After a batch for which so many have waited, more may gather before the next. Each sync and each answer that wakes a thread takes processor time, of which
/// a busy node has none to spare. Fewer would only wait longer: with 16 calls in flight, pausing lost 4 % of the answers.
const MANY: u32 = 32;
/// How long they may: little beside what so many wait for anyway.
const GATHERING: Duration = Duration::from_micros(100);
/// How long the record of a certificate waits for those of others: for each other order under way, and at most. Anybody else's record ends the wait and
/// takes them along. When everything is renewed at once, syncs of their own would take the disk from whoever encrypts (ADR 0019).
const ORDERS_WAIT: (Duration, Duration) = (Duration::from_micros(25), Duration::from_micros(2_500));

/// What a caller learns when its records are durable: the number of the first of them.
pub(super) type Done = oneshot::Sender<Result<u64, AuditUnavailable>>;

/// Something to make durable.
pub(super) enum Job {
    /// An event of this node, which gets the next number.
    Event(Box<Event>, Done),
    /// Leaves made in `apply`, which have their numbers; those that are there already are passed over.
    Leaves(u64, Vec<Vec<u8>>, Done),
}

impl Job {
    /// Whether somebody waits who has not come ahead of time.
    pub(super) fn is_urgent(&self) -> bool {
        !matches!(self, Self::Event(event, _) if event.action.is_order())
    }
}

/// What a sync has made durable.
pub(super) struct Synced<'a> {
    /// The log's size before.
    pub(super) before: u64,
    /// And now.
    pub(super) after: u64,
    /// The events among it, in order; a log holds either events or leaves, so the first is number `before`.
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
    /// Orders under way that will have a record here.
    orders: Arc<AtomicU32>,
    /// For how long their records wait, as above.
    orders_wait: (Duration, Duration),
    /// Why nothing is recorded any more.
    broken: Option<String>,
    /// Set together with `broken`, for other threads.
    failed: Arc<AtomicBool>,
}

/// Records on their way to the disk.
struct Batch {
    tail: Tail,
    synced: u64,
    bytes: Vec<u8>,
    waiting: Vec<(Done, u64)>,
    events: Vec<Event>,
    /// How many wait for it who have ordered no certificate.
    urgent: u32,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.waiting.len() >= AUDIT_BATCH_MAX || self.bytes.len() >= AUDIT_BATCH_BYTES
    }
}

impl Writer {
    pub(super) fn new(disk: Arc<dyn Disk>, reserve: Arc<Reserve>, recovered: Recovered) -> (Self, Arc<LogFiles>) {
        let Recovered { files, tail, file, len, cut_bytes: _ } = recovered;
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
            orders: Arc::default(),
            orders_wait: ORDERS_WAIT,
            broken: None,
            failed: Arc::default(),
        };
        (writer, files)
    }

    /// To be counted up and down by whoever knows of orders before their records are made.
    pub(super) fn orders(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.orders)
    }

    /// A flag that is set once this writer accepts no more records.
    pub(super) fn failed(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.failed)
    }

    /// Begins a new file after fewer bytes.
    #[cfg(test)]
    pub(super) fn with_segment_bytes(self, segment_bytes: u64) -> Self {
        Self { segment_bytes, ..self }
    }

    /// Lets the records of orders wait for that long, however few there are.
    #[cfg(test)]
    pub(super) fn with_orders_waiting(self, length: Duration) -> Self {
        Self { orders_wait: (length, length), ..self }
    }

    /// The durable head.
    pub(super) fn head(&self) -> Head {
        self.tail.frontier.head(self.log)
    }

    /// Works until every sender is gone. `head` moves after each sync; `after_sync` is then told, and
    /// must not block.
    pub(super) fn run(
        mut self,
        mut jobs: mpsc::Receiver<Job>,
        head: &watch::Sender<Head>,
        mut after_sync: impl FnMut(Synced<'_>),
    ) {
        let waker = round::waker();
        while let Some(job) = next(&mut jobs, &waker) {
            let mut batch = self.begin();
            let before = batch.synced;
            self.stage(&mut batch, job);
            self.gather(&mut batch, &mut jobs);
            let (events, urgent) = (std::mem::take(&mut batch.events), batch.urgent);
            let (waiting, result) = self.commit(batch);
            if result.is_ok() {
                head.send_replace(self.head());
                after_sync(Synced { before, after: self.tail.frontier.size(), events: &events });
            }
            for (done, first) in waiting {
                // A caller that has gone away is not owed an answer; its record stays.
                let _ = done.send(result.clone().map(|()| first));
            }
            if urgent >= MANY {
                std::thread::sleep(GATHERING);
            }
        }
        self.give_room_back();
    }

    /// Takes what waits, and as long as those are orders what else comes meanwhile.
    fn gather(&self, batch: &mut Batch, jobs: &mut mpsc::Receiver<Job>) {
        let (each, most) = self.orders_wait;
        let others = self.orders.load(Ordering::Relaxed).saturating_sub(1);
        let (began, patience) = (Instant::now(), each.saturating_mul(others).min(most));
        loop {
            while !batch.is_full() {
                let Ok(job) = jobs.try_recv() else { break };
                self.stage(batch, job);
            }
            let left = patience.saturating_sub(began.elapsed());
            if batch.urgent > 0 || batch.is_full() || left.is_zero() || jobs.is_closed() {
                return;
            }
            // Whoever hands in something else ends it.
            std::thread::park_timeout(left);
        }
    }

    /// Of a file that gets no more records. If it fails, zeros stay there that nobody minds.
    fn give_room_back(&mut self) {
        if self.broken.is_none() {
            let _ = self.file.cut(self.len);
        }
    }

    fn begin(&self) -> Batch {
        let tail = self.tail.clone();
        let (synced, bytes, waiting, events) = (tail.frontier.size(), Vec::new(), Vec::new(), Vec::new());
        Batch { tail, synced, bytes, waiting, events, urgent: 0 }
    }

    fn stage(&self, batch: &mut Batch, job: Job) {
        batch.urgent += u32::from(job.is_urgent());
        match job {
            Job::Event(event, done) => {
                let index = batch.tail.frontier.size();
                let record = event.into_record(self.log, index);
                batch.tail.push(batch.synced, &record.to_leaf(), &mut batch.bytes);
                batch.events.push(record.event);
                batch.waiting.push((done, index));
            }
            Job::Leaves(first, leaves, done) => match self.stage_leaves(batch, first, &leaves) {
                Ok(()) => batch.waiting.push((done, first)),
                Err(refused) => drop(done.send(Err(refused))),
            },
        }
    }

    fn stage_leaves(&self, batch: &mut Batch, first: u64, leaves: &[Vec<u8>]) -> Result<(), AuditUnavailable> {
        let size = batch.tail.frontier.size();
        if first > size {
            return Err(self.refusal(format!(
                "record {first} was handed in where {size} is next: fetch those between from a peer"
            )));
        }
        if leaves.iter().any(|leaf| leaf.is_empty() || leaf.len() > AUDIT_LEAF_BYTES_MAX) {
            return Err(self.refusal(format!("a leaf from record {first} on is empty or too long")));
        }
        let held = usize::try_from(size - first).unwrap_or(usize::MAX);
        for leaf in leaves.iter().skip(held) {
            batch.tail.push(batch.synced, leaf, &mut batch.bytes);
        }
        Ok(())
    }

    fn commit(&mut self, batch: Batch) -> (Vec<(Done, u64)>, Result<(), AuditUnavailable>) {
        let Batch { tail, synced: _, bytes, waiting, events: _, urgent: _ } = batch;
        let result = match &self.broken {
            Some(why) => Err(self.refusal(why.clone())),
            // Replayed leaves are durable already.
            None if bytes.is_empty() => Ok(()),
            None => self.write(&bytes),
        };
        if result.is_ok() && !bytes.is_empty() {
            self.tail = tail;
            self.len += bytes.len() as u64;
            self.roll();
            self.reserve.refill();
        }
        (waiting, result)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AuditUnavailable> {
        while let Err(error) = self.file.append(bytes) {
            let why = format!("write failed: {error}");
            if let Err(error) = self.file.cut(self.len) {
                return Err(self.end(format!("{why}, and what was written could not be cut off: {error}")));
            }
            // Each round takes from the reserve, so there is a last one.
            if error.kind() != ErrorKind::StorageFull || !self.reserve.give(bytes.len() as u64) {
                return Err(self.refusal(why));
            }
        }
        self.file
            .sync()
            .map_err(|error| self.end(format!("sync failed: {error}; restart the node when the disk is well")))
    }

    /// Begins the next file when this one is long. When that fails, this one simply grows until it succeeds.
    fn roll(&mut self) {
        if self.len < self.segment_bytes {
            return;
        }
        match begin_file(&*self.disk, &self.files.dir, self.log, &self.tail) {
            Ok((file, len)) => {
                self.give_room_back();
                self.files.push(self.tail.frontier.size());
                (self.file, self.len) = (file, len);
            }
            Err(error) => {
                tracing::warn!(log = %self.log, %error, "the next audit log file could not be begun; this one goes on");
                // A file that has its name but perhaps not durably would contradict what is appended here from now on.
                let path = super::files::path_of(&self.files.dir, self.tail.frontier.size());
                match std::fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        self.end(format!("`{}` could not be removed: {error}", path.display()));
                    }
                    _ => {}
                }
            }
        }
    }

    fn end(&mut self, why: String) -> AuditUnavailable {
        tracing::error!(log = %self.log, why, "the audit log takes no more records");
        self.broken = Some(why.clone());
        self.failed.store(true, Ordering::Relaxed);
        self.refusal(why)
    }

    fn refusal(&self, why: String) -> AuditUnavailable {
        AuditUnavailable { log: self.log, why }
    }
}

/// Waits for a job; none when every sender is gone. `waker` unparks this thread.
fn next(jobs: &mut mpsc::Receiver<Job>, waker: &Waker) -> Option<Job> {
    loop {
        match jobs.poll_recv(&mut Context::from_waker(waker)) {
            Poll::Ready(job) => return job,
            Poll::Pending => std::thread::park(),
        }
    }
}
