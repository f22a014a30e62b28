//! A plugin's `/healthz`, `/readyz` and `/metrics` endpoints, over plain HTTP (docs/reference/metrics.md).

use std::net::SocketAddr;
use std::sync::Arc;

use daemon::ConnectionLimiter;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use types::limits::{CONNECTION_IDLE_TIMEOUT, PLUGIN_HEALTH_CONNECTIONS_MAX};

use crate::PluginError;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The method and the outcome of a request.
type RequestLabels = [(&'static str, &'static str); 2];

/// The readiness and the metrics of a plugin.
#[derive(Debug)]
pub(crate) struct Monitor {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    ready: Gauge,
    /// Why the plugin is not ready, if it is not.
    problem: Mutex<Option<String>>,
}

impl Monitor {
    /// Adds the metrics that every plugin has to `registry`. The plugin is not ready at first, because of `problem`.
    pub(crate) fn new(mut registry: Registry, problem: &str) -> Self {
        let requests: Family<RequestLabels, Counter> = Family::default();
        let ready: Gauge = Gauge::default();
        registry.register("requests", "Requests from Kubernetes", requests.clone());
        registry.register("ready", "1 while /readyz succeeds", ready.clone());
        Self { registry, requests, ready, problem: Mutex::new(Some(problem.to_owned())) }
    }

    /// Counts a request.
    pub(crate) fn count(&self, method: &'static str, succeeded: bool) {
        self.requests.get_or_create(&[("method", method), ("outcome", if succeeded { "ok" } else { "error" })]).inc();
    }

    /// Sets why the plugin is not ready, or `None` if it is. Logs only changes.
    pub(crate) fn set_problem(&self, problem: Option<String>) {
        let mut current = self.problem.lock();
        match &problem {
            _ if *current == problem => {}
            Some(reason) => tracing::error!(%reason, "not ready"),
            None => tracing::info!("ready"),
        }
        self.ready.set(i64::from(problem.is_none()));
        *current = problem;
    }

    /// Serves the endpoints on `address`, if there is one, until the future is dropped.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub(crate) async fn serve(self: Arc<Self>, address: Option<SocketAddr>) -> Result<(), PluginError> {
        let Some(address) = address else { return std::future::pending().await };
        let listener =
            TcpListener::bind(address).await.map_err(|source| PluginError::HealthPort { address, source })?;
        let capacity = PLUGIN_HEALTH_CONNECTIONS_MAX;
        let idle = CONNECTION_IDLE_TIMEOUT.to_std();
        let limiter = ConnectionLimiter::new("health", capacity, capacity, idle);
        daemon::serve_status(listener, limiter, Arc::new(move |path| self.respond(path))).await;
        Ok(())
    }

    /// Returns the response to a request for `path`.
    pub(crate) fn respond(&self, path: &str) -> Response<String> {
        let mut metrics = String::new();
        let (status, media_type, body) = match (path, self.problem.lock().clone()) {
            ("/healthz", _) => (StatusCode::OK, "text/plain", "ok\n".to_owned()),
            ("/readyz", None) => (StatusCode::OK, "text/plain", "ready\n".to_owned()),
            ("/readyz", Some(reason)) => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{reason}\n")),
            ("/metrics", _) => match text::encode(&mut metrics, &self.registry) {
                Ok(()) => (StatusCode::OK, OPENMETRICS, metrics),
                Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", String::new()),
            },
            _ => (StatusCode::NOT_FOUND, "text/plain", String::new()),
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Asserts that the section `heading` of the metrics reference lists exactly the metrics of `monitor`.
    pub(crate) fn assert_documented(monitor: &Monitor, heading: &str) {
        monitor.count("Test", true);
        let page = include_str!("../../../docs/reference/metrics.md");
        let body = monitor.respond("/metrics").into_body();
        let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect("the section exists");
        let listed = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let exported =
            body.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split([' ', '{']).next());
        assert_eq!(listed.collect::<BTreeSet<_>>(), exported.collect::<BTreeSet<_>>());
    }

    #[test]
    fn only_readiness_follows_the_problem() {
        let monitor = Monitor::new(Registry::with_prefix("plugin"), "starting");
        let statuses = || ["/healthz", "/readyz", "/other"].map(|path| monitor.respond(path).status().as_u16());
        assert_eq!(statuses(), [200, 503, 404]);
        assert_eq!(monitor.respond("/readyz").body(), "starting\n");
        monitor.set_problem(None);
        assert_eq!(statuses(), [200, 200, 404]);
        assert!(monitor.respond("/metrics").body().contains("\nplugin_ready 1\n"));
    }
}
