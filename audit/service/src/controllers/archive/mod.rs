//! Uploads committed audit records to the archive (docs/spec/audit.md §7). Runs on the leader.
//!
//! Each round stores objects, then the manifest, and then commits the progress through Raft. Only that commit allows
//! pruning, so after a crash at any step the next leader uploads the same records again.

mod ownership;
mod storage;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use audit::archive::{ArchiveObject, MANIFEST_NAME, directory_name, object_name};
use audit::manifest::Manifest;
use audit::{Chunk, Gap, GapCause, Head, LogName, Record};
use config::ArchiveConfig;
use kernel::controllers::leader_tick::next_leader_tick;
use kernel::node::audit_logs::AuditLogs;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, audit_logs, audit_signer};
use state::{AuditCommand, Command, State};
use tokio::time::Instant;
use types::Time;

use self::storage::{Storage, run_blocking};
use crate::metrics::AuditMetrics;

/// Names the archive in the status warning.
const DESTINATION: &str = "the archive";
/// Interval between checks for records to upload.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Uncompressed size at which an object is uploaded.
const OBJECT_BYTES: usize = 8 << 20;
/// Bytes read to estimate the average size of the pending records.
const SAMPLE_BYTES: usize = 64 << 10;
/// Share of the disk budget from which smaller objects are uploaded, so that their records can be pruned. Pruning
/// normally keeps the logs below it, so a cluster that has run for a long time still uploads large objects.
const PRESSURE_PERCENT: u64 = 80;
/// Minimum number of records in such an object.
const PRESSURE_RECORDS: u64 = 256;
/// Longest delay before a failed upload is retried.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// A round counts as a failure each time that it has run for this long.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until the node is sealed or stopped. Returns immediately unless an archive is configured.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let Some(config) = node.config.audit.archive.clone() else { return };
    let archiver = Archiver {
        node: Arc::clone(&node),
        unsealed: Arc::clone(&unsealed),
        config,
        storage: None,
        logs: BTreeMap::new(),
    };
    tokio::select! {
        () = unsealed.stop.cancelled() => {}
        () = report_lag(&node, &unsealed) => {}
        () = archiver.run() => {}
    }
}

struct Archiver {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    config: ArchiveConfig,
    /// `None` until the archive is opened, and again after a failure.
    storage: Option<Storage>,
    logs: BTreeMap<LogName, LogProgress>,
}

/// What this node remembers about a log between rounds. All of it can be recomputed.
#[derive(Default)]
struct LogProgress {
    sample: Option<Sample>,
    /// The head at the end of the archived records, when it was last computed.
    archived: Option<Head>,
    retry_delay: Duration,
    retry_at: Option<Instant>,
    /// Why the latest attempt failed, if it did.
    failure: Option<String>,
}

/// A summary of the first pending records, which is read once per object.
#[derive(Clone, Copy)]
struct Sample {
    start: u64,
    /// When it was read, and the age of the oldest record then.
    taken: Instant,
    age: Duration,
    average_bytes: u64,
}

/// An object that is stored, but not yet committed through Raft.
struct Upload {
    start: u64,
    end: Head,
}

impl Archiver {
    async fn run(mut self) {
        let node = Arc::clone(&self.node);
        let unsealed = Arc::clone(&self.unsealed);
        let mut has_more = false;
        while next_leader_tick(&unsealed, if has_more { Duration::ZERO } else { CHECK_INTERVAL }).await {
            let mut round = pin!(async {
                let has_more = self.round().await;
                let failure = self.logs.values().find_map(|progress| progress.failure.as_deref());
                unsealed.local::<AuditLogs>().set_failure(DESTINATION, failure);
                has_more
            });
            // A write to a hung share cannot be canceled, so starting another round would leak a blocking thread.
            has_more = loop {
                if let Ok(has_more) = tokio::time::timeout(ROUND_TIMEOUT, &mut round).await {
                    break has_more;
                }
                node.local::<AuditMetrics>().audit_archive_failures.inc();
                tracing::warn!("the audit archive is not responding; still waiting");
                unsealed.local::<AuditLogs>().set_failure(DESTINATION, Some("it is not responding"));
            };
        }
    }

    /// Uploads one object for each log that is due. Returns true if any was archived, because more may be pending.
    async fn round(&mut self) -> bool {
        let state = self.unsealed.state();
        let heads = state.audit_heads();
        self.logs.retain(|log, _| heads.iter().any(|head| head.log == *log));
        let mut uploads = Vec::new();
        for head in heads {
            if self.logs.entry(head.log).or_default().retry_at.is_some_and(|at| Instant::now() < at) {
                continue;
            }
            match self.upload_if_due(&state, head).await {
                Ok(Some(upload)) => uploads.push(upload),
                Ok(None) => self.logs.entry(head.log).or_default().failure = None,
                Err(error) => self.record_failure(head.log, &error),
            }
        }
        if uploads.is_empty() {
            return false;
        }
        let result = self.commit(&state, &uploads).await;
        for upload in &uploads {
            match &result {
                Ok(()) => {
                    self.logs.insert(upload.end.log, LogProgress { archived: Some(upload.end), ..Default::default() });
                }
                Err(error) => self.record_failure(upload.end.log, error),
            }
        }
        result.is_ok()
    }

