//! The `/healthz`, `/readyz` and `/metrics` endpoints. They use plain HTTP on loopback, are read-only and expose no
//! secrets.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use kernel::node::Node;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::frontend::LimitedListener;
use crate::gauges;

/// Serves the endpoints until `stop` is canceled.
///
/// # Errors
/// Fails if the listener fails.
pub(crate) async fn serve(listener: TcpListener, node: Arc<Node>, stop: CancellationToken) -> io::Result<()> {
    let listener = LimitedListener { listener, limiter: node.limiters.health.clone() };
    let scrapes = Arc::new(Mutex::new(()));
    let routes = Router::new()
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness))
        .route("/metrics", get(move |Shared(node): Shared<Arc<Node>>| metrics(node, Arc::clone(&scrapes))))
        .with_state(node);
    axum::serve(listener, routes).with_graceful_shutdown(stop.cancelled_owned()).await
}

/// Liveness probe. Succeeds whenever the process can respond.
async fn liveness() -> &'static str {
    "ok\n"
}

/// Readiness probe. Returns 503 with the reason if the node cannot serve requests.
async fn readiness(Shared(node): Shared<Arc<Node>>) -> (StatusCode, String) {
    match node.check_ready() {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, format!("{refusal}\n")),
    }
}

/// Renders the metrics on a blocking thread, one scrape at a time.
async fn metrics(node: Arc<Node>, scrapes: Arc<Mutex<()>>) -> impl IntoResponse {
    let turn = scrapes.lock_owned().await;
    let scrape = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        gauges::scrape(&node)
    });
    match scrape.await {
        Ok(Ok(text)) => {
            let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            (StatusCode::OK, [(header::CONTENT_TYPE, content_type)], text)
        }
        _ => (StatusCode::INTERNAL_SERVER_ERROR, [(header::CONTENT_TYPE, "text/plain")], String::new()),
    }
}
