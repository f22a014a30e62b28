//! The Prometheus metrics of scheduled backups and the backup log.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics. Their help texts are in [`BackupMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    pub(crate) backups: Counter,
    pub(crate) backups_failed: Counter,
    pub(crate) failing: Gauge,
    pub(crate) segments: Counter,
    pub(crate) segment_bytes: Counter,
    pub(crate) destination_failing: Gauge,
    pub(crate) protection_stalled: Gauge,
}

impl BackupMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("backups", "Backups that this node wrote to the destination", self.backups.clone());
        let help = "Backups that this node could not write to the destination";
        registry.register("backup_failures", help, self.backups_failed.clone());
        let help = "1 if the latest scheduled backup failed, or old ones could not be deleted after it";
        registry.register("backup_failing", help, self.failing.clone());
        registry.register("backup_segments", "Segments that this node added to the backup log", self.segments.clone());
        registry.register("backup_segment_bytes", "Size of those segments", self.segment_bytes.clone());
        let help = "1 while this node cannot use the backup destination";
        registry.register("backup_destination_failing", help, self.destination_failing.clone());
        let help = "1 while this node is the leader, and changes reach neither the destination nor another site";
        registry.register("protection_stalled", help, self.protection_stalled.clone());
    }
}
