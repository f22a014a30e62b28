//! The accept loop of the ports that serve clients. Each TLS handshake runs in its own task with a timeout, and the
//! loop backs off instead of exiting when file descriptors run out.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::{ConnectionLimiter, LimitedStream, OverloadThrottle, Source};
use kernel::http::ApiConnection;
use kernel::node::Node;
use kernel::node::drain::Drain;
use kernel::pipeline::peer_certificates::PeerCertificates;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use transport::tls::ALPN_PINNED;

use crate::limits;

/// Length of the HTTP/2 connection preface (RFC 9113 §3.4). Keepalive pings start only after it has been received.
const PREFACE_BYTES: usize = 24;
/// Length of the kernel's accept queue. With the default of 128, a burst delays other clients by seconds. With several
/// thousand, clients of an overloaded node time out in the queue, so that no connection succeeds.
const LISTEN_BACKLOG: u32 = 512;
/// How long a new connection has to send its first request once its port is closing.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection waits for a node that is starting.
const STARTUP_WAIT: Duration = Duration::from_secs(10);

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

/// Accepts connections until the node's ports close, and yields those whose TLS handshake succeeds in time.
pub(super) fn incoming(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    limiter: &ConnectionLimiter,
    node: &Node,
) -> ReceiverStream<ApiStream> {
    let (ready, connections) = mpsc::channel(64);
    let limiter = limiter.clone();
    let closing = node.drain.closing.clone();
    let started = node.started.clone();
    node.spawn_finite(limiter.name(), async move {
        accept_until(&closing, listener, &limiter, |tcp, source| {
            let handshake = handshake(tcp, source, Arc::clone(&tls), started.clone());
            let ready = ready.clone();
            tokio::spawn(async move {
                match handshake.await {
                    Ok(stream) => drop(ready.send(stream).await),
                    Err(error) => tracing::debug!(%source, %error, "TLS handshake failed"),
                }
            });
        })
        .await;
    });
    ReceiverStream::new(connections)
}

/// Passes each connection to `serve` until `closing` is canceled, and then closes the port.
pub(super) async fn accept_until(
    closing: &CancellationToken,
    listener: TcpListener,
    limiter: &ConnectionLimiter,
    serve: impl Fn(LimitedStream<TcpStream>, SocketAddr),
) {
    let admit = |tcp: TcpStream, source: SocketAddr| {
        // Responses are small and latency-sensitive.
        let _ = tcp.set_nodelay(true);
        limiter.admit(Source::from_ip(source.ip()), tcp)
    };
    let identify = |tcp: &TcpStream, source: SocketAddr| (!is_closed_by_peer(tcp)).then_some(source);
    let throttle = OverloadThrottle::default();
    while let Some((tcp, source)) =
        closing.run_until_cancelled(daemon::accept(limiter.name(), || listener.accept(), identify)).await
    {
        serve(admit(tcp, source).await, source);
        throttle.wait_for_turn().await;
    }
    // Closing the port would reset the connections in its accept queue, which a load balancer counts as established.
    let queued: Vec<_> = listener
        .into_std()
        .map_or_else(|_| Vec::new(), |listener| (0..LISTEN_BACKLOG).map_while(|_| listener.accept().ok()).collect());
    for (tcp, source) in queued {
        if let Ok(tcp) = tcp.set_nonblocking(true).and_then(|()| TcpStream::from_std(tcp)) {
            serve(admit(tcp, source).await, source);
        }
    }
}

/// Waits for a node that is starting. A load balancer that checks only the port already sends clients to it.
pub(super) async fn wait_for_start(started: &CancellationToken) {
    let _ = timeout(STARTUP_WAIT, started.cancelled()).await;
}

