//! Builds and validates the path from a certificate issuer's certificate to a root (RFC 5280 §6).
//!
//! `webpki` does not fit: it validates only paths that end in a leaf, rejects directory name constraints, and does not
//! say which certificate is wrong.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use types::Time;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::X509Certificate;

use super::constraints::NameConstraints;
use super::{Usage, der, excerpt, inspect};
use crate::RequestedKey;
use crate::der::encode_tlv;
use crate::limits::ISSUER_CHAIN_LENGTH_MAX;
use crate::parsed::{parse_x509, time_from_seconds};

/// Limits the search, because certificates that sign each other form exponentially many paths.
const LINKS_CHECKED_MAX: usize = 128;

/// The extensions that restrict a CA. They must be well-formed even if they are not critical.
const RESTRICTING_EXTENSIONS: [&[u8]; 5] =
    [der::BASIC_CONSTRAINTS, der::KEY_USAGE, der::EXTENDED_KEY_USAGE, der::NAME_CONSTRAINTS, der::POLICY_CONSTRAINTS];

/// A parsed certificate that is, or may become, part of a chain.
pub(super) struct CaCertificate<'a> {
    pub(super) x509: X509Certificate<'a>,
    /// The subject key identifier, or empty.
    pub(super) key_id: &'a [u8],
    pub(super) validity: Range<Time>,
    /// The usages that its extended key usage allows below it.
    pub(super) usages: Vec<Usage>,
    pub(super) constraints: NameConstraints,
    /// The authority key identifier, or empty.
    issuer_key_id: &'a [u8],
    pub(super) path_length: Option<u32>,
    /// The key usage, or `None` if the extension is absent.
    key_usage: Option<x509_parser::extensions::KeyUsage>,
    /// Why its extensions make it unusable, worded to follow its name: "repeats the extension …".
    defect: Option<String>,
}

