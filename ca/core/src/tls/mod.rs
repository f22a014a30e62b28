//! A rustls verifier for both sides of SVID mTLS. It verifies the chain with `verify_peer`, checks the SPIFFE ID
//! against the accepted peers, and verifies the handshake signature with the provider's algorithms. Host names are
//! ignored. [`WebVerifier`] is for the servers of other products.

mod web;

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, PeerIncompatible, SignatureScheme,
};
use types::{SpiffeId, Time};

pub use self::web::WebVerifier;
use crate::{Bundles, PeerRefusal, verify_peer};

/// The peers that a verifier accepts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AcceptedPeers {
    /// Any workload from a trust domain whose bundle is available.
    Any,
    /// Only these SPIFFE IDs.
    Ids(BTreeSet<SpiffeId>),
}

impl AcceptedPeers {
    fn allows(&self, id: &SpiffeId) -> bool {
        match self {
            Self::Any => true,
            Self::Ids(ids) => ids.contains(id),
        }
    }
}

/// Verifies the X.509-SVID of an mTLS peer, on both the client and the server side.
#[derive(Debug)]
pub struct SpiffeVerifier {
    bundles: Arc<Bundles>,
    accept: AcceptedPeers,
    provider: Arc<CryptoProvider>,
}

impl SpiffeVerifier {
    /// Creates a verifier for `ClientConfig::dangerous` and `ServerConfig::with_client_cert_verifier`.
    #[must_use]
    pub fn new(bundles: Arc<Bundles>, accept: AcceptedPeers) -> Arc<Self> {
        Arc::new(Self { bundles, accept, provider: crypto::tls::provider() })
    }

    /// Verifies a chain (leaf first) and returns its SPIFFE ID if the peer is accepted. Call this after a handshake to
    /// identify the peer.
    ///
    /// # Errors
    /// Returns a rustls certificate error, which wraps a [`PeerRefusal`] if rustls has no matching variant.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: Time) -> Result<SpiffeId, rustls::Error> {
        let id = verify_peer(chain, &self.bundles, now).map_err(to_rustls_error)?;
        if self.accept.allows(&id) {
            return Ok(id);
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let chain: Vec<_> = std::iter::once(leaf).chain(intermediates).cloned().collect();
        self.verify(&chain, Time(now.as_secs().saturating_mul(1_000))).map(|_| ())
    }
}

impl ServerCertVerifier for SpiffeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify_chain(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    /// Used only to fetch from `https_spiffe` bundle endpoints: the mTLS configurations do not offer TLS 1.2.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for SpiffeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no CA names in the certificate request: roots change while the listener runs, and the list would reveal
        // the authorities to unauthenticated clients.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify_chain(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn to_rustls_error(refusal: PeerRefusal) -> rustls::Error {
    match refusal {
        PeerRefusal::NoCertificate => rustls::Error::NoCertificatesPresented,
        PeerRefusal::Expired => CertificateError::Expired.into(),
        PeerRefusal::NotValidYet => CertificateError::NotValidYet.into(),
        PeerRefusal::UnknownTrustDomain(_) | PeerRefusal::Untrusted(..) => CertificateError::UnknownIssuer.into(),
        PeerRefusal::Malformed(_) => CertificateError::BadEncoding.into(),
        PeerRefusal::WrongUsage => CertificateError::InvalidPurpose.into(),
        other => CertificateError::Other(OtherError(Arc::new(other))).into(),
    }
}

#[cfg(test)]
mod tests;
