//! Issues authority certificates, X.509-SVIDs, host certificates and node server certificates. Each follows its profile
//! in `docs/spec/identities.md` and is linted before it is returned.
//!
//! The caller authorizes the request and supplies keys, serial numbers and the time. An [`Issuer`] can be created only
//! for an authority that may currently sign. A caller that caches one must call [`Issuer::check`] before each use.

mod api_root;

use std::net::IpAddr;
use std::ops::Deref;

use crypto::sign::P256Signer;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use types::limits::{AUTHORITY_LIFETIME, DNS_NAMES_MAX, SVID_BACKDATE, SVID_TTL_MAX};
use types::{AgentName, Millis, NodeId, Reason, Refusal, SpiffeId, SpkiHash, Time, TrustDomain};

use crate::keys::RcgenKey;
use crate::lint::{self, ExpectedHost, ExpectedNode, ExpectedSvid, LintedCertificate};
use crate::parsed::{ParsedCertificate, attribute};
use crate::profile::common_name;
use crate::{
    Authority, AuthorityState, CaError, DnsName, Identity, RequestedKey, Serial,
    entry::{NamespaceGrant, check_ttl},
    profile,
};

pub use crate::profile::Purpose;
pub use api_root::{API_ROOT_NOT_AFTER, ApiRootIssuer, generate_api_root};

/// One in this many SVID signatures, chosen at random, is verified after signing to detect faulty hardware.
const SIGNATURES_PER_CHECK: u8 = 32;
/// OID of the X.520 serialNumber attribute.
const SERIAL_NUMBER_OID: &[u64] = &[2, 5, 4, 5];
/// OID of the X.520 dnQualifier attribute, which names an SVID's agent. Unlike O and OU, other software does not map it
/// to groups or privileges.
const DN_QUALIFIER_OID: &[u64] = &[2, 5, 4, 46];

/// The reason why issuance failed.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The request was refused. The refusal can be returned to the caller.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// An internal error occurred.
    #[error(transparent)]
    Internal(#[from] CaError),
}

/// A certificate that has passed the lint and can be returned to the caller.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate. Its issuer is a root in the bundle, so it is the complete chain.
    pub certificate: LintedCertificate,
    /// The serial number, for the audit record.
    pub serial: Serial,
    /// Start of the validity period, backdated by [`SVID_BACKDATE`].
    pub not_before: Time,
    /// End of the validity period.
    pub not_after: Time,
}

/// A request to issue an X.509-SVID.
#[derive(Clone, Copy, Debug)]
pub struct SvidSigningRequest<'a> {
    /// The workload's identity.
    pub identity: &'a Identity,
    /// The authenticated agent that requested the SVID, if an agent did.
    pub agent: Option<&'a AgentName>,
    /// The names that the registration entry's namespace currently owns. It may own fewer now than when the entry was
    /// created.
    pub grant: NamespaceGrant<'a>,
    /// The workload's public key.
    pub key: &'a RequestedKey,
    /// A serial number from [`Serial::for_svid`], which makes the SVID revocable.
    pub serial: Serial,
    /// The current time on the signing node's clock.
    pub now: Time,
}

/// A request to issue a node's server certificate. Third-party clients verify the certificate's chain and name, whereas
/// Chancery clients pin the node's key.
#[derive(Clone, Copy, Debug)]
pub struct NodeSigningRequest<'a> {
    /// The node, which becomes the common name.
    pub node: NodeId,
    /// The node's identity key, which its peers have pinned.
    pub key: &'a RequestedKey,
    /// Host names that clients connect to.
    pub dns_names: &'a [DnsName],
    /// IP addresses that clients connect to.
    pub addresses: &'a [IpAddr],
    /// If set, the certificate is an X.509-SVID with this reserved ID: [`server_id`] or [`endpoint_id`].
    pub spiffe_id: Option<&'a SpiffeId>,
    /// The lifetime, capped at [`SVID_TTL_MAX`].
    pub ttl: Millis,
    /// A random serial number.
    pub serial: Serial,
    /// The current time on the signing node's clock.
    pub now: Time,
}

