//! The certificates that a node presents on its API port (`docs/spec/identities.md` §5).
//!
//! A node has a certificate under the API root, for clients with a CA file, and an X.509-SVID, for SPIFFE clients. Both
//! are for its identity key. The operator may supply a third, which replaces the first for standard TLS clients.

pub mod supplied;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use ca::pki::{CertificateName, Chain, Profile, inspect};
use ca::{Authority, DnsName, SPIFFE_SERVER_NAME};
use parking_lot::RwLock;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use state::State;
use transport::Address;
use transport::tls::{ALPN_PINNED, Identity};
use types::{Cause, NodeId, Reason, Refusal, SpkiHash, Time};

use crate::common::errors::internal;
use crate::common::health_metrics::Expiry;
use crate::limits::SVID_BACKDATE;

/// Selects the API port's certificate for each handshake.
#[derive(Debug)]
pub struct ServingCertificates {
    /// Presented until the node has been unsealed. Only clients that pin the node's key accept it.
    self_signed: Arc<CertifiedKey>,
    current: RwLock<CertificateSet>,
}

/// The certificates that the API port currently has.
#[derive(Clone, Debug, Default)]
pub struct CertificateSet {
    /// The certificate that the API root signed.
    pub under_api_root: Option<Arc<Certificate>>,
    /// The node's X.509-SVID.
    pub svid: Option<Arc<Certificate>>,
    /// The operator's certificate.
    supplied: Option<Arc<CertifiedKey>>,
}

/// A certificate for the node's identity key, with what is needed to decide when to renew it.
#[derive(Debug)]
pub struct Certificate {
    /// The chain and its private key.
    pub certified: Arc<CertifiedKey>,
    /// The key that signed it.
    pub issuer: SpkiHash,
    /// The names that it was issued for.
    pub names: SubjectAltNames,
    /// When it was issued.
    pub issued: Time,
    /// When it expires.
    pub not_after: Time,
}

/// The subject alternative names of a node's certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectAltNames {
    /// The DNS names.
    pub dns: Vec<DnsName>,
    /// The IP addresses.
    pub addresses: Vec<IpAddr>,
}

impl ServingCertificates {
    /// Starts with only the self-signed certificate of `identity`.
    pub fn new(identity: &Identity) -> Arc<Self> {
        Arc::new(Self { self_signed: identity.certified_key(), current: RwLock::default() })
    }

