//! The Unix socket that workloads connect to. The forward-auth socket works the same way.
//!
//! The socket is open to every uid and is removed on shutdown. Binding never replaces the socket of a running agent. A
//! connection is closed if its peer process cannot be identified.

pub(crate) mod call_tracking;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use daemon::h2_authority_fix::AuthorityRewriter;
use daemon::{ConnectionLimiter, LimitedStream, OpenFilesError, Source};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tonic::transport::server::Connected;

use self::call_tracking::ConnectionInfo;
use crate::attest::peer::{FileId, Peer};
use crate::common::safe_fs;
use crate::limits::{
    AGENT_OPEN_FILES_MIN, AGENT_RESERVED_FILES, CONNECTION_IDLE_TIMEOUT, WORKLOAD_CONNECTIONS_MAX,
    WORKLOAD_CONNECTIONS_PER_UID_MAX,
};

/// File descriptors per connection: the socket, the pidfd, and one file under `/proc` during attestation.
const FILES_PER_CONNECTION: usize = 3;

/// Raises the limit on open files and derives the connection limit of the socket `name` from it. The agent's `sockets`
/// sockets get equal shares.
///
/// # Errors
/// Fails if the limit is too low for the agent to run.
pub(crate) fn connection_limiter(name: &'static str, sockets: usize) -> Result<ConnectionLimiter, OpenFilesError> {
    daemon::raise_open_files_limit(AGENT_OPEN_FILES_MIN).map(|open_files| limiter_for(name, sockets, open_files))
}

fn limiter_for(name: &'static str, sockets: usize, open_files: usize) -> ConnectionLimiter {
    let files = open_files.saturating_sub(AGENT_RESERVED_FILES) / sockets;
    let capacity = WORKLOAD_CONNECTIONS_MAX.min(files / FILES_PER_CONNECTION);
    tracing::info!(open_files, workloads = capacity, socket = name, "connection limits");
    let idle = CONNECTION_IDLE_TIMEOUT.to_std();
    ConnectionLimiter::new(name, capacity, WORKLOAD_CONNECTIONS_PER_UID_MAX, idle)
}

/// The bound socket; its file is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: UnixListener,
    _file: SocketFile,
}

#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    id: FileId,
}

impl Socket {
    /// Binds the socket, creating its directory if it is missing.
    ///
    /// # Errors
    /// Fails if another process listens on `path`, if `path` is not a socket, or if other users could replace the
    /// socket.
    pub(crate) fn bind(path: &Path) -> io::Result<Self> {
        let dir = path
            .parent()
            .filter(|dir| dir.is_absolute())
            .ok_or_else(|| io::Error::other(format!("the socket path `{}` is not absolute", path.display())))?;
        // A user who can write the directory could replace the socket and impersonate the agent.
        safe_fs::ensure_dir(dir)?;
        let listener = match UnixListener::bind(path) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                remove_stale(path)?;
                UnixListener::bind(path)?
            }
            bound => bound?,
        };
        let metadata = fs::symlink_metadata(path)?;
        let file = SocketFile { path: path.to_owned(), id: FileId { device: metadata.dev(), inode: metadata.ino() } };
        // Any uid may connect. Access is controlled by attestation, not by the file mode.
        fs::set_permissions(path, Permissions::from_mode(0o777))?;
        Ok(Self { listener, _file: file })
    }

    /// Returns the next connection for the gRPC server.
    pub(crate) async fn accept(&self, limiter: &ConnectionLimiter) -> Connection {
        let (stream, info) = self.accept_stream(limiter).await;
        Connection { stream: AuthorityRewriter::new(stream), info }
    }

    /// Returns the next connection whose peer can be identified. Other connections are logged and closed.
    pub(crate) async fn accept_stream(
        &self,
        limiter: &ConnectionLimiter,
    ) -> (LimitedStream<UnixStream>, ConnectionInfo) {
        let identify = |stream: &UnixStream, _| match Peer::from_socket(stream) {
            Ok(peer) => Some((Source::Uid(peer.uid()), Arc::new(peer))),
            Err(error) => {
                tracing::warn!(%error, "closing a connection whose peer cannot be identified");
                None
            }
        };
        let (stream, peer) = limiter.accept(|| self.listener.accept(), identify).await;
        let info = ConnectionInfo { peer, slot: stream.slot().clone(), proxy: Arc::default() };
        (stream, info)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let is_ours = fs::symlink_metadata(&self.path)
            .is_ok_and(|metadata| FileId { device: metadata.dev(), inode: metadata.ino() } == self.id);
        if is_ours && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the socket file");
        }
    }
}

