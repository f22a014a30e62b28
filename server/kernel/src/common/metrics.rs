//! The node's Prometheus metrics. Label values come from fixed sets, such as actions and outcomes, and never from
//! callers.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry, Unit};
use types::Action;

use super::health_metrics::HealthMetrics;

/// The node's counters and gauges.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    request_seconds: Family<ActionLabels, Histogram>,
    rate_limited: Family<[(&'static str, &'static str); 1], Counter>,
    budget_refused: Family<[(&'static str, &'static str); 1], Counter>,
    authn_failures: Family<[(&'static str, &'static str); 2], Counter>,
    /// 1 while sealed.
    pub sealed: Gauge,
    /// 1 while this node is the leader.
    pub leader: Gauge,
    /// Last applied log index.
    pub applied: Gauge,
    /// 1 while the node may serve and sign.
    pub lease: Gauge,
    /// Number of records in the node's own audit log.
    pub audit_records: Gauge,
    /// 1 while the setting `deferred_audit_sync` is on.
    pub audit_sync_deferred: Gauge,
    /// Seconds by which the node's clock is ahead of the cluster's wall time.
    clock_skew: Gauge<f64, AtomicU64>,
    /// Nodes, including this one, whose latest state hash equals ours at the same index.
    pub state_hash_matching: Gauge,
    /// Nodes whose latest state hash differs from ours at the same index.
    pub state_hash_mismatched: Gauge,
    /// The gauges that most alerts use.
    pub health: HealthMetrics,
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

impl Metrics {
    /// Creates the kernel's metrics, and lets `register_features` add others to the registry.
    pub fn new(register_features: impl FnOnce(&mut Registry)) -> Self {
        let mut registry = Registry::with_prefix("chancery");
        register_features(&mut registry);
        let request_seconds = Family::<ActionLabels, Histogram>::new_with_constructor(latency_histogram);
        registry.register_with_unit(
            "request_duration",
            "Request latency by action",
            Unit::Seconds,
            request_seconds.clone(),
        );
        let clock_skew = Gauge::default();
        let help = "Offset of this node's clock from the cluster's wall time; negative if behind";
        registry.register_with_unit("clock_skew", help, Unit::Seconds, clock_skew.clone());
        Self {
            request_seconds,
            clock_skew,
            requests: add(&mut registry, "requests", "Completed requests by action and outcome"),
            rate_limited: add(&mut registry, "rate_limited", "Calls rejected by a rate limit, by limit"),
            budget_refused: add(&mut registry, "budget_refused", "Calls refused by a plaintext budget, by its source"),
            authn_failures: add(&mut registry, "authentication_failures", "Rejected credentials by kind and cause"),
            sealed: add(&mut registry, "sealed", "1 while the node is sealed"),
            leader: add(&mut registry, "raft_leader", "1 while this node is the leader"),
            applied: add(&mut registry, "raft_applied_index", "Last applied log index"),
            lease: add(&mut registry, "node_lease", "1 while the node may serve and sign"),
            audit_records: add(&mut registry, "audit_records", "Records in this node's audit log"),
            audit_sync_deferred: add(&mut registry, "audit_sync_deferred", "1 while audit syncs are deferred"),
            state_hash_matching: add(
                &mut registry,
                "state_hash_matching_nodes",
                "Nodes whose state hash equals this node's",
            ),
            state_hash_mismatched: add(
                &mut registry,
                "state_hash_mismatched_nodes",
                "Nodes whose state hash differs from this node's",
            ),
            health: HealthMetrics::register(&mut registry),
            registry,
        }
    }

    /// Records the outcome and latency of one request.
    pub fn record_request(&self, action: Action, outcome: &'static str, elapsed: Duration) {
        self.requests.get_or_create(&RequestLabels { action: action.as_str(), outcome }).inc();
        self.request_seconds.get_or_create(&ActionLabels { action: action.as_str() }).observe(elapsed.as_secs_f64());
    }

    /// Counts one call that a rate limit rejected.
    pub(crate) fn record_rate_limited(&self, limit: &'static str) {
        self.rate_limited.get_or_create(&[("limit", limit)]).inc();
    }

    /// Counts one call that exceeded the plaintext budget of a `key` or `grant`, or could not lease from it.
    pub(crate) fn record_budget_refused(&self, source: &'static str) {
        self.budget_refused.get_or_create(&[("source", source)]).inc();
    }

    /// Counts one call whose credential was rejected.
    pub(crate) fn record_authn_failure(&self, credential: &'static str, cause: &'static str) {
        self.authn_failures.get_or_create(&[("credential", credential), ("cause", cause)]).inc();
    }

    /// Sets the clock skew gauge, which is exported in seconds.
    pub(crate) fn set_clock_skew(&self, skew_ms: i64) {
        self.clock_skew.set(skew_ms as f64 / 1_000.0);
    }

    /// Renders all metrics in the OpenMetrics text format.
    ///
    /// # Errors
    /// Does not fail in practice, because writing to a string cannot fail.
    pub fn render(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

/// Sets a gauge to a count, or to the largest value that a gauge can hold.
pub fn set_gauge(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

/// Creates a metric and adds it to `registry`.
fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_action_and_outcome() {
        let metrics = Metrics::new(|_| ());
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
}
