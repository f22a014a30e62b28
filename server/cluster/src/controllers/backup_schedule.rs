//! Keeps the backups in the destination in order: the leader verifies the newest and its log, writes a new one if that
//! fails or the interval has passed, and deletes those that have expired. Every node reads the destination for its
//! metrics and receipts.
//!
//! The time of the last backup is read from the destination, so neither a restart nor a new leader skips or repeats
//! one. A failed backup is retried; it never stops the task or removes an existing backup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use proto::member::v1::BackupCheck;
use state::State;
use types::limits::CLOCK_SKEW_MAX;
use types::{Action, Millis, Moment, Principal, Reason, Refusal};

use super::backup_retention::{self, Pruner, list_names};
use super::protected_index::DestinationVerified;
use crate::backup::destination::Destination;
use crate::backup::inventory::{Backup, Inventory};
use crate::backup::log_end::LogEnd;
use crate::backup::log_store::LogStore;
use crate::backup::retention::Plan;
use crate::backup::verifier::{Expected, Verdict, Verifier};
use crate::backup::write::WrittenBackup;
use crate::backup::{BackupError, Manifest};
use crate::metrics::BackupMetrics;
use crate::prepared_backup::PreparedBackup;
use crate::status::LastBackupCheck;

/// How often to read the destination while a backup is due.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// How often to read it otherwise, and the shortest time between two attempts at a backup.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Smaller steps of the clocks seldom start a pass.
const STEP_RESOLUTION: Millis = Millis::from_secs(60);
/// How often to compare the end of the log with the state. A busy leader moves both in between.
const LOG_END_ATTEMPTS_MAX: usize = 5;

/// Coordinates the schedule with the backups that the backup log writes.
#[derive(Default)]
struct Backups {
    /// Held while a backup is written.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the schedule, which verifies the backup and deletes those that have expired.
    written: tokio::sync::Notify,
    /// Why this leader's latest backup failed, if it did.
    failure: Mutex<Option<String>>,
}

/// The task's state.
struct Schedule {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    verifier: Arc<Mutex<Verifier>>,
    pruner: Arc<Mutex<Pruner>>,
    /// When this task last tried to write a backup.
    last_attempt: Option<Instant>,
}

/// The opened destination, and the cluster's log in it.
struct Store {
    destination: Destination,
    log: LogStore,
}

/// Runs until the node is sealed or stopped. Returns at once if it has no destination.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    if node.config.backup.destination().is_none() {
        return;
    }
    let mut schedule = Schedule {
        node,
        unsealed: Arc::clone(&unsealed),
        verifier: Arc::default(),
        pruner: Arc::default(),
        last_attempt: None,
    };
    // A change of any of these starts a pass.
    let conditions = || {
        let is_failing = unsealed.protection.destination_status().failure.is_some();
        // A step of the clocks changes the age of the newest backup.
        let now = unsealed.state().now();
        (is_leading(&unsealed), is_failing, now.wall.0.abs_diff(now.running.0) / STEP_RESOLUTION.0)
    };
    let work = async {
        super::wait_for_admission(&unsealed).await;
        loop {
            let before = conditions();
            let result = Box::pin(schedule.reconcile()).await;
            let pause = result.unwrap_or_else(|error| schedule.report_unreadable(&error));
            for _ in 0..pause.as_secs() {
                let written = unsealed.local::<Backups>().written.notified();
                let is_written = tokio::time::timeout(Duration::from_secs(1), written).await.is_ok();
                if is_written || conditions() != before {
                    break;
                }
            }
        }
    };
    unsealed.stop.run_until_cancelled(work).await;
}

/// Creates one backup, reports the outcome in the metrics, the log and the audit log, and returns the backup's index.
pub(super) async fn back_up(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) -> Result<u64, Refusal> {
    let _turn = unsealed.local::<Backups>().turn.lock().await;
    let result = create_backup(node, unsealed).await;
    let metrics = node.local::<BackupMetrics>();
    metrics.backups_failed.inc_by(u64::from(result.is_err()));
    metrics.failing.set(i64::from(result.is_err()));
    *unsealed.local::<Backups>().failure.lock() = result.as_ref().err().map(|refusal| refusal.message.clone());
    let mut event = Event::allowed(unsealed.now(), Principal::Node(unsealed.node), Action::CreateBackup);
    event.resource = Text::sanitize(&format!("nodes/{}", unsealed.node.0));
    let outcome = match result {
        Ok((name, manifest, written)) => {
            metrics.backups.inc();
            node.metrics.health.set_last_backup(Some(manifest.moment().wall));
            unsealed.local::<Backups>().written.notify_one();
            tracing::info!(name, bytes = written.bytes, "backup written");
            // Erasure receipts read the generation and the index.
            event.detail = Detail::new()
                .text("name", &name)
                .count("generation", manifest.generation)
                .count("index", manifest.index)
                .count("bytes", written.bytes)
                .text("body_sha256", &hex::encode(written.body_sha256));
            Ok(manifest.index)
        }
        Err(refusal) => {
            tracing::error!(%refusal, "backup failed; earlier backups are kept");
            event.outcome = Outcome::Fail(refusal.reason);
            Err(refusal)
        }
    };
    if let Err(refusal) = unsealed.record_audit(event).await {
        tracing::warn!(%refusal, "cannot write the audit record for a backup");
    }
    outcome
}

