//! The ports for public documents: the web port, with this trust domain's bundle, and the plain HTTP port for CRLs.

use std::io;
use std::sync::Arc;

use futures::StreamExt as _;
use kernel::http::HttpApi;
use kernel::http::memory_budget::MemoryBudget;
use kernel::node::Node;
use tokio::net::TcpListener;

use super::grpc::Router;
use super::{incoming, new_gateway, plain, serve_connections};
use crate::limits::WEB_CONNECTION_LIFETIME;

const HTTP_1: &[u8] = b"http/1.1";

/// Serves the web port until it closes.
///
/// # Errors
/// Fails if TLS cannot be set up.
pub(crate) async fn serve(listener: TcpListener, node: &Arc<Node>) -> io::Result<()> {
    let slot = Arc::clone(&node.web_certificate);
    let tls = transport::https::server_config(slot);
    let mut tls = tls.map_err(|error| io::Error::other(error.to_string()))?;
    tls.alpn_protocols = vec![HTTP_1.to_vec()];
    let connections = incoming(listener, Arc::new(tls), &node.limiters.web, node)
        .map(|stream| stream.with_lifetime(WEB_CONNECTION_LIFETIME.to_std()));
    serve_connections(node, connections, Router::empty(), ca_service::http::bundle::router(node), false).await;
    Ok(())
}

/// Serves only `/pki/` and the public routes of Vault's PKI mounts, without TLS, until the port closes. Its connections
/// count toward the web port's limit.
pub(crate) async fn serve_pki(listener: TcpListener, node: &Arc<Node>) {
    let budget = MemoryBudget::default();
    let mounts = vault_api::public_router(new_gateway(node, &budget));
    let routes = ca_service::http::pki::router(HttpApi { node: Arc::clone(node), budget }).merge(mounts);
    plain::serve(listener, &node.limiters.web, &node.started, &node.drain, routes).await;
}
