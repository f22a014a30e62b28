//! The peer port: communication between nodes over TLS connections pinned to node keys.
//!
//! - `listener` accepts connections, and `pool` keeps the outgoing ones.
//! - `service` handles incoming RPCs, and `network` sends RPCs for openraft.
//! - `install_snapshot`, `snapshot_sender` and `snapshot_receiver` transfer snapshots.
//! - `fetch` requests a snapshot when the local ones are corrupt.
//! - `admission` verifies the cluster, sender and recipient of every request.
//! - `convert` translates between wire types and openraft types.
//!
//! The caller supplies the TLS configurations. This module does not parse certificates.

mod addresses;
mod admission;
mod auth;
mod convert;
mod fetch;
pub(crate) mod fuzzing;
mod install_snapshot;
mod listener;
mod network;
mod pool;
mod service;
mod session;
mod snapshot_receiver;
mod snapshot_sender;

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use types::{NodeId, SpkiHash};

use crate::member::{Member, Members};
use crate::system::TcpListener;

pub use addresses::PeerAddresses;
pub(crate) use admission::{PeerAdmission, peer_request};
pub use admission::{PeerHeaders, check_peer_headers};
pub use auth::{PeerAuthenticator, ROOT_PROOF_HEADER};
pub(crate) use fetch::fetch_snapshot;
pub use listener::serve_peers;
pub(crate) use network::NetworkFactory;
pub(crate) use pool::ConnectionPool;
pub(crate) use service::PeerService;
pub use session::Session;
pub(crate) use snapshot_receiver::SnapshotReceiver;

/// Returns the TLS client configuration for a peer. It must present this node's key and accept only that peer's key.
pub type ClientTls = Arc<dyn Fn(NodeId, &Member) -> Arc<rustls::ClientConfig> + Send + Sync>;
/// Returns the SPKI hash of a peer's certificate, or `None` if the certificate cannot be parsed.
pub type SpkiHasher = Arc<dyn Fn(&CertificateDer<'_>) -> Option<SpkiHash> + Send + Sync>;
/// Returns whether to trust a node ID and key that are not in the local membership yet, such as those learned during a
/// join or from another node.
pub type PeerTrustFn = Arc<dyn Fn(NodeId, &SpkiHash) -> bool + Send + Sync>;

/// Listener, TLS configuration and authentication for the peer port.
#[derive(Clone)]
pub struct PeerPortConfig {
    /// The listening socket. It is shared so that a node can keep serving on it after sealing itself.
    pub listener: Arc<TcpListener>,
    /// TLS server configuration. It must require a client certificate, accept only the keys of cluster nodes, and offer
    /// ALPN `h2`.
    pub server_tls: Arc<rustls::ServerConfig>,
    /// Provides the TLS client configuration for each peer. It must offer ALPN `h2`.
    pub client_tls: ClientTls,
    /// Computes the SPKI hash of a peer's certificate.
    pub spki_hasher: SpkiHasher,
    /// Decides whether to trust nodes that are not in the local membership yet.
    pub trust: PeerTrustFn,
    /// Creates and verifies the proofs that nodes exchange in addition to TLS authentication.
    pub authenticator: Arc<dyn PeerAuthenticator>,
    /// The last known membership. If no local snapshot is readable at startup, one is fetched from these nodes.
    pub known_members: Members,
    /// Additional node-to-node services to serve on the same port. They must authenticate callers themselves, using the
    /// [`PeerInfo`] in the request extensions.
    pub routes: tonic::service::Routes,
}

/// The remote end of a connection to the peer port. It is available in the extensions of every request.
#[derive(Clone, Debug)]
pub struct PeerInfo {
    /// Remote socket address.
    pub address: SocketAddr,
    /// Hash of the key that the peer authenticated with in the TLS handshake.
    pub spki: SpkiHash,
    /// The connection on which the request arrived.
    pub session: Session,
}
