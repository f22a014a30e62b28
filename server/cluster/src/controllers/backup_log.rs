//! Keeps the backup log up to date while this node is the leader, and halts any node whose state the log contradicts
//! (docs/spec/continuous-backup.md §3 and §5).

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kernel::common::clock::ClockReading;
use kernel::common::node_file::{HALTED_FILE, has_halted};
use kernel::controllers::leader_tick::TICK_INTERVAL;
use kernel::node::Node;
use kernel::node::unsealed::{UnsealedNode, no_leader};
use state::rows::{Cut, Protection};
use state::{ProtectionCommand, State, StoredSegment, WriterId};
use tokio::time::{sleep, timeout};
use types::Refusal;

use super::backup_schedule::back_up;
use super::protected_index::{DestinationVerified, protectable};
use crate::backup::destination::Destination;
use crate::backup::last_run::LastRun;
use crate::backup::liveness::HEARTBEAT_INTERVAL;
use crate::backup::log_end::{Contradiction, LogEnd};
use crate::backup::log_ownership::{Decision, LogOwnership};
use crate::backup::log_store::LogStore;
use crate::backup::segment::{self, EntryRange, Header};
use crate::backup::self_test::SelfTestWarning;
use crate::backup::verify::cluster_signer;
use crate::backup::{BackupError, copy};
use crate::metrics::BackupMetrics;

/// Interval between two comparisons of the state with the destination.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The destination counts as failing while a request takes longer than this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for confirming the state with a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay after a full backup has failed, which costs much more.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long entries wait for a segment if some have audit records.
const AUDITED_DELAY: Duration = Duration::from_secs(2);
/// A segment is due once its entries have this size.
const SEGMENT_BYTES_TARGET: usize = 1 << 20;
/// The shortest average time between segments.
const SEGMENT_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// How far the leader may get ahead of that rate.
const SEGMENT_BURST: Duration = Duration::from_secs(50);

/// The task that reads and writes the backup log.
pub(super) struct BackupLog {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    /// Opened on first use.
    store: Arc<OnceLock<LogStore>>,
    /// The ID under which this node cuts segments, until it is sealed.
    writer: WriterId,
    ownership: LogOwnership,
    last_run: LastRun,
    /// The result of the last check. Any failure discards it.
    check: Option<Check>,
    /// When this node last wrote a segment, and the size of the cluster audit log at that time.
    last_segment: Option<(Instant, u64)>,
    /// When the segments so far would have been written at the average rate.
    paced_until: Instant,
    /// The cut for which this node last wrote a full backup, and the index of that backup.
    last_backup: Option<(Cut, u64)>,
    /// Whether this cluster is a copy, and has found that no other cluster uses the destination.
    has_own_destination: bool,
}

#[derive(Clone, Copy)]
struct Check {
    end: LogEnd,
    /// The boot clock at its start.
    at: Duration,
    /// This node's term at that time, if it was the leader.
    leader_term: Option<u64>,
}

/// Why a step did not finish.
enum StepError {
    /// The destination cannot be used, for this reason.
    Destination(String),
    /// Raft is unavailable, or the step must be repeated with a new check.
    Interrupted,
}

impl BackupLog {
    pub(super) fn new(node: Arc<Node>, unsealed: Arc<UnsealedNode>) -> Self {
        let last_run = LastRun::current(&node.data_dir, node.config.backup.destination().unwrap_or_default());
        Self {
            store: Arc::default(),
            writer: WriterId(u64::from_be_bytes(crypto::entropy::array())),
            ownership: LogOwnership::new(last_run.has_moved(&node.data_dir)),
            last_run,
            check: None,
            last_segment: None,
            paced_until: Instant::now(),
            last_backup: None,
            has_own_destination: false,
            node,
            unsealed,
        }
    }

