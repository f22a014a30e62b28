//! Client certificate verifiers. The API port accepts any key and leaves authentication to the request handler. The
//! peer port accepts only the keys of cluster nodes.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use types::SpkiHash;

use super::PinSet;
use super::handshake::{HandshakeVerifier, KeyPolicy};

/// Accepts any client that holds the private key of its certificate, regardless of the issuer. This grants no access:
/// the server then looks up the key or verifies the SVID, and denies by default.
pub type AnyKeyClientVerifier = ClientVerifier<AnyKey>;

/// Accepts only clients whose key is pinned.
pub type PinnedClientVerifier = ClientVerifier<PinSet>;

/// Accepts a client that holds the private key of its certificate, if `P` accepts that key.
#[derive(Debug)]
pub struct ClientVerifier<P> {
    mandatory: bool,
    handshake: HandshakeVerifier<P>,
}

/// Accepts every key.
#[derive(Debug)]
pub struct AnyKey;

impl KeyPolicy for AnyKey {
    /// The Vault port also allows TLS 1.2.
    const ALLOWS_TLS12: bool = true;

    fn accepts(&self, _key: SpkiHash) -> bool {
        true
    }
}

impl AnyKeyClientVerifier {
    /// Creates a verifier that requires a client certificate.
    #[must_use]
    pub fn required() -> Arc<Self> {
        Arc::new(Self { mandatory: true, handshake: HandshakeVerifier::new(AnyKey) })
    }

    /// Creates a verifier that also accepts anonymous clients, for calls that need no credentials.
    #[must_use]
    pub fn optional() -> Arc<Self> {
        Arc::new(Self { mandatory: false, handshake: HandshakeVerifier::new(AnyKey) })
    }
}

impl PinnedClientVerifier {
    /// Creates a verifier for `pins`. Later changes to the set apply to new handshakes.
    #[must_use]
    pub fn new(pins: PinSet) -> Arc<Self> {
        Arc::new(Self { mandatory: true, handshake: HandshakeVerifier::new(pins) })
    }
}

impl<P: KeyPolicy> ClientCertVerifier for ClientVerifier<P> {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.handshake.check_key(leaf, intermediates).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls12(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls13(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.schemes()
    }
}
