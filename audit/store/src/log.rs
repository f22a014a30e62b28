//! One audit log: its write queue, writer thread, segment files and durable head.

use std::path::Path;
use std::sync::Arc;
use std::thread::Thread;

use audit::{Chunk, Event, Frontier, Head, LogName, Record};
use daemon::wake_batch;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::Durability;
use crate::error::{AuditUnavailable, OpenError, ReadError};
use crate::files::LogFiles;
use crate::group_commit::{GroupCommit, GroupSize};
use crate::limits::AUDIT_QUEUE_MAX;
use crate::marker::Marker;
use crate::recover::recover;
use crate::reserve::Reserve;
use crate::syncer::{Observer, Syncer};
use crate::writer::{Job, Writer, WriterOptions};

/// An open log.
pub(super) struct Log {
    name: LogName,
    pub(super) files: Arc<LogFiles>,
    pub(super) syncer: Arc<Syncer>,
    group_size: GroupSize,
    /// `None` once the log is closed.
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    /// A handle for unparking the writer thread, which may be waiting for more records.
    writer: Thread,
}

/// A handle for waiting until submitted records are durable.
#[must_use = "records may not be durable until the receipt resolves"]
#[derive(Debug)]
pub struct Receipt {
    log: LogName,
    done: oneshot::Receiver<Result<u64, AuditUnavailable>>,
}

impl Receipt {
    /// Waits until the records are synced and returns the index of the first one.
    ///
    /// # Errors
    /// Fails if the records could not be made durable. The response must then not be sent.
    pub async fn recorded(self) -> Result<u64, AuditUnavailable> {
        self.done.await.unwrap_or_else(|_| Err(closed_error(self.log)))
    }
}

impl Log {
    /// Opens or creates the log `committed.log` under the store's directory `dir`.
    pub(super) fn open(
        options: &Arc<WriterOptions>,
        reserve: Option<&Arc<Reserve>>,
        dir: &Path,
        committed: &Head,
        observer: Option<Observer>,
    ) -> Result<Self, OpenError> {
        let name = committed.log;
        let log_dir = dir.join(committed.log.to_string());
        let marker = Marker::new(&log_dir);
        let recovered = recover(&*options.disk, &log_dir, committed).inspect_err(|_| marker.invalidate())?;
        if recovered.truncated_bytes > 0 {
            tracing::warn!(log = %committed.log, bytes = recovered.truncated_bytes, "truncated a torn write at the end of the audit log");
        }
        let syncer = Arc::new(Syncer::new(name, recovered.tail.frontier.clone(), marker, observer));
        let writer = Writer::new(Arc::clone(options), reserve.cloned(), recovered, Arc::clone(&syncer));
        let files = Arc::clone(&writer.files);
        let (group, group_size) = GroupCommit::new(options.group_wait_max);
        let (jobs, job_rx) = mpsc::channel(AUDIT_QUEUE_MAX);
        let thread = std::thread::Builder::new()
            .name(format!("audit-{name}"))
            .spawn(move || writer.run(job_rx, group))
            .map_err(OpenError::io(dir))?;
        let jobs = Mutex::new(Some(jobs));
        let writer = thread.thread().clone();
        Ok(Self { name, files, syncer, group_size, jobs, thread: Mutex::new(Some(thread)), writer })
    }

    /// Returns the durable head.
    pub(super) fn head(&self) -> Head {
        self.syncer.durable.borrow().head(self.name)
    }

    /// Returns the number of durable records.
    pub(super) fn size(&self) -> u64 {
        self.syncer.durable.borrow().size()
    }

    /// Queues an event. Waits only for queue capacity, not for the sync.
    pub(super) async fn append_event(&self, event: Box<Event>, until: Durability) -> Result<Receipt, AuditUnavailable> {
        self.submit(|done| Job::Event(event, until, done)).await
    }

    /// Queues leaves. Waits only for queue capacity, not for the sync.
    pub(super) async fn append_leaves(&self, first: u64, leaves: Vec<Vec<u8>>) -> Result<Receipt, AuditUnavailable> {
        self.submit(|done| Job::Leaves(first, leaves, done)).await
    }

    /// Closes the current segment. The next one starts at `start` if that is beyond the end of the log.
    pub(super) async fn rotate(&self, start: Frontier) -> Result<(), AuditUnavailable> {
        self.submit(|done| Job::Rotate(start, done)).await?.recorded().await.map(drop)
    }

    /// Reads durable records in `from..until`. See [`AuditStore::read`](crate::AuditStore::read).
    pub(super) fn read(&self, from: u64, until: u64, max_bytes: usize) -> Result<Chunk, ReadError> {
        let size = self.size();
        self.files.reader().read(from.min(size), until.min(size), max_bytes)
    }

    /// Returns the number of jobs that the writer has not received yet.
    #[cfg(test)]
    pub(super) fn queued(&self) -> usize {
        let jobs = self.jobs.lock();
        jobs.as_ref().map_or(0, |jobs| jobs.max_capacity() - jobs.capacity())
    }

    /// Returns whether the writer is waiting for a group of jobs.
    #[cfg(test)]
    pub(super) fn is_waiting_for_group(&self) -> bool {
        !self.group_size.is_reached(1)
    }

    /// Whether the writer thread has exited although the log was not closed.
    pub(super) fn has_writer_exited(&self) -> bool {
        self.thread.lock().as_ref().is_some_and(std::thread::JoinHandle::is_finished)
    }

    /// Stops accepting records and blocks until the queued ones are durable.
    pub(super) fn close(&self) {
        self.jobs.lock().take();
        self.writer.unpark();
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(log = %self.name, "the audit log's writer thread panicked");
        }
    }

    async fn submit(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<u64, AuditUnavailable>>) -> Job,
    ) -> Result<Receipt, AuditUnavailable> {
        let jobs = self.jobs.lock().clone().ok_or_else(|| closed_error(self.name))?;
        let (done_tx, done) = oneshot::channel();
        jobs.send(job(done_tx)).await.map_err(|_| closed_error(self.name))?;
        if self.group_size.is_reached(jobs.max_capacity() - jobs.capacity()) {
            wake_batch::unpark(&self.writer);
        }
        Ok(Receipt { log: self.name, done })
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.close();
    }
}

/// Decodes the leaf that is stored at `index` of `log`.
pub(super) fn decode(log: LogName, index: u64, leaf: &[u8]) -> Result<Record, ReadError> {
    let record = Record::from_leaf(leaf).ok().filter(|record| record.log == log && record.index == index);
    record.ok_or(ReadError::Damaged { log, index, reason: "invalid or misplaced record" })
}

fn closed_error(log: LogName) -> AuditUnavailable {
    AuditUnavailable { log, reason: "the audit log is closed or its writer thread has exited".to_owned() }
}
