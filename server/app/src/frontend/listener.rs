//! The TLS accept loop. Each handshake runs in its own task with a timeout, and the loop backs off instead of exiting
//! when file descriptors run out.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::{ConnectionLimiter, LimitedStream, Source, Supervisor};
use kernel::http::ApiConnection;
use kernel::pipeline::peer_certificates::PeerCertificates;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use types::limits;

/// Length of the HTTP/2 connection preface (RFC 9113 §3.4). Keepalive pings start only after it has been received.
const PREFACE_BYTES: usize = 24;
/// Length of the kernel's accept queue. With the default of 128, a burst delays other clients by seconds. With several
/// thousand, clients of an overloaded node time out in the queue, so that no connection succeeds.
const LISTEN_BACKLOG: u32 = 512;

/// A connection that has completed its TLS handshake. Dropping it frees its slot under the listener's cap.
#[derive(Debug)]
pub(crate) struct ApiStream {
    stream: TlsStream<LimitedStream<TcpStream>>,
    connection: ApiConnection,
    /// Number of the first [`PREFACE_BYTES`] that have not been received yet.
    preface_remaining: usize,
    /// The deadline for the preface, or `None` once it has been received.
    preface_deadline: Option<Pin<Box<Sleep>>>,
    /// The end of the connection's maximum lifetime, if it has one.
    lifetime_deadline: Option<Pin<Box<Sleep>>>,
}

/// Binds a TCP port. `port_name` is the port's section in the configuration.
///
/// # Errors
/// Fails if the port cannot be bound. The message names the address and the setting to change.
pub(crate) fn bind(port_name: &'static str, address: SocketAddr) -> io::Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(LISTEN_BACKLOG)
    };
    listen().map_err(|error| {
        let text = match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                "the {port_name} port {address} is in use: stop the process that listens on it, or change `{port_name}.listen`"
            ),
            _ => format!("cannot listen on {address}: {error}; check `{port_name}.listen` (--{port_name}-listen)"),
        };
        io::Error::new(error.kind(), text)
    })
}

/// Accepts connections until the supervisor stops its tasks, and yields those whose TLS handshake succeeds in time.
pub(crate) fn incoming(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    limiter: &ConnectionLimiter,
    supervisor: &Supervisor,
) -> ReceiverStream<io::Result<ApiStream>> {
    let (ready, connections) = mpsc::channel(64);
    let accepting = accept_loop(listener, TlsAcceptor::from(tls), limiter.clone(), ready);
    let stop = supervisor.stop_token();
    tokio::spawn(supervisor.supervise(limiter.name(), async move {
        stop.run_until_cancelled(accepting).await;
    }));
    ReceiverStream::new(connections)
}

async fn accept_loop(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    limiter: ConnectionLimiter,
    ready: mpsc::Sender<io::Result<ApiStream>>,
) {
    let identify = |tcp: &TcpStream, source: SocketAddr| {
        if is_closed_by_peer(tcp) {
            return None;
        }
        // Responses are small and latency-sensitive.
        let _ = tcp.set_nodelay(true);
        Some((Source::from_ip(source.ip()), source))
    };
    loop {
        let (tcp, source) = limiter.accept(|| listener.accept(), identify).await;
        tokio::spawn(handshake(acceptor.clone(), tcp, source, ready.clone()));
        daemon::pause_if_overloaded().await;
    }
}

/// Returns whether the client gave up while it waited in the accept queue. Its `ClientHello` is still readable, and
/// answering it would take CPU time from the clients that are still waiting.
#[cfg(target_os = "linux")]
fn is_closed_by_peer(tcp: &TcpStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    poll(&mut [PollFd::new(tcp, PollFlags::RDHUP)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

#[cfg(not(target_os = "linux"))]
const fn is_closed_by_peer(_tcp: &TcpStream) -> bool {
    false
}

async fn handshake(
    acceptor: TlsAcceptor,
    tcp: LimitedStream<TcpStream>,
    source: SocketAddr,
    ready: mpsc::Sender<io::Result<ApiStream>>,
) {
    let slot = tcp.slot().clone();
    match tokio::time::timeout(limits::HANDSHAKE_TIMEOUT.to_std(), acceptor.accept(tcp)).await {
        Ok(Ok(stream)) => {
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificates = Arc::new(PeerCertificates::new(certificates.iter().map(|der| der.clone().into_owned())));
            let spki = transport::tls::peer_spki_hash(stream.get_ref().1);
            let connection = ApiConnection { source, certificates, spki, slot };
            // Time out a client that never sends the preface, or it would hold its slot forever.
            let preface_deadline = Some(Box::pin(tokio::time::sleep(limits::HANDSHAKE_TIMEOUT.to_std())));
            let stream = ApiStream {
                stream,
                connection,
                preface_remaining: PREFACE_BYTES,
                preface_deadline,
                lifetime_deadline: None,
            };
            let _ = ready.send(Ok(stream)).await;
        }
        Ok(Err(error)) => tracing::debug!(%source, %error, "TLS handshake failed"),
        Err(_) => tracing::debug!(%source, "TLS handshake timed out"),
    }
}

impl ApiStream {
    /// Returns whether the client negotiated HTTP/2. All other clients get HTTP/1.1.
    pub(super) fn is_http2(&self) -> bool {
        self.stream.get_ref().1.alpn_protocol() == Some(transport::tls::ALPN)
    }

    /// Closes the connection once `lifetime` has passed.
    pub(crate) fn with_lifetime(self, lifetime: Duration) -> Self {
        Self { lifetime_deadline: Some(Box::pin(tokio::time::sleep(lifetime))), ..self }
    }
}

impl Connected for ApiStream {
    type ConnectInfo = ApiConnection;

    fn connect_info(&self) -> ApiConnection {
        self.connection.clone()
    }
}

impl AsyncRead for ApiStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.preface_remaining = self.preface_remaining.saturating_sub(buf.filled().len() - before);
        if self.preface_remaining == 0 {
            self.preface_deadline = None;
        }
        let Self { preface_deadline, lifetime_deadline, .. } = &mut *self;
        let mut has_expired = |deadline: &mut Option<Pin<Box<Sleep>>>| {
            read.is_pending() && deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready())
        };
        if has_expired(preface_deadline) || has_expired(lifetime_deadline) {
            Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
        } else {
            read
        }
    }
}

