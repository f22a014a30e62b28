//! Agent configuration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use chancery_client::Address;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use transport::join_token::JoinToken;
use types::{AttestorName, CertificateProfileName, ClusterId, Millis, SpiffeId, SpkiHash};

use crate::common::cache_file::Cache;
use crate::common::rate_limits::Limits;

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
    /// Node API addresses to try first, in an order that differs between agents. May be empty, because the join token,
    /// the enrollment and the trust document also list addresses.
    pub endpoints: Vec<Address>,
    /// The site whose nodes are tried before all others.
    pub site: Option<String>,
    /// A single-use token that enrolls this agent. An enrolled agent uses it only if the cluster no longer recognizes
    /// the agent.
    pub join_token: Option<JoinToken>,
    /// Node attestation settings, used to enroll whenever the cluster does not recognize this agent.
    pub attestation: Option<Attestation>,
    /// The cluster key to trust, instead of the one that the agent enrolled with. Set it after a compromise recovery
    /// has replaced that key. Defaults to the key in `attestation`.
    pub cluster_key_hash: Option<SpkiHash>,
    /// Programs that receive their SVID as files.
    pub deliveries: Vec<FileDelivery>,
    /// The kubelet of this host. If `None`, entries with `k8s` selectors do not match.
    pub kubelet: Option<KubeletConfig>,
    /// The socket of this host's Docker daemon. If `None`, entries with `docker` selectors do not match.
    pub docker: Option<PathBuf>,
    /// The rate limits for workloads.
    pub limits: Limits,
    /// Authorization of traffic between services.
    pub mesh: MeshConfig,
    /// Reporting of the host's posture.
    pub posture: PostureConfig,
    /// The address that serves `/metrics` over plain HTTP, if any.
    pub metrics_listen: Option<SocketAddr>,
}

/// The configuration of the services that an agent provides to local workloads.
#[derive(Default, Debug)]
pub struct ServeConfig {
    /// The absolute path of the workload socket.
    pub socket_path: PathBuf,
    /// Programs that receive their SVID as files.
    pub deliveries: Vec<FileDelivery>,
    /// The kubelet of this host, used for `k8s` selectors.
    pub kubelet: Option<KubeletConfig>,
    /// The socket of this host's Docker daemon, used for `docker` selectors.
    pub docker: Option<PathBuf>,
    /// The cache that preserves state across restarts.
    pub cache: Option<Arc<Cache>>,
    /// The rate limits for workloads.
    pub limits: Limits,
    /// Authorization of traffic between services.
    pub mesh: MeshConfig,
    /// Reporting of the host's posture.
    pub posture: PostureConfig,
    /// The address that serves `/metrics` over plain HTTP, if any.
    pub metrics_listen: Option<SocketAddr>,
}

impl ServeConfig {
    /// Creates a configuration that serves `socket_path`, without file delivery, kubelet or cache.
    #[must_use]
    pub fn new(socket_path: PathBuf) -> Self {
        Self { socket_path, ..Self::default() }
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

/// What proves the identity of a machine. It is read on every use, because platforms rotate it.
#[derive(Clone, Debug)]
pub enum Evidence {
    /// The path of a file that contains a JWT from an identity provider.
    Token(PathBuf),
    /// A machine certificate and its key.
    Machine {
        /// The path of the certificate chain, in PEM, leaf first.
        chain: PathBuf,
        /// The path of the private key.
        key: PathBuf,
    },
    /// The identity document of this Amazon EC2 instance, from the metadata service at this `HOST:PORT`.
    AwsInstance(String),
}

/// The configuration for delivering an SVID to one program as files.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDelivery {
    /// The absolute path of the output directory. Created if missing, and must be writable only by root and the agent.
    pub directory: PathBuf,
    /// The owner of the files: a user name, a uid or `uid:gid`.
    pub user: String,
    /// Selects the identity with this SPIFFE ID instead of the default identity.
    pub spiffe_id: Option<SpiffeId>,
    /// Selects the identity with this hint instead of the default identity.
    pub hint: Option<String>,
    /// Delivers a certificate from this profile of the identity's namespace, instead of the SVID.
    pub profile: Option<CertificateProfileName>,
    /// If set, a PKCS#12 keystore is also written, protected by the password in this file (mode 0600).
    pub pkcs12_password_file: Option<PathBuf>,
    /// The signal to send to the program after an update: HUP, USR1, USR2, INT or TERM.
    pub signal: Option<String>,
    /// The file that contains the program's process ID.
    pub pid_file: Option<PathBuf>,
    /// A program and its arguments to run after an update, instead of sending a signal. It runs as the agent's user.
    #[serde(default)]
    pub command: Vec<String>,
}

/// Settings for connecting to the local kubelet.
#[derive(Clone, Debug)]
pub struct KubeletConfig {
    /// The kubelet's URL, `https://{node name}:10250`.
    pub url: String,
    /// The PEM file with the CA certificates that verify the kubelet's certificate.
    pub ca_file: PathBuf,
    /// The file with the bearer token. It is read for every request.
    pub token_file: PathBuf,
}

/// The `[mesh]` table of the agent's configuration.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MeshConfig {
    /// Whether the agent receives policies and answers proxies' questions about traffic.
    pub enabled: bool,
    /// The absolute path of the forward-auth socket, for proxies that do not speak Envoy's `ext_authz`.
    pub forward_auth_socket: Option<PathBuf>,
    /// How long the agent keeps deciding after it last heard from a node that holds its lease.
    #[serde(deserialize_with = "deserialize_duration")]
    pub max_outage: Millis,
}

/// The `[posture]` table of the agent's configuration.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PostureConfig {
    /// The directory in which the host's root file system is visible, with its `proc` and `sys`.
    pub root: PathBuf,
    /// How often an unchanged posture is reported.
    #[serde(deserialize_with = "deserialize_duration")]
    pub interval: Millis,
}

impl Default for MeshConfig {
    fn default() -> Self {
        Self { enabled: false, forward_auth_socket: None, max_outage: Millis::from_hours(1) }
    }
}

impl MeshConfig {
    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// Returns a message that names the setting.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.forward_auth_socket.is_some() && !self.enabled {
            return Err("`mesh.forward_auth_socket` needs `mesh.enabled = true`");
        }
        if self.max_outage != Self::default().max_outage && !self.enabled {
            return Err("`mesh.max_outage` needs `mesh.enabled = true`");
        }
        // A shorter limit would expire between two heartbeats.
        if self.max_outage < Millis::from_secs(3) {
            return Err("`mesh.max_outage` must be at least 3s");
        }
        Ok(())
    }
}

impl Default for PostureConfig {
    fn default() -> Self {
        Self { root: "/".into(), interval: Millis::from_secs(5 * 60) }
    }
}

impl PostureConfig {
    /// Checks that the settings are usable on this host.
    ///
    /// # Errors
    /// Returns a message that names the setting.
    pub fn check(&self) -> Result<(), &'static str> {
        if !self.root.is_dir() {
            return Err("`posture.root` must be the directory in which the host's root file system is mounted");
        }
        if !(Millis::from_secs(1)..=Millis::from_secs(30 * 60)).contains(&self.interval) {
            return Err("`posture.interval` must be from 1s to 30m, because a report is stale after an hour");
        }
        Ok(())
    }
}

fn deserialize_duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Millis, D::Error> {
    String::deserialize(deserializer)?.parse::<Millis>().map_err(D::Error::custom)
}
