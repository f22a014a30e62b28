//! Logic shared by all verifiers: checking that the peer holds the private key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerIncompatible, SignatureScheme};
use types::SpkiHash;

/// Maximum chain length. Longer chains are rejected without parsing; ours have one or two certificates.
const MAX_CHAIN_LENGTH: usize = 4;

/// Verifies TLS handshake signatures.
#[derive(Debug, Clone, Copy)]
pub(super) struct HandshakeVerifier(WebPkiSupportedAlgorithms);

impl HandshakeVerifier {
    pub(super) fn new() -> Self {
        Self(crypto::tls::provider().signature_verification_algorithms)
    }

    /// Returns the hash of the leaf's key. The handshake signature is verified against that key afterward.
    pub(super) fn leaf_key_hash(
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<SpkiHash, Error> {
        if intermediates.len() >= MAX_CHAIN_LENGTH {
            return Err(CertificateError::BadEncoding.into());
        }
        ca::spki_hash_of_cert(leaf).map_err(|_| CertificateError::BadEncoding.into())
    }

    /// Rejects a TLS 1.2 signature. Connections with a pinned key never negotiate TLS 1.2.
    pub(super) fn refuse_tls12() -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::ServerDoesNotSupportTls12Or13.into())
    }

    /// Verifies a client's signature on the Vault port, which also allows TLS 1.2.
    pub(super) fn verify_tls12(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.0)
    }

    pub(super) fn verify(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.0)
    }

    pub(super) fn schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