/// Returns the valid path that expires last, as DER certificates from the key's own to the root, and its expiry time.
/// If there is none, returns the problem of the longest attempt.
pub(super) fn build(certificates: &[Vec<u8>], spki: &[u8], now: Time) -> Result<(Vec<Vec<u8>>, Time), String> {
    let candidates = certificates.iter().map(|der| CaCertificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
    let own = candidates.iter().filter(|certificate| certificate.x509.public_key().raw == spki);
    let mut pending: Vec<Vec<&CaCertificate<'_>>> = own.map(|certificate| vec![certificate]).collect();
    let wrong_key = "none of the certificates is for this issuer's key; have the CA sign the issuer's current CSR";
    let mut complete = Vec::new();
    let mut problem = (0, wrong_key.to_owned());
    let mut links_left = LINKS_CHECKED_MAX;
    while let Some(path) = pending.pop() {
        let Some(last) = path.last().copied() else { continue };
        let mut fail = |progress: usize, message: String| {
            if progress > problem.0 {
                problem = (progress, message);
            }
        };
        // The problem with the highest score is reported. A bad signature scores above a missing issuer, and below a
        // defect in the next certificate.
        let progress = 2 * path.len();
        if let Err(message) = last.check(path.len() - 1, now) {
            fail(progress, message);
        } else if last.is_root(path.len() > 1) {
            match check_constraints(&path) {
                Ok(()) => complete.push(path),
                Err(message) => fail(usize::MAX, message),
            }
        } else if path.len() == ISSUER_CHAIN_LENGTH_MAX {
            fail(progress, format!("it has more than {ISSUER_CHAIN_LENGTH_MAX} certificates"));
        } else {
            let is_used = |parent: &CaCertificate<'_>| path.iter().any(|used| used.der() == parent.der());
            for parent in candidates.iter().filter(|parent| last.names_issuer(parent) && !is_used(parent)) {
                links_left =
                    links_left.checked_sub(1).ok_or("there are too many possible paths; pass only the chain")?;
                match last.check_signature(parent) {
                    Ok(()) => pending.push(path.iter().copied().chain([parent]).collect()),
                    Err(message) => fail(progress + 1, message),
                }
            }
            fail(progress, last.explain_missing_issuer());
        }
    }
    let not_after = |path: &[&CaCertificate<'_>]| path.iter().map(|one| one.validity.end).min().unwrap_or_default();
    let best = complete.into_iter().max_by_key(|path| {
        (not_after(path), path.first().map(|own| (own.validity.end, own.validity.start)), Reverse(path.len()))
    });
    best.map(|path| (path.iter().map(|one| one.der().to_vec()).collect(), not_after(&path))).ok_or(problem.1)
}

impl<'a> CaCertificate<'a> {
    /// Parses exactly one certificate. Defects are reported only if it becomes part of a path.
    pub(super) fn parse(der: &'a [u8]) -> Result<Self, String> {
        let x509 = parse_x509(der).map_err(|_| "one of the certificates is malformed")?;
        let mut key_id: &[u8] = &[];
        let mut issuer_key_id: &[u8] = &[];
        let mut usages = Usage::ALL.to_vec();
        let mut constraints = Some(NameConstraints::default());
        let mut path_length = None;
        let mut key_usage = None;
        let mut defect = None;
        let mut seen = BTreeSet::<Vec<u8>>::new();
        for extension in x509.tbs_certificate.extensions() {
            let oid = encode_tlv(der::OID, extension.oid.as_bytes());
            match extension.parsed_extension() {
                _ if seen.contains(&oid) => defect = Some(format!("repeats the extension {}", extension.oid)),
                ParsedExtension::SubjectKeyIdentifier(id) => key_id = id.0,
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    issuer_key_id = id.key_identifier.as_ref().map(|id| id.0).unwrap_or_default();
                }
                ParsedExtension::BasicConstraints(basic) => path_length = basic.path_len_constraint,
                ParsedExtension::KeyUsage(usage) => key_usage = Some(*usage),
                // OpenSSL does not accept anyExtendedKeyUsage in place of these.
                ParsedExtension::ExtendedKeyUsage(purposes) => usages.retain(|usage| match usage {
                    Usage::Server => purposes.server_auth,
                    Usage::Client => purposes.client_auth,
                    Usage::CodeSigning => purposes.code_signing,
                    Usage::Email => purposes.email_protection,
                }),
                ParsedExtension::NameConstraints(names) => constraints = NameConstraints::new(names),
                ParsedExtension::PolicyConstraints(policy) if policy.require_explicit_policy.is_some() => {
                    defect = Some("requires a certificate policy, which issued certificates do not have".to_owned());
                }
                ParsedExtension::PolicyConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::PolicyMappings(_)
                | ParsedExtension::InhibitAnyPolicy(_)
                | ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::CRLDistributionPoints(_) => {}
                _ if RESTRICTING_EXTENSIONS.contains(&oid.as_slice()) => {
                    defect = Some(format!("has the malformed extension {}", extension.oid));
                }
                _ if extension.critical => {
                    defect = Some(format!("has the unknown critical extension {}", extension.oid));
                }
                _ => {}
            }
            seen.insert(oid);
        }
        if constraints.is_none() {
            defect = Some("has malformed name constraints".to_owned());
        }
        let period = x509.validity();
        let validity =
            time_from_seconds(period.not_before.timestamp())..time_from_seconds(period.not_after.timestamp());
        let constraints = constraints.unwrap_or_default();
        Ok(Self { x509, key_id, validity, usages, constraints, issuer_key_id, path_length, key_usage, defect })
    }

    /// Returns the subject in backticks, for messages.
    pub(super) fn label(&self) -> String {
        format!("`{}`", excerpt(&self.x509.subject().to_string()))
    }

    /// Returns true if the DER certificate names this certificate as its issuer and is signed by it.
    pub(super) fn has_signed(&self, der: &[u8]) -> bool {
        CaCertificate::parse(der).is_ok_and(|below| below.names_issuer(self) && below.verify(self) == Some(true))
    }

    fn der(&self) -> &[u8] {
        self.x509.as_raw()
    }

    /// Checks this certificate as the one that has `below` CA certificates under it.
    fn check(&self, below: usize, now: Time) -> Result<(), String> {
        let (signs_certificates, signs_crls) =
            self.key_usage.map_or((below > 0, false), |usage| (usage.key_cert_sign(), usage.crl_sign()));
        let problem = if let Some(defect) = &self.defect {
            format!("{defect}; have it issued without that")
        } else if !self.x509.is_ca() {
            "is not a CA certificate; have it issued as a subordinate CA, with basicConstraints CA:TRUE".to_owned()
        } else if !signs_certificates {
            "lacks the key usage keyCertSign; have it issued with keyCertSign and cRLSign".to_owned()
        } else if below == 0 && !signs_crls {
            "lacks the key usage cRLSign; have it issued with keyCertSign and cRLSign".to_owned()
        } else if below == 0 && (self.key_id.is_empty() || self.x509.subject().iter().next().is_none()) {
            "needs a subject and a subject key identifier; have it issued with both".to_owned()
        } else if now >= self.validity.end {
            format!("expired at {}; get a current certificate", self.validity.end)
        } else if now < self.validity.start {
            format!("is not valid until {}; import it after that time", self.validity.start)
        } else if let Some(limit) = self.path_length.filter(|limit| (*limit as usize) < below) {
            format!("has path length {limit}, but this chain needs at least {below}; have a higher CA sign the CSR")
        } else {
            return Ok(());
        };
        Err(format!("{} {problem}", self.label()))
    }

    /// Returns true if the certificate is self-signed. Clients do not verify a root's own signature, and many company
    /// roots still use SHA-1 for it, so an unsupported algorithm is accepted if the root has signed the path's
    /// previous certificate.
    fn is_root(&self, has_signed: bool) -> bool {
        self.names_issuer(self) && self.verify(self).unwrap_or(has_signed)
    }

    /// Compares names byte for byte, as Go and rustls do.
    fn names_issuer(&self, issuer: &CaCertificate<'_>) -> bool {
        self.x509.issuer().as_raw() == issuer.x509.subject().as_raw()
            && (self.issuer_key_id.is_empty() || issuer.key_id.is_empty() || self.issuer_key_id == issuer.key_id)
    }

    /// Verifies the signature. Returns `None` if its algorithm is not supported.
    fn verify(&self, issuer: &CaCertificate<'_>) -> Option<bool> {
        RequestedKey::new(issuer.x509.public_key()).has_signed(self.der())
    }

    fn check_signature(&self, issuer: &CaCertificate<'_>) -> Result<(), String> {
        if !RequestedKey::new(issuer.x509.public_key()).is_supported() {
            return Err(format!(
                "{} has a weak or unsupported key; use a CA with RSA of at least 2048 bits, P-256, P-384, P-521, \
                 Ed25519 or ML-DSA",
                issuer.label()
            ));
        }
        match self.verify(issuer) {
            Some(true) => Ok(()),
            Some(false) => Err(format!(
                "the signature of {} does not match the key of {}; export both certificates again",
                self.label(),
                issuer.label()
            )),
            None => Err(format!(
                "{} has a weak or unsupported signature algorithm; have it signed with SHA-256, SHA-384 or SHA-512",
                self.label()
            )),
        }
    }

    fn explain_missing_issuer(&self) -> String {
        if self.names_issuer(self) {
            return format!("the signature of the root {} does not match its key; export it again", self.label());
        }
        format!(
            "the certificate of `{}`, which issued {}, is missing; include every certificate up to the root",
            excerpt(&self.x509.issuer().to_string()),
            self.label()
        )
    }
}

/// Checks that a complete path satisfies its own constraints, and that they leave something to issue.
fn check_constraints(path: &[&CaCertificate<'_>]) -> Result<(), String> {
    for (index, certificate) in path.iter().enumerate() {
        let names = inspect(certificate.der()).map_err(|refusal| refusal.message)?.names;
        for above in path.iter().skip(index + 1) {
            let constraints = &above.constraints;
            if !constraints.allows_subject(certificate.x509.subject().as_raw())
                || !names.iter().all(|name| constraints.allows(name))
            {
                return Err(format!(
                    "the name of {} violates the name constraints of {}; have it issued with a permitted name",
                    certificate.label(),
                    above.label()
                ));
            }
        }
    }
    if ![Usage::Server, Usage::Client]
        .iter()
        .any(|usage| path.iter().all(|certificate| certificate.usages.contains(usage)))
    {
        return Err(
            "its extended key usages allow neither serverAuth nor clientAuth; have one of them added".to_owned()
        );
    }
    let constraints: Vec<_> = path.iter().map(|certificate| &certificate.constraints).collect();
    if !NameConstraints::allow_any_name(&constraints) {
        return Err("its name constraints allow no DNS name or IP address; have your domains permitted".to_owned());
    }
    Ok(())
}
