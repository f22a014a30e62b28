//! The `/healthz`, `/readyz` and `/metrics` endpoints. They use plain HTTP on loopback, are read-only and expose no
//! secrets.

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

use crate::gauges;

/// Serves the endpoints until the port closes. They answer at once, even while the node is starting.
pub(crate) async fn serve(listener: TcpListener, node: &Arc<Node>) {
    let scrapes = Arc::new(Mutex::new(()));
    let routes = Router::new()
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness))
        .route("/metrics", get(move |Shared(node): Shared<Arc<Node>>| metrics(node, Arc::clone(&scrapes))))
        .with_state(Arc::clone(node));
    let started = CancellationToken::new();
    started.cancel();
    super::plain::serve(listener, &node.limiters.health, &started, &node.drain, routes).await;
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
