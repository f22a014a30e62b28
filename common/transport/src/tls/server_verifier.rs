//! Server certificate verifiers: one that pins keys, and one that accepts any key for fetching the trust document.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use types::SpkiHash;

use super::PinSet;
use super::handshake::HandshakeVerifier;

/// Accepts only servers whose key is pinned. Names, dates and chains are ignored, because a pinned key outlives its
/// certificates.
#[derive(Debug)]
pub struct PinnedServerVerifier {
    pins: PinSet,
    handshake: HandshakeVerifier,
}

/// Accepts any server and records its key. Use it only to fetch the trust document, which has its own signature. The
/// caller must check [`DangerousRecordingVerifier::server_key`] against the document before sending anything else.
#[derive(Debug)]
pub struct DangerousRecordingVerifier {
    server_key: Mutex<Option<SpkiHash>>,
    handshake: HandshakeVerifier,
}

impl PinnedServerVerifier {
    /// Creates a verifier for `pins`. Later changes to the set apply to new handshakes.
    #[must_use]
    pub fn new(pins: PinSet) -> Arc<Self> {
        Arc::new(Self { pins, handshake: HandshakeVerifier::new() })
    }
}

impl DangerousRecordingVerifier {
    /// Creates a verifier for a single connection.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { server_key: Mutex::new(None), handshake: HandshakeVerifier::new() })
    }

    /// Returns the hash of the key that the server presented in the last handshake.
    #[must_use]
    pub fn server_key(&self) -> Option<SpkiHash> {
        *self.server_key.lock()
    }
}

impl ServerCertVerifier for PinnedServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let key = HandshakeVerifier::leaf_key_hash(leaf, intermediates)?;
        if self.pins.contains(&key) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        HandshakeVerifier::refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.schemes()
    }
}

impl ServerCertVerifier for DangerousRecordingVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let key = HandshakeVerifier::leaf_key_hash(leaf, intermediates)?;
        *self.server_key.lock() = Some(key);
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        HandshakeVerifier::refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.schemes()
    }
}
