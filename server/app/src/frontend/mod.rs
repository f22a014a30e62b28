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

use chancery_client::tls::{AnyKeyClientVerifier, server_config};
use futures::StreamExt as _;
use kernel::http::memory_budget::MemoryBudget;
use kernel::node::Node;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;
use types::FrontEnd;

use self::grpc::Router;
pub(crate) use self::listener::{ApiStream, bind, incoming};
pub(crate) use self::plain::LimitedListener;

/// Serves gRPC, the JSON API and the console on `listener` until the node stops.
///
/// # Errors
/// Fails if TLS or the routes cannot be set up.
pub(crate) async fn serve_api(node: &Arc<Node>, listener: TcpListener) -> io::Result<()> {
    let certificates = Arc::clone(&node.certificates);
    let mut tls = server_config(certificates, AnyKeyClientVerifier::optional()).map_err(io::Error::other)?;
    tls.alpn_protocols.push(b"http/1.1".to_vec());

    let budget = MemoryBudget::default();
    let json_api = http::router(node, budget.clone()).map_err(io::Error::other)?;
    let json_api = json_api.merge(ca_service::http::pki::router(node));
    let json_api = self::console::mount(node, json_api, budget.clone());
    let router = Router::for_node(node, FrontEnd::Grpc, budget)?.with_health_and_reflection(node)?;

    let http1_connections = TaskTracker::new();
    let connections = incoming(listener, Arc::new(tls), &node.limiters.api, &node.supervisor);
    let http2_connections = connections.filter_map(|connection| {
        std::future::ready(match connection {
            Ok(stream) if !stream.is_http2() => {
                http1_connections.spawn(http::serve_http1(stream, json_api.clone(), node.stop.child_token()));
                None
            }
            other => Some(other),
        })
    });
    grpc::connection::serve(http2_connections, router.with_fallback(json_api.clone()), node.stop.clone()).await;
    http1_connections.close();
    http1_connections.wait().await;
    Ok(())
}

/// Serves gRPC on the admin socket at `path` until the node stops. Its clients have no credentials, so they can call
/// only the operations that check for a local request.
///
/// # Errors
/// Fails if the socket cannot be created.
pub(crate) async fn serve_admin_socket(node: &Arc<Node>, path: &std::path::Path) -> io::Result<()> {
    let router = Router::for_node(node, FrontEnd::AdminSocket, MemoryBudget::default())?;
    let connections = plain::admin_incoming(path, node.limiters.admin.clone())?;
    grpc::connection::serve(connections, router, node.stop.clone()).await;
    Ok(())
}
