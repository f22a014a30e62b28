//! Background maintenance for a Raft node.
//!
//! A single task does the following, none of which affects the order of log entries:
//!
//! - Records the synced end of the log in the durable watermark file.
//! - Triggers snapshots when the log has grown.
//! - Purges the log up to the older of two verified snapshots.
//! - Frees the space of the obsolete snapshot, a part at a time.
//! - Checks free disk space.
//! - Publishes the node's status.

pub(crate) mod erasure;
mod leader_transfer;

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::erasure::ErasureTracker;
use self::leader_transfer::transfer_to_voter_with_space;
use crate::apply::Applier;
use crate::machine::Machine;
use crate::peer::ConnectionPool;
use crate::status::{Role, Status};
use crate::storage::disk_monitor::{DiskMonitor, DiskSpace};
use crate::storage::log::LogStore;
use crate::storage::snapshot::SnapshotStore;
use crate::system::blocking;
use crate::type_config::TypeConfig;

/// Minimum interval between status updates about log progress. Each entry changes the metrics several times, and each
/// update wakes every watcher. Leadership and membership changes are published immediately.
const STATUS_INTERVAL: Duration = Duration::from_millis(20);

/// State of the maintenance task.
pub(crate) struct Maintenance<M: Machine> {
    pub(crate) raft: Raft<TypeConfig, Applier<M>>,
    pub(crate) log: LogStore,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) status: watch::Sender<Arc<Status>>,
    pub(crate) pool: ConnectionPool,
    pub(crate) disk_monitor: DiskMonitor,
    pub(crate) watermark_interval: Duration,
    pub(crate) disk_check_interval: Duration,
    pub(crate) snapshot_log_bytes_min: u64,
    pub(crate) erasure: Arc<ErasureTracker>,
    pub(crate) stop: CancellationToken,
}

/// Within this time after a snapshot, the next one is due only if the log has also grown by half of that snapshot's
/// size. Afterward, the configured minimum growth is enough. This keeps replay at startup short without saturating the
/// disk with snapshots under load.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(60);
/// Assumed snapshot transfer rate, in bytes per second. [`SNAPSHOT_INTERVAL`] is extended for a snapshot that takes
/// longer than that interval to send. Otherwise the log entries that the receiver needs next could be purged before the
/// transfer completes.
const SNAPSHOT_TRANSFER_RATE: u64 = 4 * 1_024 * 1_024;

/// Tracks log growth since the last snapshot, to decide when the next one is due.
struct LogGrowth {
    baseline_bytes: u64,
    last_snapshot_at: Instant,
    /// Half the size of the last snapshot, in bytes.
    half_snapshot_bytes: u64,
}

impl LogGrowth {
    /// Returns whether a snapshot is due, given the total bytes `appended` and a minimum growth of `min_bytes`.
    fn is_snapshot_due(&self, appended: u64, min_bytes: u64, now: Instant) -> bool {
        let growth_bytes = appended.saturating_sub(self.baseline_bytes);
        let interval =
            SNAPSHOT_INTERVAL.max(Duration::from_secs(self.half_snapshot_bytes / (SNAPSHOT_TRANSFER_RATE / 2)));
        growth_bytes >= min_bytes
            && (growth_bytes >= self.half_snapshot_bytes
                || now.saturating_duration_since(self.last_snapshot_at) >= interval)
    }
}

impl<M: Machine> Maintenance<M> {
    /// Runs until the task is cancelled or Raft stops.
    pub(crate) async fn run(self) {
        // The status has its own loop, so that it stays current while the other loop waits for a hung disk.
        tokio::join!(self.publish_changes(), self.maintain_files());
        self.finish().await;
    }

    async fn publish_changes(&self) {
        let mut server = self.raft.server_metrics();
        let mut metrics = self.raft.metrics();
        loop {
            self.publish();
            let next = Instant::now() + STATUS_INTERVAL;
            let metrics_changed = async {
                tokio::time::sleep_until(next).await;
                metrics.changed().await
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                // During shutdown, these channels may close before this task is canceled.
                changed = server.changed() => if changed.is_err() { return },
                changed = metrics_changed => if changed.is_err() { return },
            }
        }
    }

