//! Opens the connections for gRPC channels, over TLS or a Unix socket.
//!
//! tonic's TLS settings do not accept a custom verifier, so channels use a custom connector. Their URIs always have the
//! `http` scheme, even when the connection uses TLS.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustix::net::sockopt;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use types::limits::HANDSHAKE_TIMEOUT;

use crate::Address;
use crate::ssh_agent::SshAgentError;

/// How long the result of a connection attempt stays usable. A node closes a new connection that is silent for
/// [`HANDSHAKE_TIMEOUT`].
const ATTEMPT_AGE_MAX: Duration = Duration::from_secs(3);

/// How a connection notices that its node is gone. It is then closed, so that its calls fail over.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum KeepAlive {
    /// While a call is open, an HTTP/2 ping after 3 s of silence, which the node must answer within 3 s.
    #[default]
    Pings,
    /// TCP keepalive probes, which notice a dead host or network within 5 s, and rare pings, which notice a hung process
    /// within 25 s. The node's kernel answers the probes, so a busy node keeps its connections and spends almost nothing
    /// on idle ones. Use it if thousands of clients hold streams open.
    Probes,
}

impl KeepAlive {
    /// Sets the ping interval and timeout of a channel.
    fn configure_endpoint(self, endpoint: Endpoint) -> Endpoint {
        let (interval, timeout) = match self {
            Self::Pings => (3, 3),
            Self::Probes => (15, 10),
        };
        endpoint
            .http2_keep_alive_interval(Duration::from_secs(interval))
            .keep_alive_timeout(Duration::from_secs(timeout))
    }

    /// Sets the keepalive options of a connected socket.
    fn configure_socket(self, tcp: &TcpStream) -> io::Result<()> {
        if self == Self::Probes {
            sockopt::set_tcp_keepidle(tcp, Duration::from_secs(2))?;
            sockopt::set_tcp_keepintvl(tcp, Duration::from_secs(1))?;
            sockopt::set_tcp_keepcnt(tcp, 3)?;
            sockopt::set_socket_keepalive(tcp, true)?;
            // No probes are sent while data is unacknowledged.
            #[cfg(target_os = "linux")]
            sockopt::set_tcp_user_timeout(tcp, 5_000)?;
        }
        Ok(())
    }
}

/// The reason that a connection attempt failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectFailureKind {
    /// The TCP connection failed.
    Unreachable,
    /// The TCP connection and the TLS handshake took too long.
    TimedOut,
    /// The server's key is not pinned.
    UntrustedKey,
    /// The TLS handshake failed, for example because the server is not a node or rejected the client certificate.
    Handshake,
    /// ssh-agent did not sign the handshake. Another attempt would only ask the user again.
    SshAgent,
}

/// A failed connection attempt.
#[derive(Clone, Debug)]
pub struct ConnectFailure {
    /// The step that failed.
    pub kind: ConnectFailureKind,
    /// A description for the user.
    pub message: String,
}

/// Opens TLS connections to one address. Clones share the record of the last failure.
#[derive(Clone)]
pub struct Connector {
    address: Address,
    server_name: ServerName<'static>,
    config: Arc<ClientConfig>,
    keep_alive: KeepAlive,
    source: Option<IpAddr>,
    last_failure: Arc<Mutex<Option<ConnectFailure>>>,
}

impl Connector {
    /// Creates a connector for `address` with the given TLS configuration.
    #[must_use]
    pub fn new(address: Address, config: Arc<ClientConfig>) -> Self {
        let server_name = address.server_name();
        Self {
            address,
            server_name,
            config,
            keep_alive: KeepAlive::default(),
            source: None,
            last_failure: Arc::default(),
        }
    }

    /// Sets how its connections notice that the node is gone.
    #[must_use]
    pub fn with_keep_alive(self, keep_alive: KeepAlive) -> Self {
        Self { keep_alive, ..self }
    }

    /// Sets the local IP address of its connections.
    #[must_use]
    pub fn with_source(self, source: Option<IpAddr>) -> Self {
        Self { source, ..self }
    }

    /// Returns the last failure. A successful connection clears it.
    #[must_use]
    pub fn last_failure(&self) -> Option<ConnectFailure> {
        self.last_failure.lock().clone()
    }