    /// Runs until the node is sealed or stopped. Returns at once if it has no destination.
    pub(super) async fn run(mut self) {
        if self.node.config.backup.destination().is_none() {
            return;
        }
        let stop = self.unsealed.stop.clone();
        let work = async {
            loop {
                let Err(error) = Box::pin(self.step()).await else { continue };
                self.check = None;
                let StepError::Destination(reason) = error else {
                    sleep(TICK_INTERVAL).await;
                    continue;
                };
                self.report_failure(reason);
                sleep(RETRY_DELAY).await;
            }
        };
        stop.run_until_cancelled(work).await;
    }

    async fn step(&mut self) -> Result<(), StepError> {
        if !self.unsealed.state().is_initialized() {
            return Err(StepError::Interrupted);
        }
        self.check_copy_has_own_destination().await?;
        let leader_term = self.unsealed.is_leader().then(|| self.unsealed.raft.status().term);
        let at = ClockReading::now().boot;
        let is_current = |check: &Check| check.leader_term == leader_term && at < check.at + CHECK_INTERVAL;
        let check = match self.check.filter(is_current) {
            Some(check) => check,
            None => Check { end: self.find_end(leader_term.is_some()).await?, at, leader_term },
        };
        self.check = Some(check);
        let state = self.unsealed.state();
        if leader_term.is_none() {
            if check.end == LogEnd::HeadMissing {
                let text = "it lacks the log that the leader writes: all nodes must share one destination";
                return Err(StepError::Destination(text.to_owned()));
            }
            self.set_failure(None);
            sleep(TICK_INTERVAL).await;
        } else if check.end != LogEnd::AtHead || self.is_segment_due(&state) {
            self.write_segment(check.end).await?;
            self.check = Some(Check { end: LogEnd::AtHead, ..check });
            self.set_failure(None);
        } else {
            let mut views = self.unsealed.raft.watch_state();
            drop(timeout(TICK_INTERVAL, views.wait_for(|view| is_awaited(&view.state.state.protection()))).await);
        }
        Ok(())
    }

    /// Compares the state with the newest object, and halts the node if they contradict each other.
    async fn find_end(&mut self, is_leader: bool) -> Result<LogEnd, StepError> {
        let unsealed = Arc::clone(&self.unsealed);
        let fresh_state = async || timeout(QUORUM_TIMEOUT, unsealed.fresh_state()).await.ok().and_then(Result::ok);
        // A new leader may not have applied all that its predecessor committed.
        let before = if is_leader { fresh_state().await } else { None };
        let is_fresh = before.is_some();
        let before = before.unwrap_or_else(|| unsealed.state());
        let head = before.protection().head.map_or(0, |head| head.sequence);
        let objects = self.with_store(move |log| log.read_end(head)).await?;
        let end = match LogEnd::find(&before, &objects) {
            Ok(end) => Ok(end),
            // The objects can be newer than our state, so only a state from after the read is evidence.
            Err(contradiction) => match (fresh_state().await, contradiction) {
                (_, Contradiction::Superseded(_)) => LogEnd::find(&unsealed.state(), &objects),
                (Some(after), _) => match LogEnd::find(&after, &objects) {
                    // The head may have been written since the read.
                    Ok(LogEnd::HeadMissing) => Ok(LogEnd::AtHead),
                    other => other,
                },
                // A node that has just joined has no state yet.
                (None, _) if !before.is_initialized() => return Err(StepError::Interrupted),
                (None, _) => {
                    tracing::warn!(
                        "the backup log is ahead of this node, and no quorum confirms its state; if the other nodes \
                         have halted after a rollback, stop this one too"
                    );
                    return Err(StepError::Interrupted);
                }
            },
        };
        if end.is_ok() && is_leader && !is_fresh {
            return Err(StepError::Interrupted);
        }
        if end == Ok(LogEnd::HeadMissing) && objects.is_empty() {
            self.check_is_not_empty().await?;
        }
        let newest = objects.last().zip(self.store.get());
        let path = newest.map(|((sequence, _), log)| log.locate(*sequence).display().to_string());
        let was_established = self.ownership.is_established();
        match self.ownership.judge(end, path.as_deref(), Instant::now()) {
            Decision::Continue(end) => {
                if !was_established {
                    self.establish();
                }
                self.run_self_test().await?;
                Ok(end)
            }
            Decision::Watch => {
                self.set_failure(None);
                self.serve_current_state();
                sleep(RETRY_DELAY).await;
                Err(StepError::Interrupted)
            }
            Decision::Refrain(reason) => Err(StepError::Destination(reason)),
            Decision::Halt(halt) => {
                self.node.halt(halt);
                Err(StepError::Interrupted)
            }
        }
    }

