//! The node's Prometheus metrics. Label values come from fixed sets, such as actions and outcomes, and never from
//! callers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use kms::{RotationCause, UsageLevel};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use types::Action;

use super::acme_metrics::AcmeMetrics;
use super::health_metrics::HealthMetrics;
use super::pki_metrics::PkiMetrics;
use super::security_metrics::SecurityMetrics;

/// The node's counters and gauges.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter<u64, AtomicU64>>,
    request_seconds: Family<ActionLabels, Histogram>,
    rate_limited: Family<LimitLabels, Counter<u64, AtomicU64>>,
    authn_failures: Family<AuthnLabels, Counter<u64, AtomicU64>>,
    mesh_decisions: Family<OutcomeLabels, Counter<u64, AtomicU64>>,
    responses: Family<ResponseLabels, Counter<u64, AtomicU64>>,
    /// Number of open `WatchMesh` streams.
    pub mesh_streams: Gauge<i64, AtomicI64>,
    /// 1 while sealed.
    pub sealed: Gauge<i64, AtomicI64>,
    /// 1 while this node is the leader.
    pub leader: Gauge<i64, AtomicI64>,
    /// Last applied log index.
    pub applied: Gauge<i64, AtomicI64>,
    /// 1 while the node may serve and sign.
    pub lease: Gauge<i64, AtomicI64>,
    /// Number of records in the node's own audit log.
    pub audit_records: Gauge<i64, AtomicI64>,
    /// Committed audit records that are not archived yet. Always 0 if no archive is configured.
    pub audit_archive_lag: Gauge<i64, AtomicI64>,
    /// Number of failed attempts to archive audit records.
    pub audit_archive_failures: Counter<u64, AtomicU64>,
    /// Disk space that the audit logs take, and that they may take.
    pub audit_used_bytes: Gauge<i64, AtomicI64>,
    pub audit_budget_bytes: Gauge<i64, AtomicI64>,
    /// Committed audit records that this node should have but does not.
    pub audit_missing_records: Gauge<i64, AtomicI64>,
    /// 1 while `chancery audit status` shows a warning for this node.
    pub audit_warning: Gauge<i64, AtomicI64>,
    /// Seconds by which the node's clock is ahead of the cluster's median clock.
    clock_skew: Gauge<f64, AtomicU64>,
    /// Nodes, including this one, whose latest state hash equals ours at the same index.
    pub state_hash_matching: Gauge<i64, AtomicI64>,
    /// Nodes whose latest state hash differs from ours at the same index.
    pub state_hash_mismatched: Gauge<i64, AtomicI64>,
    /// Data subjects that have a key.
    pub subjects_active: Gauge<i64, AtomicI64>,
    /// Tombstones of erased data subjects.
    pub subjects_erased: Gauge<i64, AtomicI64>,
    /// When the active API root expires, in Unix seconds.
    pub api_root_expiry: Gauge<i64, AtomicI64>,
    /// Number of scheduled backups that succeeded. `backups_failed` counts the others.
    pub backups: Counter<u64, AtomicU64>,
    pub backups_failed: Counter<u64, AtomicU64>,
    /// 1 while the revocation journal cannot be written, otherwise 0. `journal_failures` counts the failed writes.
    pub journal_behind: Gauge<i64, AtomicI64>,
    pub journal_failures: Counter<u64, AtomicU64>,
    /// Number of keys that are overdue for rotation.
    pub rotations_due: Gauge<i64, AtomicI64>,
    /// Admins whose credentials expire within 30 days.
    pub admin_credentials_expiring: Gauge<i64, AtomicI64>,
    /// Total size of the policies of all namespaces.
    pub namespace_policy_bytes: Gauge<i64, AtomicI64>,
    /// Unix time at which the last admin credential expires.
    pub last_admin_expiry: Gauge<i64, AtomicI64>,
    /// Number of keys whose primary version is near its usage limit.
    near_usage_limit: Family<LevelLabels, Gauge<i64, AtomicI64>>,
    rotations: Family<CauseLabels, Counter<u64, AtomicU64>>,
    pub(crate) usage: UsageCounters,
    pub(crate) security: SecurityMetrics,
    pub(crate) acme: AcmeMetrics,
    pub(crate) pki: PkiMetrics,
    pub(crate) health: HealthMetrics,
    sinks: SinkFamilies,
    polls: PollFamilies,
}