/// A request to issue a host certificate, which has no SPIFFE ID, for software that does not support SPIFFE.
#[derive(Clone, Copy, Debug)]
pub struct HostSigningRequest<'a> {
    /// Whether the certificate is for a TLS server or a TLS client.
    pub purpose: Purpose,
    /// Host names. The first is also the common name, for software that reads that field.
    pub dns_names: &'a [DnsName],
    /// IP addresses. Namespaces do not own addresses, so the caller must authorize them beforehand.
    pub addresses: &'a [IpAddr],
    /// The names that the namespace owns.
    pub grant: NamespaceGrant<'a>,
    /// The public key to certify.
    pub key: &'a RequestedKey,
    /// The lifetime, from [`SVID_TTL_MIN`](types::limits::SVID_TTL_MIN) to [`SVID_TTL_MAX`].
    pub ttl: Millis,
    /// A random serial number.
    pub serial: Serial,
    /// The current time on the signing node's clock.
    pub now: Time,
}

/// Creates the self-signed certificate of a new authority for a newly generated key. It is valid for
/// [`AUTHORITY_LIFETIME`].
///
/// # Errors
/// Returns a [`CaError`] if the certificate cannot be encoded or fails the lint.
pub fn generate_authority(
    node: NodeId,
    trust_domain: &TrustDomain,
    signer: &P256Signer,
    serial: Serial,
    now: Time,
) -> Result<LintedCertificate, CaError> {
    let key = RcgenKey::new(signer);
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(serial.as_bytes()));
    params.distinguished_name = authority_name(node, &key.key_identifier());
    params.not_before = profile::x509_time(now.before(SVID_BACKDATE));
    params.not_after = profile::x509_time(now.after(AUTHORITY_LIFETIME));
    params.subject_alt_names = vec![SanType::URI(ia5(&trust_domain.id().to_string())?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
    params.use_authority_key_identifier_extension = true;
    let der = params.self_signed(&key)?.der().to_vec();
    Ok(lint::lint_authority(der, trust_domain)?)
}

/// Signs certificates with an authority's private key, which can be borrowed or shared.
pub struct Issuer<S> {
    key: SpkiHash,
    rcgen: rcgen::Issuer<'static, RcgenKey<S>>,
    certificate: ParsedCertificate,
}

impl<S: Deref<Target = P256Signer>> Issuer<S> {
    /// Creates an issuer from an authority's record and its private key.
    ///
    /// # Errors
    /// Returns the same errors as [`check`](Self::check).
    pub fn new(authority: &Authority, signer: S, now: Time) -> Result<Self, IssueError> {
        let certificate = ParsedCertificate::parse(&authority.certificate).map_err(CaError::Parse)?;
        let key = RcgenKey::new(signer);
        let mut params = CertificateParams::default();
        // The lint checks that the issuer of every leaf equals this certificate's subject, byte for byte.
        params.distinguished_name = authority_name(authority.node, &key.key_identifier());
        params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
        let issuer = Self { key: key.spki_hash(), rcgen: rcgen::Issuer::new(params, key), certificate };
        issuer.check(authority, now).map(|()| issuer)
    }

    /// Returns the SPKI hash that identifies the authority.
    #[must_use]
    pub const fn key(&self) -> &SpkiHash {
        &self.key
    }

    /// Checks that this issuer may sign, given the authority's current record and the signing node's clock.
    ///
    /// # Errors
    /// Returns `NoAuthority` if the authority may not sign now, or an internal error if the key does not match the
    /// record.
    pub fn check(&self, authority: &Authority, now: Time) -> Result<(), IssueError> {
        if self.key != authority.key {
            return Err(CaError::KeyMismatch.into());
        }
        check_can_sign(authority, now)?;
        if now < self.certificate.not_before {
            let message = "this node's authority is not valid yet because the clock was ahead when it was generated; try another node";
            return Err(Refusal::new(Reason::NoAuthority, message).into());
        }
        Ok(())
    }

    /// Issues an X.509-SVID. It has one URI SAN, and the first DNS name, if any, as its common name.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` if the namespace no longer owns the entry's names, `NotFound` if the entry has
    /// expired, or an internal error if the lint fails.
    pub fn issue_svid(&self, request: &SvidSigningRequest<'_>) -> Result<IssuedCertificate, IssueError> {
        let SvidSigningRequest { identity, agent, grant, key, serial, now } = *request;
        grant.check_id(&identity.spiffe_id)?;
        grant.check_dns_names(&identity.dns_names)?;
        let entry_expiry = identity.expires.map_or(Time::NEVER, truncate_to_seconds);
        if entry_expiry <= now {
            return Err(Refusal::new(Reason::NotFound, "the entry has expired").into());
        }
        let (not_before, not_after) = self.validity(now, identity.svid_ttl);
        let not_after = not_after.min(entry_expiry);
        let mut params = self.leaf_params(serial, not_before, not_after, key.key_identifier());
        params.subject_alt_names.push(SanType::URI(ia5(&identity.spiffe_id.to_string())?));
        for name in &identity.dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name.as_str())?));
        }
        if let Some(agent) = agent {
            let name = rcgen::string::PrintableString::try_from(agent.as_str()).map_err(CaError::from)?;
            let qualifier = DnType::CustomDnType(DN_QUALIFIER_OID.to_vec());
            params.distinguished_name.push(qualifier, DnValue::PrintableString(name));
        }
        if let Some(name) = common_name(&identity.dns_names) {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        let der = key.certify(params, &self.rcgen)?;
        let verify_signature = serial.as_bytes().first().is_some_and(|random| random % SIGNATURES_PER_CHECK == 0);
        let expected = ExpectedSvid {
            spki: key.spki_der(),
            identity,
            agent,
            grant,
            issuer: &self.certificate,
            now,
            verify_signature,
        };
        let certificate = lint::lint_svid(der, &expected).map_err(CaError::Lint)?;
        Ok(IssuedCertificate { certificate, serial, not_before, not_after })
    }

    /// Issues a server certificate for a node's identity key, with the names that clients connect to and optionally a
    /// reserved SPIFFE ID.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if no name is given, or an internal error if the lint fails.
    pub fn issue_node(&self, request: &NodeSigningRequest<'_>) -> Result<IssuedCertificate, IssueError> {
        let NodeSigningRequest { node, key, dns_names, addresses, spiffe_id: reserved_id, ttl, serial, now } = *request;
        if dns_names.is_empty() && addresses.is_empty() {
            let message = "a node certificate needs a DNS name or an IP address";
            return Err(Refusal::invalid(message).into());
        }
        let (not_before, not_after) = self.validity(now, ttl);
        let mut params = self.leaf_params(serial, not_before, not_after, key.key_identifier());
        params.distinguished_name.push(DnType::CommonName, node.to_string());
        for name in dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name.as_str())?));
        }
        params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        if let Some(id) = reserved_id {
            params.subject_alt_names.push(SanType::URI(ia5(&id.to_string())?));
        }
        let der = self.sign(&params, key)?;
        let dns_names: Vec<_> = dns_names.iter().map(DnsName::to_string).collect();
        let spki = key.spki_der();
        let expected =
            ExpectedNode { spki, dns_names: &dns_names, addresses, reserved_id, issuer: &self.certificate, now };
        let certificate = lint::lint_node(der, &expected).map_err(CaError::Lint)?;
        Ok(IssuedCertificate { certificate, serial, not_before, not_after })
    }

    /// Issues a host certificate, without a SPIFFE ID, for either a TLS server or a TLS client.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if there is no name or the TTL is out of range, `LimitExceeded` for too many names,
    /// `OutsideNamespace` for a DNS name that the namespace does not own, or an internal error if the lint fails.
    pub fn issue_host(&self, request: &HostSigningRequest<'_>) -> Result<IssuedCertificate, IssueError> {
        let HostSigningRequest { purpose, dns_names, addresses, grant, key, ttl, serial, now } = *request;
        if dns_names.is_empty() && addresses.is_empty() {
            return Err(Refusal::invalid("a certificate needs a DNS name or an IP address").into());
        }
        if dns_names.len() + addresses.len() > DNS_NAMES_MAX {
            let message = format!("a certificate can have at most {DNS_NAMES_MAX} DNS names and IP addresses");
            return Err(Refusal::new(Reason::LimitExceeded, message).into());
        }
        check_ttl(ttl)?;
        grant.check_dns_names(dns_names)?;
        let (not_before, not_after) = self.validity(now, ttl);
        let mut params = self.leaf_params(serial, not_before, not_after, key.key_identifier());
        params.extended_key_usages = vec![match purpose {
            Purpose::Server => ExtendedKeyUsagePurpose::ServerAuth,
            Purpose::Client => ExtendedKeyUsagePurpose::ClientAuth,
        }];
        if let Some(name) = common_name(dns_names) {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        for name in dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name.as_str())?));
        }
        params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        let der = key.certify(params, &self.rcgen)?;
        let expected = ExpectedHost {
            purpose,
            dns_names,
            addresses,
            grant,
            spki: key.spki_der(),
            ttl,
            issuer: &self.certificate,
            now,
        };
        let certificate = lint::lint_host(der, &expected).map_err(CaError::Lint)?;
        Ok(IssuedCertificate { certificate, serial, not_before, not_after })
    }

    /// Returns the validity period. It is limited by the requested TTL, by `SVID_TTL_MAX` (a sixth of an authority's
    /// lifetime) and by the issuer's expiry (invariant 8).
    fn validity(&self, now: Time, ttl: Millis) -> (Time, Time) {
        let lifetime = ttl.min(SVID_TTL_MAX);
        (
            truncate_to_seconds(now.before(SVID_BACKDATE)),
            truncate_to_seconds(now.after(lifetime).min(self.certificate.not_after)),
        )
    }

    fn leaf_params(
        &self,
        serial: Serial,
        not_before: Time,
        not_after: Time,
        key_identifier: Vec<u8>,
    ) -> CertificateParams {
        let mut params = profile::leaf_params(serial.as_bytes(), not_before, not_after, key_identifier);
        params.use_authority_key_identifier_extension = true;
        params
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<Vec<u8>, CaError> {
        Ok(params.signed_by(key, &self.rcgen)?.der().to_vec())
    }
}

