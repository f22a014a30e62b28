//! Serves a plugin's gRPC services on a Unix socket that only the plugin's user and root can connect to.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use daemon::h2_authority_fix::AuthorityRewriter;
use tokio::net::{UnixListener, UnixStream};
use tonic::service::Routes;
use tonic::transport::Server;

use crate::PluginError;

/// A bound socket. Its file is removed when this is dropped, which tells a kubelet that the plugin has stopped.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Binds the socket. Creates its directory if it is missing, and replaces the socket of a process that has exited.
    ///
    /// # Errors
    /// Fails if another process listens on `path`, or if `path` is not a socket.
    pub(crate) fn bind(path: &Path) -> Result<Self, PluginError> {
        let listener = listen(path).map_err(|source| PluginError::Socket { path: path.to_owned(), source })?;
        Ok(Self { listener, path: path.to_owned() })
    }

    /// Serves `routes` until the future is dropped.
    ///
    /// # Errors
    /// Fails if the gRPC server does.
    pub(crate) async fn serve(self, routes: Routes) -> Result<(), PluginError> {
        tracing::info!(socket = %self.path.display(), "listening");
        let connections = futures::stream::unfold(self, |socket| async move {
            let connection = AuthorityRewriter::new(socket.accept().await);
            Some((Ok::<_, io::Error>(connection), socket))
        });
        let router = Server::builder().add_routes(routes);
        Ok(router.serve_with_incoming(Box::pin(connections)).await?)
    }

    async fn accept(&self) -> UnixStream {
        let own_uid = rustix::process::geteuid().as_raw();
        // The file's mode is not enough, because it is set only after the socket accepts connections.
        let identify = |stream: &UnixStream, _| {
            let is_allowed = stream.peer_cred().is_ok_and(|peer| [0, own_uid].contains(&peer.uid()));
            if !is_allowed {
                tracing::warn!("closing a connection from a user other than root and the plugin's");
            }
            is_allowed.then_some(())
        };
        daemon::accept("plugin socket", || self.listener.accept(), identify).await.0
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the socket file");
        }
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    if let Ok(metadata) = fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(io::Error::other("it exists and is not a socket; remove it or use another path"));
        }
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(io::Error::other("another process listens there; stop it or use another path")),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error),
        }
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replaces_only_a_stale_socket() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("run/plugin.sock");
        let first = Socket::bind(&path).expect("binds");
        assert_eq!(fs::metadata(&path).expect("exists").permissions().mode() & 0o777, 0o600);
        let error = Socket::bind(&path).expect_err("the socket is in use");
        assert!(error.to_string().contains("another process"), "{error}");
        drop(first);
        assert!(!path.exists());

        drop(std::os::unix::net::UnixListener::bind(&path).expect("binds"));
        drop(Socket::bind(&path).expect("the socket of a killed process should be replaced"));
        fs::write(&path, "data").expect("writes");
        assert!(Socket::bind(&path).is_err() && path.exists());
    }
}
