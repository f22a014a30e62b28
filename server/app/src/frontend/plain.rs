//! The listeners without TLS: the health port, the `[pki]` port, the console's loopback port and the admin socket.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use daemon::{ConnectionLimiter, LimitedStream, Source};
use futures::Stream;
use kernel::node::drain::Drain;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::http::serve_http1;
use super::listener::{accept_until, wait_for_start};

/// Serves `routes` over HTTP/1.1 until the port closes and the requests in flight have finished. Connections first
/// wait for `started`.
pub(super) async fn serve(
    listener: TcpListener,
    limiter: &ConnectionLimiter,
    started: &CancellationToken,
    drain: &Arc<Drain>,
    routes: axum::Router,
) {
    let connections = TaskTracker::new();
    accept_until(&drain.closing, listener, limiter, |tcp, source| {
        let started = started.clone();
        let routes = routes.clone();
        let drain = Arc::clone(drain);
        connections.spawn(async move {
            wait_for_start(&started).await;
            serve_http1(tcp, ConnectInfo(source), routes, drain, false).await;
        });
    })
    .await;
    connections.close();
    connections.wait().await;
}

/// Binds the admin socket with mode 0600 and yields its connections.
///
/// # Errors
/// Fails if the socket cannot be created. The message names the path and the setting.
pub(crate) fn admin_incoming(
    path: &Path,
    limiter: ConnectionLimiter,
) -> io::Result<impl Stream<Item = LimitedStream<UnixStream>> + use<>> {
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
        Some((stream, (listener, limiter)))
    }))
}