impl Schedule {
    /// Reads the destination. On the leader, also verifies it, writes a backup if one is needed, and deletes what has
    /// expired. Returns the time until the next pass.
    async fn reconcile(&mut self) -> Result<Duration, BackupError> {
        let node = Arc::clone(&self.node);
        let unsealed = Arc::clone(&self.unsealed);
        let backups = unsealed.local::<Backups>();
        // Wait for a backup that is being written.
        drop(backups.turn.lock().await);
        // The head comes before the listing, which then has every backup that the log up to the head continues.
        let expected = expected(&unsealed).filter(|_| is_leading(&unsealed));
        let config = node.config.backup.clone();
        let cluster = unsealed.cluster;
        let (store, listed) = blocking(move || {
            let destination = Destination::require(&config)?;
            let listed = destination.latest_first()?;
            Ok((Arc::new(Store { log: LogStore::open(&destination, cluster), destination }), listed))
        })
        .await?;
        let state = unsealed.state();
        let inventory = Inventory::new(listed, cluster, (state.generation().get(), state.index()));
        let is_destination_failing = unsealed.protection.destination_status().failure.is_some();
        let has_failed = backups.failure.lock().is_some();
        let retention = backup_retention::retention(&node.config.backup, &state);
        let first_own_sequence = retention.first_own_sequence;
        let own = inventory.backups.iter().filter(|backup| !backup.is_abandoned(first_own_sequence));
        let own: Vec<Backup> = own.cloned().collect();
        let newest = newest_scheduled(&own, retention.now);
        node.metrics.health.set_last_backup(newest.map(|created| created.time(retention.now)));
        let due = newest.map(|created| created.at_most(retention.interval));
        let remaining = due.map_or(Duration::ZERO, |due| due.remaining(retention.now).to_std());

        let verdict = match expected {
            Some(expected) => self.verify(&store, own, expected).await?,
            None => Verdict::default(),
        };
        let verified = verdict.intact.as_ref().map(|backup| backup.name.as_str());
        let plan = Arc::new(retention.plan(&inventory.backups, verified));
        let pruner = Arc::clone(&self.pruner);
        let task_store = Arc::clone(&store);
        let task_plan = Arc::clone(&plan);
        let log_start =
            blocking(move || Ok(pruner.lock().log_start(&task_store.log, &task_plan, first_own_sequence))).await?;
        let report = |schedule: &Self| {
            let check = expected.map(|_| schedule.describe(&inventory, &plan, &verdict));
            let is_failing = is_destination_failing || verdict.problem.is_some() || schedule.has_failure();
            let contents = backup_retention::contents(&state, &inventory, &plan, log_start, is_failing);
            schedule.unsealed.set_destination_contents(Some(contents));
            schedule.node.local::<BackupMetrics>().failing.set(i64::from(schedule.has_failure()));
            *schedule.unsealed.local::<LastBackupCheck>().0.lock() = check;
        };
        let pause = remaining.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
        let Some(Expected { cluster_key, .. }) = expected else {
            if !unsealed.is_leader() {
                *backups.failure.lock() = None;
                self.pruner.lock().forget_failure();
            }
            report(self);
            return Ok(pause);
        };
        report(self);

        let is_needed = remaining.is_zero() || verdict.problem.is_some() || has_failed;
        let has_rested = self.last_attempt.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL_MAX);
        if is_needed && has_rested && !is_destination_failing && self.is_own_log(&store).await? {
            if let Some(problem) = &verdict.problem {
                tracing::warn!(%problem, "the backups do not verify: writing a full backup");
            }
            self.last_attempt = Some(Instant::now());
            // It reports its own outcome.
            drop(back_up(&node, &unsealed).await);
        }

