//! The routes of the web port. They serve this trust domain's bundle to other trust domains (SPIFFE Federation §5), and the JWT signing
//! keys to OpenID Connect relying parties (Discovery 1.0).
//!
//! All content is public, and clients are not authenticated (SPIFFE Federation §5.2).

use std::sync::Arc;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ca::Bundle;
use kernel::node::Node;
use serde_json::json;
use types::Action;

/// Builds the routes. If the issuer URL has a path, the discovery document and the keys are served under it.
pub fn router(node: &Arc<Node>) -> Router {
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
    bundle_response(&node, |bundle| bundle.to_json().ok()).await
}

/// Serves the JWT signing keys as a standard JWKS.
async fn keys(Shared(node): Shared<Arc<Node>>) -> Response {
    bundle_response(&node, |bundle| Some(bundle.oidc_jwks_json())).await
}

/// Serves the OpenID Connect provider metadata (Discovery 1.0 §3). The authorization endpoint is empty, because
/// workloads get tokens from their agent.
async fn discovery(Shared(node): Shared<Arc<Node>>) -> Response {
    let Some(issuer) = &node.config.web.issuer else {
        return (StatusCode::NOT_FOUND, "no issuer is configured\n").into_response();
    };
    // External authorities can have other kinds of keys.
    let has_external = node.unsealed().is_ok_and(|unsealed| unsealed.state().external_authorities().is_some());
    let algorithms: &[&str] = if has_external { &["ES256", "ES384", "RS256"] } else { &["ES256"] };
    let document = json!({
        "issuer": issuer,
        "jwks_uri": format!("{issuer}/keys"),
        "authorization_endpoint": "",
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": algorithms,
    });
    json_response(document.to_string())
}

/// Responds with the bundle as rendered by `render`. Requires a lease, because a partitioned node may not know that
/// keys were removed from the bundle.
async fn bundle_response(node: &Node, render: fn(&Bundle) -> Option<String>) -> Response {
    node.await_lease().await;
    // `Node::check_ready` would be too strict. This endpoint writes no audit record, so it can continue when the audit
    // log is not writable.
    let unsealed = node.accept_request(Action::GetBundle).ok().filter(|unsealed| unsealed.check_serving().is_ok());
    let bundle = unsealed.and_then(|unsealed| unsealed.state().published_bundle());
    match bundle.as_ref().and_then(render) {
        Some(document) => json_response(document),
        None => (StatusCode::SERVICE_UNAVAILABLE, "this node cannot serve a current bundle: try another node\n")
            .into_response(),
    }
}

fn json_response(document: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], document).into_response()
}
