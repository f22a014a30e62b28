//! Opens the connections for gRPC channels, over TLS or a Unix socket.
//!
//! tonic's TLS settings do not accept a custom verifier, so channels use a custom connector. Their URIs always have the
//! `http` scheme, even when the connection uses TLS.

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use types::limits::HANDSHAKE_TIMEOUT;

use crate::Address;

/// HTTP/2 ping interval. A connection that stops responding to pings is closed, so that its calls fail over.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason that a connection attempt failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectFailureKind {
    /// The TCP connection failed, or the attempt timed out.
    Unreachable,
    /// The server's key is not pinned.
    UntrustedKey,
    /// The TLS handshake failed, for example because the server is not a node or rejected the client certificate.
    Handshake,
}

/// Opens TLS connections to one address. Clones share the record of the last failure.
#[derive(Clone)]
pub struct Connector {
    address: Address,
    server_name: ServerName<'static>,
    config: Arc<ClientConfig>,
    last_failure: Arc<Mutex<Option<(ConnectFailureKind, String)>>>,
}

impl Connector {
    /// Creates a connector for `address` with the given TLS configuration.
    #[must_use]
    pub fn new(address: Address, config: Arc<ClientConfig>) -> Self {
        let server_name = address.server_name();
        Self { address, server_name, config, last_failure: Arc::new(Mutex::new(None)) }
    }

    /// Returns the kind and description of the last failure. A successful connection clears it.
    #[must_use]
    pub fn last_failure(&self) -> Option<(ConnectFailureKind, String)> {
        self.last_failure.lock().clone()
    }

    /// Opens a TCP connection and performs the TLS handshake, within [`HANDSHAKE_TIMEOUT`].
    ///
    /// # Errors
    /// Fails if either step fails or times out. [`Connector::last_failure`] then describes the failure.
    pub async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let attempt = tokio::time::timeout(HANDSHAKE_TIMEOUT.to_std(), self.try_connect());
        let outcome = attempt.await.unwrap_or_else(|_| {
            Err((ConnectFailureKind::Unreachable, io::Error::new(io::ErrorKind::TimedOut, "no response in time")))
        });
        let (failure, outcome) = match outcome {
            Ok(stream) => (None, Ok(stream)),
            Err((kind, error)) => (Some((kind, describe(kind, &error))), Err(error)),
        };
        *self.last_failure.lock() = failure;
        outcome
    }

    async fn try_connect(&self) -> Result<TlsStream<TcpStream>, (ConnectFailureKind, io::Error)> {
        let unreachable = |error| (ConnectFailureKind::Unreachable, error);
        let tcp = TcpStream::connect(self.address.as_str()).await.map_err(unreachable)?;
        tcp.set_nodelay(true).map_err(unreachable)?;
        TlsConnector::from(Arc::clone(&self.config))
            .connect(self.server_name.clone(), tcp)
            .await
            .map_err(|error| (classify_error(&error), error))
    }
}

/// Creates a gRPC channel that connects on first use and reconnects when the connection is lost.
///
/// # Errors
/// Fails if the address is not a valid URI authority, which [`Address`] rules out.
pub fn channel(connector: Connector) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{}", connector.address))?
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .connect_timeout(HANDSHAKE_TIMEOUT.to_std());
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Creates a gRPC channel over a Unix socket. It connects once immediately, so a missing socket is reported here.
///
/// # Errors
/// Fails if nothing is listening at `path` or access is denied.
pub async fn unix_channel(path: &Path) -> io::Result<Channel> {
    // Connect directly first, because tonic would hide the cause behind "transport error".
    drop(UnixStream::connect(path).await?);
    Ok(lazy_unix_channel(path.to_owned()))
}

/// Not part of the `async fn`, so that tonic's connection code is not compiled in every crate that awaits it.
fn lazy_unix_channel(path: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: http::Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}

impl tower::Service<http::Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: http::Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}

fn classify_error(error: &io::Error) -> ConnectFailureKind {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::ApplicationVerificationFailure)) => {
            ConnectFailureKind::UntrustedKey
        }
        _ => ConnectFailureKind::Handshake,
    }
}

fn describe(kind: ConnectFailureKind, error: &io::Error) -> String {
    match kind {
        ConnectFailureKind::Unreachable => match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
            _ => error.to_string(),
        },
        ConnectFailureKind::UntrustedKey => "the node's key is not in the cluster's trust document".to_owned(),
        ConnectFailureKind::Handshake => format!("TLS handshake failed: {error}"),
    }
}