    async fn upload_if_due(&mut self, state: &State, committed: Head) -> Result<Option<Upload>, String> {
        let log = committed.log;
        let start = next_index(state, committed.log);
        let end = committed.size.min(self.unsealed.audit.head(log).map_or(0, |local| local.size));
        if start >= end || !self.is_due(state, log, start, end).await? {
            return Ok(None);
        }
        let storage = self.open_storage().await?;
        self.check_ownership(&storage, state).await?;
        let chunk = self.read_object(log, start, end).await?;
        let signer = audit_signer::signer(&self.unsealed).map_err(|refusal| refusal.to_string())?;
        let cluster = self.unsealed.cluster;
        let (end, bytes) = run_blocking(move || {
            let end = chunk.end_frontier().head(log);
            if end.size == committed.size && end != committed {
                return Err("this node's copy does not match the committed head; run `chancery audit verify`".into());
            }
            let checkpoint = signer.sign(&end.checkpoint(cluster).to_string());
            let bytes = ArchiveObject { checkpoint, chunk }.encode().map_err(|error| error.to_string())?;
            Ok((end, bytes))
        })
        .await?;
        let name = format!("{}/{log}/{}", self.directory(state), object_name(start, end.size));
        storage.create(&name, bytes.into()).await?;
        Ok(Some(Upload { start, end }))
    }

    /// Returns whether the pending records `start..end` should be uploaded now.
    async fn is_due(&mut self, state: &State, log: LogName, start: u64, end: u64) -> Result<bool, String> {
        let progress = self.logs.entry(log).or_default();
        let sample = match progress.sample.filter(|sample| sample.start == start) {
            Some(sample) => sample,
            None => {
                let chunk = read(&self.unsealed, log, start, end, SAMPLE_BYTES).await?;
                *progress.sample.insert(Sample::of(&chunk, self.unsealed.now()))
            }
        };
        let records = end - start;
        let disk = audit_logs::status(&self.unsealed);
        let is_under_pressure = disk.used_bytes >= disk.budget_bytes / 100 * PRESSURE_PERCENT;
        Ok(records.saturating_mul(sample.average_bytes) >= OBJECT_BYTES as u64
            || sample.age.saturating_add(sample.taken.elapsed()) >= self.config.interval.to_std()
            || state.audit_log(log).closed.is_some()
            || (is_under_pressure && records >= PRESSURE_RECORDS))
    }

    /// Reads the records of one object: about [`OBJECT_BYTES`], from `start` to at most `end`.
    async fn read_object(&self, log: LogName, start: u64, end: u64) -> Result<Chunk, String> {
        let mut chunk = read(&self.unsealed, log, start, end, OBJECT_BYTES).await?;
        let mut bytes = leaf_bytes(&chunk);
        while bytes < OBJECT_BYTES && chunk.end() < end {
            // Archive the records before an unreadable range. The next round reports the error.
            let Ok(more) = read(&self.unsealed, log, chunk.end(), end, OBJECT_BYTES - bytes).await else { break };
            bytes += leaf_bytes(&more);
            chunk.leaves.extend(more.leaves);
        }
        Ok(chunk)
    }

    /// Writes a manifest that includes the uploads, and then commits them through Raft.
    async fn commit(&mut self, state: &State, uploads: &[Upload]) -> Result<(), String> {
        let manifest = self.manifest(state, uploads).await;
        // A former leader must not replace its successor's manifest.
        self.unsealed.confirm_leader_caught_up().await.map_err(|refusal| refusal.to_string())?;
        let signer = audit_signer::signer(&self.unsealed).map_err(|refusal| refusal.to_string())?;
        let note = signer.sign(&manifest.to_string());
        let name = format!("{}/{MANIFEST_NAME}", self.directory(state));
        let storage = self.open_storage().await?;
        storage.replace(&name, note).await?;
        for Upload { start, end } in uploads {
            let command = Command::Audit(AuditCommand::Archived { log: end.log, start: *start, end: end.size });
            self.unsealed.propose_as_leader(command).await.map_err(|refusal| refusal.to_string())?;
        }
        Ok(())
    }

