//! Issuance: authority certificates, X.509-SVIDs and node server certificates, each to the profile of
//! `docs/spec/identities.md` and each through the lint before it is returned.
//!
//! Who may ask is decided before; keys, serial numbers and time are handed in. An [`Issuer`] is made only for an authority
//! that may sign now; who keeps one asks again before each use.

mod api_root;

use std::net::IpAddr;
use std::ops::Deref;

use crypto::sign::P256Signer;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use types::limits::{AUTHORITY_LIFE, DNS_NAMES_MAX, SVID_BACKDATE, SVID_TTL_MAX};
use types::{Millis, NodeId, Reason, Refusal, SpiffeId, SpkiHash, Time, TrustDomain};

use crate::keys::Signing;
use crate::lint::{self, Linted, NamedExpected, NodeExpected, SvidExpected};
use crate::parsed::Facts;
use crate::{
    Authority, AuthorityState, DnsName, Fault, Identity, RequestedKey, Serial,
    entry::{Grant, check_ttl},
    profile,
};

pub use api_root::{ApiRootIssuer, generate_api_root};

/// RFC 5280 appendix A.1: `ub-common-name`.
const COMMON_NAME_MAX: usize = 64;
/// One signature of so many is verified here, at random: a machine that computes wrongly is found.
const SIGNATURES_PER_CHECK: u8 = 32;
/// X.520 serialNumber.
const SERIAL_NUMBER: &[u64] = &[2, 5, 4, 5];

/// Why nothing was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// An answer for the caller.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A fault of ours.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// A certificate that may leave.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate. Its issuer is a root of the bundle, so it is the whole chain.
    pub certificate: Linted,
    /// Its serial number, for the audit record.
    pub serial: Serial,
    /// When it begins, [`SVID_BACKDATE`] in the past.
    pub not_before: Time,
    /// When it ends.
    pub not_after: Time,
}

/// An X.509-SVID to be issued.
#[derive(Clone, Copy, Debug)]
pub struct SvidOrder<'a> {
    /// Whose.
    pub identity: &'a Identity,
    /// What the entry's namespace owns at this moment: it may have shrunk since the entry was made.
    pub grant: Grant<'a>,
    /// The workload's public key.
    pub key: &'a RequestedKey,
    /// Of [`Serial::of_svid`]: by it the SVID can be revoked.
    pub serial: Serial,
    /// By the clock of the node that signs.
    pub now: Time,
}

/// A node's server certificate to be issued: for clients that check a chain and a name; ours check the key.
#[derive(Clone, Copy, Debug)]
pub struct NodeOrder<'a> {
    /// Which node; its common name.
    pub node: NodeId,
    /// The node's identity key, the same one that its peers have pinned.
    pub key: &'a RequestedKey,
    /// Host names that clients use.
    pub dns_names: &'a [DnsName],
    /// Addresses that clients use.
    pub addresses: &'a [IpAddr],
    /// Makes it an X.509-SVID with this reserved ID: [`server_id`] or [`endpoint_id`].
    pub spiffe_id: Option<&'a SpiffeId>,
    /// Life, at most [`SVID_TTL_MAX`].
    pub ttl: Millis,
    /// Random.
    pub serial: Serial,
    /// By the clock of the node that signs.
    pub now: Time,
}

/// What a certificate without a SPIFFE ID is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// TLS servers, by the names that their clients dial.
    Server,
    /// TLS clients.
    Client,
}

/// A certificate for a program that knows nothing of SPIFFE.
#[derive(Clone, Copy, Debug)]
pub struct NamedOrder<'a> {
    /// What it is for.
    pub purpose: Purpose,
    /// Host names; the first is the common name too, for those who look there.
    pub dns_names: &'a [DnsName],
    /// Addresses. No namespace owns one, so who may ask for them is decided before.
    pub addresses: &'a [IpAddr],
    /// What the namespace owns.
    pub grant: Grant<'a>,
    /// The public key.
    pub key: &'a RequestedKey,
    /// Life: from [`SVID_TTL_MIN`](types::limits::SVID_TTL_MIN) to [`SVID_TTL_MAX`].
    pub ttl: Millis,
    /// Random.
    pub serial: Serial,
    /// By the clock of the node that signs.
    pub now: Time,
}

