//! The unix socket that workloads open: bound without taking another agent's place, open to every uid, removed at the
//! end. Each accepted connection carries the process behind it, or is closed.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::{ConnectionLimiter, LimitedStream, OpenFilesError, Source};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tonic::transport::server::Connected;
use types::limits::{
    AGENT_OPEN_FILES_MIN, AGENT_RESERVED_FILES, CONNECTION_IDLE_TIMEOUT, WORKLOAD_CONNECTIONS_MAX,
    WORKLOAD_CONNECTIONS_PER_UID_MAX,
};

use crate::authority::MendAuthority;
use crate::calls::ConnectionInfo;
use crate::folder;
use crate::peer::{FileId, Peer};

/// How long to wait when no connection can be accepted, for example because file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The socket, the pidfd, and one file under `/proc` during attestation.
const FILES_PER_CONNECTION: usize = 3;

/// Raises the limit on open files and derives the workload socket's connection limit from it.
///
/// # Errors
/// If the limit is too low for the agent to run.
pub(crate) fn connection_limiter() -> Result<ConnectionLimiter, OpenFilesError> {
    daemon::raise_open_files_limit(AGENT_OPEN_FILES_MIN).map(limiter_for)
}

fn limiter_for(open_files: usize) -> ConnectionLimiter {
    let capacity = WORKLOAD_CONNECTIONS_MAX.min(open_files.saturating_sub(AGENT_RESERVED_FILES) / FILES_PER_CONNECTION);
    tracing::info!(open_files, workloads = capacity, "connection limits");
    let idle = CONNECTION_IDLE_TIMEOUT.to_std();
    ConnectionLimiter::new("workload socket", capacity, WORKLOAD_CONNECTIONS_PER_UID_MAX, idle)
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
    /// Binds the socket, making its folder when that is missing.
    ///
    /// # Errors
    /// When somebody listens there already, something else stands in the way, or others could replace the socket.
    pub(crate) fn bind(path: &Path) -> io::Result<Self> {
        let folder = path
            .parent()
            .filter(|folder| folder.is_absolute())
            .ok_or_else(|| io::Error::other(format!("the socket path `{}` is not absolute", path.display())))?;
        // Whoever may write it could put a socket of their own there and pose as the agent.
        folder::open(folder)?;
        let listener = match UnixListener::bind(path) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                remove_stale(path)?;
                UnixListener::bind(path)?
            }
            bound => bound?,
        };
        let metadata = fs::symlink_metadata(path)?;
        let file = SocketFile { path: path.to_owned(), id: FileId { device: metadata.dev(), inode: metadata.ino() } };
        // Workloads of any uid connect; who they are is asked of the kernel, not of the file mode.
        fs::set_permissions(path, Permissions::from_mode(0o777))?;
        Ok(Self { listener, _file: file })
    }

    /// The next connection of a process that the kernel names. Others are closed with a word in the log.
    pub(crate) async fn accept(&self, limiter: &ConnectionLimiter) -> Connection {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let peer = match Peer::of(&stream) {
                Ok(peer) => Arc::new(peer),
                Err(error) => {
                    tracing::warn!(%error, "closing a connection: the kernel does not say whose it is");
                    continue;
                }
            };
            let stream = limiter.admit(Source::Uid(peer.uid()), stream).await;
            let info = ConnectionInfo { peer, slot: stream.slot().clone() };
            return Connection { stream: MendAuthority::new(stream), info };
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let ours =
            fs::symlink_metadata(&self.path).is_ok_and(|now| FileId { device: now.dev(), inode: now.ino() } == self.id);
        if ours && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "the socket file stays behind");
        }
    }
}

/// Removes a socket file that nobody listens on.
fn remove_stale(path: &Path) -> io::Result<()> {
    let in_the_way = |what: &str| {
        let text = format!("`{}` is in the way: {what}", path.display());
        Err(io::Error::new(io::ErrorKind::AddrInUse, text))
    };
    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        return in_the_way("it is not a socket; remove it or use another path");
    }
    match StdUnixStream::connect(path) {
        Ok(_) => in_the_way("an agent listens there already"),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => in_the_way(&format!("whether anybody listens there cannot be told ({error})")),
    }
}

/// A connection and the process that made it.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: MendAuthority<LimitedStream<UnixStream>>,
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
    async fn a_stale_file_is_replaced_and_a_living_agent_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("run/agent.sock");
        let first = Socket::bind(&path).expect("binds");
        assert_eq!(fs::metadata(&path).expect("exists").mode() & 0o777, 0o777);
        let refused = Socket::bind(&path).expect_err("taken");
        assert!(refused.to_string().contains("listens there already"), "{refused}");
        drop(first);
        assert!(!path.exists());

        drop(std::os::unix::net::UnixListener::bind(&path).expect("binds"));
        assert!(path.exists(), "the standard library leaves the file behind");
        drop(Socket::bind(&path).expect("replaces it"));

        fs::write(&path, "precious").expect("writes");
        assert!(Socket::bind(&path).is_err());
        assert_eq!(fs::read(&path).expect("reads"), b"precious");
    }

    #[tokio::test]
    async fn a_file_that_took_our_place_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("agent.sock");
        let socket = Socket::bind(&path).expect("binds");
        fs::remove_file(&path).expect("removes");
        fs::write(&path, "another").expect("writes");
        drop(socket);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn a_folder_that_others_may_write_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).expect("changes");
        let refused = Socket::bind(&folder.path().join("agent.sock")).expect_err("refused");
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        fs::set_permissions(folder.path(), Permissions::from_mode(0o1777)).expect("changes");
        Socket::bind(&folder.path().join("agent.sock")).expect("a sticky folder is safe");
        assert!(Socket::bind(Path::new("agent.sock")).is_err());
    }

    #[tokio::test]
    async fn one_uid_cannot_shut_the_others_out() {
        let limiter = limiter_for(1_024);
        // Like the gRPC server, each connection reads until it fails, and is then closed.
        let connect = async |uid| {
            let (client, server) = tokio::io::duplex(1);
            let mut server = limiter.admit(Source::Uid(uid), server).await;
            server.slot().protect();
            (client, tokio::spawn(async move { tokio::io::AsyncReadExt::read_u8(&mut server).await }))
        };
        let (mut flood, mut others) = (Vec::new(), Vec::new());
        for index in 0..2_000 {
            flood.push(connect(1).await);
            if index % 50 == 0 {
                others.push(connect(2).await);
            }
        }
        assert!(others.iter().all(|(_, served)| !served.is_finished()));
        let open = flood.iter().chain(&others).filter(|(_, served)| !served.is_finished()).count();
        assert_eq!(open, (1_024 - AGENT_RESERVED_FILES) / FILES_PER_CONNECTION);
    }
}
