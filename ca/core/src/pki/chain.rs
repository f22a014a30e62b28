//! The validated certificate chain of one version of a certificate issuer.

use serde::{Deserialize, Serialize};
use types::{Cause, Reason, Refusal, Time};

use super::key::UnverifiedSigner;
use super::path::{self, CaCertificate};
use super::{CertificateName, IssuerKey, Profile, Subject, Usage, der};
use crate::limits::{CHAIN_CANDIDATES_MAX, ISSUER_CHAIN_BYTES_MAX};
use crate::lint::LintedCertificate;
use crate::parsed::ParsedCertificate;
use crate::spec::CertificateSpec;
use crate::{CaError, Signer};

/// A certificate issuer's CA certificate, followed by the certificates above it up to a self-signed root.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chain {
    certificates: Vec<Vec<u8>>,
    #[serde(default)]
    not_before: Time,
    not_after: Time,
}

impl Chain {
    /// Builds and checks the chain from a certificate for the key `spki` to a self-signed root.
    ///
    /// Each of `files` is PEM, DER or PKCS#7. Order, duplicates and unrelated certificates do not matter. If several
    /// chains are valid, the one that expires last is returned.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the certificate that is wrong and the reason.
    pub fn validate(files: &[Vec<u8>], spki: &[u8], now: Time) -> Result<Self, Refusal> {
        let (certificates, not_after) = path::build(&read(files)?, spki, now).map_err(|problem| refuse(&problem))?;
        if certificates.iter().map(Vec::len).sum::<usize>() > ISSUER_CHAIN_BYTES_MAX {
            return Err(refuse(&format!("it is larger than {ISSUER_CHAIN_BYTES_MAX} bytes")));
        }
        let periods = certificates.iter().filter_map(|der| crate::keys::validity(der).ok());
        let not_before = periods.map(|period| period.start).max().unwrap_or_default();
        Ok(Self { certificates, not_before, not_after })
    }

    /// Returns true if one of the certificates in `files` is for the key `spki`. Nothing is verified.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a file cannot be read.
    pub fn certifies(files: &[Vec<u8>], spki: &[u8]) -> Result<bool, Refusal> {
        Ok(read(files)?.iter().any(|der| super::inspect(der).is_ok_and(|info| info.spki == spki)))
    }

    /// Returns the DER certificates, from the issuer's own to the root.
    #[must_use]
    pub fn certificates(&self) -> &[Vec<u8>] {
        &self.certificates
    }

    /// Returns the issuer's own DER certificate.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        self.certificates.first().map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the certificates that a TLS server sends after its own: all but the root. A self-signed issuer's
    /// certificate is returned, because ACME clients need at least one.
    #[must_use]
    pub fn intermediates(&self) -> &[Vec<u8>] {
        match self.certificates.split_last() {
            Some((_root, rest)) if !rest.is_empty() => rest,
            _ => &self.certificates,
        }
    }

    /// Returns the root's DER certificate.
    #[must_use]
    pub fn root(&self) -> &[u8] {
        self.certificates.last().map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns how many CAs the whole chain allows below the issuer, or `None` if there is no limit.
    #[must_use]
    pub fn path_length(&self) -> Option<u32> {
        let Ok(certificates) = self.parse() else { return Some(0) };
        certificates.iter().zip(0..).filter_map(|(ca, below)| Some(ca.path_length?.saturating_sub(below))).min()
    }

    /// Returns all certificates as PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.certificates.iter().map(|certificate| der::to_pem("CERTIFICATE", certificate)).collect()
    }

    /// Returns the latest start of the certificates' validity.
    #[must_use]
    pub const fn not_before(&self) -> Time {
        self.not_before
    }

    /// Returns the earliest expiry time of the certificates.
    #[must_use]
    pub const fn not_after(&self) -> Time {
        self.not_after
    }