        // This runs even if writing fails, because the destination may be full. A backup that cannot be read may need
        // any part of the log.
        let intact = verdict.intact.clone().filter(|_| inventory.unreadable.is_empty());
        let mut has_deleted = false;
        if let Some(intact) = intact
            && self.is_own_log(&store).await?
        {
            let pruner = Arc::clone(&self.pruner);
            let plan = Arc::clone(&plan);
            let prune = move || Ok(pruner.lock().prune(&store.destination, &store.log, &plan, &intact, cluster_key));
            let pruned = blocking(prune).await?;
            node.local::<BackupMetrics>().backups_failed.inc_by(u64::from(pruned.is_none()));
            has_deleted = pruned == Some(true);
        }
        report(self);
        Ok(if has_deleted { Duration::from_secs(1) } else { pause })
    }

    async fn verify(&self, store: &Arc<Store>, own: Vec<Backup>, expected: Expected) -> Result<Verdict, BackupError> {
        let verifier = Arc::clone(&self.verifier);
        let store = Arc::clone(store);
        let stop = self.unsealed.stop.clone();
        blocking(move || Ok(verifier.lock().check(&store.destination, &own, expected, Instant::now(), &stop))).await
    }

    /// Whether this node leads, and the log in the destination ends with its own segment. Only then may it write or
    /// delete backups.
    async fn is_own_log(&self, store: &Arc<Store>) -> Result<bool, BackupError> {
        for _ in 0..LOG_END_ATTEMPTS_MAX {
            let before = self.unsealed.state();
            let head = before.protection().head.map_or(0, |head| head.sequence);
            let store = Arc::clone(store);
            let objects = blocking(move || store.log.read_end(head)).await?;
            let is_end_of =
                |state: &State| matches!(LogEnd::find(state, &objects), Ok(LogEnd::AtHead | LogEnd::AtCut(_)));
            if is_end_of(&before) || is_end_of(&self.unsealed.state()) {
                return Ok(is_leading(&self.unsealed));
            }
        }
        Ok(false)
    }

    /// Returns what `cluster status` says about the contents of the destination.
    fn describe(&self, inventory: &Inventory, plan: &Plan, verdict: &Verdict) -> BackupCheck {
        let ahead = (!inventory.ahead.is_empty()).then(|| {
            let names = list_names(&inventory.ahead);
            format!("it would start from a backup that this cluster did not write: move {names} away")
        });
        let damage =
            verdict.problem.as_ref().map(|problem| format!("{problem}; the leader tries to write a new backup"));
        let write_failure = self.unsealed.local::<Backups>().failure.lock().clone();
        let deletion_failure = self.pruner.lock().failure();
        let mut warnings = Vec::new();
        warnings.extend(write_failure.map(|reason| format!("the latest full backup failed: {reason}")));
        warnings.extend(deletion_failure.map(|reason| {
            format!("old backups cannot be deleted, so the destination grows and keeps erased keys: {reason}")
        }));
        warnings.extend(backup_retention::warnings(inventory, plan));
        BackupCheck { problem: ahead.or(damage).unwrap_or_default(), warnings }
    }

    /// Whether the latest attempt to write a backup, or to delete old ones, has failed.
    fn has_failure(&self) -> bool {
        let has_write_failure = self.unsealed.local::<Backups>().failure.lock().is_some();
        has_write_failure || self.pruner.lock().failure().is_some()
    }

    /// Withdraws all that was known about the destination. Returns the time until the next pass.
    fn report_unreadable(&self, error: &BackupError) -> Duration {
        let check = BackupCheck { problem: format!("the destination cannot be read: {error}"), warnings: Vec::new() };
        *self.unsealed.local::<LastBackupCheck>().0.lock() = Some(check);
        self.unsealed.set_destination_contents(None);
        *self.verifier.lock() = Verifier::default();
        CHECK_INTERVAL_MIN
    }
}

/// Whether this node is the leader of a cluster that has a backup log, and cannot be a clone that is still watching it.
/// The backup log writes the first backup.
fn is_leading(unsealed: &UnsealedNode) -> bool {
    unsealed.is_leader()
        && unsealed.has_leader_and_lease()
        && unsealed.local::<DestinationVerified>().0.load(Ordering::Relaxed)
        && unsealed.state().protection().head.is_some()
}

/// Returns what the destination must hold, if the cluster has a backup log.
fn expected(unsealed: &UnsealedNode) -> Option<Expected> {
    let state = unsealed.state();
    let cluster_key = ca::spki_hash(&state.cluster()?.spki);
    Some(Expected { cluster: unsealed.cluster, cluster_key, head: state.protection().head? })
}

/// Runs requests to the destination on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| BackupError::Failed(error.to_string()))?
}

/// Writes a backup to the destination, and returns its name, manifest, size and hash.
async fn create_backup(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
) -> Result<(String, Manifest, WrittenBackup), Refusal> {
    let internal = |error: &dyn std::fmt::Display| Refusal::new(Reason::Internal, error.to_string());
    let backup = PreparedBackup::prepare(node, unsealed).await?;
    let config = node.config.backup.clone();
    let data_dir = node.config.data_dir.clone();
    let task = tokio::task::spawn_blocking(move || {
        let destination = Destination::require(&config).map_err(|error| internal(&error))?;
        let mut written = None;
        let name = destination.save(&data_dir, backup.manifest(), |mut out| {
            written = Some(backup.write(&mut out)?);
            Ok(())
        });
        let name = name.map_err(|error| internal(&error))?;
        Ok((name, backup.manifest().clone(), written.ok_or_else(|| internal(&"no backup was written"))?))
    });
    task.await.map_err(|error| internal(&error))?
}

/// Returns the moment of the latest scheduled backup. One that is dated in the future is ignored, because it would
/// delay the next.
fn newest_scheduled(own: &[Backup], now: Moment) -> Option<Moment> {
    let is_past = |at: Moment| at.running <= now.running && at.wall <= now.wall.after(CLOCK_SKEW_MAX);
    let newest = own.iter().rfind(|backup| backup.is_scheduled && is_past(backup.created));
    newest.map(|backup| backup.created)
}
