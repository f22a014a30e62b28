//! Logic shared by all verifiers: checking that the peer holds the private key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerIncompatible, SignatureScheme};
use types::SpkiHash;

use super::PinSet;

/// Maximum chain length. Longer chains are rejected without parsing; ours have one or two certificates.
const MAX_CHAIN_LENGTH: usize = 4;

/// Decides which keys a verifier accepts.
pub trait KeyPolicy: std::fmt::Debug + Send + Sync {
    /// Whether TLS 1.2 signatures are verified instead of rejected.
    const ALLOWS_TLS12: bool = false;

    /// Returns whether a peer may use the key with this hash.
    fn accepts(&self, key: SpkiHash) -> bool;
}

impl KeyPolicy for PinSet {
    fn accepts(&self, key: SpkiHash) -> bool {
        self.contains(&key)
    }
}

/// Checks the peer's key and its handshake signature.
#[derive(Debug)]
pub(super) struct HandshakeVerifier<P> {
    pub(super) policy: P,
    algorithms: WebPkiSupportedAlgorithms,
}

impl<P: KeyPolicy> HandshakeVerifier<P> {
    pub(super) fn new(policy: P) -> Self {
        Self { policy, algorithms: crypto::tls::provider().signature_verification_algorithms }
    }

    /// Checks that the policy accepts the leaf's key. The handshake signature is verified against that key afterward.
    pub(super) fn check_key(&self, leaf: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        if chain.len() >= MAX_CHAIN_LENGTH {
            return Err(CertificateError::BadEncoding.into());
        }
        let key = ca::spki_hash_of_cert(leaf).map_err(|_| CertificateError::BadEncoding)?;
        if self.policy.accepts(key) { Ok(()) } else { Err(CertificateError::ApplicationVerificationFailure.into()) }
    }

    pub(super) fn verify_tls12(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !P::ALLOWS_TLS12 {
            return Err(PeerIncompatible::ServerDoesNotSupportTls12Or13.into());
        }
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    pub(super) fn verify_tls13(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    pub(super) fn schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
