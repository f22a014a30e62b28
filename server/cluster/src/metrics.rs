//! The Prometheus metrics of scheduled backups.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics. Their help texts are in [`BackupMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    pub(crate) backups: Counter,
    pub(crate) backups_failed: Counter,
    pub(crate) failing: Gauge,
}

impl BackupMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("backups", "Backups written to this node's backup directory", self.backups.clone());
        let help = "Backups that could not be written to this node's backup directory";
        registry.register("backup_failures", help, self.backups_failed.clone());
        let help = "1 if the latest scheduled backup failed, or old ones could not be deleted after it";
        registry.register("backup_failing", help, self.failing.clone());
    }
}
