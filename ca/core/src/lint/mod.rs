//! Lints every certificate that Chancery creates: parses the final DER, compares it with its description, and checks
//! the rules of RFC 5280 that hold for all of them (`docs/spec/identities.md` §2).
//!
//! Only this module can construct a [`LintedCertificate`], and the encoder returns only that type, so no certificate
//! can bypass the lint.

use rustls::pki_types::CertificateDer;
use types::{Millis, SpkiHash, Time, TrustDomain};

use crate::der::{self, attribute, whole_seconds};
use crate::keys::spki_hash;
use crate::limits::{AUTHORITY_LIFETIME, SVID_BACKDATE};
use crate::parsed::{AltName, KeyKind, ParsedCertificate, usage};
use crate::spec::CertificateSpec;
use crate::{RequestedKey, Serial};

/// A DER certificate that has passed the lint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LintedCertificate(Vec<u8>);

impl LintedCertificate {
    /// Returns the certificate in DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.0
    }

    /// Converts the certificate into its DER bytes.
    #[must_use]
    pub fn into_der(self) -> Vec<u8> {
        self.0
    }
}

/// The part of a certificate that differs from its description or violates a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("wrong {0}")]
pub struct LintFailure(pub &'static str);

/// Fields extracted from an authority certificate that has passed the lint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorityInfo {
    /// SHA-256 of the SPKI.
    pub key: SpkiHash,
    /// End of the validity period.
    pub not_after: Time,
}

/// Checks a self-signed authority certificate that another node created against its profile.
///
/// # Errors
/// Returns the first part that is wrong.
pub fn check_authority(der: &[u8], trust_domain: &TrustDomain) -> Result<AuthorityInfo, LintFailure> {
    let cert = ParsedCertificate::parse(der).map_err(|_| LintFailure("encoding"))?;
    let key = RequestedKey::from_spki(&cert.spki).map_err(|_| LintFailure("public key"))?;
    let serial = Serial::from_bytes(&cert.serial).ok_or(LintFailure("serial number"))?;
    // One second is added because both times are rounded down.
    let lifetime_max = Millis(AUTHORITY_LIFETIME.0 + SVID_BACKDATE.0 + 1_000);
    first_failure([
        ("public key", key.kind() == KeyKind::P256),
        // Without this attribute, a node's successive authorities would share a name.
        ("subject", cert.subject_attribute(attribute::SERIAL_NUMBER).is_some()),
        ("lifetime", cert.not_after.since(cert.not_before) <= lifetime_max),
    ])?;
    let validity = cert.not_before..cert.not_after;
    lint(der.to_vec(), &CertificateSpec::authority(&key, serial, validity, cert.subject, trust_domain), None, true)?;
    Ok(AuthorityInfo { key: spki_hash(&cert.spki), not_after: cert.not_after })
}

/// Lints a certificate that `issuer` signed, or else a self-signed one.
pub(crate) fn lint(
    der: Vec<u8>,
    spec: &CertificateSpec<'_>,
    issuer: Option<&ParsedCertificate>,
    verify_signature: bool,
) -> Result<LintedCertificate, LintFailure> {
    let cert = ParsedCertificate::parse(&der).map_err(|_| LintFailure("encoding"))?;
    check_fields(&cert, spec)?;
    check_rules(&cert, spec)?;
    let signer = issuer.unwrap_or(&cert);
    let fits_below = |own: u32| signer.path_length.is_none_or(|limit| own < limit);
    let has_signed = |key: RequestedKey| key.has_signed(&der) == Some(true);
    first_failure([
        ("issuer", cert.issuer == signer.subject && issuer.is_none_or(|issuer| issuer.is_ca)),
        ("authority key identifier", cert.authority_key_id.is_some() && cert.authority_key_id == signer.subject_key_id),
        ("expiry: it outlives its issuer", cert.not_after <= signer.not_after),
        ("path length for its issuer", issuer.is_none() || cert.path_length.is_none_or(fits_below)),
        ("encoding", webpki::EndEntityCert::try_from(&CertificateDer::from(der.as_slice())).is_ok()),
        ("signature", !verify_signature || RequestedKey::from_spki(&signer.spki).is_ok_and(has_signed)),
    ])?;
    Ok(LintedCertificate(der))
}

