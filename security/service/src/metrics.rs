//! The Prometheus metrics of detection and compliance. The sampled gauges disappear while they have no data.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The detector's counters and the security gauges.
#[derive(Debug, Default)]
pub(crate) struct SecurityMetrics {
    /// Events that this node has evaluated.
    pub(crate) events: Counter,
    /// Findings that this node's alerts have created.
    pub(crate) findings: Counter,
    /// Alerts that did not fit in the queue.
    pub(crate) dropped_alerts: Counter,
    /// Unix time of the last compliance assessment that this node recorded as the leader.
    pub(crate) last_assessment: Gauge,
    responses: Family<[(&'static str, &'static str); 1], Counter>,
    gauges: Arc<Gauges>,
}

/// The value of one gauge.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The name, without `chancery_`.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) labels: Vec<(&'static str, &'static str)>,
    pub(crate) value: f64,
}

/// The samples, ordered by name.
#[derive(Debug, Default)]
struct Gauges(Mutex<Vec<Sample>>);

impl SecurityMetrics {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("detector_events", "Events that this node has evaluated", self.events.clone());
        registry.register("detector_findings", "Findings that this node has created", self.findings.clone());
        let help = "Alerts that were dropped because too many were waiting";
        registry.register("detector_dropped_alerts", help, self.dropped_alerts.clone());
        let help = "Unix time of the last compliance assessment that this node recorded as the leader";
        registry.register("compliance_last_assessment_timestamp_seconds", help, self.last_assessment.clone());
        let help = "Automated responses that reached a state while this node was the leader, by state";
        registry.register("responses", help, self.responses.clone());
        registry.register_collector(Box::new(Arc::clone(&self.gauges)));
    }

    /// Counts a response that reached `state`.
    pub(crate) fn record_response(&self, state: &'static str) {
        self.responses.get_or_create(&[("state", state)]).inc();
    }

    /// Replaces all gauges.
    pub(crate) fn set_gauges(&self, mut samples: Vec<Sample>) {
        samples.sort_by_key(|sample| sample.name);
        *self.gauges.0.lock() = samples;
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let samples = self.0.lock();
        for family in samples.chunk_by(|sample, next| sample.name == next.name) {
            let Some(first) = family.first() else { continue };
            let mut metric = encoder.encode_descriptor(first.name, first.help, None, MetricType::Gauge)?;
            for sample in family {
                if sample.labels.is_empty() {
                    metric.encode_gauge(&sample.value)?;
                } else {
                    metric.encode_family(&sample.labels)?.encode_gauge(&sample.value)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kernel::common::metrics::Metrics;

    use super::*;

    #[test]
    fn gauges_are_grouped_and_can_be_removed() {
        let security = SecurityMetrics::default();
        let metrics = Metrics::new(|registry| security.register(registry));
        let sample = |name, labels| Sample { name, help: "Help", labels, value: 0.5 };
        let samples = vec![sample("xa", vec![("k", "1")]), sample("xb", vec![]), sample("xa", vec![("k", "2")])];
        security.set_gauges(samples);
        let text = metrics.render().expect("renders");
        let expected = "# TYPE chancery_xa gauge\nchancery_xa{k=\"1\"} 0.5\nchancery_xa{k=\"2\"} 0.5\n";
        assert!(text.contains(expected) && text.contains("\nchancery_xb 0.5\n"), "{text}");
        security.set_gauges(Vec::new());
        assert!(!metrics.render().expect("renders").contains("chancery_x"));
    }
}