    /// Describes the archive as it will be once the uploads are committed.
    async fn manifest(&mut self, state: &State, uploads: &[Upload]) -> Manifest {
        let mut heads = Vec::new();
        let mut gaps = state.audit_gaps();
        gaps.retain(|gap| !matches!(gap.cause, GapCause::Archived | GapCause::Pruned));
        for Head { log, .. } in state.audit_heads() {
            let row = state.audit_log(log);
            let (start, head) = match uploads.iter().find(|upload| upload.end.log == log) {
                Some(upload) if upload.start == row.skip_lost(row.archive_end) => (row.archive_start, upload.end),
                Some(upload) => (upload.start, upload.end),
                None if row.pruned.size() > row.archive_end => (row.pruned.size(), row.pruned.head(log)),
                None if row.pruned.size() == row.archive_end => (row.archive_start, row.pruned.head(log)),
                None => {
                    // If this node has not copied the last archived record yet, fall back to the pruned head.
                    let head = self.archived_head(log, row.archive_end).await;
                    (row.archive_start, head.unwrap_or_else(|| row.pruned.head(log)))
                }
            };
            heads.push(head);
            if start > 0 {
                gaps.push(Gap { log, start: 0, end: start, cause: GapCause::Pruned });
            }
        }
        let mut before_gaps = state.audit_heads_before_lost();
        before_gaps.retain(|before| heads.iter().any(|head| head.log == before.log && before.size < head.size));
        Manifest { cluster: self.unsealed.cluster, at: self.unsealed.now(), heads, gaps, before_gaps }
    }

    /// Returns the head of the first `size` records, if this node has the last of them.
    async fn archived_head(&mut self, log: LogName, size: u64) -> Option<Head> {
        let progress = self.logs.entry(log).or_default();
        if progress.archived.is_none_or(|head| head.size != size) {
            let last = read(&self.unsealed, log, size.checked_sub(1)?, size, SAMPLE_BYTES).await.ok()?;
            progress.archived = Some(last.end_frontier().head(log));
        }
        progress.archived
    }

    /// Returns the name of this generation's directory.
    fn directory(&self, state: &State) -> String {
        directory_name(self.unsealed.cluster, state.generation(), state.generation_id())
    }

    async fn open_storage(&mut self) -> Result<Storage, String> {
        if let Some(storage) = &self.storage {
            return Ok(storage.clone());
        }
        let storage = Storage::open(self.config.location.clone()).await?;
        self.storage = Some(storage.clone());
        Ok(storage)
    }

    /// Reports a failure, and delays the log's next attempt.
    fn record_failure(&mut self, log: LogName, error: &str) {
        self.node.local::<AuditMetrics>().audit_archive_failures.inc();
        tracing::warn!(%log, error, "cannot archive audit records; retrying");
        // Opening the archive again picks up a corrected `ca_file` or symbolic link.
        self.storage = None;
        let progress = self.logs.entry(log).or_default();
        progress.failure = Some(error.to_owned());
        progress.retry_delay = (progress.retry_delay * 2).clamp(CHECK_INTERVAL, RETRY_DELAY_MAX);
        progress.retry_at = Some(Instant::now() + progress.retry_delay);
    }
}

impl Sample {
    fn of(chunk: &Chunk, now: Time) -> Self {
        let first = chunk.leaves.first().and_then(|leaf| Record::from_leaf(leaf).ok());
        Self {
            start: chunk.start.size(),
            taken: Instant::now(),
            age: now.since(first.map_or(Time::EPOCH, |record| record.event.at)).to_std(),
            average_bytes: (leaf_bytes(chunk) / chunk.leaves.len().max(1)) as u64,
        }
    }
}

/// Updates the lag gauge on every node, including while an upload hangs.
async fn report_lag(node: &Node, unsealed: &UnsealedNode) {
    loop {
        let lag = lag_records(&unsealed.state());
        node.local::<AuditMetrics>().audit_archive_lag.set(i64::try_from(lag).unwrap_or(i64::MAX));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the number of committed records that are waiting to be archived.
fn lag_records(state: &State) -> u64 {
    state.audit_heads().iter().map(|head| head.size.saturating_sub(next_index(state, head.log))).sum()
}

/// Returns the index of a log's first record that is not archived, pruned or lost.
fn next_index(state: &State, log: LogName) -> u64 {
    let row = state.audit_log(log);
    row.skip_lost(row.archive_end.max(row.pruned.size()))
}

/// Reads at least one record from this node's copy of a log.
async fn read(unsealed: &UnsealedNode, log: LogName, start: u64, end: u64, bytes: usize) -> Result<Chunk, String> {
    let chunk = unsealed.audit.read(log, start, end, bytes).await.map_err(|error| error.to_string())?;
    if chunk.leaves.is_empty() { Err(format!("this node has not copied record {start} yet")) } else { Ok(chunk) }
}

fn leaf_bytes(chunk: &Chunk) -> usize {
    chunk.leaves.iter().map(Vec::len).sum()
}
