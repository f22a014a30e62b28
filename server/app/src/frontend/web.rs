//! The web port. Serves this trust domain's bundle to other trust domains (SPIFFE Federation §5), and the JWT signing
//! keys to OpenID Connect relying parties (Discovery 1.0).
//!
//! All content is public, and clients are not authenticated (SPIFFE Federation §5.2).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ca::Bundle;
use futures::StreamExt;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use types::Action;
use types::limits::WEB_CONNECTION_LIFETIME;

use crate::frontend;
use crate::frontend::ApiStream;
use crate::node::Node;
use crate::node::lease::ClockReading;

const HTTP_1: &[u8] = b"http/1.1";

/// Serves the web port until the node stops.
///
/// # Errors
/// Fails if TLS cannot be set up or the listener fails.
pub(crate) async fn serve(listener: TcpListener, node: Arc<Node>) -> io::Result<()> {
    let slot = Arc::clone(&node.web_certificate);
    let tls = chancery_client::https::server_config(slot);
    let mut tls = tls.map_err(|error| io::Error::other(error.to_string()))?;
    tls.alpn_protocols = vec![HTTP_1.to_vec()];
    let address = listener.local_addr()?;
    let incoming = frontend::incoming(listener, Arc::new(tls), &node.limiters.web, &node.supervisor);
    let connections = TlsConnections { incoming, address };
    let stopped = node.stop.clone().cancelled_owned();
    axum::serve(connections, routes(&node)).with_graceful_shutdown(stopped).await
}

/// Builds the routes. If the issuer URL has a path, the discovery document and the keys are served under it.
fn routes(node: &Arc<Node>) -> Router {
    let issuer = node.config.web.issuer.as_deref().unwrap_or_default();
    let path = issuer.splitn(4, '/').nth(3).map(|path| format!("/{path}")).unwrap_or_default();
    Router::new()
        .route("/bundle", get(bundle))
        .route(&format!("{path}/.well-known/openid-configuration"), get(discovery))
        .route(&format!("{path}/keys"), get(keys))
        .with_state(Arc::clone(node))
}

/// Serves the SPIFFE bundle document.
async fn bundle(Shared(node): Shared<Arc<Node>>) -> Response {
    bundle_response(&node, |bundle| bundle.to_json().ok())
}

/// Serves the JWT signing keys as a standard JWKS.
async fn keys(Shared(node): Shared<Arc<Node>>) -> Response {
    bundle_response(&node, |bundle| Some(bundle.oidc_jwks_json()))
}

/// Serves the OpenID Connect provider metadata (Discovery 1.0 §3). The authorization endpoint is empty, because
/// workloads get tokens from their agent.
async fn discovery(Shared(node): Shared<Arc<Node>>) -> Response {
    let Some(issuer) = &node.config.web.issuer else {
        return (StatusCode::NOT_FOUND, "no issuer is configured\n").into_response();
    };
    let document = json!({
        "issuer": issuer,
        "jwks_uri": format!("{issuer}/keys"),
        "authorization_endpoint": "",
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    });
    json_response(document.to_string())
}

/// Responds with the bundle as rendered by `render`. Requires a lease, because a partitioned node may not know that
/// keys were removed from the bundle.
fn bundle_response(node: &Node, render: impl FnOnce(&Bundle) -> Option<String>) -> Response {
    // `Node::check_ready` would be too strict. This endpoint writes no audit record, so it can continue when the audit
    // log is not writable.
    let unsealed = node
        .accept_request(Action::GetBundle)
        .ok()
        .filter(|unsealed| unsealed.lease.check(ClockReading::now()).is_ok());
    let bundle = unsealed.and_then(|unsealed| unsealed.state().bundle());
    match bundle.as_ref().and_then(render) {
        Some(document) => json_response(document),
        None => (StatusCode::SERVICE_UNAVAILABLE, "this node cannot serve a current bundle: try another node\n")
            .into_response(),
    }
}

fn json_response(document: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], document).into_response()
}

/// Adapts the stream of established TLS connections to an axum listener.
struct TlsConnections {
    incoming: ReceiverStream<io::Result<ApiStream>>,
    address: SocketAddr,
}

impl axum::serve::Listener for TlsConnections {
    type Io = ApiStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (ApiStream, SocketAddr) {
        loop {
            match self.incoming.next().await {
                Some(Ok(stream)) => return (stream.with_lifetime(WEB_CONNECTION_LIFETIME.to_std()), self.address),
                Some(Err(_)) => {}
                // The node is stopping. The graceful shutdown signal ends the server.
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
