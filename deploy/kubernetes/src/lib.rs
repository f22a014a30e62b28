//! Plugins that Kubernetes calls over Unix sockets. Neither keeps any state, so either can restart at any time.
//!
//! - [`csi`] mounts the directory of the agent's socket into pods that may not use `hostPath`
//!   (`docs/operate/kubernetes.md`).
//! - [`kms`] lets an API server encrypt its data in etcd under a Chancery key (`docs/operate/kubernetes-kms.md`).

pub mod csi;
pub mod kms;

mod monitor;
mod socket;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// An error that stops a plugin or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The plugin's socket cannot be bound.
    #[error("cannot listen on `{}`: {source}", path.display())]
    Socket {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The port for health checks and metrics cannot be bound.
    #[error("cannot listen on {address}: {source}; change `--health-listen`")]
    HealthPort {
        /// The address of the port.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// A setting is unusable. The message says what to change.
    #[error("{0}")]
    Setup(String),
    /// The gRPC server failed.
    #[error("the gRPC server failed: {0}")]
    Transport(#[from] tonic::transport::Error),
}