    /// Returns the subject of the issuer's certificate as text.
    #[must_use]
    pub fn subject(&self) -> String {
        crate::keys::subject(self.certificate()).unwrap_or_default()
    }

    /// Checks that this chain can replace `current`, which certifies the same key. Existing certificates must still
    /// chain to it and match its CRLs.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the subject or the subject key identifier differs.
    pub fn check_replaces(&self, current: &Self) -> Result<(), Refusal> {
        let identity = |chain: &Self| {
            let parsed = CaCertificate::parse(chain.certificate()).ok()?;
            Some((parsed.x509.subject().as_raw().to_vec(), parsed.key_id.to_vec()))
        };
        if identity(self) == identity(current) {
            return Ok(());
        }
        Err(refuse(
            "it changes the subject or the key identifier of the active key, so existing certificates would not chain \
             to it; keep both, or renew the issuer with a new key",
        ))
    }

    /// Returns true if the DER certificate is a leaf that this issuer signed. Its validity period is not checked.
    #[must_use]
    pub fn has_issued(&self, der: &[u8]) -> bool {
        CaCertificate::parse(der).is_ok_and(|leaf| !leaf.x509.is_ca()) && self.has_signed(der)
    }

    /// Like [`Chain::has_issued`], but the certificate may also be a CA's.
    #[must_use]
    pub fn has_signed(&self, der: &[u8]) -> bool {
        CaCertificate::parse(self.certificate()).is_ok_and(|issuer| issuer.has_signed(der))
    }

    /// Checks names against the name constraints of every certificate in the chain.
    ///
    /// # Errors
    /// Returns `PermissionDenied` with the name and the certificate that forbids it.
    pub fn check_names(&self, names: &[CertificateName]) -> Result<(), Refusal> {
        check_names(&self.parse()?, names)
    }

    /// Checks that the chain allows the profile's usages, DNS suffixes and IP ranges. A part of a suffix or range may
    /// be excluded, and so may all of a `/0` range: [`Chain::check_names`] refuses those names at issuance.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the setting and the certificate that forbids it.
    pub fn check_profile(&self, profile: &Profile) -> Result<(), Refusal> {
        let chain = self.parse()?;
        check_purposes(&chain, profile)?;
        check_subject(&chain, profile)?;
        if let Some((ca, limit)) = profile.subordinate.as_ref().zip(self.path_length())
            && limit <= u32::from(ca.path_length)
        {
            return Err(Refusal::invalid(format!(
                "the issuer's chain has path length {limit}, which must be more than the CA profile's: create or renew \
                 the issuer with a higher `--path-length`"
            )));
        }
        for certificate in chain {
            let constraints = &certificate.constraints;
            let suffix = profile.dns_suffixes.iter().find(|suffix| !constraints.allows_suffix(suffix));
            let range = profile.ip_ranges.iter().find(|range| !range.is_any() && !constraints.allows_range(range.0));
            if let Some(forbidden) = suffix.map(ToString::to_string).or_else(|| range.map(ToString::to_string)) {
                return Err(Refusal::invalid(format!(
                    "the name constraints of {} do not allow `{forbidden}` ({constraints}): remove it from the \
                     profile, or get a CA certificate that permits it",
                    certificate.label()
                )));
            }
        }
        Ok(())
    }

    /// Returns the issuer's certificate, after checking that it is for `key`.
    pub(super) fn signer(&self, key: &IssuerKey) -> Result<CaCertificate<'_>, CaError> {
        let certificate = CaCertificate::parse(self.certificate()).map_err(CaError::Parse)?;
        if certificate.x509.public_key().raw == key.spki_der() { Ok(certificate) } else { Err(CaError::KeyMismatch) }
    }

    pub(super) fn parse(&self) -> Result<Vec<CaCertificate<'_>>, Refusal> {
        self.certificates.iter().map(|der| CaCertificate::parse(der).map_err(|problem| refuse(&problem))).collect()
    }
}