/// Resolves when a connection must close because its port has. A client without a request yet is about to send one.
pub(super) async fn wait_to_close(drain: &Drain, has_request: &AtomicBool) {
    drain.closing.child_token().cancelled().await;
    if !has_request.load(Ordering::Relaxed) {
        sleep(FIRST_REQUEST_TIMEOUT).await;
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
    tcp: LimitedStream<TcpStream>,
    source: SocketAddr,
    tls: Arc<rustls::ServerConfig>,
    started: CancellationToken,
) -> io::Result<ApiStream> {
    let slot = tcp.slot().clone();
    let time_limit = limits::HANDSHAKE_TIMEOUT.to_std();
    let accepted = Instant::now();
    let hello = timeout(time_limit, LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp)).await??;
    let mut remaining = time_limit.saturating_sub(accepted.elapsed());
    // A node that is starting has only a self-signed certificate. Clients that pin its key may be here to unseal it.
    let pins_keys = hello.client_hello().alpn().is_some_and(|mut offered| offered.any(|name| name == ALPN_PINNED));
    if pins_keys {
        remaining += limits::CLIENT_SIGNATURE_TIMEOUT.to_std();
    } else {
        wait_for_start(&started).await;
    }
    let stream = timeout(remaining, hello.into_stream(tls)).await??;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates = Arc::new(PeerCertificates::new(certificates.iter().map(|der| der.clone().into_owned())));
    let spki = transport::tls::peer_spki_hash(stream.get_ref().1);
    Ok(ApiStream {
        stream,
        connection: ApiConnection { source, certificates, spki, slot },
        preface_remaining: PREFACE_BYTES,
        // Time out a client that never sends the preface, or it would hold its slot forever.
        preface_deadline: Some(Box::pin(sleep(time_limit))),
        lifetime_deadline: None,
    })
}

impl ApiStream {
    /// Returns whether the client negotiated HTTP/2. All other clients get HTTP/1.1.
    pub(super) fn is_http2(&self) -> bool {
        self.stream.get_ref().1.alpn_protocol() == Some(transport::tls::ALPN)
    }

    /// Returns the TLS stream, for a protocol that has its own deadlines.
    pub(super) fn into_inner(self) -> TlsStream<LimitedStream<TcpStream>> {
        self.stream
    }

    /// Closes the connection once `lifetime` has passed.
    pub(crate) fn with_lifetime(self, lifetime: Duration) -> Self {
        Self { lifetime_deadline: Some(Box::pin(sleep(lifetime))), ..self }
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
        use transport::tls::{
            Identity, PinSet, PinnedClientVerifier, PinnedServerVerifier, client_config, server_config,
        };

        crypto::tls::install_provider();
        let identity = Identity::self_signed(&crypto::sign::P256Signer::generate(), "a", kernel::common::clock::wall());
        let identity = identity.expect("self-signed identity");
        let pins = PinSet::new([identity.spki()]);
        let slot = transport::tls::CertificateSlot::new(&identity);
        let tls = server_config(slot, PinnedClientVerifier::new(pins.clone())).expect("server config");
        let listener = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let address = listener.local_addr().expect("bound");
        let limiter = ConnectionLimiter::new("api listener", 8, 8, limits::CONNECTION_IDLE_TIMEOUT.to_std());
        let client = tokio_rustls::TlsConnector::from(Arc::new(
            client_config(&identity, PinnedServerVerifier::new(pins)).expect("client config"),
        ));
        let tcp = TcpStream::connect(address).await.expect("connects");
        let name = rustls::pki_types::ServerName::try_from("localhost").expect("valid name");
        let (accepted, source) = limiter.accept_tcp(&listener).await;
        let accepted = handshake(accepted, source, Arc::new(tls), CancellationToken::new());
        let (caller, accepted) = tokio::join!(client.connect(name, tcp), accepted);
        (caller.expect("handshake succeeds"), accepted.expect("connection is accepted"))
    }

    #[tokio::test]
    async fn closing_port_serves_its_accept_queue() {
        let listener = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let address = listener.local_addr().expect("bound");
        let queued = TcpStream::connect(address).await.expect("connects");
        let closing = CancellationToken::new();
        let served = parking_lot::Mutex::new(Vec::new());
        closing.cancel();
        let limiter = ConnectionLimiter::new("api listener", 8, 8, limits::CONNECTION_IDLE_TIMEOUT.to_std());
        accept_until(&closing, listener, &limiter, |_, source| served.lock().push(source)).await;
        assert_eq!(served.into_inner(), [queued.local_addr().expect("bound")]);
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
