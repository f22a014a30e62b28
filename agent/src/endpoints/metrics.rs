//! The agent's Prometheus metrics, served at `/metrics` over plain HTTP (docs/reference/metrics.md). They name no
//! workload, so their number does not depend on the host's processes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use daemon::ConnectionLimiter;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;
use types::Time;

use crate::common::clock;
use crate::limits::{AGENT_METRICS_CONNECTIONS_MAX, CONNECTION_IDLE_TIMEOUT};
use crate::manager::mesh::MeshHandle;
use crate::manager::view::{SvidStatus, View};

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The parts of the agent that each scrape reads.
#[derive(Debug)]
pub(crate) struct Metrics {
    view: watch::Receiver<Arc<View>>,
    is_connected: Arc<AtomicBool>,
    is_pin_replaced: Arc<AtomicBool>,
    mesh: Option<MeshHandle>,
    /// Whether the kubelet lists its pods, if one is configured.
    kubelet: Option<watch::Receiver<bool>>,
    started: Time,
}

impl Metrics {
    /// Creates the metrics. `is_connected` is true while the watch of the cluster is open.
    pub(crate) fn new(
        view: watch::Receiver<Arc<View>>,
        is_connected: Arc<AtomicBool>,
        is_pin_replaced: Arc<AtomicBool>,
        mesh: Option<MeshHandle>,
        kubelet: Option<watch::Receiver<bool>>,
    ) -> Self {
        Self { view, is_connected, is_pin_replaced, mesh, kubelet, started: clock::wall() }
    }

    /// Serves the metrics until the future is dropped, which also closes its connections.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let registry = self.into_registry();
        let capacity = AGENT_METRICS_CONNECTIONS_MAX;
        let idle = CONNECTION_IDLE_TIMEOUT.to_std();
        let limiter = ConnectionLimiter::new("metrics", capacity, capacity, idle);
        daemon::serve_status(listener, limiter, Arc::new(move |path| respond(&registry, path))).await;
    }

    fn into_registry(self) -> Registry {
        let mut registry = Registry::with_prefix("chancery_agent");
        registry.register_collector(Box::new(self));
        registry
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = Arc::clone(&self.view.borrow());
        let snapshot = view.snapshot.as_deref();
        let mut ready = 0_u64;
        let mut pending = 0_u64;
        let mut replacing = 0_u64;
        let mut failed = 0_u64;
        let mut expiries = Vec::new();
        let (certificates, svids): (Vec<_>, Vec<_>) = view.svids.iter().partition(|(key, _)| key.profile.is_some());
        let failed_certificates = certificates.iter().filter(|(_, status)| matches!(status, SvidStatus::Failed(_)));
        let failed_certificates = failed_certificates.count() as u64;
        let overdue_certificates = view.overdue_certificates as u64;
        for (_, status) in svids {
            match status {
                SvidStatus::Ready(_) => ready += 1,
                SvidStatus::Pending => pending += 1,
                SvidStatus::Replacing(_) => replacing += 1,
                SvidStatus::Failed(_) => failed += 1,
            }
            if let SvidStatus::Ready(svid) | SvidStatus::Replacing(svid) = status {
                expiries.push(svid.expires().as_unix_seconds());
            }
        }

        let started = self.started.as_unix_seconds();
        let first_expiry = expiries.into_iter().min();
        let is_connected = self.is_connected.load(Ordering::Relaxed);
        let entries = snapshot.map_or(0, |snapshot| snapshot.registrations().len() as u64);
        let roots = snapshot.map(|snapshot| &snapshot.trust().own().roots);
        let bundle_expiry = roots.and_then(ca::keys::last_expiry).map(Time::as_unix_seconds);
        let policy_current = self.mesh.as_ref().map(|mesh| u64::from(mesh.current().is_ok()));
        let kubelet_available = self.kubelet.as_ref().map(|is_available| u64::from(*is_available.borrow()));
        let pin_replaced = u64::from(self.is_pin_replaced.load(Ordering::Relaxed));
        for (name, help, value) in [
            ("start_timestamp_seconds", "When the agent started serving.", Some(started)),
            ("ready", "1 once the agent can serve workloads.", Some(u64::from(snapshot.is_some()))),
            ("connected", "1 while the agent receives updates from a node.", Some(u64::from(is_connected))),
            ("entries", "Registration entries that the agent serves.", Some(entries)),
            ("renewal_overdue", "1 while an SVID's renewal is overdue.", Some(u64::from(view.is_renewal_overdue))),
            (
                "certificates_overdue",
                "Certificates from profiles whose renewal is overdue.",
                Some(overdue_certificates),
            ),
            ("certificates_failed", "Certificates from profiles that cannot be obtained.", Some(failed_certificates)),
            ("svid_expiry_timestamp_seconds", "When the first X.509-SVID expires.", first_expiry),
            ("bundle_expiry_timestamp_seconds", "When the last root in the bundle expires.", bundle_expiry),
            ("pin_replaced", "1 if the pinned cluster key was replaced after a compromise.", Some(pin_replaced)),
            ("kubelet_available", "1 while the agent can list pods from the kubelet.", kubelet_available),
            ("mesh_policy_current", "1 while the agent has policies to decide traffic by.", policy_current),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            if let Some(value) = value {
                metric.encode_gauge(&value)?;
            }
        }
        let help = "The host's clock minus the cluster's time.";
        let mut metric = encoder.encode_descriptor("clock_skew_seconds", help, None, MetricType::Gauge)?;
        if let Some(snapshot) = snapshot {
            metric.encode_gauge(&snapshot.clock().now().skew_seconds())?;
        }
        let mut metric = encoder.encode_descriptor("svids", "X.509-SVIDs by state.", None, MetricType::Gauge)?;
        for (state, count) in [("ready", ready), ("pending", pending), ("replacing", replacing), ("failed", failed)] {
            metric.encode_family(&[("state", state)])?.encode_gauge(&count)?;
        }
        let help = "Always 1, with the program's version.";
        let mut metric = encoder.encode_descriptor("build_info", help, None, MetricType::Gauge)?;
        metric.encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?.encode_gauge(&1_u64)?;
        Ok(())
    }
}

