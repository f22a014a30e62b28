//! Issues authority certificates, X.509-SVIDs and node server certificates. Each follows its profile
//! in `docs/spec/identities.md` and is linted before it is returned.
//!
//! The caller authorizes the request and supplies keys, serial numbers and the time. An [`Issuer`] can be created only
//! for an authority that may currently sign. A caller that caches one must call [`Issuer::check`] before each use.

mod api_root;

use std::net::IpAddr;
use std::ops::{Deref, Range};

use crypto::sign::P256Signer;
use types::{AgentName, Millis, NodeId, Reason, Refusal, SpiffeId, SpkiHash, Time, TrustDomain};

use crate::der::{self, PRINTABLE_STRING, UTF8_STRING, attribute, whole_seconds};
use crate::entry::NamespaceGrant;
use crate::keys::spki_hash;
use crate::limits::{AUTHORITY_LIFETIME, SVID_BACKDATE, SVID_TTL_MAX};
use crate::lint::{LintFailure, LintedCertificate};
use crate::parsed::{AltName, ParsedCertificate};
use crate::spec::CertificateSpec;
use crate::{Authority, AuthorityState, CaError, DnsName, Identity, RequestedKey, Serial};

pub use api_root::{API_ROOT_NOT_AFTER, ApiRootIssuer, generate_api_root};

/// Maximum length of a common name (`ub-common-name` in RFC 5280 appendix A.1).
const COMMON_NAME_MAX: usize = 64;

/// The reason why issuance failed.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The request was refused. The refusal can be returned to the caller.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// An internal error occurred.
    #[error(transparent)]
    Internal(CaError),
}

impl From<CaError> for IssueError {
    fn from(error: CaError) -> Self {
        match error {
            CaError::Unavailable(refusal) => Self::Refused(refusal),
            error => Self::Internal(error),
        }
    }
}

/// A certificate that has passed the lint and can be returned to the caller.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate, without any chain to a lasting root.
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
    let key = RequestedKey::from_spki(&signer.spki_der())?;
    let validity = now.before(SVID_BACKDATE)..now.after(AUTHORITY_LIFETIME);
    authority_spec(node, trust_domain, &key, serial, validity).self_sign(signer)
}

/// Describes an authority. The serialNumber attribute makes its name unique: path building looks up issuers by name,
/// and can pick the wrong one if two have the same name.
fn authority_spec<'a>(
    node: NodeId,
    trust_domain: &TrustDomain,
    key: &'a RequestedKey,
    serial: Serial,
    validity: Range<Time>,
) -> CertificateSpec<'a> {
    let key_id = types::id::to_hex(&key.key_identifier());
    let subject = der::name([
        (attribute::ORGANIZATION, UTF8_STRING, "Chancery"),
        // Java would apply DNS name constraints to a common name that could be a host name.
        (attribute::COMMON_NAME, UTF8_STRING, format!("{node} authority").as_str()),
        (attribute::SERIAL_NUMBER, PRINTABLE_STRING, key_id.as_str()),
    ]);
    CertificateSpec::authority(key, serial, validity, subject, trust_domain)
}

/// Signs certificates with an authority's private key, which can be borrowed or shared.
pub struct Issuer<S> {
    key: SpkiHash,
    signer: S,
    certificate: ParsedCertificate,
}

impl<S: Deref<Target = P256Signer>> Issuer<S> {
    /// Creates an issuer from an authority's record and its private key.
    ///
    /// # Errors
    /// Returns the same errors as [`check`](Self::check).
    pub fn new(authority: &Authority, signer: S, now: Time) -> Result<Self, IssueError> {
        let certificate = ParsedCertificate::parse(&authority.certificate).map_err(CaError::Parse)?;
        let issuer = Self { key: spki_hash(&signer.spki_der()), signer, certificate };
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
        Ok(check_can_sign(authority, now)?)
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
        let entry_expiry = identity.expires.map_or(Time::NEVER, whole_seconds);
        if entry_expiry <= now {
            return Err(Refusal::new(Reason::NotFound, "the entry has expired").into());
        }
        if is_reserved(&identity.spiffe_id) || identity.spiffe_id.login_role().is_some() {
            return Err(CaError::Lint(LintFailure("SPIFFE ID: it is reserved")).into());
        }
        let mut spec = self.leaf(key, serial, now, identity.svid_ttl);
        spec.validity.end = spec.validity.end.min(entry_expiry);
        spec.names.push(AltName::Uri(identity.spiffe_id.to_string()));
        spec.names.extend(identity.dns_names.iter().map(|name| AltName::Dns(name.to_string())));
        // The agent is a dnQualifier because, unlike O and OU, other software does not map that to privileges.
        let agent = agent.map(|agent| (attribute::DN_QUALIFIER, PRINTABLE_STRING, agent.as_str()));
        // Some servers, such as PostgreSQL, identify a client only by its common name.
        let name = identity.dns_names.first().map(DnsName::as_str).filter(|name| name.len() <= COMMON_NAME_MAX);
        spec.subject = der::name(agent.into_iter().chain(name.map(|name| (attribute::COMMON_NAME, UTF8_STRING, name))));
        self.sign(&spec, serial.is_sampled())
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
        if !reserved_id.is_none_or(is_reserved) {
            return Err(CaError::Lint(LintFailure("SPIFFE ID: a node's must be under /chancery")).into());
        }
        let mut spec = self.leaf(key, serial, now, ttl);
        spec.subject = der::name([(attribute::COMMON_NAME, UTF8_STRING, node.to_string().as_str())]);
        spec.names.extend(dns_names.iter().map(|name| AltName::Dns(name.to_string())));
        spec.names.extend(addresses.iter().copied().map(AltName::Ip));
        spec.names.extend(reserved_id.map(|id| AltName::Uri(id.to_string())));
        self.sign(&spec, true)
    }

    /// Describes a leaf. Its lifetime is limited by the requested TTL, by `SVID_TTL_MAX` (a sixth of an authority's
    /// lifetime) and by the issuer's expiry (invariant 8).
    fn leaf<'a>(&self, key: &'a RequestedKey, serial: Serial, now: Time, ttl: Millis) -> CertificateSpec<'a> {
        let not_after = now.after(ttl.min(SVID_TTL_MAX)).min(self.certificate.not_after);
        CertificateSpec::leaf(key, serial, whole_seconds(now.before(SVID_BACKDATE))..whole_seconds(not_after))
    }

    fn sign(&self, spec: &CertificateSpec<'_>, verify_signature: bool) -> Result<IssuedCertificate, IssueError> {
        let certificate = spec.sign_with(Some(&self.certificate), &*self.signer, verify_signature)?;
        let Range { start: not_before, end: not_after } = spec.validity;
        Ok(IssuedCertificate { certificate, serial: spec.serial, not_before, not_after })
    }
}

impl<S> std::fmt::Debug for Issuer<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Issuer({}, redacted)", self.key)
    }
}

/// Checks that an authority may sign certificates and tokens at `now`.
pub(crate) fn check_can_sign(authority: &Authority, now: Time) -> Result<(), Refusal> {
    let state = authority.state_at(now);
    if state == AuthorityState::Active {
        return Ok(());
    }
    let message = format!("this node's authority is {state} and cannot sign now; try another node");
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
    AgentName::parse(&ParsedCertificate::parse(leaf_der).ok()?.subject_attribute(attribute::DN_QUALIFIER)?).ok()
}

fn is_reserved(id: &SpiffeId) -> bool {
    id.path() == "/chancery" || id.path().starts_with("/chancery/")
}

#[cfg(test)]
mod tests;