/// The metrics of polling one issuer for security events.
#[derive(Debug)]
pub(crate) struct PollMetrics {
    pub(crate) last_success: Gauge<i64, AtomicI64>,
    pub(crate) failures: Counter<u64, AtomicU64>,
    pub(crate) refused: Counter<u64, AtomicU64>,
}

#[derive(Debug, Default)]
struct PollFamilies {
    last_success: Family<PollLabels, Gauge<i64, AtomicI64>>,
    failures: Family<PollLabels, Counter<u64, AtomicU64>>,
    refused: Family<PollLabels, Counter<u64, AtomicU64>>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResponseLabels {
    state: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PollLabels {
    issuer: String,
}

/// The metrics of one audit sink.
#[derive(Debug)]
pub(crate) struct SinkMetrics {
    pub(crate) lag: Gauge<i64, AtomicI64>,
    pub(crate) failures: Counter<u64, AtomicU64>,
    pub(crate) skipped: Counter<u64, AtomicU64>,
}

#[derive(Debug, Default)]
struct SinkFamilies {
    lag: Family<SinkLabels, Gauge<i64, AtomicI64>>,
    failures: Family<SinkLabels, Counter<u64, AtomicU64>>,
    skipped: Family<SinkLabels, Counter<u64, AtomicU64>>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct SinkLabels {
    sink: String,
}

/// Counters for the usage quota cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageCounters {
    leased: Counter<u64, AtomicU64>,
    refused: Counter<u64, AtomicU64>,
}

impl UsageCounters {
    /// Counts a quota block (a share of a key version's usage limit) granted to this node.
    pub(crate) fn leased(&self) {
        self.leased.inc();
    }

    /// Counts a key use that was refused because the usage limit was reached or this node could not get more usage
    /// quota.
    pub(crate) fn refused(&self) {
        self.refused.inc();
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct LevelLabels {
    level: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct LimitLabels {
    limit: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AuthnLabels {
    credential: &'static str,
    cause: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CauseLabels {
    cause: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    action: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ActionLabels {
    action: &'static str,
}

/// Creates a histogram with doubling buckets from 100 µs to 13 s. This covers both data-plane calls and writes that
/// wait for an election.
fn latency_histogram() -> Histogram {
    Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(0.000_1, 2.0, 18))
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("chancery");
        let requests = Family::default();
        registry.register("requests", "Completed requests by action and outcome", requests.clone());
        let seconds = Family::<ActionLabels, Histogram>::new_with_constructor(latency_histogram);
        registry.register_with_unit("request_duration", "Request latency by action", Unit::Seconds, seconds.clone());
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let backups = counter("backups", "Backups written to this node's backup directory");
        let backups_failed =
            counter("backup_failures", "Backups that could not be written to this node's backup directory");
        let journal_failures = counter("journal_failures", "Failed writes to the revocation journal");
        let audit_archive_failures = counter("audit_archive_failures", "Failed attempts to archive audit records");
        let usage = UsageCounters {
            leased: counter("usage_blocks", "Usage quota blocks granted to this node"),
            refused: counter(
                "usage_refused",
                "Key uses refused because of a usage limit or because no quota block was available",
            ),
        };
        let rate_limited = Family::default();
        registry.register("rate_limited", "Calls rejected by a rate limit, by limit", rate_limited.clone());
        let authn_failures = Family::default();
        registry.register("authentication_failures", "Rejected credentials by kind and cause", authn_failures.clone());
        let mesh_decisions = Family::default();
        let help = "Decisions about traffic between services that agents reported to this node, by outcome";
        registry.register("mesh_decisions", help, mesh_decisions.clone());
        let responses = Family::default();
        let help = "Automated responses that reached a state while this node was the leader, by state";
        registry.register("responses", help, responses.clone());
        let rotations = Family::default();
        registry.register("rotations", "Automatic key rotations performed by this node, by cause", rotations.clone());
        let near_usage_limit = Family::default();
        let help =
            "Keys whose primary version is near its usage limit: warning from 80%, critical from 95%, or exhausted";
        registry.register("keys_near_usage_limit", help, near_usage_limit.clone());
        let sinks = SinkFamilies::default();
        registry.register("audit_sink_lag_records", "Committed audit records not yet delivered", sinks.lag.clone());
        registry.register("audit_sink_failures", "Failed attempts to deliver audit records", sinks.failures.clone());
        let help = "Audit records that were pruned, lost or rejected before delivery";
        registry.register("audit_sink_skipped_records", help, sinks.skipped.clone());
        let polls = PollFamilies::default();
        let help = "Unix time of this node's last successful poll for security events";
        registry.register("signal_poll_last_success_timestamp_seconds", help, polls.last_success.clone());
        registry.register("signal_poll_failures", "Failed polls for security events", polls.failures.clone());
        registry.register(
            "signal_poll_refused_events",
            "Polled security events that were refused",
            polls.refused.clone(),
        );
        let security = SecurityMetrics::register(&mut registry);
        let acme = AcmeMetrics::register(&mut registry);
        let pki = PkiMetrics::register(&mut registry);
        let health = HealthMetrics::register(&mut registry);
        let clock_skew = Gauge::default();
        let help = "Offset of this node's clock from the cluster's median clock; negative if behind";
        registry.register_with_unit("clock_skew", help, Unit::Seconds, clock_skew.clone());
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        Self {
            authn_failures,
            mesh_decisions,
            responses,
            mesh_streams: gauge("mesh_streams", "Agents' open streams of policy updates"),
            sealed: gauge("sealed", "1 while the node is sealed"),
            leader: gauge("raft_leader", "1 while this node is the leader"),
            applied: gauge("raft_applied_index", "Last applied log index"),
            lease: gauge("node_lease", "1 while the node may serve and sign"),
            audit_records: gauge("audit_records", "Records in this node's audit log"),
            audit_used_bytes: gauge("audit_used_bytes", "Disk space that the audit logs take"),
            audit_budget_bytes: gauge("audit_budget_bytes", "Disk space that the audit logs may take"),
            audit_missing_records: gauge("audit_missing_records", "Committed audit records that this node lacks"),
            audit_warning: gauge("audit_warning", "1 while `chancery audit status` shows a warning for this node"),
            subjects_active: gauge("subjects_active", "Data subjects that have a key"),
            subjects_erased: gauge("subjects_erased", "Erased data subjects whose tombstones have not been purged"),
            journal_behind: gauge(
                "journal_behind",
                "1 while the revocation journal cannot be written and revocations are waiting for it",
            ),
            state_hash_matching: gauge("state_hash_matching_nodes", "Nodes whose state hash equals this node's"),
            state_hash_mismatched: gauge(
                "state_hash_mismatched_nodes",
                "Nodes whose state hash differs from this node's",
            ),
            api_root_expiry: gauge("api_root_expiry_timestamp_seconds", "When the active API root expires"),
            clock_skew,
            audit_archive_lag: gauge("audit_archive_lag_records", "Committed audit records that are not archived yet"),
            audit_archive_failures,
            rotations_due: gauge("rotations_due", "Keys that are overdue for rotation"),
            admin_credentials_expiring: gauge(
                "admin_credentials_expiring",
                "Admins whose credentials expire within 30 days",
            ),
            namespace_policy_bytes: gauge("namespace_policy_bytes", "Total size of the policies of all namespaces"),
            last_admin_expiry: gauge(
                "last_admin_expiry_timestamp_seconds",
                "Unix time at which the last admin credential expires; 0 if no admin is left",
            ),
            backups,
            backups_failed,
            journal_failures,
            near_usage_limit,
            rotations,
            usage,
            security,
            acme,
            pki,
            health,
            sinks,
            polls,
            registry,
            requests,
            request_seconds: seconds,
            rate_limited,
        }
    }
}

impl Metrics {
    /// Records the outcome and latency of one request.
    pub(crate) fn record_request(&self, action: Action, outcome: &'static str, elapsed: Duration) {
        self.requests.get_or_create(&RequestLabels { action: action.as_str(), outcome }).inc();
        self.request_seconds.get_or_create(&ActionLabels { action: action.as_str() }).observe(elapsed.as_secs_f64());
    }

    /// Counts one call that a rate limit rejected.
    pub(crate) fn record_rate_limited(&self, limit: &'static str) {
        self.rate_limited.get_or_create(&LimitLabels { limit }).inc();
    }

    /// Counts one call whose credential was rejected.
    pub(crate) fn record_authn_failure(&self, credential: &'static str, cause: &'static str) {
        self.authn_failures.get_or_create(&AuthnLabels { credential, cause }).inc();
    }

    /// Counts decisions that an agent reported.
    pub(crate) fn record_mesh_decisions(&self, outcome: &'static str, count: u64) {
        self.mesh_decisions.get_or_create(&OutcomeLabels { outcome }).inc_by(count);
    }

    /// Counts an automated response that has reached `state`.
    pub(crate) fn record_response(&self, state: &'static str) {
        self.responses.get_or_create(&ResponseLabels { state }).inc();
    }

    /// Returns the metrics of an audit sink, and starts exporting them.
    pub(crate) fn audit_sink(&self, name: &str) -> SinkMetrics {
        let labels = SinkLabels { sink: name.to_owned() };
        let lag = self.sinks.lag.get_or_create(&labels).clone();
        let failures = self.sinks.failures.get_or_create(&labels).clone();
        let skipped = self.sinks.skipped.get_or_create(&labels).clone();
        SinkMetrics { lag, failures, skipped }
    }

    /// Returns the metrics of polling an issuer, and starts exporting them.
    pub(crate) fn signal_poll(&self, issuer: &str) -> PollMetrics {
        let labels = PollLabels { issuer: issuer.to_owned() };
        let last_success = self.polls.last_success.get_or_create(&labels).clone();
        let failures = self.polls.failures.get_or_create(&labels).clone();
        let refused = self.polls.refused.get_or_create(&labels).clone();
        PollMetrics { last_success, failures, refused }
    }

    /// Counts one automatic rotation.
    pub(crate) fn record_rotation(&self, cause: RotationCause) {
        self.rotations.get_or_create(&CauseLabels { cause: cause.as_str() }).inc();
    }

    /// Sets the clock skew gauge, which is exported in seconds.
    pub(crate) fn set_clock_skew(&self, skew_ms: i64) {
        self.clock_skew.set(skew_ms as f64 / 1_000.0);
    }

    /// Sets the number of keys near their usage limit. Every level is exported, even at zero, so that alerts always
    /// find the series.
    pub(crate) fn near_usage_limit(&self, counts: &BTreeMap<UsageLevel, u64>) {
        for level in [UsageLevel::Warning, UsageLevel::Critical, UsageLevel::Exhausted] {
            let count = counts.get(&level).copied().unwrap_or_default();
            let gauge = self.near_usage_limit.get_or_create(&LevelLabels { level: level.as_str() });
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Renders all metrics in the OpenMetrics text format.
    ///
    /// # Errors
    /// Does not fail in practice, because writing to a string cannot fail.
    pub(crate) fn render(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_action_and_outcome() {
        let metrics = Metrics::default();
        metrics.record_request(Action::Encrypt, "allow", Duration::from_micros(300));
        metrics.record_request(Action::Encrypt, "deny", Duration::from_micros(200));
        metrics.sealed.set(1);
        metrics.set_clock_skew(-1_500);
        let text = metrics.render().expect("renders");
        for line in [
            "chancery_requests_total{action=\"CryptoService.Encrypt\",outcome=\"allow\"} 1",
            "chancery_requests_total{action=\"CryptoService.Encrypt\",outcome=\"deny\"} 1",
            "chancery_request_duration_seconds_count{action=\"CryptoService.Encrypt\"} 2",
            "chancery_sealed 1",
            "chancery_clock_skew_seconds -1.5",
        ] {
            assert!(text.contains(line), "{line} is missing from\n{text}");
        }
    }

    #[test]
    fn usage_limit_gauges_are_set_and_reset() {
        let metrics = Metrics::default();
        metrics.near_usage_limit(&[(UsageLevel::Exhausted, 3)].into());
        metrics.near_usage_limit(&[(UsageLevel::Warning, 2), (UsageLevel::Critical, 1)].into());
        let text = metrics.render().expect("renders");
        for (level, count) in [("warning", 2), ("critical", 1), ("exhausted", 0)] {
            let line = format!("chancery_keys_near_usage_limit{{level=\"{level}\"}} {count}\n");
            assert!(text.contains(&line), "{line} is missing from\n{text}");
        }
    }
}
