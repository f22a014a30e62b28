//! Issues ordinary certificates: checks the request, chooses the validity period, signs, and checks the result.

use std::ops::Range;

use types::{Millis, Reason, Refusal, Time};

use super::chain::{check_names, check_purposes, check_subject, sign};
use super::path::CaCertificate;
use super::{CertificateName, Chain, IssuerKey, IssuerUrls, Profile, Subject};
use crate::der::whole_seconds;
use crate::parsed::AltName;
use crate::spec::CertificateSpec;
use crate::{IssueError, RequestedKey, Serial};

/// A request for one certificate. The caller has checked its names with a [`NameScope`](super::NameScope).
#[derive(Clone, Copy, Debug)]
pub struct LeafRequest<'a> {
    /// The rules to apply.
    pub profile: &'a Profile,
    /// The public key to certify.
    pub key: &'a RequestedKey,
    /// The names. If there is no common name, the first DNS name becomes one, if it fits.
    pub names: &'a [CertificateName],
    /// The lifetime, or `None` for the profile's default.
    pub ttl: Option<Millis>,
    /// A random serial number.
    pub serial: Serial,
    /// Where clients find the issuer's CRL and certificate, if it has a URL.
    pub urls: Option<&'a IssuerUrls>,
    /// The current time.
    pub now: Time,
}

/// A signed certificate that has been checked against its request and its chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leaf {
    /// The certificate.
    pub der: Vec<u8>,
    /// Its serial number.
    pub serial: Serial,
    /// The start of its validity period.
    pub not_before: Time,
    /// The end of its validity period.
    pub not_after: Time,
}

/// Makes every check of [`issue`] without signing, and returns the validity period that the certificate would have.
///
/// # Errors
/// Refuses names, keys, usages and lifetimes that the profile or the chain does not allow.
pub fn check_issuance(chain: &Chain, request: &LeafRequest<'_>) -> Result<Range<Time>, Refusal> {
    check(chain, &chain.parse()?, request).map(|(validity, _)| validity)
}

/// Signs a certificate. A default lifetime is shortened to end with the chain.
///
/// # Errors
/// Refuses what [`check_issuance`] refuses. Fails if the chain is not the key's, or the result is not as requested.
pub fn issue(key: &IssuerKey, chain: &Chain, request: &LeafRequest<'_>) -> Result<Leaf, IssueError> {
    let parsed = chain.parse()?;
    let (validity, subject) = check(chain, &parsed, request)?;
    let names = request.names.iter().filter_map(|name| match name {
        CertificateName::Ip(address) => Some(AltName::Ip(*address)),
        CertificateName::Dns(_) | CertificateName::Wildcard(_) => Some(AltName::Dns(name.to_string())),
        CertificateName::Uri(uri) => Some(AltName::Uri(uri.clone())),
        CertificateName::Email(address) => Some(AltName::Email(address.clone())),
        CertificateName::Common(_) => None,
    });
    let spec = CertificateSpec {
        subject: subject.to_der(),
        names: names.collect(),
        key_usage: request.profile.key_usage_bits(request.key),
        purposes: request.profile.purposes(),
        urls: request.urls,
        ..CertificateSpec::leaf(request.key, request.serial, validity.clone())
    };
    let verifies_signature = !request.profile.skips_inventory(request.ttl) || request.serial.is_sampled();
    let der = sign(&parsed, &request.profile.constrain(spec), key, verifies_signature)?.into_der();
    Ok(Leaf { der, serial: request.serial, not_before: validity.start, not_after: validity.end })
}

/// Returns the validity period and the subject. `parsed` has the certificates of `chain`.
fn check(
    chain: &Chain,
    parsed: &[CaCertificate<'_>],
    request: &LeafRequest<'_>,
) -> Result<(Range<Time>, Subject), Refusal> {
    let LeafRequest { profile, now, .. } = *request;
    if profile.subordinate.is_some() {
        chain.check_profile(profile)?;
    } else {
        profile.check_names(request.names)?;
        check_names(parsed, request.names)?;
    }
    profile.check_key(request.key)?;
    check_purposes(parsed, profile)?;
    check_subject(parsed, profile)?;
    let subject = choose_subject(parsed, request)?;
    let ttl = request.ttl.unwrap_or(profile.default_ttl);
    if !(Millis::from_secs(1)..=profile.max_ttl).contains(&ttl) {
        let max_ttl = profile.max_ttl;
        return Err(Refusal::invalid(format!("the lifetime must be between 1s and the profile's maximum, {max_ttl}")));
    }
    let chain_start = parsed.iter().map(|certificate| certificate.validity.start).max().unwrap_or_default();
    let not_before = whole_seconds(now.before(profile.backdate())).max(chain_start);
    // The validity period includes its last second (RFC 5280 §4.1.2.5).
    let longest = not_before.after(profile.longest_period()).before(Millis::from_secs(1));
    let not_after = whole_seconds(now.after(ttl).min(longest));
    let chain_end = chain.not_after();
    let problem = if now >= chain_end {
        format!("the certificate issuer's chain expired at {chain_end}: ask an admin to renew the issuer")
    } else if request.ttl.is_some() && not_after > chain_end {
        format!(
            "a certificate cannot outlive its issuer's chain, which expires at {chain_end}: request a shorter \
             lifetime, or ask an admin to renew the issuer"
        )
    } else if not_after <= not_before {
        format!(
            "the certificate issuer's chain is not valid until {chain_start}: check the node's clock, or ask an admin \
             to renew the issuer"
        )
    } else {
        return Ok((not_before..not_after.min(chain_end), subject));
    };
    Err(Refusal::new(Reason::PreconditionFailed, problem))
}

/// Returns the profile's subject with the common name. Without one, it has the first DNS name, unless that is too long
/// or a directory name constraint forbids it. Such constraints do not apply to an empty subject (RFC 5280 §4.2.1.10).
fn choose_subject(chain: &[CaCertificate<'_>], request: &LeafRequest<'_>) -> Result<Subject, Refusal> {
    let base = Subject::parse_for_profile(&request.profile.subject)?;
    let with = |name: &CertificateName| {
        let subject = base.with_common_name(&name.value())?;
        let encoded = subject.to_der();
        chain.iter().all(|certificate| certificate.constraints.allows_subject(&encoded)).then_some(subject)
    };
    if let Some(name @ CertificateName::Common(_)) = request.names.first() {
        return with(name).ok_or_else(|| {
            Refusal::invalid(format!(
                "the issuer's name constraints forbid `{name}`: give the profile a permitted subject"
            ))
        });
    }
    let named = request.names.iter().find(|name| name.dns_name().is_some()).and_then(with);
    Ok(named.unwrap_or(base))
}