    async fn maintain_files(&self) {
        let mut status = self.status.subscribe();
        let mut server = self.raft.server_metrics();
        let mut tick = tokio::time::interval(self.watermark_interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut disk_tick = tokio::time::interval(self.disk_check_interval);
        disk_tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut transfer_task = None;
        // Count the log that was on disk at startup as growth, since this process has not taken a snapshot of it.
        let mut growth = LogGrowth { baseline_bytes: 0, ..self.growth_baseline().await };
        let startup_index = self.log.last_index();
        let metrics = self.raft.metrics();
        let mut snapshot = metrics.borrow_watched().snapshot;
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = server.changed() => if changed.is_err() { return },
                _ = status.changed() => {}
                _ = disk_tick.tick() => {
                    self.check_disk(&mut transfer_task).await;
                    self.publish();
                }
                _ = tick.tick() => {
                    self.advance_watermark().await;
                    self.snapshot_if_due(&mut growth, startup_index).await;
                    self.advance_erasure().await;
                    self.shrink_obsolete_snapshot().await;
                }
            }
            let newest = metrics.borrow_watched().snapshot;
            if newest != snapshot {
                snapshot = newest;
                growth = self.growth_baseline().await;
                self.purge().await;
            }
        }
    }

    /// Records the end of the log in the durable watermark file, so that a log truncated while the node is down is
    /// detected. Called on every exit path.
    async fn finish(&self) {
        self.advance_watermark().await;
        self.log.flush_without_sync();
        self.publish();
    }

    fn publish(&self) {
        let metrics = self.raft.metrics();
        let mut status = Status::from_metrics(&metrics.borrow_watched());
        status.disk_space = self.disk_monitor.disk_space();
        if let Some(failure) = self.log.failure() {
            status.role = Role::Stopped;
            status.failure = Some(format!("failed to write the log or the watermark file: {failure}"));
        }
        self.status.send_if_modified(|current| {
            let changed = **current != status;
            if changed {
                *current = Arc::new(status);
            }
            changed
        });
    }

    /// Checks free disk space. A leader that is low on space tries to transfer leadership, one attempt at a time.
    async fn check_disk(&self, transfer_task: &mut Option<JoinHandle<()>>) {
        let disk_monitor = self.disk_monitor.clone();
        let disk_space = match blocking(move || disk_monitor.refresh()).await {
            Ok(disk_space) => disk_space,
            Err(error) => {
                tracing::warn!(%error, "failed to check free space on the log disk");
                return;
            }
        };
        let status = Arc::clone(&self.status.borrow());
        let is_transferring = transfer_task.as_ref().is_some_and(|attempt| !attempt.is_finished());
        if disk_space != DiskSpace::Sufficient && status.role == Role::Leader && !is_transferring {
            let raft = self.raft.clone();
            let pool = self.pool.clone();
            *transfer_task =
                Some(tokio::spawn(async move { transfer_to_voter_with_space(&raft, &pool, &status).await }));
        }
    }

    /// Advances the durable watermark. If the write fails, the disk is unreliable and the node stops.
    async fn advance_watermark(&self) {
        let log = self.log.clone();
        if let Err(error) = blocking(move || log.advance_watermark()).await {
            tracing::error!(%error, "failed to write the watermark file; stopping this node");
            self.publish();
            if let Err(error) = self.raft.shutdown().await {
                tracing::error!(%error, "failed to shut down raft");
            }
        }
    }

    /// Triggers a snapshot if the log has grown enough, or to replace a corrupt snapshot, because purging the log
    /// requires two valid ones. `startup_index` is the last log index at startup.
    async fn snapshot_if_due(&self, growth: &mut LogGrowth, startup_index: u64) {
        // Wait for a leader, so that snapshot I/O does not slow down an election after a restart with a long log. Only
        // new commits prove that there is a leader: the one named in the stored vote may be gone.
        {
            let status = self.status.borrow();
            if status.role != Role::Leader && status.committed <= Some(startup_index) {
                return;
            }
        }
        let appended = self.log.appended_bytes();
        let has_grown = growth.is_snapshot_due(appended, self.snapshot_log_bytes_min, Instant::now());
        if !begin_snapshot(&self.snapshots, &self.disk_monitor, has_grown).await {
            return;
        }
        // Reset the counters even if the snapshot fails, to avoid constant retries on a full disk.
        growth.baseline_bytes = appended;
        growth.last_snapshot_at = Instant::now();
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::debug!(%error, "failed to trigger a snapshot");
        }
    }

    async fn growth_baseline(&self) -> LogGrowth {
        let snapshots = self.snapshots.clone();
        let size = blocking(move || snapshots.newest_size()).await.unwrap_or(0);
        LogGrowth {
            baseline_bytes: self.log.appended_bytes(),
            last_snapshot_at: Instant::now(),
            half_snapshot_bytes: size / 2,
        }
    }

    /// Advances a pending erasure by one of two steps:
    ///
    /// 1. Close the log file that contains the entries to erase.
    /// 2. Once the log is purged past the end of that file, delete the obsolete and the quarantined snapshots, and
    ///    wait for the file to be removed.
    ///
    /// The file is not closed until there is space for another snapshot. Destroyed data is never served, so erasure can
    /// wait.
    async fn advance_erasure(&self) {
        if !self.erasure.is_pending() {
            return;
        }
        let snapshots = self.snapshots.clone();
        let disk_monitor = self.disk_monitor.clone();
        let missing_bytes = blocking(move || {
            snapshots.shrink_obsolete(true)?;
            disk_monitor.refresh()?;
            Ok(disk_monitor.missing_bytes(snapshots.newest_size()?))
        });
        // If the check fails, assume that there is not enough space.
        let missing_bytes = missing_bytes.await.unwrap_or(Some(0));
        self.erasure.set_missing_bytes(missing_bytes);
        let result = if self.erasure.needs_file_closed() {
            if missing_bytes.is_some() {
                return;
            }
            self.log.close_file().await.map(|file| self.erasure.record_closed(file))
        } else {
            let purged = self.log.purged().map(|position| position.index);
            let Some(upto) = purged.and_then(|purged| self.erasure.erasable_index(purged)) else { return };
            let snapshots = self.snapshots.clone();
            match blocking(move || snapshots.remove_unused()).await {
                Ok(()) => self.log.wait_for_file_removal().await.map(|()| self.erasure.record_erased(upto)),
                Err(error) => Err(error),
            }
        };
        if let Err(error) = result {
            tracing::warn!(%error, "erasure failed; the data is still on disk");
        }
    }

    /// Frees the next part of the obsolete snapshot, or all of it if disk space is low.
    async fn shrink_obsolete_snapshot(&self) {
        let snapshots = self.snapshots.clone();
        let is_urgent = self.disk_monitor.disk_space() != DiskSpace::Sufficient;
        if snapshots.has_obsolete()
            && let Err(error) = blocking(move || snapshots.shrink_obsolete(is_urgent)).await
        {
            tracing::warn!(%error, "failed to remove an obsolete snapshot");
        }
    }

    async fn purge(&self) {
        let snapshots = self.snapshots.clone();
        match blocking(move || snapshots.purgeable_index()).await {
            Ok(Some(upto)) => {
                if let Err(error) = self.raft.trigger().purge_log(upto).await {
                    tracing::debug!(%error, "failed to purge the log");
                }
            }
            Ok(None) => {}
            Err(error) => tracing::error!(%error, "failed to verify the snapshots; not purging the log"),
        }
    }
}

