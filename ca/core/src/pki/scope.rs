//! Decides which names a namespace may have in its certificates, whatever its profiles allow.

use std::net::IpAddr;

use types::{Reason, Refusal};

use super::CertificateName;
use crate::DnsName;

/// The names that belong to one namespace, to the other namespaces and to the cluster.
///
/// A DNS name belongs to the namespaces that have the longest suffix that matches it.
#[derive(Clone, Default, Debug)]
pub struct NameScope {
    /// The DNS suffixes that are granted to the namespace.
    pub granted: Vec<DnsName>,
    /// The DNS suffixes that are granted to other namespaces.
    pub foreign: Vec<DnsName>,
    /// The host names and IP addresses under which nodes are reached.
    pub reserved: Vec<String>,
}

impl NameScope {
    /// Checks that every host for which the names are valid belongs to the namespace. An IP address only has to be
    /// unreserved, because the profile grants addresses.
    ///
    /// # Errors
    /// Returns `PermissionDenied` for a reserved name, and `OutsideNamespace` for one that is not the namespace's.
    pub fn check(&self, names: &[CertificateName]) -> Result<(), Refusal> {
        for name in names {
            if let Some(base) = name.dns_name() {
                let mut covered = self.foreign.iter().filter(|suffix| name.covers(suffix.as_str()));
                if !self.owns(base) || covered.any(|suffix| !self.owns(suffix)) {
                    let message = format!(
                        "`{name}` is not entirely within the DNS names of this namespace: use another name, or ask an \
                         admin to grant its suffix"
                    );
                    return Err(Refusal::new(Reason::OutsideNamespace, message));
                }
            }
            if self.reserved.iter().any(|host| name.covers(host) || (is_loopback(host) && name.covers("localhost"))) {
                let message = format!("`{name}` is reserved for the cluster's nodes: use another name or address");
                return Err(Refusal::new(Reason::PermissionDenied, message));
            }
        }
        Ok(())
    }

    fn owns(&self, name: &DnsName) -> bool {
        let longest = |suffixes: &[DnsName]| {
            suffixes.iter().filter(|suffix| name.is_under(suffix)).map(|suffix| suffix.as_str().len()).max()
        };
        longest(&self.granted).is_some_and(|own| Some(own) >= longest(&self.foreign))
    }
}

fn is_loopback(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}