    /// Opens a TCP connection and performs the TLS handshake, within [`HANDSHAKE_TIMEOUT`]. Waiting for ssh-agent does
    /// not cause a timeout, because its signature completes the handshake in the same poll.
    ///
    /// # Errors
    /// Fails if either step fails or times out. [`Connector::last_failure`] then describes the failure.
    pub async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let attempt = tokio::time::timeout(HANDSHAKE_TIMEOUT.to_std(), self.try_connect());
        let outcome = attempt.await.unwrap_or_else(|_| {
            Err((ConnectFailureKind::TimedOut, io::Error::new(io::ErrorKind::TimedOut, "no response in time")))
        });
        let (failure, outcome) = match outcome {
            Ok(stream) => (None, Ok(stream)),
            Err((kind, error)) => (Some(ConnectFailure { kind, message: describe(kind, &error) }), Err(error)),
        };
        *self.last_failure.lock() = failure;
        outcome
    }

    async fn try_connect(&self) -> Result<TlsStream<TcpStream>, (ConnectFailureKind, io::Error)> {
        let unreachable = |error| (ConnectFailureKind::Unreachable, error);
        let tcp = self.connect_tcp().await.map_err(unreachable)?;
        tcp.set_nodelay(true).map_err(unreachable)?;
        self.keep_alive.configure_socket(&tcp).map_err(unreachable)?;
        TlsConnector::from(Arc::clone(&self.config))
            .connect(self.server_name.clone(), tcp)
            .await
            .map_err(|error| (classify_error(&error), error))
    }

    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let Some(source) = self.source else { return TcpStream::connect(self.address.as_str()).await };
        let mut result = Err(io::Error::other(format!("the node has no address that {source} can reach")));
        for target in tokio::net::lookup_host(self.address.as_str()).await? {
            if result.is_err() && target.is_ipv4() == source.is_ipv4() {
                let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
                socket.bind((source, 0).into())?;
                result = socket.connect(target).await;
            }
        }
        result
    }
}

/// Creates a gRPC channel that connects on first use and reconnects when the connection is lost.
///
/// # Errors
/// Fails if the address is not a valid URI authority, which [`Address`] rules out.
pub fn channel(connector: Connector) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{}", connector.address))?;
    Ok(connector.keep_alive.configure_endpoint(endpoint).connect_with_connector_lazy(connector))
}

/// Runs a channel's connection `attempt` in a task, and repeats it if its result is outdated when it is needed.
///
/// A channel polls its connector only while a call is waiting. If that call is canceled, the handshake would stall,
/// and its timeout would fail the next call, even if that comes much later and the node is healthy. `attempt` must
/// have its own timeout, and the channel none.
async fn connect_in_task<T, F>(attempt: impl Fn() -> F) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    // Dropping the set aborts the attempt.
    let mut task = JoinSet::new();
    loop {
        let attempt = attempt();
        task.spawn(async move { (attempt.await, Instant::now()) });
        if let Some((result, finished)) = task.join_next().await.transpose()?
            && finished.elapsed() < ATTEMPT_AGE_MAX
        {
            return result;
        }
    }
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
        Box::pin(connect_in_task(move || {
            let connector = connector.clone();
            async move { connector.connect().await.map(TokioIo::new) }
        }))
    }
}

fn classify_error(error: &io::Error) -> ConnectFailureKind {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::ApplicationVerificationFailure)) => {
            ConnectFailureKind::UntrustedKey
        }
        _ if ssh_agent_error(error).is_some() => ConnectFailureKind::SshAgent,
        _ => ConnectFailureKind::Handshake,
    }
}

fn ssh_agent_error(error: &io::Error) -> Option<&SshAgentError> {
    let rustls::Error::Other(other) = error.get_ref()?.downcast_ref::<rustls::Error>()? else { return None };
    other.0.downcast_ref()
}

fn describe(kind: ConnectFailureKind, error: &io::Error) -> String {
    match kind {
        ConnectFailureKind::Unreachable | ConnectFailureKind::TimedOut => match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
            _ => error.to_string(),
        },
        ConnectFailureKind::UntrustedKey => "the node's key is not in the cluster's trust document".to_owned(),
        ConnectFailureKind::Handshake | ConnectFailureKind::SshAgent => {
            ssh_agent_error(error).map_or_else(|| format!("TLS handshake failed: {error}"), ToString::to_string)
        }
    }
}