/// Returns whether to take a snapshot now. That requires a reason (the log has grown, or a corrupt snapshot needs a
/// replacement) and enough disk space. A request for a replacement stays pending until this returns true.
async fn begin_snapshot(snapshots: &SnapshotStore, disk_monitor: &DiskMonitor, has_grown: bool) -> bool {
    if !has_grown && !snapshots.needs_replacement() {
        return false;
    }
    let store = snapshots.clone();
    let fits = blocking(move || store.newest_size()).await.is_ok_and(|size| disk_monitor.can_fit(size));
    if fits {
        snapshots.clear_needs_replacement();
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{config, snapshot_store};

    #[test]
    fn snapshot_is_due_after_growth_or_interval() {
        let last_snapshot_at = Instant::now();
        let growth = LogGrowth { baseline_bytes: 100, last_snapshot_at, half_snapshot_bytes: 50 };
        let soon = last_snapshot_at + SNAPSHOT_INTERVAL / 2;
        assert!(!growth.is_snapshot_due(149, 10, soon));
        assert!(growth.is_snapshot_due(150, 10, soon));
        assert!(!growth.is_snapshot_due(150, 51, soon), "the minimum growth applies even after a small snapshot");
        let later = last_snapshot_at + SNAPSHOT_INTERVAL;
        assert!(growth.is_snapshot_due(110, 10, later));
        assert!(!growth.is_snapshot_due(109, 10, later), "elapsed time alone must not trigger a snapshot");
        let large =
            LogGrowth { baseline_bytes: 0, last_snapshot_at, half_snapshot_bytes: 120 * SNAPSHOT_TRANSFER_RATE };
        assert!(!large.is_snapshot_due(10, 10, later));
        assert!(
            large.is_snapshot_due(10, 10, last_snapshot_at + 4 * SNAPSHOT_INTERVAL),
            "after a large snapshot, the interval equals its transfer time"
        );
    }

    #[tokio::test]
    async fn replacement_waits_for_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        std::fs::create_dir_all(config.log_dir()).unwrap();
        let snapshots = snapshot_store(&config);
        std::fs::write(config.snapshot_dir().join(format!("{:020}-{:020}.snapshot", 6, 1)), "corrupt").unwrap();
        assert!(snapshots.newest().unwrap().is_none());
        let [full, empty] = [u64::MAX, 0].map(|low| {
            config.disk_thresholds.low = low;
            DiskMonitor::open(&config).unwrap()
        });
        assert!(!begin_snapshot(&snapshots, &full, false).await);
        assert!(begin_snapshot(&snapshots, &empty, false).await);
        assert!(!begin_snapshot(&snapshots, &empty, false).await, "one replacement is enough");
    }
}