pub(super) fn check_names(chain: &[CaCertificate<'_>], names: &[CertificateName]) -> Result<(), Refusal> {
    for certificate in chain {
        if let Some(name) = names.iter().find(|name| !certificate.constraints.allows(name)) {
            let message = format!(
                "cannot issue `{name}`: the name constraints of {} forbid it ({}); use another name",
                certificate.label(),
                certificate.constraints
            );
            return Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed));
        }
    }
    Ok(())
}

/// Checks that the directory name constraints allow the profile's subject, if it has one.
pub(super) fn check_subject(chain: &[CaCertificate<'_>], profile: &Profile) -> Result<(), Refusal> {
    let subject = Subject::parse_for_profile(&profile.subject)?;
    for certificate in chain.iter().filter(|_| !subject.is_empty()) {
        if !certificate.constraints.allows_subject(&subject.to_der()) {
            return Err(Refusal::invalid(format!(
                "the name constraints of {} do not allow the subject `{subject}`: change it in the profile",
                certificate.label()
            )));
        }
    }
    Ok(())
}

/// Checks that the chain allows the profile's usages, both those with a name and those with only an OID.
pub(super) fn check_purposes(chain: &[CaCertificate<'_>], profile: &Profile) -> Result<(), Refusal> {
    check_usages(chain, &profile.usages)?;
    for certificate in chain.iter().filter(|_| !profile.usage_oids.is_empty()) {
        let Some(allowed) = ParsedCertificate::from_x509(&certificate.x509).0.purposes else { continue };
        let is_allowed = |oid: &&String| super::profile::encode_oid(oid).is_some_and(|oid| allowed.contains(&oid));
        if let Some(oid) = profile.usage_oids.iter().find(|oid| !is_allowed(oid)) {
            let label = certificate.label();
            return Err(Refusal::invalid(format!(
                "{label} does not allow the usage {oid}: remove it from the profile"
            )));
        }
    }
    Ok(())
}

fn check_usages(chain: &[CaCertificate<'_>], usages: &[Usage]) -> Result<(), Refusal> {
    for certificate in chain {
        if let Some(usage) = usages.iter().find(|usage| !certificate.usages.contains(usage)) {
            return Err(Refusal::invalid(format!(
                "the extended key usage of {} does not allow {usage} certificates: remove that usage from the \
                 profile, or get a CA certificate that allows it",
                certificate.label()
            )));
        }
    }
    Ok(())
}

/// Signs and lints a certificate under `chain`. The caller has checked its names and usages against the chain.
pub(super) fn sign(
    chain: &[CaCertificate<'_>],
    spec: &CertificateSpec<'_>,
    key: &IssuerKey,
    verifies_signature: bool,
) -> Result<LintedCertificate, CaError> {
    let own = chain.first().filter(|own| own.x509.public_key().raw == key.spki_der()).ok_or(CaError::KeyMismatch)?;
    // Validation accepts an issuer with a malformed extension that restricts nothing.
    let (issuer, _) = ParsedCertificate::from_x509(&own.x509);
    let signer: &dyn Signer = if verifies_signature { key } else { &UnverifiedSigner(key) };
    // The key verifies its own signatures, so the lint need not.
    spec.sign_with(Some(&issuer), signer, false)
}

/// Returns the distinct DER certificates in the files.
fn read(files: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Refusal> {
    let mut certificates = Vec::new();
    for (number, file) in (1_usize..).zip(files) {
        let found = crypto::pki_file::certificates(file);
        certificates.extend(found.map_err(|error| refuse(&format!("cannot read file {number}: {error}")))?);
    }
    certificates.sort();
    certificates.dedup();
    if certificates.len() > CHAIN_CANDIDATES_MAX {
        return Err(refuse(&format!("there are more than {CHAIN_CANDIDATES_MAX} certificates; pass only the chain")));
    }
    Ok(certificates)
}

fn refuse(problem: &str) -> Refusal {
    Refusal::invalid(format!("invalid certificate chain: {problem}"))
}