/// Makes the certificate of a new authority over a key that its voter just drew: self-signed, [`AUTHORITY_LIFE`] long.
///
/// # Errors
/// [`Fault`] when it cannot be encoded or fails the lint.
pub fn generate_authority(
    node: NodeId,
    trust_domain: &TrustDomain,
    signer: &P256Signer,
    serial: Serial,
    now: Time,
) -> Result<Linted, Fault> {
    let key = Signing::new(signer);
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(serial.as_bytes()));
    params.distinguished_name = authority_name(node, &key.key_identifier());
    params.not_before = profile::x509_time(now.before(SVID_BACKDATE));
    params.not_after = profile::x509_time(now.after(AUTHORITY_LIFE));
    params.subject_alt_names = vec![SanType::URI(ia5(&trust_domain.id().to_string())?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
    params.use_authority_key_identifier_extension = true;
    let der = params.self_signed(&key)?.der().to_vec();
    Ok(lint::authority_certificate(der, trust_domain)?)
}

/// An authority with its key, lent or shared, and with what its certificate says.
pub struct Issuer<S> {
    key: SpkiHash,
    rcgen: rcgen::Issuer<'static, Signing<S>>,
    facts: Facts,
}

impl<S: Deref<Target = P256Signer>> Issuer<S> {
    /// Joins an authority's record with its private key.
    ///
    /// # Errors
    /// Those of [`check`](Self::check).
    pub fn new(authority: &Authority, signer: S, now: Time) -> Result<Self, IssueError> {
        let facts = Facts::read(&authority.certificate).map_err(Fault::Parse)?;
        let key = Signing::new(signer);
        let mut params = CertificateParams::default();
        // The lint compares the issuer bytes of every leaf with the subject bytes of this certificate.
        params.distinguished_name = authority_name(authority.node, &key.key_identifier());
        params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
        let issuer = Self { key: key.spki_hash(), rcgen: rcgen::Issuer::new(params, key), facts };
        issuer.check(authority, now).map(|()| issuer)
    }

    /// What names its authority.
    #[must_use]
    pub const fn key(&self) -> &SpkiHash {
        &self.key
    }

    /// Whether it may sign by that record of its authority, `now` by the clock of the node that signs.
    ///
    /// # Errors
    /// `NoAuthority` when it may not; a fault when the key is not the certificate's.
    pub fn check(&self, authority: &Authority, now: Time) -> Result<(), IssueError> {
        if self.key != authority.key {
            return Err(Fault::KeyMismatch.into());
        }
        may_sign(authority, now)?;
        if now < self.facts.not_before {
            let text = "this node's authority was made by a clock that was ahead, and has not begun: try another node";
            return Err(Refusal::new(Reason::NoAuthority, text).into());
        }
        Ok(())
    }

    /// Issues an X.509-SVID for an entry's id to a key: one URI name, and the first DNS name as the common name.
    ///
    /// # Errors
    /// `OutsideNamespace` when the namespace no longer owns what the entry names; `NotFound` when the entry has expired; a fault when the lint fails.
    pub fn svid(&self, order: &SvidOrder<'_>) -> Result<Issued, IssueError> {
        let SvidOrder { identity, grant, key, serial, now } = *order;
        grant.check_id(&identity.spiffe_id)?;
        grant.check_dns_names(&identity.dns_names)?;
        let ends = identity.expires.map_or(Time::NEVER, whole);
        if ends <= now {
            return Err(Refusal::new(Reason::NotFound, "the entry has expired").into());
        }
        let (not_before, not_after) = self.dates(now, identity.svid_ttl);
        let not_after = not_after.min(ends);
        let mut params = self.leaf(serial, not_before, not_after, key.key_identifier());
        params.subject_alt_names.push(SanType::URI(ia5(&identity.spiffe_id.to_string())?));
        for name in &identity.dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name.as_str())?));
        }
        if let Some(name) = common_name(&identity.dns_names) {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        let der = key.certify(params, &self.rcgen)?;
        let verifies = serial.as_bytes().first().is_some_and(|random| random % SIGNATURES_PER_CHECK == 0);
        let expected = SvidExpected { spki: key.spki_der(), identity, grant, issuer: &self.facts, now, verifies };
        let certificate = lint::svid(der, &expected).map_err(Fault::Lint)?;
        Ok(Issued { certificate, serial, not_before, not_after })
    }

    /// Issues a node's server certificate over its identity key: the names that clients dial, and optionally a reserved SPIFFE ID.
    ///
    /// # Errors
    /// `InvalidArgument` when no name is given; a fault when the lint fails.
    pub fn node(&self, order: &NodeOrder<'_>) -> Result<Issued, IssueError> {
        let NodeOrder { node, key, dns_names, addresses, spiffe_id: endpoint, ttl, serial, now } = *order;
        if dns_names.is_empty() && addresses.is_empty() {
            let message = "a node's certificate needs a DNS name or an address";
            return Err(Refusal::new(Reason::InvalidArgument, message).into());
        }
        let (not_before, not_after) = self.dates(now, ttl);
        let mut params = self.leaf(serial, not_before, not_after, key.key_identifier());
        params.distinguished_name.push(DnType::CommonName, node.to_string());
        for name in dns_names {
            params.subject_alt_names.push(SanType::DnsName(ia5(name.as_str())?));
        }
        params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        if let Some(id) = endpoint {
            params.subject_alt_names.push(SanType::URI(ia5(&id.to_string())?));
        }
        let der = self.sign(&params, key)?;
        let dns_names: Vec<_> = dns_names.iter().map(DnsName::to_string).collect();
        let spki = key.spki_der();
        let expected = NodeExpected { spki, dns_names: &dns_names, addresses, endpoint, issuer: &self.facts, now };
        let certificate = lint::node(der, &expected).map_err(Fault::Lint)?;
        Ok(Issued { certificate, serial, not_before, not_after })
    }

    /// Issues a certificate that names hosts and no workload, for one side of a TLS connection.
    ///
    /// # Errors
    /// `InvalidArgument` when it has no name or a life out of its bounds; `LimitExceeded` for too many names; `OutsideNamespace` for a DNS name that the
    /// namespace does not own; a fault when the lint fails.
    pub fn named(&self, order: &NamedOrder<'_>) -> Result<Issued, IssueError> {
        let NamedOrder { purpose, dns_names, addresses, grant, key, ttl, serial, now } = *order;
        if dns_names.is_empty() && addresses.is_empty() {
            return Err(Refusal::new(Reason::InvalidArgument, "a certificate needs a DNS name or an address").into());
        }
        if dns_names.len() + addresses.len() > DNS_NAMES_MAX {
            let message = format!("a certificate has at most {DNS_NAMES_MAX} names and addresses");
            return Err(Refusal::new(Reason::LimitExceeded, message).into());
        }
        check_ttl(ttl)?;
        grant.check_dns_names(dns_names)?;
        let (not_before, not_after) = self.dates(now, ttl);
        let mut params = self.leaf(serial, not_before, not_after, key.key_identifier());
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
        let expected = NamedExpected { order, issuer: &self.facts };
        let certificate = lint::named(der, &expected).map_err(Fault::Lint)?;
        Ok(Issued { certificate, serial, not_before, not_after })
    }

    /// Invariant 8: nothing outlives its policy's TTL, a sixth of an authority's life, or its issuer.
    fn dates(&self, now: Time, ttl: Millis) -> (Time, Time) {
        let life = ttl.min(SVID_TTL_MAX);
        (whole(now.before(SVID_BACKDATE)), whole(now.after(life).min(self.facts.not_after)))
    }

    fn leaf(&self, serial: Serial, not_before: Time, not_after: Time, key_identifier: Vec<u8>) -> CertificateParams {
        let mut params = profile::leaf(serial.as_bytes(), not_before, not_after, key_identifier);
        params.use_authority_key_identifier_extension = true;
        params
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<Vec<u8>, Fault> {
        Ok(params.signed_by(key, &self.rcgen)?.der().to_vec())
    }
}