impl<S> std::fmt::Debug for Issuer<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Issuer({}, redacted)", self.key)
    }
}

/// Checks that an authority may sign certificates and tokens at `now`.
pub(crate) fn check_can_sign(authority: &Authority, now: Time) -> Result<(), Refusal> {
    if authority.state == AuthorityState::Active && now < authority.signing_deadline() {
        return Ok(());
    }
    let message = format!("this node's authority is {} and cannot sign now; try another node", authority.state);
    Err(Refusal::new(Reason::NoAuthority, message))
}

/// Returns the SPIFFE ID of a trust domain's bundle endpoints (Federation §5.2.2). No workload can have it (invariant
/// 13).
///
/// # Errors
/// Returns an error if the trust domain's name is too long to add a path.
pub fn endpoint_id(trust_domain: &TrustDomain) -> Result<SpiffeId, CaError> {
    trust_domain.workload("/chancery/bundle").map_err(|error| CaError::Encode(error.to_string()))
}

/// Returns the SPIFFE ID of the API, `spiffe://TRUST_DOMAIN/chancery/server`. No workload can have it (invariant 13).
///
/// # Errors
/// Returns an error if the trust domain's name is too long to add a path.
pub fn server_id(trust_domain: &TrustDomain) -> Result<SpiffeId, CaError> {
    trust_domain.workload("/chancery/server").map_err(|error| CaError::Encode(error.to_string()))
}