    /// Lets the node serve and protect entries, now that the log is known to be its own.
    fn establish(&self) {
        if let Err(error) = self.last_run.record(&self.node.data_dir) {
            tracing::warn!(%error, "cannot record where this node runs");
        }
        self.unsealed.local::<DestinationVerified>().0.store(true, Ordering::Relaxed);
        self.serve_current_state();
    }

    /// Lets the node serve, because the log has nothing that it lacks. That ends an earlier halt.
    fn serve_current_state(&self) {
        if let Err(error) = self.node.data_dir.remove(HALTED_FILE) {
            tracing::warn!(%error, "cannot record that this node is no longer halted");
        }
        self.unsealed.protection.allow_serving();
    }

    /// Fails if the destination has no backup of the cluster. An unmounted share looks like that, and a new log in its
    /// mount point would protect nothing and hide a rollback.
    async fn check_is_not_empty(&self) -> Result<(), StepError> {
        let config = self.node.config.backup.clone();
        let cluster = self.unsealed.cluster;
        let owners = self.with_store(move |_| Destination::require(&config)?.clusters()).await?;
        if owners.contains(&cluster) {
            return Ok(());
        }
        Err(StepError::Destination(match owners.first() {
            Some(other) => format!("it has the backups of cluster {other}, and none of this one: correct `[backup]`"),
            None => "it lacks the log that the cluster wrote: check that it is mounted, and that all nodes share one \
                     destination. Only if the old log is lost, start a new one by putting a backup from `chancery \
                     backup create` in it: after a rollback of the disks, the old log has keys that they lack"
                .to_owned(),
        }))
    }

    /// Fails if this cluster is a copy, and the destination is another cluster's. This must precede every write.
    async fn check_copy_has_own_destination(&mut self) -> Result<(), StepError> {
        let original = self.unsealed.state().original().filter(|_| !self.has_own_destination);
        let Some(original) = original else { return Ok(()) };
        let config = self.node.config.backup.clone();
        let cluster = self.unsealed.cluster;
        self.with_store(move |_| copy::check_destination(&config, cluster, original)).await?;
        self.has_own_destination = true;
        Ok(())
    }

    /// Tests the destination until it has passed. This writes, so call it only if the node may continue the log there.
    async fn run_self_test(&self) -> Result<(), StepError> {
        let node = self.unsealed.node;
        let warning = self.with_store(move |log| log.self_test.check(node)).await?;
        *self.unsealed.local::<SelfTestWarning>().0.lock() = warning;
        Ok(())
    }

    fn is_segment_due(&self, state: &State) -> bool {
        // The first segment of a process tells any clone of its disk that it is running.
        let Some((written, audit_size)) = self.last_segment else { return true };
        let protection = state.protection();
        let delay = if state.cluster_audit_head().size > audit_size { AUDITED_DELAY } else { HEARTBEAT_INTERVAL };
        is_awaited(&protection)
            || protection.cut.is_some()
            || written.elapsed() >= delay
            || self.unsealed.log_tail.bytes() >= SEGMENT_BYTES_TARGET
            || self.unsealed.protection.destination_status().failure.is_some()
    }

