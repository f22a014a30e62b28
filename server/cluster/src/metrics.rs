//! The Prometheus metrics of scheduled backups.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// The metrics. Their help texts are in [`BackupMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    pub(crate) backups: Counter,
    pub(crate) backups_failed: Counter,
}

impl BackupMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("backups", "Backups written to this node's backup directory", self.backups.clone());
        let help = "Backups that could not be written to this node's backup directory";
        registry.register("backup_failures", help, self.backups_failed.clone());
    }
}
