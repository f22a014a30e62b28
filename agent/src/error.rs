//! The agent's error type.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use transport::credentials::CredentialsError;
use transport::join_token::TokenError;
use transport::private_file::FileError;
use transport::tls::TlsIdentityError;
use types::{AttestorName, ClusterId, SpkiHash};

/// An error that stops the agent or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Neither `SO_PEERPIDFD` nor `pidfd_open` works, so callers cannot be identified.
    #[error(
        "this kernel cannot identify the peer of a Unix socket ({0}); \
         the agent needs Linux 5.3 or later, and a seccomp profile that allows pidfd_open"
    )]
    Kernel(io::Error),
    /// The data directory or a file in it is unusable.
    #[error(transparent)]
    File(#[from] FileError),
    /// The agent's key cannot be read or created.
    #[error(transparent)]
    Key(#[from] CredentialsError),
    /// The agent's self-signed certificate cannot be created.
    #[error(transparent)]
    Identity(#[from] TlsIdentityError),
    /// The lock file in the data directory cannot be locked.
    #[error("`{}`: {source}", path.display())]
    Lock {
        /// The path of the lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another agent is using the data directory.
    #[error("another agent is running in `{}`: use a separate data directory", dir.display())]
    AlreadyRunning {
        /// The data directory.
        dir: PathBuf,
    },
    /// The agent is not enrolled and has neither a join token nor attestation evidence.
    #[error(
        "this agent is not enrolled: create a join token with `chancery cluster token create --for agent` and start the \
         agent with it; if the agent was revoked, use a new data directory and a new name"
    )]
    NotEnrolled,
    /// The cluster no longer accepts an agent that has no evidence and no unused join token.
    #[error(
        "agent `{name}` was removed or its enrollment has expired: if `chancery status` shows the wrong time, correct \
         the nodes' clocks; otherwise restart the agent with a join token from \
         `chancery cluster token create --for agent --agent {name}`"
    )]
    EnrollmentLost {
        /// The agent's name, without `agents/`.
        name: String,
    },
    /// A file with attestation evidence is unusable.
    #[error("`{}`: {reason}", path.display())]
    Evidence {
        /// The path of the file.
        path: PathBuf,
        /// The reason it is unusable.
        reason: String,
    },
    /// The instance metadata service did not return the identity document.
    #[error("cannot get the instance identity document from `{address}`: {reason}")]
    InstanceMetadata {
        /// The address of the service.
        address: String,
        /// What failed.
        reason: String,
    },
    /// The cluster rejected the attestation evidence.
    #[error("attestor `{attestor}` rejected this agent's evidence: see the node's debug log for the reason")]
    AttestationRejected {
        /// The name of the attestor.
        attestor: AttestorName,
    },
    /// The join token is for a node, not an agent.
    #[error("this join token is for a node, not an agent: create one with `chancery cluster token create --for agent`")]
    TokenForNode,
    /// The join token is malformed.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The cluster rejected the join token.
    #[error(
        "the join token for `{name}` was refused: it has been used, has expired or does not exist; \
         create a new one with `chancery cluster token create --for agent`"
    )]
    TokenRejected {
        /// The agent name in the token.
        name: String,
    },
    /// The join token or attestation settings are for a different cluster than the data directory.
    #[error(
        "this agent is enrolled in cluster {enrolled} but configured for cluster {configured}: use another data directory"
    )]
    ClusterMismatch {
        /// The cluster in which the agent is enrolled.
        enrolled: ClusterId,
        /// The cluster in the join token or attestation settings.
        configured: ClusterId,
    },
    /// A new agent's join token and its `cluster_key` setting name different cluster keys. One of them may be exposed.
    #[error(
        "the join token is for cluster key {token}, but `cluster_key` is {configured}: compare both with `chancery \
         cluster recovery show-pins` on a node, and replace the outdated one"
    )]
    ClusterKeyMismatch {
        /// The hash in the join token.
        token: SpkiHash,
        /// The hash in the settings.
        configured: SpkiHash,
    },
    /// The cluster enrolled the agent under an unexpected name.
    #[error(
        "this agent is `{expected}`, but the cluster enrolled it as `{actual}`: use a new data directory for that name"
    )]
    NameMismatch {
        /// The name in the join token or the saved enrollment.
        expected: String,
        /// The name that the cluster returned.
        actual: String,
    },
    /// A call to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] chancery_client::Error),
    /// The workload socket cannot be bound.
    #[error("cannot bind the workload socket `{}`: {source}", path.display())]
    Socket {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The metrics port cannot be bound.
    #[error("cannot serve metrics on {address}: {source}; change `metrics_listen` (--metrics-listen)")]
    MetricsPort {
        /// The configured address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// A file delivery is misconfigured.
    #[error("cannot deliver files to `{}`: {reason}", dir.display())]
    Delivery {
        /// The output directory.
        dir: PathBuf,
        /// The reason for the failure.
        reason: String,
    },
    /// The gRPC server on the workload socket failed.
    #[error("the gRPC server on the workload socket failed: {0}")]
    Transport(#[from] tonic::transport::Error),
    /// The reflection service rejected the built-in API descriptors.
    #[error("the built-in API descriptors are invalid: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A background task panicked or exited. This is a bug.
    #[error("the agent has stopped: {0}")]
    Task(#[from] daemon::TaskFailure),
    /// The limit on open files is too low.
    #[error(transparent)]
    OpenFiles(#[from] daemon::OpenFilesError),
}
