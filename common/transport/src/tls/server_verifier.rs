//! Server certificate verifiers: one that pins keys, and one that accepts any key for fetching the trust document.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use types::SpkiHash;

use super::PinSet;
use super::handshake::{HandshakeVerifier, KeyPolicy};

/// Accepts only servers whose key is pinned. Names, dates and chains are ignored, because a pinned key outlives its
/// certificates.
pub type PinnedServerVerifier = ServerVerifier<PinSet>;

/// Accepts any server and records its key. Use it only to fetch the trust document, which has its own signature. The
/// caller must check `server_key` against the document before sending anything else.
pub type DangerousRecordingVerifier = ServerVerifier<KeyRecorder>;

/// Accepts a server that holds the private key of its certificate, if `P` accepts that key.
#[derive(Debug)]
pub struct ServerVerifier<P> {
    handshake: HandshakeVerifier<P>,
}

/// Accepts every key, and remembers the last one.
#[derive(Debug, Default)]
pub struct KeyRecorder(Mutex<Option<SpkiHash>>);

impl KeyPolicy for KeyRecorder {
    fn accepts(&self, key: SpkiHash) -> bool {
        *self.0.lock() = Some(key);
        true
    }
}

impl PinnedServerVerifier {
    /// Creates a verifier for `pins`. Later changes to the set apply to new handshakes.
    #[must_use]
    pub fn new(pins: PinSet) -> Arc<Self> {
        Arc::new(Self { handshake: HandshakeVerifier::new(pins) })
    }
}

impl DangerousRecordingVerifier {
    /// Creates a verifier for a single connection.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { handshake: HandshakeVerifier::new(KeyRecorder::default()) })
    }

    /// Returns the hash of the key that the server presented in the last handshake.
    #[must_use]
    pub fn server_key(&self) -> Option<SpkiHash> {
        *self.handshake.policy.0.lock()
    }
}

impl<P: KeyPolicy> ServerCertVerifier for ServerVerifier<P> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.handshake.check_key(leaf, intermediates).map(|()| ServerCertVerified::assertion())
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
