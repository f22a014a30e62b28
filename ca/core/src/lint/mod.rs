//! Lints issued certificates against the profiles in `docs/spec/identities.md`, which are stricter than the SPIFFE
//! specifications.
//!
//! The lint parses the final DER and does not trust the issuing code. For most SVIDs it leaves signature verification
//! to the receiving agent (ADR 0017). General-purpose tools are not sufficient: `openssl verify` accepts both two URI
//! SANs and a CA certificate as the leaf.
//!
//! Only this module can construct a [`LintedCertificate`], and issuance returns only that type, so no certificate can
//! bypass the lint.

use std::net::IpAddr;

use types::limits::{AUTHORITY_LIFETIME, SPIFFE_ID_BYTES_MAX, SVID_BACKDATE, SVID_TTL_MAX};
use types::{AgentName, Millis, SpiffeId, SpkiHash, Time, TrustDomain};

use crate::dns::DnsName;
use crate::entry::{Identity, NamespaceGrant};
use crate::keys::{key_identifier, spki_hash};
use crate::parsed::{AltNames, KeyKind, ParsedCertificate, attribute, usage};
use crate::profile::{Purpose, common_name};

/// A DER certificate that has passed the lint.
#[derive(Clone, PartialEq, Eq)]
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

impl std::fmt::Debug for LintedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LintedCertificate({} bytes)", self.0.len())
    }
}

/// A lint rule that a certificate violates.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail} (rule {rule})")]
pub struct LintFailure {
    /// The source of the rule: a section of `docs/spec/identities.md` or of a specification.
    pub rule: &'static str,
    /// A description of the violation.
    pub detail: String,
}

/// Fields extracted from an authority certificate that has passed the lint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorityInfo {
    /// SHA-256 of the SPKI.
    pub key: SpkiHash,
    /// Start of the validity period.
    pub not_before: Time,
    /// End of the validity period.
    pub not_after: Time,
}

/// The expected contents of an X.509-SVID.
pub(crate) struct ExpectedSvid<'a> {
    pub(crate) spki: &'a [u8],
    pub(crate) identity: &'a Identity,
    pub(crate) agent: Option<&'a AgentName>,
    pub(crate) grant: NamespaceGrant<'a>,
    pub(crate) issuer: &'a ParsedCertificate,
    pub(crate) now: Time,
    /// Whether to verify the signature too. Verification is a third of the cost of issuing an SVID, so it is normally
    /// left to the recipient (ADR 0017).
    pub(crate) verify_signature: bool,
}

/// The expected contents of a node's server certificate.
pub(crate) struct ExpectedNode<'a> {
    pub(crate) spki: &'a [u8],
    pub(crate) dns_names: &'a [String],
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) reserved_id: Option<&'a SpiffeId>,
    pub(crate) issuer: &'a ParsedCertificate,
    pub(crate) now: Time,
}

/// The expected contents of a host certificate, which has no SPIFFE ID.
pub(crate) struct ExpectedHost<'a> {
    pub(crate) purpose: Purpose,
    pub(crate) dns_names: &'a [DnsName],
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) grant: NamespaceGrant<'a>,
    pub(crate) spki: &'a [u8],
    pub(crate) ttl: Millis,
    pub(crate) issuer: &'a ParsedCertificate,
    pub(crate) now: Time,
}

/// Checks an authority certificate against its profile.
///
/// # Errors
/// Returns the first rule that the certificate violates.
pub fn check_authority(der: &[u8], trust_domain: &TrustDomain) -> Result<AuthorityInfo, LintFailure> {
    let cert = parse(der)?;
    check_encoding(&cert)?;
    ensure(cert.key_kind == KeyKind::P256, "identities §3", "the authority's key is not P-256")?;
    ensure(
        !cert.subject_is_empty && cert.issuer == cert.subject,
        "RFC 5280 §4.1.2.6",
        "the certificate is not self-issued",
    )?;
    ensure(
        cert.subject_has_serial_number,
        "identities §3",
        "the subject has no serialNumber, so successive authorities would share a name",
    )?;
    ensure(cert.is_signed_by(&cert.spki), "X509-SVID §5.1", "the certificate is not signed by its own key")?;
    let basic =
        cert.basic_constraints.as_ref().ok_or_else(|| failure("X509-SVID §4.1", "basic constraints are missing"))?;
    ensure(basic.is_ca, "X509-SVID §4.1", "cA is not set")?;
    ensure(basic.critical, "RFC 5280 §4.2.1.9", "basic constraints are not critical")?;
    ensure(basic.path_length == Some(0), "identities §3", "the path length is not 0")?;
    check_key_usage(&cert, usage::KEY_CERT_SIGN | usage::CRL_SIGN)?;
    ensure(cert.purposes.is_none(), "identities §3", "an authority must not have an extended key usage")?;
    let names = names(&cert)?;
    ensure(
        names.uris == [trust_domain.id().to_string()],
        "X509-SVID §3.1",
        "the only URI SAN must be the trust domain's ID",
    )?;
    ensure(
        names.dns.is_empty() && names.addresses.is_empty() && names.other_count == 0,
        "identities §3",
        "an authority must not have other SANs",
    )?;
    check_key_ids(&cert, &cert)?;
    check_lifetime(&cert, AUTHORITY_LIFETIME)?;
    Ok(AuthorityInfo { key: spki_hash(&cert.spki), not_before: cert.not_before, not_after: cert.not_after })
}

