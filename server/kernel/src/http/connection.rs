//! The credentials of a connection to the API port.

use std::net::SocketAddr;
use std::sync::Arc;

use daemon::ConnectionSlot;
use types::{FrontEnd, SpkiHash};

use crate::pipeline::authn::Credentials;
use crate::pipeline::peer_certificates::PeerCertificates;

/// The source address and TLS client credentials of a connection.
#[derive(Clone, Debug)]
pub struct ApiConnection {
    /// The peer's address.
    pub source: SocketAddr,
    /// The peer's certificate chain, leaf first. Empty if the peer presented none.
    pub certificates: Arc<PeerCertificates>,
    /// Hash of the leaf's public key, computed once per connection. The key's owner is looked up for each request.
    pub spki: Option<SpkiHash>,
    /// The connection's place under the listener's connection limit.
    pub slot: ConnectionSlot,
}

impl ApiConnection {
    /// Returns the credentials of the connection that is attached to a request's `extensions`.
    pub fn credentials(extensions: &http::Extensions, front_end: FrontEnd) -> Credentials {
        extensions.get::<Self>().map_or_else(|| Credentials::anonymous(front_end), |own| own.to_credentials(front_end))
    }

    /// Returns the credentials of this connection.
    pub fn to_credentials(&self, front_end: FrontEnd) -> Credentials {
        let certificates = Arc::clone(&self.certificates);
        let source = Some(self.source);
        Credentials { certificates, spki: self.spki, bearer: None, source, front_end, route: None }
    }

    /// Returns the source address of the connection that is attached to a request's `extensions`.
    pub fn source(extensions: &http::Extensions) -> Option<SocketAddr> {
        let plain = || extensions.get::<axum::extract::ConnectInfo<SocketAddr>>().map(|info| info.0);
        extensions.get::<Self>().map(|connection| connection.source).or_else(plain)
    }

    /// Protects a request's connection from eviction if `is_known` returns true.
    ///
    /// Call it for every request: a client can enroll, and the node can unseal, after the handshake.
    pub fn protect_if(extensions: &http::Extensions, is_known: impl FnOnce() -> bool) {
        if let Some(Self { slot, .. }) = extensions.get::<Self>()
            && !slot.is_protected()
            && is_known()
        {
            slot.protect();
        }
    }
}