    /// Checks that both a client with the current API root and a client with the current bundle can verify this node.
    ///
    /// # Errors
    /// Returns [`Reason::NoAuthority`], naming the certificate that is missing or expired.
    pub(crate) fn check_verifiable(&self, state: &State, now: Time) -> Result<(), Refusal> {
        let CertificateSet { under_api_root, svid, supplied } = self.current();
        let is_root = |issuer| state.api_tls().is_some_and(|tls| tls.active.id == issuer);
        let is_in_bundle = |issuer| state.authority(&issuer).is_some_and(Authority::is_in_bundle);
        let message = if supplied.is_some_and(|cert| !validity(&cert).is_ok_and(|valid| valid.contains(&now))) {
            "the certificate in `tls.certificate` has expired or is not valid yet: replace the file"
        } else if !under_api_root.is_some_and(|cert| cert.is_valid(now) && is_root(cert.issuer)) {
            "this node has no valid certificate under the API root yet: if this lasts, check its clock and its log"
        } else if !svid.is_some_and(|cert| cert.is_valid(now) && is_in_bundle(cert.issuer)) {
            "this node has no valid X.509-SVID yet: if this lasts, check its clock and `chancery ca status`"
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::NoAuthority, message))
    }

    /// Checks that a certificate under `chain` could not pass for the one that the operator supplied to this node. The
    /// state does not have that certificate's names.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if both have a CA and a host in common.
    pub fn check_not_supplied(
        &self,
        chain: &Chain,
        profile: &Profile,
        names: &[CertificateName],
    ) -> Result<(), Refusal> {
        let Some(supplied) = self.current().supplied else { return Ok(()) };
        let own: Vec<_> = supplied.cert.iter().filter_map(|der| inspect(der).ok()).collect();
        let mut authorities = chain.certificates().iter().filter_map(|der| inspect(der).ok());
        let hosts = own.iter().take(1).flat_map(|leaf| &leaf.names).map(CertificateName::value);
        let taken = names.iter().find(|name| hosts.clone().any(|host| !host.starts_with('*') && name.covers(&host)));
        let is_delegated = |name: &&CertificateName| profile.needs_own_root() || profile.delegates_host(name);
        let taken = taken.or_else(|| own.first()?.names.iter().find(is_delegated));
        match taken.filter(|_| authorities.any(|ca| own.iter().any(|certificate| certificate.issuer == ca.subject))) {
            Some(name) => {
                let message = format!(
                    "`{name}` is reserved for the cluster's nodes by `tls.certificate`: use another name or root"
                );
                Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed))
            }
            None => Ok(()),
        }
    }

    /// Returns when the certificates that the cluster issued to this node expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        let current = self.current();
        let issued = [("node_certificate", current.under_api_root), ("node_svid", current.svid)].into_iter();
        issued.filter_map(|(kind, cert)| Some(Expiry { kind, name: String::new(), at: cert?.not_after })).collect()
    }

    /// Returns the current certificates.
    pub fn current(&self) -> CertificateSet {
        self.current.read().clone()
    }

    /// Changes the certificates. New connections use the result.
    pub fn update(&self, change: impl FnOnce(&mut CertificateSet)) {
        change(&mut self.current.write());
    }
}

impl ResolvesServerCert for ServingCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let CertificateSet { under_api_root, svid, supplied } = self.current();
        let pins_keys = hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == ALPN_PINNED));
        let selected = match supplied {
            _ if hello.server_name() == Some(SPIFFE_SERVER_NAME) => svid,
            Some(certified) if !pins_keys => return Some(certified),
            _ => under_api_root,
        };
        Some(Arc::clone(selected.as_ref().map_or(&self.self_signed, |cert| &cert.certified)))
    }
}

impl Certificate {
    /// Returns whether the certificate is valid at `now`.
    pub fn is_valid(&self, now: Time) -> bool {
        (self.issued.before(SVID_BACKDATE)..self.not_after).contains(&now)
    }

    /// Returns true if the certificate has these names and less than half of its lifetime has passed.
    pub fn is_fresh(&self, names: &SubjectAltNames, now: Time) -> bool {
        self.names == *names && self.is_valid(now) && now.since(self.issued) < self.not_after.since(now)
    }
}

impl SubjectAltNames {
    /// Returns the node's advertised host and the cluster's extra names. A node on loopback is also `localhost`.
    pub fn for_node(state: &State, node: NodeId) -> Self {
        let address = state.node(node).and_then(|row| Address::parse(&row.info.api_address).ok());
        let mut names = Self::default();
        if let Some(address) = address {
            names.add(&address.host());
        }
        if names.addresses.iter().any(IpAddr::is_loopback) {
            names.add("localhost");
        }
        state.api_tls().into_iter().flat_map(|tls| &tls.names).for_each(|name| names.add(name));
        names
    }

    /// Adds a DNS name or an IP address.
    pub fn add(&mut self, host: &str) {
        match (host.parse::<IpAddr>(), DnsName::parse(host.trim_end_matches('.'))) {
            (Ok(address), _) if !self.addresses.contains(&address) => self.addresses.push(address),
            (Err(_), Ok(name)) if !self.dns.contains(&name) => self.dns.push(name),
            _ => {}
        }
    }
}

/// Returns the period in which the chain's leaf is valid.
pub fn validity(certified: &CertifiedKey) -> Result<Range<Time>, Refusal> {
    ca::keys::validity(certified.end_entity_cert().map_err(internal)?).map_err(internal)
}
