//! The Prometheus metrics of keys and data subjects.

use std::collections::BTreeMap;

use kernel::common::metrics::set_gauge;
use kms::{RotationCause, UsageLevel};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use state::State;

/// The metrics. Their help texts are in [`KmsMetrics::register`].
#[derive(Debug, Default)]
pub(crate) struct KmsMetrics {
    rotations: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) rotations_due: Gauge,
    near_usage_limit: Family<[(&'static str, &'static str); 1], Gauge>,
    pub(crate) subjects_active: Gauge,
    pub(crate) subjects_erased: Gauge,
    pub(crate) usage: UsageCounters,
}

impl KmsMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Automatic key rotations performed by this node, by cause";
        registry.register("rotations", help, self.rotations.clone());
        registry.register("rotations_due", "Keys that are overdue for rotation", self.rotations_due.clone());
        let help =
            "Keys whose primary version is near its usage limit: warning from 80%, critical from 95%, or exhausted";
        registry.register("keys_near_usage_limit", help, self.near_usage_limit.clone());
        registry.register("subjects_active", "Data subjects that have a key", self.subjects_active.clone());
        let help = "Erased data subjects whose tombstones have not been purged";
        registry.register("subjects_erased", help, self.subjects_erased.clone());
        registry.register("usage_blocks", "Usage quota blocks granted to this node", self.usage.leased.clone());
        let help = "Key uses refused because of a usage limit or because no quota block was available";
        registry.register("usage_refused", help, self.usage.refused.clone());
    }

    /// Counts an automatic rotation.
    pub(crate) fn record_rotation(&self, cause: RotationCause) {
        self.rotations.get_or_create(&[("cause", cause.as_str())]).inc();
    }

    /// Sets the gauges from the state.
    pub(crate) fn sample(&self, state: &State) {
        set_gauge(&self.rotations_due, state.overdue_key_count(state.now()) as u64);
        self.near_usage_limit(&state.usage_levels());
        let subject_counts = || state.namespaces().map(|(name, _)| state.subject_counts(name));
        set_gauge(&self.subjects_active, subject_counts().map(|(active, _)| active).sum());
        set_gauge(&self.subjects_erased, subject_counts().map(|(_, erased)| erased).sum());
    }

    fn near_usage_limit(&self, counts: &BTreeMap<UsageLevel, u64>) {
        for level in [UsageLevel::Warning, UsageLevel::Critical, UsageLevel::Exhausted] {
            let gauge = self.near_usage_limit.get_or_create(&[("level", level.as_str())]);
            set_gauge(&gauge, counts.get(&level).copied().unwrap_or_default());
        }
    }
}

/// Counters for the usage quota cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageCounters {
    /// Quota blocks (shares of a key version's usage limit) granted to this node.
    pub(crate) leased: Counter,
    /// Key uses that were refused because the usage limit was reached or this node could not get more quota.
    pub(crate) refused: Counter,
}

#[cfg(test)]
mod tests {
    use kernel::common::metrics::Metrics;

    use super::*;

    #[test]
    fn usage_limit_gauges_are_set_and_reset() {
        let metrics = KmsMetrics::default();
        metrics.near_usage_limit(&[(UsageLevel::Exhausted, 3)].into());
        metrics.near_usage_limit(&[(UsageLevel::Warning, 2), (UsageLevel::Critical, 1)].into());
        let text = Metrics::new(|registry| metrics.register(registry)).render().expect("renders");
        for (level, count) in [("warning", 2), ("critical", 1), ("exhausted", 0)] {
            let line = format!("chancery_keys_near_usage_limit{{level=\"{level}\"}} {count}\n");
            assert!(text.contains(&line), "{line} is missing from\n{text}");
        }
    }
}
