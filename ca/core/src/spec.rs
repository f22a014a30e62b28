//! The description of a certificate. `encode` signs it, and `lint` compares the signed certificate with it.

use std::ops::Range;

use types::{Time, TrustDomain};

use crate::parsed::{AltName, KeyKind, usage};
use crate::{RequestedKey, Serial, der};

/// Everything that a certificate says, apart from its issuer and the key identifiers.
#[derive(Clone, Debug)]
pub(crate) struct CertificateSpec<'a> {
    pub(crate) serial: Serial,
    pub(crate) key: &'a RequestedKey,
    /// Both times are rounded down to whole seconds.
    pub(crate) validity: Range<Time>,
    /// The subject in DER.
    pub(crate) subject: Vec<u8>,
    /// The subject alternative names.
    pub(crate) names: Vec<AltName>,
    /// The bits of [`usage`].
    pub(crate) key_usage: u16,
    /// The extended key usages, as OIDs in DER. If there are none, the extension is left out.
    pub(crate) purposes: Vec<Vec<u8>>,
    /// How many CAs may follow this one in a path, or `None` for a leaf.
    pub(crate) path_length: Option<u8>,
    /// The permitted subtrees of a CA's name constraints.
    pub(crate) permitted: Vec<AltName>,
    /// The excluded subtrees of a CA's name constraints.
    pub(crate) excluded: Vec<AltName>,
    pub(crate) urls: Option<&'a IssuerUrls>,
}

/// The URLs of the CRL, the CA certificate and the OCSP responder of one version of a certificate issuer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IssuerUrls {
    /// The CRL distribution point.
    pub crl: String,
    /// The `caIssuers` location of the authority information access extension.
    pub certificate: String,
    /// The `ocsp` location of that extension. All versions share it.
    pub ocsp: String,
}

impl<'a> CertificateSpec<'a> {
    /// Describes a leaf for TLS servers and clients, which has no subject or names yet.
    pub(crate) fn leaf(key: &'a RequestedKey, serial: Serial, validity: Range<Time>) -> Self {
        // TLS 1.2 servers that use RSA key exchange need keyEncipherment (RFC 5246 §7.4.2).
        let encipherment = if key.kind() == KeyKind::Rsa { usage::KEY_ENCIPHERMENT } else { 0 };
        Self {
            serial,
            key,
            validity,
            subject: der::EMPTY_NAME.to_vec(),
            names: Vec::new(),
            key_usage: usage::DIGITAL_SIGNATURE | encipherment,
            purposes: vec![der::SERVER_AUTH.to_vec(), der::CLIENT_AUTH.to_vec()],
            path_length: None,
            permitted: Vec::new(),
            excluded: Vec::new(),
            urls: None,
        }
    }

    /// Describes a CA that can sign certificates, CRLs and OCSP responses.
    pub(crate) fn ca(
        key: &'a RequestedKey,
        serial: Serial,
        validity: Range<Time>,
        subject: Vec<u8>,
        path_length: u8,
    ) -> Self {
        Self {
            subject,
            key_usage: usage::DIGITAL_SIGNATURE | usage::SIGNS_CERTIFICATES,
            purposes: Vec::new(),
            path_length: Some(path_length),
            ..Self::leaf(key, serial, validity)
        }
    }

    /// Describes a voter's authority (`docs/spec/identities.md` §3).
    pub(crate) fn authority(
        key: &'a RequestedKey,
        serial: Serial,
        validity: Range<Time>,
        subject: Vec<u8>,
        trust_domain: &TrustDomain,
    ) -> Self {
        let names = vec![AltName::Uri(trust_domain.id().to_string())];
        Self { names, key_usage: usage::SIGNS_CERTIFICATES, ..Self::ca(key, serial, validity, subject, 0) }
    }

    /// Returns true if the subject is empty, which makes the alternative names critical (RFC 5280 §4.2.1.6).
    pub(crate) fn has_empty_subject(&self) -> bool {
        self.subject == der::EMPTY_NAME
    }

    /// Returns true if the extended key usage must be critical, as for a time-stamping authority (RFC 3161 §2.3).
    pub(crate) fn has_critical_purposes(&self) -> bool {
        self.purposes == [der::TIME_STAMPING]
    }
}

impl IssuerUrls {
    /// Returns the URLs under an issuer's base URL, such as `http://pki.example.org`.
    #[must_use]
    pub fn new(base: &str, issuer: &str, version: u32) -> Self {
        let stem = format!("{}/pki/{issuer}", base.trim_end_matches('/'));
        Self {
            crl: format!("{stem}/{version}.crl"),
            certificate: format!("{stem}/{version}.crt"),
            ocsp: stem + "/ocsp",
        }
    }
}