/// Lints a newly generated authority certificate.
pub(crate) fn lint_authority(der: Vec<u8>, trust_domain: &TrustDomain) -> Result<LintedCertificate, LintFailure> {
    check_authority(&der, trust_domain)?;
    Ok(LintedCertificate(der))
}

/// Lints a newly issued X.509-SVID.
pub(crate) fn lint_svid(der: Vec<u8>, expected: &ExpectedSvid<'_>) -> Result<LintedCertificate, LintFailure> {
    let ExpectedSvid { spki, identity, agent, grant, issuer, now, verify_signature } = expected;
    let cert = parse(&der)?;
    check_leaf(&cert, issuer, spki)?;
    if *verify_signature {
        check_signature(&cert, issuer)?;
    }
    let qualifier = agent.map(|agent| (attribute::DN_QUALIFIER, agent.as_str()));
    let name = common_name(&identity.dns_names).map(|name| (attribute::COMMON_NAME, name));
    let subject = cert.subject_attributes.iter().map(|(oid, value)| (oid.as_slice(), value.as_str()));
    ensure(
        subject.eq(qualifier.into_iter().chain(name)),
        "identities §4",
        "an SVID's subject must have only its agent and its first DNS name",
    )?;
    let names = names(&cert)?;
    ensure(
        !cert.subject_is_empty || names.critical,
        "RFC 5280 §4.2.1.6",
        "the SAN extension must be critical if the subject is empty",
    )?;
    check_svid_names(names, identity, *grant)?;
    let ttl = identity.svid_ttl.min(SVID_TTL_MAX);
    check_lifetime(&cert, ttl)?;
    check_validity(&cert, *now, ttl)?;
    let entry_expiry = identity.expires.unwrap_or(Time::NEVER);
    ensure(cert.not_after <= entry_expiry, "invariant 8", "the certificate outlives its entry")?;
    Ok(LintedCertificate(der))
}

/// Lints a newly issued node server certificate.
pub(crate) fn lint_node(der: Vec<u8>, expected: &ExpectedNode<'_>) -> Result<LintedCertificate, LintFailure> {
    let ExpectedNode { spki, dns_names, addresses, reserved_id, issuer, now } = expected;
    let cert = parse(&der)?;
    check_leaf(&cert, issuer, spki)?;
    check_signature(&cert, issuer)?;
    let names = names(&cert)?;
    ensure(reserved_id.is_none_or(is_reserved), "invariant 13", "a node's SPIFFE ID must be under /chancery")?;
    let reserved_id = reserved_id.map(ToString::to_string);
    ensure(names.uris.iter().eq(&reserved_id), "identities §5", "the URI SANs do not match the node's reserved ID")?;
    ensure(
        names.dns == *dns_names && names.addresses == *addresses && names.other_count == 0,
        "identities §5",
        "the SANs do not match the node's names",
    )?;
    check_lifetime(&cert, SVID_TTL_MAX)?;
    check_validity(&cert, *now, SVID_TTL_MAX)?;
    Ok(LintedCertificate(der))
}

