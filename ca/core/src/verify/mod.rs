//! Verifies a peer's X.509-SVID. All such verification goes through `verify_peer`.
//!
//! webpki builds the path, and this module enforces X509-SVID §5. The path is built only against the bundle of the
//! leaf's own trust domain and never against the union of all roots. Otherwise one federated trust domain could issue
//! identities for another.
//!
//! Authorization is left to the caller. CRLs are not checked, because SVIDs are short-lived and become invalid when
//! their root is removed.

use rustls::pki_types::{CertificateDer, UnixTime};
use types::{SpiffeId, SpiffeIdError, Time, TrustDomain};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::limits::PEER_CHAIN_MAX;
use crate::parsed::{ParsedCertificate, usage};
use crate::{Bundles, der};

/// The reason why a peer's certificate chain was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerRefusal {
    /// The peer sent no certificate.
    #[error("the peer presented no certificate")]
    NoCertificate,
    /// The chain exceeds the maximum length.
    #[error("the peer presented more than {PEER_CHAIN_MAX} certificates")]
    ChainTooLong,
    /// The leaf is not a well-formed certificate.
    #[error("the peer's certificate is malformed: {0}")]
    Malformed(String),
    /// The leaf does not have exactly one URI SAN.
    #[error("the peer's certificate has {0} URI SANs, but an X.509-SVID must have exactly one")]
    NotOneUri(usize),
    /// The URI SAN is not a SPIFFE ID.
    #[error("the peer's certificate does not contain a valid SPIFFE ID: {0}")]
    NotASpiffeId(SpiffeIdError),
    /// The SPIFFE ID identifies a trust domain instead of a workload.
    #[error("the peer's certificate identifies trust domain `{0}` instead of a workload")]
    NoPath(TrustDomain),
    /// The leaf is a CA certificate, or may sign certificates or CRLs.
    #[error("the peer presented a signing certificate, which cannot be used for authentication")]
    SigningCertificate,
    /// Key usage or extended key usage does not allow TLS authentication.
    #[error("the key usage of the peer's certificate does not allow TLS authentication")]
    WrongUsage,
    /// No bundle is available for the leaf's trust domain.
    #[error("no bundle is available for trust domain `{0}`")]
    UnknownTrustDomain(TrustDomain),
    /// The leaf has expired.
    #[error("the peer's certificate has expired")]
    Expired,
    /// The leaf is not valid yet.
    #[error("the peer's certificate is not valid yet; check both clocks")]
    NotValidYet,
    /// The leaf does not chain to a root of its trust domain.
    #[error("the peer's certificate does not chain to a root of `{0}`: {1}")]
    Untrusted(TrustDomain, String),
}

