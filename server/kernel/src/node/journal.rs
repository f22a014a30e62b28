//! The revocation journal: a file outside the cluster that records revocations, so that a restore cannot undo them. A
//! revocation is written there before it is acknowledged (docs/spec/revocation-journal.md §3).
//!
//! Every unsealed node keeps its journal up to date, and the leader waits for the write before it responds. The file
//! may be on another machine, so every wait has a timeout.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use config::Config;
use crypto::sign::P256Signer;
use daemon::DiskWrites;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use types::{Reason, Refusal, Time};

use crate::common::clock;
use crate::common::metrics::Metrics;
use crate::node::disks::Disk;
use crate::node::unsealed::UnsealedNode;
pub use crate::revocation_journal::MarkPolicy;
use crate::revocation_journal::{JournalFile, JournalWriteError};

/// How often a node checks whether its journal is up to date.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// How long one call waits for the write. Clients retry to keep waiting.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's revocation journal, if one is configured.
#[derive(Debug)]
pub struct RevocationJournal {
    active: Option<ActiveJournal>,
}

#[derive(Debug)]
struct ActiveJournal {
    path: PathBuf,
    /// The writing thread holds the lock until it finishes, so at most one thread hangs on an unresponsive mount.
    file: Arc<tokio::sync::Mutex<JournalFile>>,
    writes: DiskWrites,
    failure: Mutex<Option<JournalFailure>>,
    /// Log index of the last line.
    index: AtomicU64,
    /// The log index up to which revocations may be missing, because the state dropped them before they were written.
    incomplete_through: AtomicU64,
    failures: Counter<u64, AtomicU64>,
    written_bytes: Counter<u64, AtomicU64>,
    is_behind: Gauge<i64, AtomicI64>,
}

/// An ongoing failure to write the journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalFailure {
    /// When writes began to fail, by this node's clock.
    pub since: Time,
    /// The most recent error.
    pub reason: String,
}

/// The status of a node's revocation journal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JournalStatus {
    /// Whether a journal is configured.
    pub enabled: bool,
    /// Log index of the last line, or zero if this node has not read the file yet.
    pub index: u64,
    /// The current write failure, if any.
    pub failure: Option<JournalFailure>,
}

impl RevocationJournal {
    /// Creates a journal that writes to the configured file or bucket. If there is none, the journal is disabled.
    pub fn new(config: &Config, metrics: &Metrics) -> Self {
        let file = config.journal.clone().map(JournalFile::new);
        let file = file.or_else(|| config.journal_bucket.clone().map(JournalFile::in_bucket));
        let active = file.map(|file| ActiveJournal {
            path: file.path().to_owned(),
            writes: file.writes.clone(),
            file: Arc::new(tokio::sync::Mutex::new(file)),
            failure: Mutex::default(),
            index: AtomicU64::new(0),
            incomplete_through: AtomicU64::new(0),
            failures: metrics.journal_failures.clone(),
            written_bytes: metrics.journal_written_bytes.clone(),
            is_behind: metrics.journal_behind.clone(),
        });
        Self { active }
    }

    /// Returns true if a journal is configured.
    pub const fn is_enabled(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the writes to the journal's file.
    pub(crate) fn disk_writes(&self) -> Option<DiskWrites> {
        self.active.as_ref().map(|active| active.writes.clone())
    }

    /// Reports the journal as failing, although no revocation may be waiting for it yet.
    pub(crate) fn record_hung_disk(&self) {
        if let Some(active) = &self.active {
            active.record_failure(&JournalWriteError::Hung { path: active.path.clone() });
        }
    }

    /// Returns the status that `cluster status` shows.
    pub fn status(&self) -> JournalStatus {
        self.active.as_ref().map_or_else(JournalStatus::default, |active| JournalStatus {
            enabled: true,
            index: active.index.load(Ordering::Relaxed),
            failure: active.failure.lock().clone(),
        })
    }
}

impl ActiveJournal {
    fn record_failure(&self, fault: &JournalWriteError) {
        self.failures.inc();
        self.is_behind.set(1);
        let (mut failure, reason) = (self.failure.lock(), fault.to_string());
        if failure.as_ref().is_none_or(|failure| failure.reason != reason) {
            tracing::error!(error = %fault, "cannot write the revocation journal: revocations will not be acknowledged");
        }
        let since = failure.as_ref().map_or_else(clock::now, |failure| failure.since);
        *failure = Some(JournalFailure { since, reason });
    }