/// Checks that the certificate says what its description says.
fn check_fields(cert: &ParsedCertificate, spec: &CertificateSpec<'_>) -> Result<(), LintFailure> {
    let validity = (whole_seconds(spec.validity.start), whole_seconds(spec.validity.end));
    let path_length = spec.path_length.map(u32::from);
    first_failure([
        ("serial number", cert.serial == spec.serial.as_bytes()),
        ("public key", cert.spki == spec.key.spki_der()),
        ("validity", (cert.not_before, cert.not_after) == validity),
        ("subject", cert.subject == spec.subject),
        ("names", cert.names == spec.names),
        ("basic constraints", (cert.is_ca, cert.path_length) == (path_length.is_some(), path_length)),
        ("key usage", cert.key_usage == Some(spec.key_usage)),
        ("extended key usage", cert.purposes.as_ref() == Some(&spec.purposes).filter(|list| !list.is_empty())),
        ("name constraints", cert.permitted == spec.permitted && cert.excluded == spec.excluded),
        ("subject key identifier", cert.subject_key_id == Some(spec.key.key_identifier())),
    ])
}

/// Checks the rules that no description can waive.
fn check_rules(cert: &ParsedCertificate, spec: &CertificateSpec<'_>) -> Result<(), LintFailure> {
    let is_ascii = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_well_formed = |name: &AltName| match name {
        AltName::Dns(text) | AltName::Uri(text) | AltName::Email(text) => is_ascii(text),
        other => *other != AltName::Other,
    };
    let has_right_criticality = |(oid, is_critical): &(Vec<u8>, bool)| match oid.as_slice() {
        der::BASIC_CONSTRAINTS | der::KEY_USAGE => *is_critical,
        der::NAME_CONSTRAINTS => *is_critical && cert.is_ca,
        der::SUBJECT_ALT_NAME => *is_critical == spec.has_empty_subject(),
        der::EXTENDED_KEY_USAGE => *is_critical == spec.has_critical_purposes(),
        der::SUBJECT_KEY_IDENTIFIER
        | der::AUTHORITY_KEY_IDENTIFIER
        | der::CRL_DISTRIBUTION_POINTS
        | der::AUTHORITY_INFO_ACCESS => !is_critical,
        _ => false,
    };
    let signing_usages = if cert.is_ca { usage::SIGNS_CERTIFICATES } else { 0 };
    first_failure([
        ("serial number", cert.serial.first().is_some_and(|first| (1..0x80).contains(first))),
        ("public key", cert.key_kind != KeyKind::Other),
        ("validity", cert.not_before <= cert.not_after),
        ("subject", !spec.has_empty_subject() || (!cert.is_ca && !cert.names.is_empty())),
        ("names", cert.names.iter().chain(&cert.permitted).chain(&cert.excluded).all(is_well_formed)),
        ("key usage", spec.key_usage != 0 && spec.key_usage & usage::SIGNS_CERTIFICATES == signing_usages),
        ("extensions", cert.extensions.iter().all(has_right_criticality)),
        (
            "URLs",
            spec.urls.is_none_or(|urls| is_ascii(&urls.crl) && is_ascii(&urls.certificate) && is_ascii(&urls.ocsp)),
        ),
    ])
}

fn first_failure<const N: usize>(checks: [(&'static str, bool); N]) -> Result<(), LintFailure> {
    checks.into_iter().find(|(_, passed)| !passed).map_or(Ok(()), |(part, _)| Err(LintFailure(part)))
}

#[cfg(test)]
mod tests;
