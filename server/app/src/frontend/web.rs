//! The ports for public documents: the web port, with this trust domain's bundle, and the plain HTTP port for CRLs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt;
use kernel::node::Node;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use types::limits::WEB_CONNECTION_LIFETIME;

use crate::frontend;
use crate::frontend::{ApiStream, LimitedListener};

const HTTP_1: &[u8] = b"http/1.1";

/// Serves the web port until the node stops.
///
/// # Errors
/// Fails if TLS cannot be set up or the listener fails.
pub(crate) async fn serve(listener: TcpListener, node: Arc<Node>) -> io::Result<()> {
    let slot = Arc::clone(&node.web_certificate);
    let tls = transport::https::server_config(slot);
    let mut tls = tls.map_err(|error| io::Error::other(error.to_string()))?;
    tls.alpn_protocols = vec![HTTP_1.to_vec()];
    let address = listener.local_addr()?;
    let incoming = frontend::incoming(listener, Arc::new(tls), &node.limiters.web, &node.supervisor);
    let connections = TlsConnections { incoming, address };
    let stopped = node.stop.clone().cancelled_owned();
    axum::serve(connections, ca_service::http::bundle::router(&node)).with_graceful_shutdown(stopped).await
}

/// Serves only `/pki/`, without TLS, until the node stops. Its connections count toward the web port's limit.
///
/// # Errors
/// Fails if the listener fails.
pub(crate) async fn serve_pki(listener: TcpListener, node: &Arc<Node>) -> io::Result<()> {
    let listener = LimitedListener { listener, limiter: node.limiters.web.clone() };
    axum::serve(listener, ca_service::http::pki::router(node))
        .with_graceful_shutdown(node.stop.clone().cancelled_owned())
        .await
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