    fn record_success(&self, index: u64) {
        self.index.store(index, Ordering::Relaxed);
        self.is_behind.set(0);
        let failure = self.failure.lock().take();
        if let Some(JournalFailure { since, .. }) = failure {
            tracing::info!(since = %since.to_rfc3339(), "the revocation journal is writable again");
        }
    }
}

impl UnsealedNode {
    /// Writes all revocations in this node's state to the journal. Returns immediately if no journal is configured.
    ///
    /// # Errors
    /// Returns [`Reason::JournalPending`] if the write fails or times out. The change stays committed, and a retry of
    /// the request succeeds once the journal has it.
    pub async fn sync_journal(&self, mark: MarkPolicy) -> Result<(), Refusal> {
        let Some(journal) = &self.journal.active else { return Ok(()) };
        if self.hung_disks.contains(Disk::Journal) {
            return Err(pending_error(journal, &JournalWriteError::Hung { path: journal.path.clone() }));
        }
        match tokio::time::timeout(WRITE_TIMEOUT, self.write_journal(journal, mark)).await {
            Ok(Ok(index)) => {
                journal.record_success(index);
                Ok(())
            }
            Ok(Err(fault)) => Err(pending_error(journal, &fault)),
            Err(_) => Err(pending_error(journal, &JournalWriteError::Timeout { path: journal.path.clone() })),
        }
    }

    async fn write_journal(&self, journal: &ActiveJournal, mark: MarkPolicy) -> Result<u64, JournalWriteError> {
        let mut file = Arc::clone(&journal.file).lock_owned().await;
        // Read the state after taking the lock: another task may have written these revocations in the meantime.
        let state = self.state();
        let row = state.cluster().ok_or(JournalWriteError::ClusterKey)?;
        let pkcs8 = self
            .keyring
            .cluster_key(state.root_epoch(), &row.key_wrapped)
            .map_err(|_| JournalWriteError::ClusterKey)?;
        let signer = P256Signer::from_pkcs8(pkcs8.expose()).map_err(|_| JournalWriteError::ClusterKey)?;
        let written_bytes = journal.written_bytes.clone();
        let task = tokio::task::spawn_blocking(move || {
            let end = file.append(&state, &signer, mark)?;
            written_bytes.inc_by(file.take_written_bytes());
            Ok::<_, JournalWriteError>((end.last.1, file.incomplete_through()))
        });
        let (last, incomplete_through) =
            task.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
        journal.incomplete_through.fetch_max(incomplete_through, Ordering::Relaxed);
        Ok(last)
    }

    /// Returns true if the entry at `index` may have revoked something that is not journaled. Either this node has no
    /// journal, or there were so many revocations at once that the state dropped some before they were written.
    /// `index` is 0 for a call that wrote no entry.
    pub fn is_unjournaled(&self, index: u64) -> bool {
        match &self.journal.active {
            None => self.state().has_journal_rows(index),
            Some(journal) => (1..=journal.incomplete_through.load(Ordering::Relaxed)).contains(&index),
        }
    }

    /// Keeps the journal up to date with the applied entries, on leaders and followers alike, until the node is sealed
    /// or stopped.
    pub(crate) async fn run_journal_sync(self: Arc<Self>) {
        if !self.journal.is_enabled() {
            return;
        }
        loop {
            if self.state().is_initialized() {
                // `sync_journal` logs and records failures itself.
                let _ = self.sync_journal(MarkPolicy::WhenOld).await;
            }
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = tokio::time::sleep(SYNC_INTERVAL) => {}
            }
        }
    }
}

fn pending_error(journal: &ActiveJournal, fault: &JournalWriteError) -> Refusal {
    // `fault` contains the journal's path, which tenants must not see. It goes only to the log and the cluster status.
    journal.record_failure(fault);
    let text = "the change is committed and in effect on every node, but is not in the revocation journal yet; retry \
                the same request until it is";
    Refusal::new(Reason::JournalPending, text)
}