    /// Finishes the pending cut or makes a new one, and commits its segment as the head.
    async fn write_segment(&mut self, end: LogEnd) -> Result<(), StepError> {
        self.paced_until = self.paced_until.max(Instant::now()) + SEGMENT_INTERVAL_MIN;
        let ahead = self.paced_until.saturating_duration_since(Instant::now());
        if ahead > SEGMENT_BURST {
            sleep(ahead - SEGMENT_BURST).await;
        }
        let unsealed = Arc::clone(&self.unsealed);
        unsealed.record_placement().await?;
        let before = unsealed.state();
        if end == LogEnd::HeadMissing {
            tracing::warn!("the backup destination is new or damaged: starting again with a full backup");
        }
        let first_free = if let LogEnd::Occupied(last) = end { last.sequence.saturating_add(1) } else { 1 };
        let sequence = before.protection().next_sequence().unwrap_or(0).max(first_free);
        if before.protection().cut.is_none_or(|cut| cut.sequence < sequence) {
            let id = self.writer.cut_id(u64::from_be_bytes(crypto::entropy::array()));
            unsealed.propose_as_leader(ProtectionCommand::Cut { sequence, id }.into()).await?;
            self.last_segment = Some((Instant::now(), before.cluster_audit_head().size));
        }
        let state = unsealed.state();
        let cut = state.protection().cut.filter(|cut| cut.sequence == sequence).ok_or_else(no_leader)?;
        let stored = match end {
            LogEnd::AtCut(stored) if stored.cut_id == cut.id => stored,
            _ => self.store_segment(&state, cut, end).await?,
        };
        let protected = protectable(&unsealed, &unsealed.state(), cut.index, true);
        unsealed.propose_as_leader(ProtectionCommand::Advance { stored: Some(stored), protected }.into()).await?;
        Ok(())
    }

    /// Writes the segment that ends at `cut`, after a full backup if no earlier one can be continued.
    async fn store_segment(&mut self, state: &State, cut: Cut, end: LogEnd) -> Result<StoredSegment, StepError> {
        let keyring = &self.unsealed.keyring;
        let recipients = &self.node.config.backup.recipients;
        let signer = cluster_signer(state, keyring)?;
        let head = state.protection().head;
        let keys_sha256 = segment::keys_sha256(&signer.spki_der(), recipients);
        let (tail_start, mut entries) = self.unsealed.log_tail.read(cut.index);
        let head_index = head.map_or(0, |head| head.index);
        let start_index = tail_start.max(head_index).min(cut.index);
        entries.retain(|entry| entry.index > start_index);
        let root = keyring.roots().into_iter().find(|root| root.epoch == cut.root_epoch);
        let needs_backup = end != LogEnd::AtHead
            || root.is_none()
            || head.is_none_or(|head| head.segment.keys_sha256 != keys_sha256)
            || start_index > head_index.max(self.last_backup.map_or(0, |(_, index)| index));
        if needs_backup && !self.has_backup_for(cut).await? {
            match back_up(&self.node, &self.unsealed).await {
                Ok(index) => self.last_backup = Some((cut, index)),
                Err(refusal) => {
                    self.set_failure(Some(refusal.message.clone()));
                    sleep(BACKUP_RETRY_DELAY).await;
                    return Err(StepError::Destination(refusal.message));
                }
            }
        }
        let root = root.map_or_else(|| keyring.root(state.root_epoch()), Ok)?;
        let previous_sha256 = match end {
            LogEnd::Occupied(skipped) => skipped.sha256,
            _ => head.map_or([0; 32], |head| head.segment.sha256),
        };
        let header = Header {
            cluster_id: self.unsealed.cluster.0,
            generation: state.generation(),
            sequence: cut.sequence,
            cluster_spki: signer.spki_der(),
            previous_sha256,
            time_ms: self.unsealed.now(),
            entries: Some(EntryRange { start_index, end_index: cut.index, cut_id: cut.id, keys_sha256 }),
            ancestry: state.log_history().ancestry,
            follows: None,
        };
        let started = Instant::now();
        // Sign here, so that a thread that hangs on the destination holds no key.
        let recipients = recipients.clone();
        let encode = move || segment::sign(&header, &segment::encrypt(&recipients, &root, &entries)?, &signer);
        let bytes = tokio::task::spawn_blocking(encode).await.map_err(std::io::Error::other).and_then(|bytes| bytes);
        let bytes = bytes.map_err(|error| StepError::Destination(format!("cannot encode a segment: {error}")))?;
        let sha256 = crypto::hash::sha256(&bytes);
        let size = bytes.len() as u64;
        let previous = head.filter(|_| !needs_backup);
        let create = move |log: &LogStore| {
            if let Some(previous) = previous
                && !log.has_head(previous)?
            {
                return Ok(false);
            }
            log.create(cut.sequence, bytes)
        };
        if !self.with_store(create).await? {
            // The head was damaged, or the previous leader or a restore came first. The next check shows which.
            return Err(StepError::Interrupted);
        }
        self.unsealed.protection.speed.record(size, started.elapsed());
        let metrics = self.node.local::<BackupMetrics>();
        metrics.segments.inc();
        metrics.segment_bytes.inc_by(size);
        Ok(StoredSegment { cut_id: cut.id, sha256, keys_sha256 })
    }