/// Lints a newly issued host certificate.
pub(crate) fn lint_host(der: Vec<u8>, expected: &ExpectedHost<'_>) -> Result<LintedCertificate, LintFailure> {
    let ExpectedHost { purpose, dns_names, addresses, grant, spki, ttl, issuer, now } = *expected;
    let cert = parse(&der)?;
    check_leaf_with_purposes(&cert, issuer, spki, &[purpose])?;
    check_signature(&cert, issuer)?;
    let names = names(&cert)?;
    ensure(
        names.uris.is_empty() && names.other_count == 0,
        "identities §11",
        "a host certificate may have only DNS and IP SANs",
    )?;
    ensure(
        !cert.subject_is_empty || names.critical,
        "RFC 5280 §4.2.1.6",
        "the SAN extension must be critical if the subject is empty",
    )?;
    let expected_names = dns_names.iter().map(DnsName::as_str);
    ensure(
        names.dns.iter().eq(expected_names) && names.addresses == addresses,
        "identities §11",
        "the SANs do not match the request",
    )?;
    grant.check_dns_names(dns_names).map_err(|refusal| failure("invariant 13", refusal.message))?;
    check_lifetime(&cert, ttl)?;
    check_validity(&cert, now, ttl)?;
    Ok(LintedCertificate(der))
}

fn check_svid_names(names: &AltNames, identity: &Identity, grant: NamespaceGrant<'_>) -> Result<(), LintFailure> {
    let [uri] = names.uris.as_slice() else {
        return Err(failure("X509-SVID §2", format!("expected one URI SAN, found {}", names.uris.len())));
    };
    ensure(uri.len() <= SPIFFE_ID_BYTES_MAX, "SPIFFE-ID §2.3", "the SPIFFE ID is too long")?;
    let id = SpiffeId::parse(uri).map_err(|error| failure("SPIFFE-ID §2", error))?;
    ensure(id.to_string() == *uri, "SPIFFE-ID §2.4", "the SPIFFE ID is not in canonical form")?;
    ensure(!id.path().is_empty(), "X509-SVID §5.2", "a workload's SPIFFE ID must have a path")?;
    ensure(!is_reserved(&id), "invariant 13", "SPIFFE IDs under /chancery are reserved")?;
    ensure(id.login_role().is_none(), "invariant 13", "the SPIFFE ID is reserved for a login role")?;
    grant.check_id(&id).map_err(|refusal| failure("invariant 13", refusal.message))?;
    ensure(id == identity.spiffe_id, "identities §4", "the SPIFFE ID does not match the entry")?;
    let expected_names = &identity.dns_names;
    ensure(
        names.dns.iter().eq(expected_names.iter().map(DnsName::as_str)),
        "identities §4",
        "the DNS names do not match the entry",
    )?;
    grant.check_dns_names(expected_names).map_err(|refusal| failure("invariant 13", refusal.message))?;
    ensure(
        names.addresses.is_empty() && names.other_count == 0,
        "identities §4",
        "an SVID may have only URI and DNS SANs",
    )
}

fn is_reserved(id: &SpiffeId) -> bool {
    id.path() == "/chancery" || id.path().starts_with("/chancery/")
}

/// Checks a leaf that is for both TLS server and client authentication, as for workloads and nodes.
fn check_leaf(cert: &ParsedCertificate, issuer: &ParsedCertificate, spki: &[u8]) -> Result<(), LintFailure> {
    check_leaf_with_purposes(cert, issuer, spki, &[Purpose::Server, Purpose::Client])
}

/// Checks the rules common to all leaves. The leaf must have exactly the `expected` TLS purposes.
fn check_leaf_with_purposes(
    cert: &ParsedCertificate,
    issuer: &ParsedCertificate,
    spki: &[u8],
    expected: &[Purpose],
) -> Result<(), LintFailure> {
    check_encoding(cert)?;
    ensure(cert.spki == spki, "X509-SVID §2", "the certificate is for another key")?;
    ensure(cert.key_kind != KeyKind::Other, "identities §4", "the leaf key is of an unsupported type")?;
    ensure(cert.issuer == issuer.subject, "RFC 5280 §4.1.2.4", "the issuer does not match the authority's subject")?;
    ensure(
        cert.basic_constraints.as_ref().is_none_or(|basic| !basic.is_ca),
        "X509-SVID §4.1",
        "a leaf must not be a CA",
    )?;
    let encipherment = if cert.key_kind == KeyKind::Rsa { usage::KEY_ENCIPHERMENT } else { 0 };
    check_key_usage(cert, usage::DIGITAL_SIGNATURE | encipherment)?;
    let purposes = cert.purposes.as_ref().ok_or_else(|| failure("X509-SVID §4.4", "extended key usage is missing"))?;
    ensure(
        purposes.server == expected.contains(&Purpose::Server)
            && purposes.client == expected.contains(&Purpose::Client)
            && !purposes.has_others,
        "X509-SVID §4.4",
        "extended key usage does not match the profile",
    )?;
    check_key_ids(cert, issuer)?;
    ensure(cert.not_after <= issuer.not_after, "invariant 8", "the certificate outlives its issuer")
}

