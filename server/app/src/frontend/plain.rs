//! The listeners without TLS: the health port, the `[pki]` port and the admin socket.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use daemon::{ConnectionLimiter, LimitedStream, Source};
use futures::Stream;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A TCP listener with a connection limit, for axum.
pub(crate) struct LimitedListener {
    pub(crate) listener: TcpListener,
    pub(crate) limiter: ConnectionLimiter,
}

impl axum::serve::Listener for LimitedListener {
    type Io = LimitedStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        self.limiter.accept_tcp(&self.listener).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Binds the admin socket with mode 0600 and yields its connections.
///
/// # Errors
/// Fails if the socket cannot be created. The message names the path and the setting.
pub(crate) fn admin_incoming(
    path: &Path,
    limiter: ConnectionLimiter,
) -> io::Result<impl Stream<Item = io::Result<LimitedStream<UnixStream>>> + use<>> {
    let failed = |error: io::Error| {
        let text = format!("cannot create the admin socket `{}`: {error}; check `data_dir`", path.display());
        io::Error::new(error.kind(), text)
    };
    let listener = UnixListener::bind(path).map_err(failed)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    let owner = Source::Uid(rustix::process::geteuid().as_raw());
    Ok(futures::stream::unfold((listener, limiter), move |(listener, limiter)| async move {
        let (stream, ()) = limiter.accept(|| listener.accept(), |_, _| Some((owner, ()))).await;
        // Protect the connection from eviction. The socket's file mode has already authenticated the client.
        stream.slot().protect();
        Some((Ok(stream), (listener, limiter)))
    }))
}
