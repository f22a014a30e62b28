//! The protocols that a node serves. A front end only translates: it passes each request to the pipeline.
//!
//! The API port terminates TLS 1.3 and serves gRPC, JSON over HTTP and the console. It accepts any client certificate
//! whose private key the client holds, or none. Authentication happens later, in the pipeline.

pub(crate) mod console;
pub(crate) mod grpc;
pub(crate) mod health;
pub(crate) mod http;
mod listener;
mod plain;
pub(crate) mod web;

use std::io;
use std::sync::Arc;

use futures::future::OptionFuture;
use futures::{Stream, StreamExt as _};
use gateway::kmip::KmipConnection;
use gateway::{Gateway, GatewayFactory};
use kernel::http::HttpApi;
use kernel::http::memory_budget::MemoryBudget;
use kernel::node::Node;
use kernel::node::drain::Drain;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected as _;
use transport::tls::{AnyKeyClientVerifier, server_config};
use types::FrontEnd;

use self::grpc::Router;
pub(crate) use self::listener::bind;
use self::listener::{ApiStream, incoming};

/// The ports that share their certificates, connection limit and memory budget.
pub(crate) struct ApiListeners {
    /// gRPC, the JSON API and the console.
    pub(crate) api: TcpListener,
    /// The Vault-compatible API.
    pub(crate) vault: Option<TcpListener>,
    /// The AWS KMS API.
    pub(crate) aws: Option<TcpListener>,
    /// KMIP.
    pub(crate) kmip: Option<TcpListener>,
}

/// Serves the APIs until their ports close and the calls in flight have finished.
///
/// # Errors
/// Fails if TLS or the routes cannot be set up.
pub(crate) async fn serve_api(node: &Arc<Node>, listeners: ApiListeners) -> io::Result<()> {
    let ApiListeners { api, vault, aws, kmip } = listeners;
    let certificates = Arc::clone(&node.certificates);
    let mut tls = server_config(certificates, AnyKeyClientVerifier::optional()).map_err(io::Error::other)?;
    tls.alpn_protocols.push(b"http/1.1".to_vec());
    let compat_tls = Arc::new(compat_tls_config(&tls).map_err(io::Error::other)?);

    node.local::<GatewayFactory>().0.get_or_init(|| |node| new_gateway(node, &MemoryBudget::default()));
    let budget = MemoryBudget::default();
    let json_api = http::router(node, budget.clone()).map_err(io::Error::other)?;
    let pki = ca_service::http::pki::router(HttpApi { node: Arc::clone(node), budget: budget.clone() });
    let json_api = self::console::mount(node, json_api.merge(pki.clone()), budget.clone());
    let grpc = Router::for_node(node, FrontEnd::Grpc, budget.clone())?.with_health_and_reflection(node)?;
    let serve_port = |listener, tls, grpc, routes, allows_half_close| {
        serve_connections(node, incoming(listener, tls, &node.limiters.api, node), grpc, routes, allows_half_close)
    };
    let serve_compat = |listener, routes| serve_port(listener, Arc::clone(&compat_tls), Router::empty(), routes, true);
    let aws = aws.map(|listener| serve_compat(listener, aws_api::router(new_gateway(node, &budget))));
    let vault = vault.map(|listener| serve_compat(listener, vault_api::router(new_gateway(node, &budget)).merge(pki)));
    let kmip = kmip.map(|listener| serve_kmip(node, listener, &compat_tls, new_gateway(node, &budget)));
    let api = serve_port(api, Arc::new(tls), grpc, json_api, false);
    tokio::join!(api, OptionFuture::from(vault), OptionFuture::from(aws), OptionFuture::from(kmip));
    Ok(())
}

fn new_gateway(node: &Arc<Node>, budget: &MemoryBudget) -> Gateway {
    Gateway::new(
        HttpApi { node: Arc::clone(node), budget: budget.clone() },
        crate::features::find,
        |node, issuer, version, is_pem| Box::pin(ca_service::crls::download(node, issuer, version, is_pem)),
        |node, issuer, source, request| Box::pin(ca_service::ocsp::respond(node, issuer, source, request)),
    )
}

/// Returns a configuration like that of the API port, which also allows TLS 1.2. The common Java client for Vault
/// offers no other version once it has a CA file.
fn compat_tls_config(api: &rustls::ServerConfig) -> Result<rustls::ServerConfig, rustls::Error> {
    let mut tls = rustls::ServerConfig::builder_with_provider(crypto::tls::web_provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(AnyKeyClientVerifier::optional())
        .with_cert_resolver(Arc::clone(&api.cert_resolver));
    tls.alpn_protocols.clone_from(&api.alpn_protocols);
    tls.session_storage = Arc::clone(&api.session_storage);
    tls.send_tls13_tickets = api.send_tls13_tickets;
    tls.require_ems = true;
    Ok(tls)
}

/// Serves KMIP until the port and all its connections have closed.
async fn serve_kmip(node: &Node, listener: TcpListener, compat_tls: &rustls::ServerConfig, gateway: Gateway) {
    let mut tls = compat_tls.clone();
    tls.alpn_protocols.clear();
    // Older appliances lack the extended master secret. The attack that it prevents needs resumption or renegotiation.
    tls.require_ems = false;
    tls.send_tls13_tickets = 0;
    tls.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    let gateway = Arc::new(gateway);
    let connections = TaskTracker::new();
    let mut streams = incoming(listener, Arc::new(tls), &node.limiters.api, node);
    while let Some(stream) = streams.next().await {
        let connection = KmipConnection::new(Arc::clone(&gateway), stream.connect_info());
        connections.spawn(kmip_api::serve(stream.into_inner(), connection, node.drain.closing.child_token()));
    }
    connections.close();
    connections.wait().await;
}

/// Serves `grpc` over HTTP/2, and `routes` over both versions of HTTP, until all `connections` have closed.
async fn serve_connections(
    node: &Node,
    connections: impl Stream<Item = ApiStream>,
    grpc: Router,
    routes: axum::Router,
    allows_half_close: bool,
) {
    let http1_connections = TaskTracker::new();
    let http2_connections = connections.filter_map(|stream| {
        if stream.is_http2() {
            return std::future::ready(Some(stream));
        }
        let connect_info = stream.connect_info();
        let drain = Arc::clone(&node.drain);
        http1_connections.spawn(http::serve_http1(stream, connect_info, routes.clone(), drain, allows_half_close));
        std::future::ready(None)
    });
    grpc::connection::serve(http2_connections, grpc.with_fallback(routes.clone()), Arc::clone(&node.drain)).await;
    http1_connections.close();
    http1_connections.wait().await;
}

/// Serves gRPC on the admin socket at `path` until the node stops. Its clients have no credentials, so they can call
/// only the operations that check for a local request.
///
/// # Errors
/// Fails if the socket cannot be created.
pub(crate) async fn serve_admin_socket(node: &Arc<Node>, path: &std::path::Path) -> io::Result<()> {
    let router = Router::for_node(node, FrontEnd::AdminSocket, MemoryBudget::default())?;
    let connections = plain::admin_incoming(path, node.limiters.admin.clone())?;
    // The socket closes with the ports, but does not drain: its clients have no other node.
    let closing = &node.drain.closing;
    grpc::connection::serve(connections.take_until(closing.cancelled()), router, Drain::new(closing)).await;
    Ok(())
}