/// Returns the agent to which an X.509-SVID was issued. This only parses the certificate: the caller must have verified
/// that an authority of the cluster's own trust domain signed it.
#[must_use]
pub fn delivering_agent(leaf_der: &[u8]) -> Option<AgentName> {
    let attributes = ParsedCertificate::parse(leaf_der).ok()?.subject_attributes;
    let (_, name) = attributes.iter().find(|(oid, _)| oid.as_slice() == attribute::DN_QUALIFIER)?;
    AgentName::parse(name).ok()
}

/// Builds an authority's subject name, which the serialNumber attribute makes unique. Path building looks up issuers by
/// name, and can pick the wrong one if two have the same name.
pub(crate) fn authority_name(node: NodeId, key_identifier: &[u8]) -> DistinguishedName {
    let key_id: String = key_identifier.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Chancery");
    name.push(DnType::CommonName, node.to_string());
    // X.520 defines serialNumber as a PrintableString, which can hold any hexadecimal string.
    if let Ok(key_id) = rcgen::string::PrintableString::try_from(key_id) {
        name.push(DnType::CustomDnType(SERIAL_NUMBER_OID.to_vec()), DnValue::PrintableString(key_id));
    }
    name
}

fn ia5(text: &str) -> Result<Ia5String, CaError> {
    Ok(Ia5String::try_from(text)?)
}

/// Rounds down to whole seconds, the resolution of X.509 times.
fn truncate_to_seconds(time: Time) -> Time {
    Time(time.as_unix_seconds().saturating_mul(1_000))
}

#[cfg(test)]
mod tests;