impl<S> std::fmt::Debug for Issuer<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Issuer({}, redacted)", self.key)
    }
}

/// The common name of a leaf: its first DNS name, unless that is too long for the attribute. Some servers, such as
/// PostgreSQL, identify a client only by its common name.
pub(crate) fn common_name(dns_names: &[DnsName]) -> Option<&str> {
    dns_names.first().map(DnsName::as_str).filter(|name| name.len() <= COMMON_NAME_MAX)
}

/// Whether an authority signs at that moment: certificates, and tokens.
pub(crate) fn may_sign(authority: &Authority, now: Time) -> Result<(), Refusal> {
    if authority.state == AuthorityState::Active && now < authority.signs_until() {
        return Ok(());
    }
    let message = format!("this node's authority is {} and may not sign now, try another node", authority.state);
    Err(Refusal::new(Reason::NoAuthority, message))
}

/// By which the bundle endpoints of a trust domain are recognised (Federation §5.2.2): under a path that no workload ever has (invariant 13).
///
/// # Errors
/// When the name of the trust domain leaves no room for a path.
pub fn endpoint_id(trust_domain: &TrustDomain) -> Result<SpiffeId, Fault> {
    trust_domain.workload("/chancery/bundle").map_err(|why| Fault::Encode(why.to_string()))
}

/// Returns the SPIFFE ID of the API, `spiffe://TRUST_DOMAIN/chancery/server`. No workload can have it (invariant 13).
///
/// # Errors
/// If the trust domain's name is too long to add a path.
pub fn server_id(trust_domain: &TrustDomain) -> Result<SpiffeId, Fault> {
    trust_domain.workload("/chancery/server").map_err(|why| Fault::Encode(why.to_string()))
}

/// The serialNumber attribute makes the name of every authority differ from its predecessor's: path building looks
/// issuers up by name, and picks the wrong one among equals.
pub(crate) fn authority_name(node: NodeId, key_identifier: &[u8]) -> DistinguishedName {
    let unique: String = key_identifier.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Chancery");
    name.push(DnType::CommonName, node.to_string());
    // X.520 gives serialNumber the type PrintableString; hexadecimal always fits it.
    if let Ok(unique) = rcgen::string::PrintableString::try_from(unique) {
        name.push(DnType::CustomDnType(SERIAL_NUMBER.to_vec()), DnValue::PrintableString(unique));
    }
    name
}

fn ia5(text: &str) -> Result<Ia5String, Fault> {
    Ok(Ia5String::try_from(text)?)
}

/// X.509 counts whole seconds.
fn whole(time: Time) -> Time {
    Time(time.as_unix_seconds().saturating_mul(1_000))
}

#[cfg(test)]
mod tests;
