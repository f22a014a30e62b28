//! The Prometheus metrics of policies, the mesh and security events.

use kernel::common::metrics::set_gauge;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use state::State;

/// The metrics. Their help texts are in [`AccessMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct AccessMetrics {
    pub(crate) namespace_policy_bytes: Gauge,
    pub(crate) mesh_streams: Gauge,
    mesh_decisions: Family<[(&'static str, &'static str); 1], Counter>,
    poll_successes: Family<[(&'static str, String); 1], Gauge>,
    poll_failures: Family<[(&'static str, String); 1], Counter>,
    poll_refused: Family<[(&'static str, String); 1], Counter>,
}

impl AccessMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Total size of the policies of all namespaces";
        registry.register("namespace_policy_bytes", help, self.namespace_policy_bytes.clone());
        registry.register("mesh_streams", "Agents' open streams of policy updates", self.mesh_streams.clone());
        let help = "Decisions about traffic between services that agents reported to this node, by outcome";
        registry.register("mesh_decisions", help, self.mesh_decisions.clone());
        let help = "Unix time of this node's last successful poll for security events";
        registry.register("signal_poll_last_success_timestamp_seconds", help, self.poll_successes.clone());
        registry.register("signal_poll_failures", "Failed polls for security events", self.poll_failures.clone());
        let help = "Polled security events that were refused";
        registry.register("signal_poll_refused_events", help, self.poll_refused.clone());
    }

    /// Sets the gauges from the state.
    pub(crate) fn sample(&self, state: &State) {
        set_gauge(&self.namespace_policy_bytes, state.namespace_policy_usage().1 as u64);
    }

    /// Counts decisions that an agent reported.
    pub(crate) fn record_mesh_decisions(&self, outcome: &'static str, count: u64) {
        // An agent chooses the count, and could otherwise make the counter wrap.
        self.mesh_decisions.get_or_create(&[("outcome", outcome)]).inc_by(count.min(u32::MAX.into()));
    }

    /// Returns the metrics of one identity provider's polls.
    pub(crate) fn signal_poll(&self, provider: &str) -> PollMetrics {
        let labels = [("identity_provider", provider.to_owned())];
        let last_success = self.poll_successes.get_or_create(&labels).clone();
        let failures = self.poll_failures.get_or_create(&labels).clone();
        let refused = self.poll_refused.get_or_create(&labels).clone();
        PollMetrics { last_success, failures, refused }
    }
}

/// The metrics of polling one identity provider for security events.
#[derive(Debug)]
pub(crate) struct PollMetrics {
    pub(crate) last_success: Gauge,
    pub(crate) failures: Counter,
    pub(crate) refused: Counter,
}
