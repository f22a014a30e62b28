//! Scheduled backups: writes a new backup whenever the newest one in the backup directory is older than the interval.
//!
//! The time of the last backup is read from the directory, so a restart neither skips nor repeats one. A failed backup
//! is retried; it never stops the task or removes an existing backup.

use std::sync::Arc;
use std::time::Duration;

use audit::{Detail, Event, Outcome, Text};
use kernel::common::clock;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use types::{Action, Principal, Reason, Refusal, Time};

use crate::backup::BackupError;
use crate::backup::destination::Destination;
use crate::metrics::BackupMetrics;
use crate::prepared_backup::PreparedBackup;

/// How often to check whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before a failed backup is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The background task that writes an unsealed node's scheduled backups.
pub(crate) struct BackupScheduler {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
}

/// The result of a successful backup.
struct CompletedBackup {
    name: String,
    /// The generation and index of the last log entry in the backup. Erasure receipts read them from the audit record.
    generation: u64,
    index: u64,
    bytes: u64,
    body_sha256: [u8; 32],
    /// How many older backups were deleted. A failure must not repeat the backup, or each retry would add one more.
    removed: Result<usize, BackupError>,
}

impl BackupScheduler {
    /// Runs until the node is sealed or stopped. Returns at once unless a destination and an interval are configured.
    pub(crate) async fn run(self) {
        let settings = &self.node.config.backup;
        let (Some(destination), Some(interval)) = (settings.destination(), settings.interval) else { return };
        let (cluster, node) = (self.unsealed.cluster.to_hex(), self.unsealed.node.0);
        let config = settings.clone();
        let lookup =
            tokio::task::spawn_blocking(move || Destination::open(&config).ok()??.newest_time(&cluster, node)).await;
        let mut newest = lookup.ok().flatten();
        self.node.metrics.health.set_last_backup(newest);
        loop {
            let mut pause = CHECK_INTERVAL;
            if is_due(newest, interval) {
                match self.back_up(&destination).await {
                    Ok(()) => newest = Some(clock::now()),
                    Err(()) => pause = RETRY_INTERVAL,
                }
                self.node.metrics.health.set_last_backup(newest);
            }
            tokio::select! {
                () = self.unsealed.stop.cancelled() => return,
                () = tokio::time::sleep(pause.min(interval)) => {}
            }
        }
    }

    /// Creates one backup and reports the outcome in the metrics, the log and the audit log.
    async fn back_up(&self, destination: &str) -> Result<(), ()> {
        let result = self.create_backup().await;
        let is_failing = !result.as_ref().is_ok_and(|backup| backup.removed.is_ok());
        self.node.local::<BackupMetrics>().failing.set(i64::from(is_failing));
        let mut event = Event::allowed(clock::now(), Principal::Node(self.unsealed.node), Action::CreateBackup);
        event.resource = Text::sanitize(&format!("nodes/{}", self.unsealed.node.0));
        let outcome = match result {
            Ok(CompletedBackup { name, generation, index, bytes, body_sha256, removed }) => {
                self.node.local::<BackupMetrics>().backups.inc();
                let removed = removed.unwrap_or_else(|error| {
                    self.node.local::<BackupMetrics>().backups_failed.inc();
                    tracing::error!(%error, destination, "cannot delete old backups; retrying after the next backup");
                    0
                });
                tracing::info!(name, bytes, removed, "backup written");
                event.detail = Detail::new()
                    .text("name", &name)
                    .count("generation", generation)
                    .count("index", index)
                    .count("bytes", bytes)
                    .text("body_sha256", &hex::encode(body_sha256))
                    .count("removed", removed as u64);
                Ok(())
            }
            Err(refusal) => {
                self.node.local::<BackupMetrics>().backups_failed.inc();
                tracing::error!(%refusal, destination, "backup failed; earlier backups are kept");
                event.outcome = Outcome::Fail(refusal.reason);
                Err(())
            }
        };
        if let Err(refusal) = self.unsealed.record_audit(event).await {
            tracing::warn!(%refusal, "cannot write the audit record for a backup");
        }
        outcome
    }

    async fn create_backup(&self) -> Result<CompletedBackup, Refusal> {
        let internal = |error: &dyn std::fmt::Display| Refusal::new(Reason::Internal, error.to_string());
        let backup = PreparedBackup::prepare(&self.node, &self.unsealed).await?;
        let (config, data_dir) = (self.node.config.backup.clone(), self.node.config.data_dir.clone());
        let task = tokio::task::spawn_blocking(move || {
            let destination = Destination::open(&config).map_err(|error| internal(&error))?;
            let destination = destination.ok_or_else(|| internal(&"no backup destination is configured"))?;
            let mut written = None;
            let name = destination.save(&data_dir, backup.manifest(), |mut out| {
                written = Some(backup.write(&mut out)?);
                Ok(())
            });
            let name = name.map_err(|error| internal(&error))?;
            let removed = destination.prune(backup.manifest(), config.keep);
            let written = written.ok_or_else(|| internal(&"no backup was written"))?;
            let (generation, index) = (backup.manifest().generation, backup.manifest().index);
            Ok(CompletedBackup {
                name,
                generation,
                index,
                bytes: written.bytes,
                body_sha256: written.body_sha256,
                removed,
            })
        });
        task.await.map_err(|error| internal(&error))?
    }
}

/// Returns true if a backup is due. A newest backup dated in the future indicates a wrong clock, so one is due then
/// too.
fn is_due(newest: Option<Time>, interval: Duration) -> bool {
    let (now, interval) = (clock::now(), u64::try_from(interval.as_millis()).unwrap_or(u64::MAX));
    newest.is_none_or(|newest| newest > now || now.since(newest).0 >= interval)
}
