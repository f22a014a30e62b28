//! Accepts connections on the peer port. Each TLS handshake runs in its own task with a timeout, and the number of
//! connections is limited.
//!
//! [`serve_peers`] is independent of Raft, so a sealed node can use it to serve other routes on the same listener.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::{ConnectionLimiter, LimitedStream, Source};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::service::Routes;
use tonic::transport::server::Connected;
use types::limits::{self, CONNECTION_IDLE_TIMEOUT, PEER_CONNECTIONS_MAX};

use super::session::SessionRegistry;
use super::{PeerInfo, SpkiHasher};
use crate::system::{TcpListener, TcpStream};

/// Serves `routes` to peers until `stop` completes, then closes all connections and waits for them to finish. TLS
/// handshakes run on `handshake_runtime`, because unauthenticated clients can trigger them.
///
/// # Errors
/// Fails if the HTTP/2 server as a whole fails. An error on one connection only closes that connection.
pub async fn serve_peers(
    listener: Arc<TcpListener>,
    tls: Arc<rustls::ServerConfig>,
    spki_hasher: SpkiHasher,
    routes: Routes,
    handshake_runtime: Handle,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let closing = CancellationToken::new();
    let (ready, incoming) = mpsc::channel(16);
    let tls = TlsAcceptor::from(tls);
    let sessions = SessionRegistry::default();
    let acceptor = Acceptor { tls, spki_hasher, closing: closing.clone(), ready, sessions, handshake_runtime };
    let accept_loop = acceptor.run(&listener);
    let server = tonic::transport::Server::builder()
        .max_concurrent_streams(Some(limits::STREAMS_PER_CONNECTION_MAX))
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .initial_stream_window_size(Some(4 * 1_024 * 1_024))
        .initial_connection_window_size(Some(8 * 1_024 * 1_024))
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), closing.cancelled());
    let mut server = std::pin::pin!(server);
    tokio::select! {
        result = &mut server => result,
        () = accept_loop => Ok(()),
        () = stop => {
            // Append streams never finish on their own, so abort the connections instead of draining them.
            closing.cancel();
            server.await
        }
    }
}

struct Acceptor {
    tls: TlsAcceptor,
    spki_hasher: SpkiHasher,
    closing: CancellationToken,
    ready: mpsc::Sender<io::Result<PeerStream>>,
    sessions: SessionRegistry,
    handshake_runtime: Handle,
}

impl Acceptor {
    /// Accepts connections forever. Running out of file descriptors or connection slots only delays the loop.
    async fn run(self, listener: &TcpListener) {
        let runtime = self.handshake_runtime.clone();
        let this = Arc::new(self);
        let idle_timeout = CONNECTION_IDLE_TIMEOUT.to_std();
        let limiter = ConnectionLimiter::new("peer listener", PEER_CONNECTIONS_MAX, PEER_CONNECTIONS_MAX, idle_timeout);
        let mut handshakes = JoinSet::new();
        let identify = |tcp: &TcpStream, address: SocketAddr| {
            if let Err(error) = tcp.set_nodelay(true) {
                tracing::debug!(%error, %address, "cannot set TCP_NODELAY on a peer connection");
            }
            Some((Source::from_ip(address.ip()), address))
        };
        loop {
            let (tcp, address) = limiter.accept(|| listener.accept(), identify).await;
            while handshakes.try_join_next().is_some() {}
            let this = Arc::clone(&this);
            let handshake_task = async move {
                let timeout = Duration::from_millis(limits::HANDSHAKE_TIMEOUT.0);
                match tokio::time::timeout(timeout, this.handshake(tcp, address)).await {
                    Ok(Ok(stream)) => {
                        // The receiver is only dropped when the port is closing.
                        let _ = this.ready.send(Ok(stream)).await;
                    }
                    Ok(Err(error)) => tracing::debug!(%error, "TLS handshake on the peer port failed"),
                    Err(_) => tracing::debug!("TLS handshake on the peer port timed out"),
                }
            };
            handshakes.spawn_on(handshake_task, &runtime);
        }
    }

    async fn handshake(&self, tcp: LimitedStream<TcpStream>, address: SocketAddr) -> io::Result<PeerStream> {
        let tls = self.tls.accept(tcp).await?;
        let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let spki = certificate.and_then(|certificate| (self.spki_hasher)(certificate)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::PermissionDenied, "the peer presented no valid certificate")
        })?;
        // Protect the connection from eviction. Only a cluster node's key can complete the handshake.
        tls.get_ref().0.slot().protect();
        let closing = Box::pin(self.closing.clone().cancelled_owned());
        let session = self.sessions.register(spki);
        Ok(PeerStream { tls, info: PeerInfo { address, spki, session }, closing })
    }
}

/// A peer connection whose I/O fails as soon as the port closes.
struct PeerStream {
    tls: TlsStream<LimitedStream<TcpStream>>,
    info: PeerInfo,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connected for PeerStream {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.info.clone()
    }
}

impl PeerStream {
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.closing.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer port is closing")),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_read(context, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(context)
    }
}
