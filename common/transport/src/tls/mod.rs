//! TLS 1.3 for all connections between nodes, operators and agents: identities, configurations, and verifiers that pin
//! a peer's key hash.
//!
//! Certificates may be self-signed or CA-signed. The verifiers check only the public key (SubjectPublicKeyInfo), whose
//! possession the handshake proves. Mapping a key to a principal is left to the server's authentication, and verifying
//! workload SVIDs to `ca::verify_peer`.

mod client_verifier;
mod connect;
mod handshake;
mod identity;
mod pins;
mod server_verifier;

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::version::TLS13;
use rustls::{ClientConfig, CommonState, ServerConfig};
use types::SpkiHash;

pub use client_verifier::{AnyKeyClientVerifier, PinnedClientVerifier};
pub use connect::{ConnectFailure, ConnectFailureKind, Connector, KeepAlive, channel, unix_channel};
pub use identity::{CertificateSlot, Identity, TlsIdentityError};
pub use pins::PinSet;
pub use server_verifier::{DangerousRecordingVerifier, PinnedServerVerifier};

/// The only ALPN protocol in use: HTTP/2, for gRPC.
pub const ALPN: &[u8] = b"h2";

/// An ALPN value that signals that the client pins node keys. The client offers it after [`ALPN`], and the node never
/// selects it. It makes the node present its own identity key, even if the operator has supplied a certificate for
/// another key.
pub const ALPN_PINNED: &[u8] = b"chancery-pinned";

/// Returns a server configuration: TLS 1.3, ALPN `h2`, no session resumption.
///
/// Resumption is disabled on both sides because a resumed session skips the verifier, which would readmit a revoked
/// key. Connections are long-lived, so full handshakes cost little.
///
/// Pass a [`CertificateSlot`] as `certificate` to replace the certificate while the server runs.
///
/// # Errors
/// Fails if the crypto provider does not support TLS 1.3.
pub fn server_config(
    certificate: Arc<dyn ResolvesServerCert>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Returns a client configuration that presents `identity` and checks servers with `verifier`: TLS 1.3, ALPN `h2`, no
/// session resumption (see [`server_config`]) and no early data.
///
/// # Errors
/// Fails if the crypto provider does not support TLS 1.3.
pub fn client_config(
    identity: &(impl ResolvesClientCert + Clone + 'static),
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous() // Required for any custom verifier. Ours pins keys, which is stricter than chain validation.
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(identity.clone()));
    config.alpn_protocols = vec![ALPN.to_vec(), ALPN_PINNED.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns the hash of the peer's public key, or `None` if the peer presented no certificate.
///
/// Also accepts a `ServerConnection` or `ClientConnection`, through deref.
#[must_use]
pub fn peer_spki_hash(connection: &CommonState) -> Option<SpkiHash> {
    let leaf = connection.peer_certificates()?.first()?;
    ca::spki_hash_of_cert(leaf).ok()
}

#[cfg(test)]
mod tests;
