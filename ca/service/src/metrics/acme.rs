//! The Prometheus metrics of ACME. The ordinary request metrics count its successful requests.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

type Labels<const N: usize> = [(&'static str, &'static str); N];

/// Counts validation attempts and problem documents.
#[derive(Debug, Default)]
pub(crate) struct AcmeMetrics {
    validations: Family<Labels<2>, Counter>,
    problems: Family<Labels<1>, Counter>,
}

impl AcmeMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Attempts to validate an ACME challenge, by challenge type and outcome";
        registry.register("acme_validations", help, self.validations.clone());
        registry.register("acme_problems", "Failed ACME requests by problem type", self.problems.clone());
    }

    /// Counts an attempt whose outcome is `valid`, `invalid` or `retried`.
    pub(crate) fn count_validation(&self, challenge: &'static str, outcome: &'static str) {
        self.validations.get_or_create(&[("challenge", challenge), ("outcome", outcome)]).inc();
    }

    /// Counts a problem document that was sent to a client.
    pub(crate) fn count_problem(&self, problem_type: &'static str) {
        self.problems.get_or_create(&[("type", problem_type)]).inc();
    }
}