impl AsyncWrite for ApiStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Returns both ends of a connection that has completed its handshake.
    async fn connected() -> (tokio_rustls::client::TlsStream<TcpStream>, ApiStream) {
        use tokio_stream::StreamExt as _;
        use transport::tls::{
            Identity, PinSet, PinnedClientVerifier, PinnedServerVerifier, client_config, server_config,
        };

        crypto::tls::install_provider();
        let identity = Identity::self_signed(&crypto::sign::P256Signer::generate(), "a", kernel::common::clock::now());
        let identity = identity.expect("self-signed identity");
        let pins = PinSet::new([identity.spki()]);
        let slot = transport::tls::CertificateSlot::new(&identity);
        let tls = server_config(slot, PinnedClientVerifier::new(pins.clone())).expect("server config");
        let listener = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let address = listener.local_addr().expect("bound");
        let supervisor = Supervisor::new(tokio_util::sync::CancellationToken::new());
        let limiter = ConnectionLimiter::new("api listener", 8, 8, limits::CONNECTION_IDLE_TIMEOUT.to_std());
        let mut connections = incoming(listener, Arc::new(tls), &limiter, &supervisor);
        let client = tokio_rustls::TlsConnector::from(Arc::new(
            client_config(&identity, PinnedServerVerifier::new(pins)).expect("client config"),
        ));
        let tcp = TcpStream::connect(address).await.expect("connects");
        let name = rustls::pki_types::ServerName::try_from("localhost").expect("valid name");
        let (caller, accepted) = tokio::join!(client.connect(name, tcp), connections.next());
        (caller.expect("handshake succeeds"), accepted.expect("listener is running").expect("connection is accepted"))
    }

    #[tokio::test]
    async fn silent_connection_times_out() {
        let (_silent, mut accepted) = connected().await;
        tokio::time::pause();
        let read = accepted.read_u8().await.expect_err("read times out");
        assert_eq!(read.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn partial_preface_times_out() {
        for (sent, is_closed) in [(PREFACE_BYTES - 1, true), (PREFACE_BYTES, false)] {
            let (mut caller, mut accepted) = connected().await;
            caller.write_all(&vec![0; sent]).await.expect("writes");
            accepted.read_exact(&mut vec![0; sent]).await.expect("reads");
            tokio::time::pause();
            let read = tokio::time::timeout(2 * limits::HANDSHAKE_TIMEOUT.to_std(), accepted.read_u8()).await;
            assert_eq!(read.is_ok(), is_closed, "after {sent} bytes");
            tokio::time::resume();
        }
    }

    #[tokio::test]
    async fn connection_closes_after_its_lifetime() {
        let (mut caller, accepted) = connected().await;
        let mut accepted = accepted.with_lifetime(Duration::from_secs(30));
        caller.write_all(&[0; PREFACE_BYTES]).await.expect("writes");
        accepted.read_exact(&mut [0; PREFACE_BYTES]).await.expect("reads");
        tokio::time::pause();
        assert_eq!(accepted.read_u8().await.expect_err("read times out").kind(), io::ErrorKind::TimedOut);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn closed_connection_is_detected_despite_unread_data() {
        let listener = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connects");
        client.write_all(b"hello").await.expect("writes");
        let (accepted, _) = listener.accept().await.expect("accepts");
        accepted.readable().await.expect("data arrives");
        assert!(!is_closed_by_peer(&accepted));
        drop(client);
        while !accepted.ready(tokio::io::Interest::READABLE).await.expect("polls").is_read_closed() {
            tokio::task::yield_now().await;
        }
        assert!(is_closed_by_peer(&accepted));
    }

    #[tokio::test]
    async fn port_in_use_error_names_setting() {
        let first = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let error = bind("api", first.local_addr().expect("bound")).expect_err("port is in use").to_string();
        assert!(error.contains("in use") && error.contains("api.listen"), "{error}");
    }
}
