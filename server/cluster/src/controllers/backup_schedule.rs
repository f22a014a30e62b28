//! Scheduled backups: the leader writes one whenever the newest in the destination is older than the interval or the
//! log after it has a gap, and deletes those that have expired.
//!
//! The time of the last backup is read from the destination, so neither a restart nor a new leader skips or repeats
//! one. A failed backup is retried; it never stops the task or removes an existing backup.

use std::sync::Arc;
use std::time::Duration;

use audit::{Detail, Event, Outcome, Text};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use types::{Action, Principal, Reason, Refusal, Time};

use crate::backup::destination::Destination;
use crate::backup::log_store::LogStore;
use crate::backup::write::WrittenBackup;
use crate::backup::{BackupError, Manifest};
use crate::metrics::BackupMetrics;
use crate::prepared_backup::PreparedBackup;

/// How often to read the destination while a backup is due.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// How often to read it otherwise, and the delay before a failed backup is retried.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How far the clocks of two working nodes can differ.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(60);

/// Coordinates the schedule with the backups that the backup log writes.
#[derive(Default)]
struct Backups {
    /// Held while a backup is written.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the schedule, which deletes the backups that have expired.
    written: tokio::sync::Notify,
}

/// Runs until the node is sealed or stopped. Returns at once if it has no destination.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    if node.config.backup.destination().is_none() {
        return;
    }
    let work = async {
        super::wait_for_admission(&unsealed).await;
        loop {
            let epoch = unsealed.state().time_epoch();
            let pause = reconcile(&node, &unsealed).await;
            // A reset of cluster time can leave the newest backup in the future.
            for _ in 0..pause.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX).as_secs() {
                let written = unsealed.local::<Backups>().written.notified();
                let is_written = tokio::time::timeout(Duration::from_secs(1), written).await.is_ok();
                if is_written || unsealed.state().time_epoch() != epoch {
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
    record_result(node, result.is_ok());
    let mut event = Event::allowed(unsealed.now(), Principal::Node(unsealed.node), Action::CreateBackup);
    event.resource = Text::sanitize(&format!("nodes/{}", unsealed.node.0));
    let outcome = match result {
        Ok((name, manifest, written)) => {
            metrics.backups.inc();
            node.metrics.health.set_last_backup(Some(Time(manifest.created_time_ms)));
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

/// On the leader, writes a backup if one is due, and deletes those that have expired. Returns the time until the next is
/// due.
async fn reconcile(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) -> Duration {
    // The backup log writes the first backup, and halts a node whose state must not be backed up.
    let is_log_current = || {
        unsealed.is_leader()
            && unsealed.has_leader_and_lease()
            && unsealed.state().protection().head.is_some()
            && unsealed.protection.destination_status().failure.is_none()
    };
    // Wait for a backup that is being written.
    drop(unsealed.local::<Backups>().turn.lock().await);
    let was_log_current = is_log_current();
    let config = node.config.backup.clone();
    let cluster = unsealed.cluster;
    let head = unsealed.state().protection().head.map_or(0, |head| head.sequence);
    let lookup = tokio::task::spawn_blocking(move || {
        let destination = Destination::require(&config)?;
        let backups = destination.scheduled_backups(cluster)?.readable;
        let segments = if was_log_current { LogStore::open(&destination, cluster).list(0)? } else { Vec::new() };
        Ok::<_, BackupError>((backups, segments, destination))
    });
    let Ok(Ok((backups, segments, destination))) = lookup.await else { return Duration::ZERO };
    let has_segment = |sequence: u64| segments.binary_search(&sequence).is_ok();
    // A backup that is ahead of the state is forged, or this node is behind.
    let state = unsealed.state();
    let count = backups.len();
    let keep = node.config.backup.keep;
    let position = (state.generation().get(), state.index());
    drop(state);
    let mut manifests = backups.iter().map(|(_, manifest)| manifest).filter(|manifest| manifest.position() <= position);
    let mut times = manifests.clone().map(|manifest| Time(manifest.created_time_ms));
    node.metrics.health.set_last_backup(times.find(|at| at.since(unsealed.now()).to_std() < CLOCK_DIFFERENCE_MAX));
    let newest = manifests.next().cloned();
    let created = newest.as_ref().map(|manifest| Time(manifest.created_time_ms));
    let remaining = time_until_due(created, node.config.backup.interval, unsealed.now());
    if !unsealed.is_leader() {
        node.local::<BackupMetrics>().failing.set(0);
        return remaining;
    }
    if !was_log_current || !is_log_current() || !has_segment(head) {
        return if count > keep { Duration::ZERO } else { remaining };
    }
    let has_gap = newest.as_ref().is_some_and(|newest| !(newest.log_sequence.saturating_add(1)..head).all(has_segment));
    if has_gap {
        tracing::warn!("a segment of the backup log is missing: writing a full backup");
    }
    if remaining.is_zero() || has_gap {
        return back_up(node, unsealed).await.map_or(CHECK_INTERVAL_MAX, |_| Duration::ZERO);
    }
    if let Some(newest) = newest.filter(|_| count > keep) {
        let pruned = tokio::task::spawn_blocking(move || destination.prune(&newest, keep)).await;
        let pruned = pruned.unwrap_or_else(|error| Err(BackupError::Failed(error.to_string())));
        record_result(node, pruned.is_ok());
        match pruned {
            Ok(removed) => tracing::info!(removed, "deleted old backups and their log"),
            Err(error) => tracing::error!(%error, "cannot delete old backups"),
        }
    }
    remaining
}

fn record_result(node: &Node, is_success: bool) {
    let metrics = node.local::<BackupMetrics>();
    metrics.failing.set(i64::from(!is_success));
    metrics.backups_failed.inc_by(u64::from(!is_success));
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

/// Returns the time until a backup is due. One is due at once if the newest is dated further in the future than clocks
/// differ, because a clock was wrong.
fn time_until_due(newest: Option<Time>, interval: Duration, now: Time) -> Duration {
    let plausible = newest.filter(|newest| newest.since(now).to_std() < interval.min(CLOCK_DIFFERENCE_MAX));
    plausible.map_or(Duration::ZERO, |newest| interval.saturating_sub(now.since(newest).to_std()))
}