/// Verifies a chain (leaf first) and returns its SPIFFE ID.
///
/// # Errors
/// Returns the first rule that the chain violates.
pub fn verify_peer(chain: &[CertificateDer<'_>], bundles: &Bundles, now: Time) -> Result<SpiffeId, PeerRefusal> {
    let (leaf, intermediates) = chain.split_first().ok_or(PeerRefusal::NoCertificate)?;
    if chain.len() > PEER_CHAIN_MAX {
        return Err(PeerRefusal::ChainTooLong);
    }
    let cert = ParsedCertificate::parse(leaf).map_err(PeerRefusal::Malformed)?;
    let id = check_leaf(&cert)?;
    check_path(leaf, intermediates, id.trust_domain(), bundles, now)?;
    Ok(id)
}

/// Returns the SPIFFE ID of an expired SVID that was valid just before it expired. This does not authenticate the peer:
/// use it only to report a rejection.
#[must_use]
pub fn identify_expired_peer(chain: &[CertificateDer<'_>], bundles: &Bundles, now: Time) -> Option<SpiffeId> {
    let not_after = ParsedCertificate::parse(chain.first()?).ok()?.not_after;
    if now < not_after {
        return None;
    }
    verify_peer(chain, bundles, Time(not_after.0.saturating_sub(1_000))).ok()
}

/// Validates the leaf's own fields (X509-SVID §5.2).
fn check_leaf(cert: &ParsedCertificate) -> Result<SpiffeId, PeerRefusal> {
    let uris = cert.uris();
    let [uri] = uris.as_slice() else {
        return Err(PeerRefusal::NotOneUri(uris.len()));
    };
    let id = SpiffeId::parse(uri).map_err(PeerRefusal::NotASpiffeId)?;
    let key_usage = cert.key_usage.unwrap_or(0);
    if cert.is_ca || key_usage & usage::SIGNS_CERTIFICATES != 0 {
        return Err(PeerRefusal::SigningCertificate);
    }
    if id.path().is_empty() {
        return Err(PeerRefusal::NoPath(id.trust_domain().clone()));
    }
    let allows = |purpose: &[u8]| cert.purposes.as_ref().is_none_or(|all| all.iter().any(|oid| oid == purpose));
    if key_usage & usage::DIGITAL_SIGNATURE == 0 || !allows(der::SERVER_AUTH) || !allows(der::CLIENT_AUTH) {
        return Err(PeerRefusal::WrongUsage);
    }
    Ok(id)
}

/// Validates the path (RFC 5280 §6) against the roots of one trust domain.
fn check_path(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trust_domain: &TrustDomain,
    bundles: &Bundles,
    now: Time,
) -> Result<(), PeerRefusal> {
    let anchors = bundles.anchors(trust_domain).ok_or_else(|| PeerRefusal::UnknownTrustDomain(trust_domain.clone()))?;
    let leaf = EndEntityCert::try_from(leaf).map_err(|error| PeerRefusal::Malformed(error.to_string()))?;
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_unix_seconds()));
    // webpki requires one extended key usage to check. Either would do, because `check_leaf` has already checked both
    // TLS purposes.
    let client_auth = KeyUsage::client_auth();
    let check_signers = |path: &VerifiedPath<'_>| check_intermediates(path, trust_domain);
    leaf.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        anchors,
        intermediates,
        now,
        client_auth,
        None,
        Some(&check_signers),
    )
    .map(|_| ())
    .map_err(|error| match error {
        webpki::Error::CertExpired { .. } => PeerRefusal::Expired,
        webpki::Error::CertNotValidYet { .. } => PeerRefusal::NotValidYet,
        other => PeerRefusal::Untrusted(trust_domain.clone(), other.to_string()),
    })
}

/// Enforces X509-SVID §4.3 and §5.1, which webpki does not: a signing certificate must have keyCertSign, and its SPIFFE
/// ID, if any, must be that of the trust domain, without a path.
fn check_intermediates(path: &VerifiedPath<'_>, trust_domain: &TrustDomain) -> Result<(), webpki::Error> {
    for signer in path.intermediate_certificates() {
        let cert = ParsedCertificate::parse(&signer.der()).map_err(|_| webpki::Error::BadDer)?;
        let may_sign = cert.key_usage.is_some_and(|bits| bits & usage::KEY_CERT_SIGN != 0);
        let uri_matches = match cert.uris().as_slice() {
            [] => true,
            [uri] => is_trust_domain_uri(uri, trust_domain),
            _ => false,
        };
        if !may_sign || !uri_matches {
            return Err(webpki::Error::EndEntityUsedAsCa);
        }
    }
    Ok(())
}

/// Returns true if a signing certificate's URI identifies the trust domain. `spiffe://td/` is tolerated because
/// appendix A of the bundle specification shows such a certificate, but it is never issued.
fn is_trust_domain_uri(uri: &str, trust_domain: &TrustDomain) -> bool {
    let uri = uri.strip_suffix('/').unwrap_or(uri);
    SpiffeId::parse(uri).is_ok_and(|id| id == trust_domain.id())
}

#[cfg(test)]
mod tests;
