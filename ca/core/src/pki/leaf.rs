//! Issues ordinary certificates: checks the request, chooses the validity period, signs, and checks the result.

use std::net::IpAddr;
use std::ops::Range;

use rustls::pki_types::CertificateDer;
use types::limits::SVID_BACKDATE;
use types::{Millis, Reason, Refusal, Time};

use super::der::{self, CertificateFields};
use super::path::CaCertificate;
use super::{CertificateName, Chain, IssuerKey, Profile, Subject, Usage, inspect};
use crate::parsed::{KeyKind, ParsedCertificate, encode_tlv, usage};
use crate::{CaError, IssueError, RequestedKey, Serial};

/// A request for one certificate. The caller has checked its names with a [`NameScope`](super::NameScope).
#[derive(Clone, Copy, Debug)]
pub struct LeafRequest<'a> {
    /// The rules to apply.
    pub profile: &'a Profile,
    /// The public key to certify.
    pub key: &'a RequestedKey,
    /// The subject alternative names. The first DNS name is also the common name, if it fits.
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

/// The URLs of the CRL and the CA certificate of one version of a certificate issuer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IssuerUrls {
    /// The CRL distribution point.
    pub crl: String,
    /// The `caIssuers` location of the authority information access extension.
    pub certificate: String,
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

impl IssuerUrls {
    /// Returns the URLs under an issuer's base URL, such as `http://pki.example.org`.
    #[must_use]
    pub fn new(base: &str, issuer: &str, version: u32) -> Self {
        let stem = format!("{}/pki/{issuer}/{version}", base.trim_end_matches('/'));
        Self { crl: format!("{stem}.crl"), certificate: format!("{stem}.crt") }
    }
}

/// Makes every check of [`issue`] without signing, and returns the validity period that the certificate would have.
///
/// # Errors
/// Refuses names, keys, usages and lifetimes that the profile or the chain does not allow.
pub fn check_issuance(chain: &Chain, request: &LeafRequest<'_>) -> Result<Range<Time>, Refusal> {
    let LeafRequest { profile, now, .. } = *request;
    profile.check_names(request.names)?;
    profile.check_key(request.key)?;
    chain.check_names(request.names)?;
    chain.check_usages(&profile.usages)?;
    chain.check_subject(profile)?;
    let ttl = request.ttl.unwrap_or(profile.default_ttl);
    if !(Millis::from_secs(1)..=profile.max_ttl).contains(&ttl) {
        let max_ttl = profile.max_ttl;
        return Err(Refusal::invalid(format!("the lifetime must be between 1s and the profile's maximum, {max_ttl}")));
    }
    let whole_seconds = |time: Time| Time(time.as_unix_seconds() * 1_000);
    let chain_start = chain.parse()?.iter().map(|certificate| certificate.validity.start).max().unwrap_or_default();
    let not_before = whole_seconds(now.before(SVID_BACKDATE)).max(chain_start);
    // The validity period includes its last second (RFC 5280 §4.1.2.5).
    let longest = not_before.after(profile.max_ttl).before(Millis::from_secs(1));
    let (not_after, chain_end) = (whole_seconds(now.after(ttl).min(longest)), chain.not_after());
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
        return Ok(not_before..not_after.min(chain_end));
    };
    Err(Refusal::new(Reason::PreconditionFailed, problem))
}

/// Signs a certificate. A default lifetime is shortened to end with the chain.
///
/// # Errors
/// Refuses what [`check_issuance`] refuses. Fails if the chain is not the key's, or the result is not as requested.
pub fn issue(key: &IssuerKey, chain: &Chain, request: &LeafRequest<'_>) -> Result<Leaf, IssueError> {
    let validity = check_issuance(chain, request)?;
    let signer = chain.signer(key)?;
    let subject = choose_subject(&chain.parse()?, Subject::parse_for_profile(&request.profile.subject)?, request.names);
    let fields = CertificateFields {
        serial: request.serial,
        algorithm: key.algorithm(),
        issuer: signer.x509.subject().as_raw(),
        validity: validity.clone(),
        subject: &subject.to_der(),
        spki: request.key.spki_der(),
        extensions: &encode_extensions(request, signer.key_id, !subject.is_empty())?,
    };
    let der = key.sign(&fields.encode())?;
    let leaf = Leaf { der, serial: request.serial, not_before: validity.start, not_after: validity.end };
    check_result(&leaf, &signer, request)
        .map_err(|problem| CaError::Encode(format!("self-check failed: {problem}")))?;
    Ok(leaf)
}