fn check_signature(cert: &ParsedCertificate, issuer: &ParsedCertificate) -> Result<(), LintFailure> {
    ensure(cert.is_signed_by(&issuer.spki), "X509-SVID §2", "the certificate is not signed by the authority")
}

/// Checks the rules common to all certificates: signature algorithm, serial number and allowed extensions.
fn check_encoding(cert: &ParsedCertificate) -> Result<(), LintFailure> {
    ensure(cert.signed_with_p256, "identities §2", "the certificate is not signed with ECDSA P-256 and SHA-256")?;
    let positive = cert.serial.first().is_some_and(|first| (1..0x80).contains(first));
    ensure(
        positive && (16..=20).contains(&cert.serial.len()),
        "RFC 5280 §4.1.2.2",
        "the serial number is not a positive number of 16 to 20 bytes",
    )?;
    match cert.other_extensions.first() {
        // This mainly guards against name constraints: rustls and pyca reject any chain with a URI name constraint.
        Some(oid) => Err(failure("identities §2", format!("extension {oid} is not allowed by any profile"))),
        None => Ok(()),
    }
}

fn check_key_usage(cert: &ParsedCertificate, bits: u16) -> Result<(), LintFailure> {
    let usage = cert.key_usage.as_ref().ok_or_else(|| failure("X509-SVID §4.3", "key usage is missing"))?;
    ensure(usage.critical, "X509-SVID §4.3", "key usage is not critical")?;
    if usage.bits == bits {
        return Ok(());
    }
    Err(failure("X509-SVID §4.3", format!("key usage bits are {:#b}, not {bits:#b}", usage.bits)))
}

fn check_key_ids(cert: &ParsedCertificate, issuer: &ParsedCertificate) -> Result<(), LintFailure> {
    let subject_id = key_identifier(&cert.point);
    ensure(
        cert.subject_key_id.as_ref() == Some(&subject_id),
        "identities §2",
        "the subject key ID does not match the key",
    )?;
    let issuer_id = key_identifier(&issuer.point);
    ensure(
        cert.authority_key_id.as_ref() == Some(&issuer_id),
        "identities §2",
        "the authority key ID does not match the issuer",
    )
}

fn check_lifetime(cert: &ParsedCertificate, max_lifetime: Millis) -> Result<(), LintFailure> {
    ensure(cert.not_before < cert.not_after, "RFC 5280 §4.1.2.5", "NotAfter is not later than NotBefore")?;
    // Allow one extra second, because the encoding rounds both times down.
    let max_with_margin = Millis(max_lifetime.0.saturating_add(SVID_BACKDATE.0).saturating_add(1_000));
    let actual = cert.not_after.since(cert.not_before);
    if actual <= max_with_margin {
        Ok(())
    } else {
        Err(failure("invariant 8", format!("the lifetime {actual} exceeds the maximum of {max_lifetime}")))
    }
}

fn check_validity(cert: &ParsedCertificate, now: Time, ttl: Millis) -> Result<(), LintFailure> {
    ensure(
        cert.not_before <= now && now < cert.not_after,
        "RFC 5280 §4.1.2.5",
        "the certificate is not currently valid",
    )?;
    ensure(cert.not_after <= now.after(ttl), "invariant 8", "the certificate outlives its TTL")
}

fn names(cert: &ParsedCertificate) -> Result<&AltNames, LintFailure> {
    cert.alt_names.as_ref().ok_or_else(|| failure("X509-SVID §2", "the certificate has no SAN extension"))
}

fn parse(der: &[u8]) -> Result<ParsedCertificate, LintFailure> {
    ParsedCertificate::parse(der).map_err(|error| failure("RFC 5280 §4", error))
}

fn ensure(condition: bool, rule: &'static str, detail: impl Into<String>) -> Result<(), LintFailure> {
    if condition { Ok(()) } else { Err(failure(rule, detail.into())) }
}

fn failure(rule: &'static str, detail: impl ToString) -> LintFailure {
    LintFailure { rule, detail: detail.to_string() }
}

#[cfg(test)]
mod tests;
