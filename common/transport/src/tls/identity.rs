//! The local identity: a P-256 key and its certificate for TLS.

use std::sync::Arc;

use crypto::sign::P256Signer;
use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{OtherError, SignatureAlgorithm, SignatureScheme};
use types::{Millis, SpkiHash, Time};

use crate::ssh_agent::SshAgentKey;

/// Validity window of self-signed certificates. Our verifiers ignore these dates, because enrollment expiry is stored
/// in the cluster state. The window is wide so that third-party tools do not report the certificate of a long-running
/// process as expired.
const BACKDATE: Millis = Millis::from_days(1);
const VALIDITY: Millis = Millis::from_days(3_650);

/// An error from creating an [`Identity`]. It is always a local problem, never the peer's.
#[derive(Debug, thiserror::Error)]
pub enum TlsIdentityError {
    /// The certificate could not be created or parsed.
    #[error(transparent)]
    Certificate(#[from] ca::CaError),
    /// The private key could not be parsed.
    #[error("cannot parse the private key: {0}")]
    Key(#[from] crypto::VerificationError),
    /// The certificate is for a different key.
    #[error("the certificate does not match the private key")]
    KeyMismatch,
}

/// A private key and certificate for TLS authentication. Clones are cheap and share the key.
#[derive(Clone)]
pub struct Identity {
    pub(super) certified_key: Arc<CertifiedKey>,
    pub(super) spki: SpkiHash,
    pub(super) is_in_ssh_agent: bool,
}

/// Adapts our signer to rustls, so that the key stays in zeroizing memory. rustls's own key types keep an unprotected
/// copy.
#[derive(Debug, Clone)]
enum HandshakeKey {
    Local(Arc<P256Signer>),
    SshAgent(SshAgentKey),
}

/// Holds a listener's certificate so that it can be replaced at runtime. The certificate is self-signed until a CA
/// issues one for the same key.
#[derive(Debug)]
pub struct CertificateSlot(RwLock<Arc<CertifiedKey>>);

impl Identity {
    /// Creates an identity with a new self-signed certificate. `common_name`, for example `operators/alice`, is
    /// informational and is not used for authentication.
    ///
    /// # Errors
    /// Fails if the certificate cannot be created.
    pub fn self_signed(signer: &P256Signer, common_name: &str, now: Time) -> Result<Self, TlsIdentityError> {
        let der = ca::self_signed(signer, common_name, now.before(BACKDATE), now.after(VALIDITY))?;
        Self::from_chain(signer.to_pkcs8().expose(), vec![der])
    }

    /// Like [`Self::self_signed`], for a key in ssh-agent. The agent signs each handshake, but not the certificate,
    /// because every signature may need a touch.
    ///
    /// # Errors
    /// Fails if the certificate cannot be created.
    pub fn from_ssh_agent(key: SshAgentKey, common_name: &str, now: Time) -> Result<Self, TlsIdentityError> {
        let not_before = now.before(BACKDATE);
        let not_after = now.after(VALIDITY);
        let der = ca::certificate_for_key(key.point(), &P256Signer::generate(), common_name, not_before, not_after)?;
        let spki = ca::spki_hash(&crypto::sign::p256_spki(key.point()));
        let certified_key = build_certified_key(Arc::new(HandshakeKey::SshAgent(key)), spki, vec![der])?;
        Ok(Self { certified_key, spki, is_in_ssh_agent: true })
    }

    /// Creates an identity from a P-256 key (PKCS#8 DER) and a certificate chain (DER, leaf first), such as an
    /// X.509-SVID.
    ///
    /// # Errors
    /// Fails if the key cannot be parsed or does not match the leaf certificate.
    pub fn from_chain(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, TlsIdentityError> {
        let signer = P256Signer::from_pkcs8(pkcs8)?;
        let spki = ca::spki_hash(&signer.spki_der());
        let certified_key = build_certified_key(Arc::new(HandshakeKey::Local(Arc::new(signer))), spki, chain)?;
        Ok(Self { certified_key, spki, is_in_ssh_agent: false })
    }

    /// Creates an identity that presents no certificate. Its chain is empty, and its key is random and never used.
    #[must_use]
    pub fn anonymous() -> Self {
        let signer = P256Signer::generate();
        let spki = ca::spki_hash(&signer.spki_der());
        let certified_key = Arc::new(CertifiedKey::new(Vec::new(), Arc::new(HandshakeKey::Local(Arc::new(signer)))));
        Self { certified_key, spki, is_in_ssh_agent: false }
    }

    /// Returns whether ssh-agent signs the handshakes, so that each connection may wait for the user.
    #[must_use]
    pub const fn is_in_ssh_agent(&self) -> bool {
        self.is_in_ssh_agent
    }

    /// Returns the hash of the public key, which identifies nodes, operators and agents.
    #[must_use]
    pub const fn spki(&self) -> SpkiHash {
        self.spki
    }

    /// Pairs this identity's key with another certificate chain (DER, leaf first).
    ///
    /// # Errors
    /// Fails if the leaf certificate is for a different key.
    pub fn with_chain(&self, chain: Vec<Vec<u8>>) -> Result<Arc<CertifiedKey>, TlsIdentityError> {
        build_certified_key(Arc::clone(&self.certified_key.key), self.spki, chain)
    }

    /// Returns the certificate chain and key.
    #[must_use]
    pub fn certified_key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified_key)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.has_certs().then(|| self.certified_key())
    }

    fn has_certs(&self) -> bool {
        !self.certified_key.cert.is_empty()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({})", self.spki)
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.certified_key.cert == other.certified_key.cert
    }
}

fn build_certified_key(
    key: Arc<dyn SigningKey>,
    spki: SpkiHash,
    chain: Vec<Vec<u8>>,
) -> Result<Arc<CertifiedKey>, TlsIdentityError> {
    if ca::spki_hash_of_cert(chain.first().ok_or(TlsIdentityError::KeyMismatch)?)? != spki {
        return Err(TlsIdentityError::KeyMismatch);
    }
    Ok(Arc::new(CertifiedKey::new(chain.into_iter().map(CertificateDer::from).collect(), key)))
}

impl CertificateSlot {
    /// Creates a slot that holds the identity's certificate.
    #[must_use]
    pub fn new(identity: &Identity) -> Arc<Self> {
        Arc::new(Self(RwLock::new(identity.certified_key())))
    }

    /// Replaces the certificate for all future handshakes.
    pub fn replace(&self, certified_key: Arc<CertifiedKey>) {
        *self.0.write() = certified_key;
    }
}

impl ResolvesServerCert for CertificateSlot {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read()))
    }
}

impl SigningKey for HandshakeKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&Signer::scheme(self)).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for HandshakeKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        match self {
            Self::Local(signer) => Ok(signer.sign(message)),
            Self::SshAgent(key) => key.sign(message).map_err(|error| rustls::Error::Other(OtherError(Arc::new(error)))),
        }
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP256_SHA256
    }
}