    /// Whether the destination still has the full backup that an earlier attempt at this cut wrote. Writing one for
    /// each attempt would fill the destination.
    async fn has_backup_for(&self, cut: Cut) -> Result<bool, StepError> {
        let Some((_, index)) = self.last_backup.filter(|(last, _)| *last == cut) else { return Ok(false) };
        let config = self.node.config.backup.clone();
        let cluster = Some(self.unsealed.cluster);
        let backups = self.with_store(move |_| Destination::require(&config)?.latest_first()).await?;
        let mut manifests = backups.into_iter().filter_map(|backup| backup.manifest);
        Ok(manifests.any(|manifest| manifest.cluster() == cluster && manifest.index == index))
    }

    /// Runs a blocking request to the destination. A slow one counts as a failure, but its result is still used, so that
    /// a long listing or a large segment finishes in the end, and at most one thread hangs on a dead mount.
    async fn with_store<T: Send + 'static>(
        &self,
        request: impl FnOnce(&LogStore) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, StepError> {
        let store = Arc::clone(&self.store);
        let config = self.node.config.backup.clone();
        let cluster = self.unsealed.cluster;
        let mut task = tokio::task::spawn_blocking(move || match store.get() {
            Some(log) => request(log),
            None => {
                let destination = Destination::require(&config)?;
                request(store.get_or_init(|| LogStore::open(&destination, cluster)))
            }
        });
        let result = match timeout(REQUEST_TIMEOUT, &mut task).await {
            Ok(result) => result,
            Err(_) => {
                self.report_failure(format!("it did not respond within {REQUEST_TIMEOUT:?}"));
                task.await
            }
        };
        let result = result.map_err(|error| StepError::Destination(error.to_string()))?;
        result.map_err(|error| StepError::Destination(error.to_string()))
    }

    /// Reports a failure, during which the node serves its existing keys, unless it has halted before.
    fn report_failure(&self, reason: String) {
        if has_halted(self.node.data_dir.path()) {
            self.set_failure(Some(format!("{reason}. This node has halted before, so it serves nothing meanwhile")));
        } else {
            self.set_failure(Some(reason));
            self.unsealed.protection.allow_serving();
        }
    }

    fn set_failure(&self, reason: Option<String>) {
        self.node.local::<BackupMetrics>().destination_failing.set(i64::from(reason.is_some()));
        self.unsealed.protection.set_destination_failure(reason);
    }
}

/// Whether a response waits, or has waited, for an entry that the destination lacks.
fn is_awaited(protection: &Protection) -> bool {
    protection.head.is_none_or(|head| protection.awaited.0 > head.index)
}

impl From<Refusal> for StepError {
    fn from(refusal: Refusal) -> Self {
        tracing::debug!(%refusal, "cannot advance the backup log");
        Self::Interrupted
    }
}
