//! Who we are on a connection: a P-256 key and a certificate over it.

use std::sync::{Arc, PoisonError, RwLock};

use crypto::sign::P256Signer;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use tokio::sync::watch;
use types::{Millis, SpkiHash, Time};

/// Dates of a self-signed certificate around the present. No verifier of ours looks at them (an enrolment's end is in
/// state); they are wide so that foreign tools that print certificates do not call a long-running process expired.
const BACKDATE: Millis = Millis::from_days(1);
const VALIDITY: Millis = Millis::from_days(3_650);

/// A key could not be made into an identity; never the peer's fault.
#[derive(Debug, thiserror::Error)]
pub enum IdentityFault {
    /// The certificate could not be written.
    #[error(transparent)]
    Certificate(#[from] ca::Fault),
    /// The key could not be read back from its own encoding.
    #[error("the key could not be read: {0}")]
    Key(#[from] crypto::Unverified),
    /// The certificate is over another key.
    #[error("the certificate is not over the identity's key")]
    OtherKey,
}

/// A key with a certificate over it, ready to be presented. Cheap to clone; the key is shared.
#[derive(Clone)]
pub struct Identity(watch::Receiver<Credential>);

/// What an identity presents at one time. That of a workload is renewed, key and all.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(super) certified: Arc<CertifiedKey>,
    pub(super) spki: SpkiHash,
}

/// Lends our signer to TLS, so that the key stays in memory that wipes itself; rustls' own key types take a plain copy.
#[derive(Debug, Clone)]
struct HandshakeKey(Arc<P256Signer>);

/// Holds the certificate that a listener presents, so that it can be exchanged while it runs: self-signed until an
/// authority has signed one over the same key.
#[derive(Debug)]
pub struct CertificateSlot(RwLock<Arc<CertifiedKey>>);

impl Identity {
    /// The identity of that key, with a self-signed certificate made now. `common_name` is for people who read
    /// certificates, for example `operators/alice`; nobody recognises us by it.
    ///
    /// # Errors
    /// When the certificate cannot be written.
    pub fn self_signed(signer: &P256Signer, common_name: &str, now: Time) -> Result<Self, IdentityFault> {
        let der = ca::self_signed(signer, common_name, now.before(BACKDATE), now.after(VALIDITY))?;
        Self::of_chain(signer.to_pkcs8().expose(), vec![der])
    }

    /// The identity of a P-256 key (PKCS#8 DER) under a chain that someone else signed (DER, leaf first), such as an X.509-SVID. It is never renewed;
    /// [`Identity::of_workload`] is.
    ///
    /// # Errors
    /// When the key cannot be read, or the leaf is over another.
    pub fn of_chain(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, IdentityFault> {
        Ok(Self::renewable(Credential::new(pkcs8, chain)?).0)
    }

    /// One that presents what was sent last. The sender is closed when the last clone is dropped.
    pub(crate) fn renewable(first: Credential) -> (Self, watch::Sender<Credential>) {
        let (renewals, current) = watch::channel(first);
        (Self(current), renewals)
    }

    /// The hash of its key, by which nodes, operators and agents are recognised.
    #[must_use]
    pub fn spki(&self) -> SpkiHash {
        self.0.borrow().spki
    }

    /// The same key under a certificate chain that someone else signed: DER, leaf first.
    ///
    /// # Errors
    /// When the leaf is over another key.
    pub fn with_chain(&self, chain: Vec<Vec<u8>>) -> Result<Arc<CertifiedKey>, IdentityFault> {
        let Credential { certified, spki } = self.0.borrow().clone();
        certify(Arc::clone(&certified.key), spki, chain)
    }

    /// The certificate that it presents now, and its key.
    #[must_use]
    pub fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.0.borrow().certified)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({})", self.spki())
    }
}

impl Credential {
    /// As [`Identity::of_chain`].
    pub(crate) fn new(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, IdentityFault> {
        let signer = P256Signer::from_pkcs8(pkcs8)?;
        let spki = ca::spki_hash(&signer.spki_der());
        Ok(Self { certified: certify(Arc::new(HandshakeKey(Arc::new(signer))), spki, chain)?, spki })
    }
}

impl PartialEq for Credential {
    fn eq(&self, other: &Self) -> bool {
        self.certified.cert == other.certified.cert
    }
}

fn certify(key: Arc<dyn SigningKey>, spki: SpkiHash, chain: Vec<Vec<u8>>) -> Result<Arc<CertifiedKey>, IdentityFault> {
    if ca::spki_hash_of_cert(chain.first().ok_or(IdentityFault::OtherKey)?)? != spki {
        return Err(IdentityFault::OtherKey);
    }
    Ok(Arc::new(CertifiedKey::new(chain.into_iter().map(CertificateDer::from).collect(), key)))
}

impl CertificateSlot {
    /// Starts with the self-signed certificate of that identity.
    #[must_use]
    pub fn new(identity: &Identity) -> Arc<Self> {
        Arc::new(Self(RwLock::new(identity.certified())))
    }

    /// Presents this certificate in every handshake from now on.
    pub fn replace(&self, certified: Arc<CertifiedKey>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = certified;
    }
}

impl ResolvesServerCert for CertificateSlot {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner)))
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
        Ok(self.0.sign(message))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP256_SHA256
    }
}
