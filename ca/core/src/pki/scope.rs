//! Decides which namespace owns a name. The rule is the same for SVIDs, host certificates and ordinary certificates.

use std::net::IpAddr;

use types::{Cause, Reason, Refusal};

use super::{CertificateName, IpRange};
use crate::DnsName;

/// The names that belong to one namespace, to the other namespaces and to the cluster.
///
/// A DNS name belongs to the namespaces that have the longest suffix that matches it. An IP address belongs to
/// those that have the narrowest range that contains it, unless that range is `/0`.
#[derive(Clone, Default, Debug)]
pub struct NameScope {
    /// The DNS suffixes that are granted to the namespace.
    pub granted: Vec<DnsName>,
    /// The DNS suffixes that are granted to other namespaces.
    pub foreign: Vec<DnsName>,
    /// The IP ranges of the namespace's certificate profiles.
    pub granted_ranges: Vec<IpRange>,
    /// The IP ranges of other namespaces' certificate profiles.
    pub foreign_ranges: Vec<IpRange>,
    /// The host names and IP addresses under which nodes are reached.
    pub reserved: Vec<String>,
}

impl NameScope {
    /// Checks that every host for which the names are valid belongs to the namespace. An IP address may also belong to
    /// no namespace: the caller must have authorized it.
    ///
    /// # Errors
    /// Returns `PermissionDenied` for a reserved name, and `OutsideNamespace` for one that is not the namespace's.
    pub fn check(&self, names: &[CertificateName]) -> Result<(), Refusal> {
        for name in names {
            let is_granted = name.dns_name().is_none() || self.granted.iter().any(|suffix| name.is_under(suffix));
            if !is_granted || self.is_foreign(name) {
                let message = match name {
                    CertificateName::Ip(_) => format!(
                        "`{name}` is in an IP range of another namespace: use another address, or request it in that \
                         namespace"
                    ),
                    CertificateName::Dns(_) | CertificateName::Wildcard(_) => format!(
                        "`{name}` is not entirely within the DNS names of this namespace: use another name, or ask an \
                         admin to grant its suffix"
                    ),
                };
                return Err(Refusal::new(Reason::OutsideNamespace, message));
            }
            if self.reserved.iter().any(|host| name.covers(host) || (is_loopback(host) && name.covers("localhost"))) {
                let message = format!("`{name}` is reserved for the cluster's nodes: use another name or address");
                return Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed));
            }
        }
        Ok(())
    }

    /// Returns whether a certificate with this name would be valid for a host that only other namespaces own.
    #[must_use]
    pub fn is_foreign(&self, name: &CertificateName) -> bool {
        let is_foreign_host = |host: &DnsName| {
            let longest = |suffixes: &[DnsName]| {
                suffixes.iter().filter(|suffix| host.is_under(suffix)).map(|suffix| suffix.as_str().len()).max()
            };
            longest(&self.foreign) > longest(&self.granted)
        };
        match name {
            CertificateName::Dns(host) => is_foreign_host(host),
            CertificateName::Wildcard(base) => {
                let mut covered = self.foreign.iter().filter(|suffix| name.covers(suffix.as_str()));
                is_foreign_host(base) || covered.any(is_foreign_host)
            }
            CertificateName::Ip(address) => {
                let narrowest = |ranges: &[IpRange]| {
                    ranges.iter().filter(|range| range.contains(*address)).map(|range| range.0.prefix_len()).max()
                };
                narrowest(&self.foreign_ranges).unwrap_or(0) > narrowest(&self.granted_ranges).unwrap_or(0)
            }
        }
    }
}

fn is_loopback(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}
