//! Client certificate verifiers. The API port accepts any key and leaves authentication to the request handler. The
//! peer port accepts only the keys of cluster nodes.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::PinSet;
use super::handshake::HandshakeVerifier;

/// Accepts any client that holds the private key of its certificate, regardless of the issuer. This grants no access:
/// the server then looks up the key or verifies the SVID, and denies by default.
#[derive(Debug)]
pub struct AnyKeyClientVerifier {
    mandatory: bool,
    handshake: HandshakeVerifier,
}

/// Accepts only clients whose key is pinned.
#[derive(Debug)]
pub struct PinnedClientVerifier {
    pins: PinSet,
    handshake: HandshakeVerifier,
}

impl AnyKeyClientVerifier {
    /// Creates a verifier that requires a client certificate.
    #[must_use]
    pub fn required() -> Arc<Self> {
        Arc::new(Self { mandatory: true, handshake: HandshakeVerifier::new() })
    }

    /// Creates a verifier that also accepts anonymous clients, for calls that need no credentials.
    #[must_use]
    pub fn optional() -> Arc<Self> {
        Arc::new(Self { mandatory: false, handshake: HandshakeVerifier::new() })
    }
}

impl PinnedClientVerifier {
    /// Creates a verifier for `pins`. Later changes to the set apply to new handshakes.
    #[must_use]
    pub fn new(pins: PinSet) -> Arc<Self> {
        Arc::new(Self { pins, handshake: HandshakeVerifier::new() })
    }
}

impl ClientCertVerifier for AnyKeyClientVerifier {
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
        HandshakeVerifier::leaf_key_hash(leaf, intermediates).map(|_| ClientCertVerified::assertion())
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
        self.handshake.verify(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.schemes()
    }
}

impl ClientCertVerifier for PinnedClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let key = HandshakeVerifier::leaf_key_hash(leaf, intermediates)?;
        if self.pins.contains(&key) {
            Ok(ClientCertVerified::assertion())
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