/// Removes a socket file that has no listener.
fn remove_stale(path: &Path) -> io::Result<()> {
    let in_use_error = |reason: &str| {
        let message = format!("`{}` already exists: {reason}", path.display());
        Err(io::Error::new(io::ErrorKind::AddrInUse, message))
    };
    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        return in_use_error("it is not a socket; remove it or use another path");
    }
    match StdUnixStream::connect(path) {
        Ok(_) => in_use_error("an agent listens there already"),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => in_use_error(&format!("cannot determine whether it is in use ({error})")),
    }
}

/// A connection and the process that made it.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: AuthorityRewriter<LimitedStream<UnixStream>>,
    info: ConnectionInfo,
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replaces_only_stale_socket() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("run/agent.sock");
        let first = Socket::bind(&path).expect("binds");
        assert_eq!(fs::metadata(&path).expect("exists").mode() & 0o777, 0o777);
        let error = Socket::bind(&path).expect_err("bind should fail");
        assert!(error.to_string().contains("listens there already"), "{error}");
        drop(first);
        assert!(!path.exists());

        // This socket never listens. A listener could stay open in a child process that another test is starting.
        tokio::net::UnixSocket::new_stream().expect("creates").bind(&path).expect("binds");
        assert!(path.exists(), "closing a socket should leave its file behind");
        drop(Socket::bind(&path).expect("a stale socket should be replaced"));

        fs::write(&path, "precious").expect("writes");
        assert!(Socket::bind(&path).is_err());
        assert_eq!(fs::read(&path).expect("reads"), b"precious");
    }

    #[tokio::test]
    async fn drop_keeps_replacement_file() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("agent.sock");
        let socket = Socket::bind(&path).expect("binds");
        fs::remove_file(&path).expect("removes");
        fs::write(&path, "another").expect("writes");
        drop(socket);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn rejects_world_writable_directory() {
        let dir = tempfile::tempdir().expect("create temp dir");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).expect("changes");
        let error = Socket::bind(&dir.path().join("agent.sock")).expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).expect("changes");
        Socket::bind(&dir.path().join("agent.sock")).expect("a sticky directory should be accepted");
        assert!(Socket::bind(Path::new("agent.sock")).is_err());
    }

    #[tokio::test]
    async fn one_uid_cannot_starve_others() {
        let limiter = limiter_for("test", 1, 1_024);
        // Like the gRPC server, each connection reads until it fails, and is then closed.
        let connect = async |uid| {
            let (client, server) = tokio::io::duplex(1);
            let mut server = limiter.admit(Source::Uid(uid), server).await;
            server.slot().protect();
            (client, tokio::spawn(async move { tokio::io::AsyncReadExt::read_u8(&mut server).await }))
        };
        let mut flood = Vec::new();
        let mut others = Vec::new();
        for index in 0..2_000 {
            flood.push(connect(1).await);
            if index % 50 == 0 {
                others.push(connect(2).await);
            }
        }
        assert!(others.iter().all(|(_, task)| !task.is_finished()));
        let open = flood.iter().chain(&others).filter(|(_, task)| !task.is_finished()).count();
        assert_eq!(open, (1_024 - AGENT_RESERVED_FILES) / FILES_PER_CONNECTION);
    }
}