fn respond(registry: &Registry, path: &str) -> Response<String> {
    let mut body = String::new();
    if path == "/metrics" && text::encode(&mut body, registry).is_ok() {
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPENMETRICS));
        return response;
    }
    let mut response = Response::new(String::new());
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ca::TemplateValues;

    use super::*;
    use crate::upstream::Workload;

    fn render(view: View) -> String {
        let metrics = Metrics::new(watch::channel(Arc::new(view)).1, Arc::default(), Arc::default(), None, None);
        let mut body = String::new();
        text::encode(&mut body, &metrics.into_registry()).unwrap();
        body
    }

    #[test]
    fn unknown_values_have_no_sample() {
        let workload = Workload { entry: "web".into(), values: TemplateValues::default(), profile: None };
        let body = render(View { svids: BTreeMap::from([(workload, SvidStatus::Pending)]), ..View::default() });
        for line in ["ready 0", "connected 0", "svids{state=\"pending\"} 1", "svids{state=\"ready\"} 0"] {
            assert!(body.contains(&format!("\nchancery_agent_{line}\n")), "{line} is missing from\n{body}");
        }
        assert!(!body.contains("\nchancery_agent_svid_expiry") && !body.contains("\nchancery_agent_mesh"), "{body}");
    }

    #[test]
    fn reference_lists_every_metric() {
        let page = include_str!("../../../docs/reference/metrics.md");
        let body = render(View::default());
        let section = page.split("\n## ").find(|section| section.starts_with("Agent\n")).unwrap();
        let listed = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let exported = body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        assert_eq!(listed.collect::<BTreeSet<_>>(), exported.collect::<BTreeSet<_>>());
    }
}
