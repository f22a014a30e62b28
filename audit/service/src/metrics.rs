//! The Prometheus metrics of audit retention, the archive and the sinks.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics. Their help texts are in [`AuditMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct AuditMetrics {
    pub(crate) audit_used_bytes: Gauge,
    pub(crate) audit_budget_bytes: Gauge,
    pub(crate) audit_missing_records: Gauge,
    pub(crate) audit_warning: Gauge,
    pub(crate) audit_archive_lag: Gauge,
    pub(crate) audit_archive_failures: Counter,
    sink_lag: Family<[(&'static str, String); 1], Gauge>,
    sink_failures: Family<[(&'static str, String); 1], Counter>,
    sink_skipped: Family<[(&'static str, String); 1], Counter>,
}

impl AuditMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("audit_used_bytes", "Disk space that the audit logs take", self.audit_used_bytes.clone());
        let help = "Disk space that the audit logs may take";
        registry.register("audit_budget_bytes", help, self.audit_budget_bytes.clone());
        let help = "Committed audit records that this node lacks";
        registry.register("audit_missing_records", help, self.audit_missing_records.clone());
        let help = "1 while `chancery audit status` shows a warning for this node";
        registry.register("audit_warning", help, self.audit_warning.clone());
        let help = "Committed audit records that are not archived yet";
        registry.register("audit_archive_lag_records", help, self.audit_archive_lag.clone());
        let help = "Failed attempts to archive audit records";
        registry.register("audit_archive_failures", help, self.audit_archive_failures.clone());
        registry.register("audit_sink_lag_records", "Committed audit records not yet delivered", self.sink_lag.clone());
        let help = "Failed attempts to deliver audit records";
        registry.register("audit_sink_failures", help, self.sink_failures.clone());
        let help = "Audit records that were pruned, lost or rejected before delivery";
        registry.register("audit_sink_skipped_records", help, self.sink_skipped.clone());
    }

    /// Returns the metrics of one sink.
    pub(crate) fn audit_sink(&self, name: &str) -> SinkMetrics {
        let labels = [("sink", name.to_owned())];
        let lag = self.sink_lag.get_or_create(&labels).clone();
        let failures = self.sink_failures.get_or_create(&labels).clone();
        let skipped = self.sink_skipped.get_or_create(&labels).clone();
        SinkMetrics { lag, failures, skipped }
    }
}

/// The metrics of one audit sink.
#[derive(Debug)]
pub(crate) struct SinkMetrics {
    pub(crate) lag: Gauge,
    pub(crate) failures: Counter,
    pub(crate) skipped: Counter,
}
