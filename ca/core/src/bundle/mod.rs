//! Trust bundles. A bundle holds the X.509 roots and JWT keys of one trust domain. It always carries that domain's name
//! and is never merged with another domain's bundle (SPIFFE Trust Domain and Bundle §3; Federation §7.3).

pub(crate) mod external;
pub(crate) mod jwks;

use std::collections::BTreeMap;

use crypto::jws::PublicKey;
use rustls::pki_types::{CertificateDer, TrustAnchor};
use types::{Millis, TrustDomain};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

pub use self::jwks::read_oidc_keys;
use crate::limits::BUNDLE_REFRESH_HINT;
use crate::parsed::{KeyKind, ParsedCertificate, key_kind, rsa_key_numbers};
use crate::{Authority, jwt};

/// The roots and JWT keys of one trust domain at one sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bundle {
    /// The trust domain that the bundle belongs to.
    pub trust_domain: TrustDomain,
    /// The bundle's sequence number. It increases with every change of the content, including across leader changes and
    /// restores.
    pub sequence: u64,
    /// How long a consumer may wait before it refreshes the bundle.
    pub refresh_hint: Millis,
    /// Self-signed authority certificates in DER. If empty, no certificate from this trust domain is trusted.
    pub roots: Vec<Vec<u8>>,
    /// The public keys that verify JWT-SVIDs.
    pub jwt_keys: Vec<JwtKey>,
}

/// A public key that verifies the JWT-SVIDs of a trust domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JwtKey {
    /// The key ID, as in a token's `kid` header.
    pub key_id: String,
    /// The public key.
    pub key: PublicKey,
}

impl JwtKey {
    /// Creates the key of a local authority from its uncompressed P-256 point.
    #[must_use]
    pub fn from_point(point: Vec<u8>) -> Self {
        Self { key_id: jwt::key_id(&point), key: PublicKey::P256(point) }
    }

    /// Parses a DER SubjectPublicKeyInfo. Returns `None` unless the key is RSA, P-256, P-384 or P-521.
    #[must_use]
    pub fn from_spki(key_id: &str, der: &[u8]) -> Option<Self> {
        let (_, spki) = SubjectPublicKeyInfo::from_der(der).ok()?;
        let point = spki.subject_public_key.data.to_vec();
        let key = match key_kind(&spki) {
            KeyKind::P256 => PublicKey::P256(point),
            KeyKind::P384 => PublicKey::P384(point),
            KeyKind::P521 => PublicKey::P521(point),
            KeyKind::Rsa => rsa_key_numbers(&spki).map(|(modulus, exponent)| PublicKey::Rsa { modulus, exponent })?,
            KeyKind::RsaPss | KeyKind::Ed25519 | KeyKind::MlDsa(_) | KeyKind::Other => return None,
        };
        Some(Self { key_id: key_id.to_owned(), key })
    }
}

impl Bundle {
    /// Returns a bundle that trusts nothing.
    #[must_use]
    pub const fn empty(trust_domain: TrustDomain) -> Self {
        Self { trust_domain, sequence: 0, refresh_hint: BUNDLE_REFRESH_HINT, roots: Vec::new(), jwt_keys: Vec::new() }
    }

    /// Builds the cluster's own bundle from all authorities that are published and not yet retired, oldest first.
    #[must_use]
    pub fn from_authorities<'a>(
        trust_domain: TrustDomain,
        sequence: u64,
        authorities: impl IntoIterator<Item = &'a Authority>,
    ) -> Self {
        let mut trusted: Vec<_> = authorities.into_iter().filter(|authority| authority.is_in_bundle()).collect();
        trusted.sort_by_key(|authority| (authority.generated, authority.key));
        let roots = trusted.iter().map(|authority| authority.certificate.clone()).collect();
        let jwt_keys = trusted.iter().map(|authority| JwtKey::from_point(authority.jwt_key.clone())).collect();
        Self { trust_domain, sequence, refresh_hint: BUNDLE_REFRESH_HINT, roots, jwt_keys }
    }

    /// Returns the roots as concatenated DER, as the Workload API sends them.
    #[must_use]
    pub fn roots_der(&self) -> Vec<u8> {
        self.roots.concat()
    }

    /// Returns the roots as concatenated PEM, for writing to files.
    #[must_use]
    pub fn roots_pem(&self) -> String {
        self.roots.iter().map(|root| certificate_pem(root)).collect()
    }
}

/// Encodes a DER certificate as PEM.
#[must_use]
pub fn certificate_pem(der: &[u8]) -> String {
    crate::der::to_pem("CERTIFICATE", der)
}

/// Trust anchors by trust domain. A peer is verified only against the anchors of its own trust domain.
#[derive(Clone, Default)]
pub struct Bundles {
    anchors: BTreeMap<TrustDomain, Vec<TrustAnchor<'static>>>,
}

impl Bundles {
    /// Builds the trust anchors from bundles. If two bundles have the same trust domain, the later one wins. Roots
    /// that are not CA certificates are skipped.
    #[must_use]
    pub fn new(bundles: impl IntoIterator<Item = Bundle>) -> Self {
        let mut anchors = BTreeMap::new();
        for Bundle { trust_domain, roots, .. } in bundles {
            anchors.insert(trust_domain, roots.iter().filter_map(|root| to_trust_anchor(root)).collect());
        }
        Self { anchors }
    }

    pub(crate) fn anchors(&self, trust_domain: &TrustDomain) -> Option<&[TrustAnchor<'static>]> {
        self.anchors.get(trust_domain).map(Vec::as_slice)
    }
}

impl From<Bundle> for Bundles {
    fn from(bundle: Bundle) -> Self {
        Self::new([bundle])
    }
}

impl std::fmt::Debug for Bundles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.anchors.iter().map(|(domain, roots)| (domain, roots.len()))).finish()
    }
}

/// Returns true if the certificate is a CA certificate. This check is needed because webpki accepts any certificate as
/// an anchor.
pub(crate) fn is_ca_certificate(der: &[u8]) -> bool {
    ParsedCertificate::parse(der).is_ok_and(|parsed| parsed.is_ca)
}

/// Returns whether a DER certificate can be a root for TLS connections. It need not be marked as a CA.
#[must_use]
pub fn is_usable_root(der: &[u8]) -> bool {
    webpki::anchor_from_trusted_cert(&CertificateDer::from(der)).is_ok()
}

fn to_trust_anchor(root: &[u8]) -> Option<TrustAnchor<'static>> {
    if !is_ca_certificate(root) {
        return None;
    }
    webpki::anchor_from_trusted_cert(&CertificateDer::from(root)).ok().map(|borrowed| borrowed.to_owned())
}

#[cfg(test)]
mod tests;