/// Returns the profile's subject with the first DNS name as its common name, unless that name is too long or a
/// directory name constraint forbids it. Such constraints do not apply to an empty subject (RFC 5280 §4.2.1.10).
fn choose_subject(chain: &[CaCertificate<'_>], base: Subject, names: &[CertificateName]) -> Subject {
    let name = names.iter().find(|name| name.dns_name().is_some());
    let is_allowed = |subject: &Subject| {
        let encoded = subject.to_der();
        chain.iter().all(|certificate| certificate.constraints.allows_subject(&encoded))
    };
    name.and_then(|name| base.with_common_name(&name.to_string())).filter(is_allowed).unwrap_or(base)
}

fn encode_extensions(request: &LeafRequest<'_>, issuer_key_id: &[u8], has_subject: bool) -> Result<Vec<u8>, CaError> {
    // TLS 1.2 servers that use RSA key exchange need keyEncipherment (RFC 5246 §7.4.2).
    let key_usage = if request.key.kind() == KeyKind::Rsa { der::RSA_KEY_USAGE } else { der::SIGNING_KEY_USAGE };
    let purposes = request.profile.usages.iter().map(|usage| match usage {
        Usage::Server => der::SERVER_AUTH,
        Usage::Client => der::CLIENT_AUTH,
    });
    let names = request.names.iter().flat_map(|name| match name {
        CertificateName::Ip(IpAddr::V4(address)) => encode_tlv(der::IP_ADDRESS, &address.octets()),
        CertificateName::Ip(IpAddr::V6(address)) => encode_tlv(der::IP_ADDRESS, &address.octets()),
        CertificateName::Dns(_) | CertificateName::Wildcard(_) => {
            encode_tlv(der::DNS_NAME, name.to_string().as_bytes())
        }
    });
    let mut extensions = vec![
        der::extension(der::BASIC_CONSTRAINTS, true, &der::sequence(&[])),
        der::extension(der::KEY_USAGE, true, key_usage),
        der::extension(der::EXTENDED_KEY_USAGE, false, &der::sequence(&purposes.collect::<Vec<_>>())),
        der::extension(der::SUBJECT_ALT_NAME, !has_subject, &der::sequence(&[&names.collect::<Vec<u8>>()])),
        der::subject_key_identifier(request.key.spki_der())?,
        der::authority_key_identifier(issuer_key_id),
    ];
    if let Some(urls) = request.urls {
        if !urls.crl.bytes().chain(urls.certificate.bytes()).all(|byte| byte.is_ascii_graphic()) {
            return Err(CaError::Encode("the issuer's URL is not ASCII".to_owned()));
        }
        let full_name = encode_tlv(der::constructed(0), &encode_tlv(der::URI, urls.crl.as_bytes()));
        let point = der::sequence(&[&encode_tlv(der::constructed(0), &full_name)]);
        let access = der::sequence(&[der::CA_ISSUERS, &encode_tlv(der::URI, urls.certificate.as_bytes())]);
        extensions.push(der::extension(der::CRL_DISTRIBUTION_POINTS, false, &der::sequence(&[&point])));
        extensions.push(der::extension(der::AUTHORITY_INFO_ACCESS, false, &der::sequence(&[&access])));
    }
    Ok(der::sequence(&[&extensions.concat()]))
}

/// Parses the signed certificate, and compares it with the request and the issuer's certificate.
fn check_result(leaf: &Leaf, signer: &CaCertificate<'_>, request: &LeafRequest<'_>) -> Result<(), String> {
    let parsed = ParsedCertificate::parse(&leaf.der)?;
    let names = inspect(&leaf.der).map_err(|refusal| refusal.message)?.names;
    let has = |usage: Usage| request.profile.usages.contains(&usage);
    let checks = [
        ("encoding", webpki::EndEntityCert::try_from(&CertificateDer::from(leaf.der.as_slice())).is_ok()),
        ("issuer or signature", signer.has_issued_leaf(&leaf.der)),
        ("authority key identifier", parsed.authority_key_id.as_deref() == Some(signer.key_id)),
        ("serial number", parsed.serial == leaf.serial.as_bytes()),
        ("public key", parsed.spki == request.key.spki_der()),
        ("validity", (parsed.not_before, parsed.not_after) == (leaf.not_before, leaf.not_after)),
        ("validity", signer.validity.start <= parsed.not_before && parsed.not_after <= signer.validity.end),
        ("names", names == request.names),
        ("names", parsed.alt_names.is_some_and(|names| names.uris.is_empty() && names.other_count == 0)),
        ("key usage", parsed.key_usage.is_some_and(|key| key.bits & (usage::KEY_CERT_SIGN | usage::CRL_SIGN) == 0)),
        (
            "extended key usage",
            parsed.purposes.is_some_and(|purposes| {
                (purposes.server, purposes.client, purposes.has_others)
                    == (has(Usage::Server), has(Usage::Client), false)
            }),
        ),
    ];
    checks.into_iter().find(|(_, passed)| !passed).map_or(Ok(()), |(field, _)| Err(format!("wrong {field}")))
}
