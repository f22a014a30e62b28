//! Agent configuration.

use std::path::PathBuf;
use std::sync::Arc;

use chancery_client::Address;
use chancery_client::token::JoinToken;
use types::{AttestorName, ClusterId, SpkiHash};

use crate::cache::Cache;
use crate::files::FileDelivery;
use crate::kubelet::KubeletConfig;

/// The default path of the workload socket.
pub const SOCKET_PATH_DEFAULT: &str = "/run/chancery/agent.sock";

/// The configuration of an agent.
#[derive(Debug)]
pub struct Config {
    /// The directory for the agent's key, enrollment and trust document. Created with mode 0700 if missing. Each agent
    /// needs its own.
    pub data_dir: PathBuf,
    /// The absolute path of the workload socket.
    pub socket_path: PathBuf,
    /// Node API addresses to try first. May be empty, because the join token, the enrollment and the trust document
    /// also list addresses.
    pub endpoints: Vec<Address>,
    /// A single-use token that enrolls this agent. An enrolled agent uses it only if the cluster no longer recognizes
    /// the agent.
    pub join_token: Option<JoinToken>,
    /// Node attestation settings, used to enroll whenever the cluster does not recognize this agent.
    pub attestation: Option<Attestation>,
    /// Programs that receive their SVID as files.
    pub deliveries: Vec<FileDelivery>,
    /// The kubelet of this host. If `None`, entries with `k8s` selectors do not match.
    pub kubelet: Option<KubeletConfig>,
}

/// The configuration of the services that an agent provides to local workloads.
#[derive(Debug)]
pub struct ServeConfig {
    /// The absolute path of the workload socket.
    pub socket_path: PathBuf,
    /// Programs that receive their SVID as files.
    pub deliveries: Vec<FileDelivery>,
    /// The kubelet of this host, used for `k8s` selectors.
    pub kubelet: Option<KubeletConfig>,
    /// The cache that preserves state across restarts.
    pub cache: Option<Arc<Cache>>,
}

impl ServeConfig {
    /// Creates a configuration that serves `socket_path`, without file delivery, kubelet or cache.
    #[must_use]
    pub fn new(socket_path: PathBuf) -> Self {
        Self { socket_path, deliveries: Vec::new(), kubelet: None, cache: None }
    }
}

/// Settings for enrolling by node attestation instead of a join token.
#[derive(Clone, Debug)]
pub struct Attestation {
    /// The attestor that verifies the evidence.
    pub attestor: AttestorName,
    /// The cluster to join.
    pub cluster_id: ClusterId,
    /// SHA-256 of the cluster key's SubjectPublicKeyInfo. The agent checks this pin before it sends any evidence.
    pub cluster_key_hash: SpkiHash,
    /// The evidence to present.
    pub evidence: Evidence,
}

/// Files that prove the identity of a machine. They are read on every use, because platforms rotate them.
#[derive(Clone, Debug)]
pub enum Evidence {
    /// The path of a token from an identity provider.
    Token(PathBuf),
    /// A machine certificate and its key.
    Machine {
        /// The path of the certificate chain, in PEM, leaf first.
        chain: PathBuf,
        /// The path of the private key.
        key: PathBuf,
    },
}
