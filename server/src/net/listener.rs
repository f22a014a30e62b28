//! One accept loop: each handshake is a task of its own with a deadline, and the loop backs off when the machine is out
//! of descriptors instead of ending.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::{ConnectionLimiter, ConnectionSlot, LimitedStream, Source, Supervisor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use types::{SpkiHash, limits};

use super::plain::accept_with_retry;
use crate::presented::Presented;

/// The preface of HTTP/2 (RFC 9113 §3.4): only after it is a silent connection asked whether it is still there.
const GREETING_BYTES: usize = 24;
/// Connections that wait in the kernel to be accepted. With the default of 128, a burst delays other clients by seconds.
const LISTEN_BACKLOG: u32 = 4_096;

/// Where a request came from and which key its connection proved.
#[derive(Clone, Debug)]
pub(crate) struct ApiConnection {
    /// The peer's address.
    pub source: SocketAddr,
    /// The certificates it presented, leaf first; empty when it presented none.
    pub certificates: Arc<Presented>,
    /// The hash of the leaf's key: read once, for a connection keeps its certificate. Whose key it is, is asked each time.
    pub spki: Option<SpkiHash>,
    /// The connection's slot in the listener's limiter.
    pub slot: ConnectionSlot,
}

/// A connection whose handshake is done; its place among [`limits::CONNECTIONS_MAX`] is freed with it.
#[derive(Debug)]
pub(crate) struct ApiStream {
    stream: TlsStream<LimitedStream<TcpStream>>,
    connection: ApiConnection,
    /// How many of its first [`GREETING_BYTES`] have not come.
    unsaid: usize,
    /// Until they have, the time by which they must.
    silence: Option<Pin<Box<Sleep>>>,
    /// The time by which all is over, whatever comes.
    end: Option<Pin<Box<Sleep>>>,
}

/// Binds a port, or says who could not and what to do.
///
/// # Errors
/// With the address and the setting that changes it.
pub(crate) fn bind(what: &'static str, address: SocketAddr) -> io::Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(LISTEN_BACKLOG)
    };
    listen().map_err(|error| {
        let text = match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                "the {what} port {address} is in use: stop what listens there, or set `{what}.listen` to another"
            ),
            _ => format!("cannot listen on {address}: {error}; check `{what}.listen` (--{what}-listen)"),
        };
        io::Error::new(error.kind(), text)
    })
}

/// Accepts until the supervisor's tasks are told to stop, and yields the connections whose TLS handshake succeeded in
/// time.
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
    loop {
        let (tcp, source) = accept_with_retry(limiter.name(), || listener.accept()).await;
        // Answers are small and latency is what callers feel.
        let _ = tcp.set_nodelay(true);
        let tcp = limiter.admit(Source::of(source.ip()), tcp).await;
        tokio::spawn(handshake(acceptor.clone(), tcp, source, ready.clone()));
    }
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
            let certificates = Arc::new(Presented::new(certificates.iter().map(|der| der.clone().into_owned())));
            let spki = chancery_client::tls::spki_of_peer(stream.get_ref().1);
            let connection = ApiConnection { source, certificates, spki, slot };
            // A connection that says nothing is not kept: it would hold its place for ever.
            let silence = Some(Box::pin(tokio::time::sleep(limits::HANDSHAKE_TIMEOUT.to_std())));
            let stream = ApiStream { stream, connection, unsaid: GREETING_BYTES, silence, end: None };
            let _ = ready.send(Ok(stream)).await;
        }
        Ok(Err(error)) => tracing::debug!(%source, %error, "TLS handshake failed"),
        Err(_) => tracing::debug!(%source, "TLS handshake took too long"),
    }
}

impl ApiStream {
    /// The same, closed after that time.
    pub(crate) fn lasting(self, life: Duration) -> Self {
        Self { end: Some(Box::pin(tokio::time::sleep(life))), ..self }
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
        self.unsaid = self.unsaid.saturating_sub(buf.filled().len() - before);
        if self.unsaid == 0 {
            self.silence = None;
        }
        let Self { silence, end, .. } = &mut *self;
        let mut is_over = |time: &mut Option<Pin<Box<Sleep>>>| {
            read.is_pending() && time.as_mut().is_some_and(|time| time.as_mut().poll(cx).is_ready())
        };
        if is_over(silence) || is_over(end) { Poll::Ready(Err(io::ErrorKind::TimedOut.into())) } else { read }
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

    /// Both ends of a connection whose handshake is done.
    async fn connected() -> (tokio_rustls::client::TlsStream<TcpStream>, ApiStream) {
        use chancery_client::tls::{Identity, PinSet, PinnedClients, PinnedServers, client_config, server_config};
        use tokio_stream::StreamExt as _;

        crypto::tls::install_provider();
        let identity = Identity::self_signed(&crypto::sign::P256Signer::generate(), "a", crate::clock::now());
        let identity = identity.expect("an identity");
        let pins = PinSet::new([identity.spki()]);
        let slot = chancery_client::tls::CertificateSlot::new(&identity);
        let tls = server_config(slot, PinnedClients::new(pins.clone())).expect("a configuration");
        let listener = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let address = listener.local_addr().expect("bound");
        let supervisor = Supervisor::new(tokio_util::sync::CancellationToken::new());
        let mut connections = incoming(listener, Arc::new(tls), &crate::net::Limiters::new(1_024).api, &supervisor);
        let client = tokio_rustls::TlsConnector::from(Arc::new(
            client_config(&identity, PinnedServers::new(pins)).expect("a configuration"),
        ));
        let tcp = TcpStream::connect(address).await.expect("connects");
        let name = rustls::pki_types::ServerName::try_from("localhost").expect("a name");
        let (caller, accepted) = tokio::join!(client.connect(name, tcp), connections.next());
        (caller.expect("shakes hands"), accepted.expect("goes on").expect("a connection"))
    }

    #[tokio::test]
    async fn a_connection_that_says_nothing_is_closed() {
        let (_silent, mut accepted) = connected().await;
        tokio::time::pause();
        let read = accepted.read_u8().await.expect_err("nothing comes");
        assert_eq!(read.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn half_a_greeting_keeps_no_connection_open() {
        for (said, is_closed) in [(GREETING_BYTES - 1, true), (GREETING_BYTES, false)] {
            let (mut caller, mut accepted) = connected().await;
            caller.write_all(&vec![0; said]).await.expect("writes");
            accepted.read_exact(&mut vec![0; said]).await.expect("reads");
            tokio::time::pause();
            let read = tokio::time::timeout(2 * limits::HANDSHAKE_TIMEOUT.to_std(), accepted.read_u8()).await;
            assert_eq!(read.is_ok(), is_closed, "after {said} bytes");
            tokio::time::resume();
        }
    }

    #[tokio::test]
    async fn a_connection_with_an_end_is_closed_whatever_has_come() {
        let (mut caller, accepted) = connected().await;
        let mut accepted = accepted.lasting(Duration::from_secs(30));
        caller.write_all(&[0; GREETING_BYTES]).await.expect("writes");
        accepted.read_exact(&mut [0; GREETING_BYTES]).await.expect("reads");
        tokio::time::pause();
        assert_eq!(accepted.read_u8().await.expect_err("no more comes").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_port_in_use_says_what_to_change() {
        let first = bind("api", ([127, 0, 0, 1], 0).into()).expect("binds");
        let error = bind("api", first.local_addr().expect("bound")).expect_err("in use").to_string();
        assert!(error.contains("in use") && error.contains("api.listen"), "{error}");
    }
}
