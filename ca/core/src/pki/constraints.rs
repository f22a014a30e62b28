//! The name constraints of one CA certificate (RFC 5280 §4.2.1.10).
//!
//! Only DNS names, IP addresses and directory names are kept. Other constraints apply to names that leaves never have.

use std::fmt;

use ipnet::IpNet;
use x509_parser::extensions::{GeneralName, GeneralSubtree};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use super::{CertificateName, excerpt};
use crate::DnsName;
use crate::parsed::parse_ip_address;

/// The permitted and excluded subtrees. If no subtree of a type is permitted, every name of that type is.
#[derive(Default, Debug)]
pub(super) struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

impl NameConstraints {
    /// Converts the extension. Returns `None` if a subtree is malformed.
    pub(super) fn new(extension: &x509_parser::extensions::NameConstraints<'_>) -> Option<Self> {
        Some(Self {
            permitted: Subtrees::new(extension.permitted_subtrees.as_deref().unwrap_or_default())?,
            excluded: Subtrees::new(extension.excluded_subtrees.as_deref().unwrap_or_default())?,
        })
    }

    /// Returns true if every host for which the name is valid is allowed.
    pub(super) fn allows(&self, name: &CertificateName) -> bool {
        match name {
            CertificateName::Ip(address) => self.allows_range(IpNet::from(*address)),
            CertificateName::Dns(_) | CertificateName::Wildcard(_) => {
                self.allows_dns(&name.to_string()) && !self.excluded.dns.iter().any(|subtree| name.covers(subtree))
            }
        }
    }

    /// Returns true if the subdomains of `suffix` are permitted, and not all of them are excluded.
    pub(super) fn allows_suffix(&self, suffix: &DnsName) -> bool {
        self.allows_dns(&format!("*.{suffix}"))
    }

    /// Returns true if the whole range is permitted, and no subtree excludes all of it.
    pub(super) fn allows_range(&self, range: IpNet) -> bool {
        is_allowed(&self.permitted.ip, &self.excluded.ip, |subtree| subtree.contains(&range))
    }

    /// Returns true if a subject in DER encoding is allowed.
    pub(super) fn allows_subject(&self, subject: &[u8]) -> bool {
        X509Name::from_der(subject).is_ok_and(|(_, name)| {
            let name = normalize(&name);
            is_allowed(&self.permitted.directory, &self.excluded.directory, |subtree| name.starts_with(subtree))
        })
    }

    /// Returns true if some DNS name or IP address satisfies all the constraints.
    pub(super) fn allow_any_name(all: &[&Self]) -> bool {
        // Subtrees are nested or disjoint, so it is enough to try each permitted subtree, and an arbitrary name.
        let domains = all.iter().flat_map(|one| &one.permitted.dns).map(|subtree| subtree.trim_start_matches('.'));
        let mut domains = domains.chain(["example"]).map(|domain| format!("*.{domain}"));
        let every_address = ["0.0.0.0/0", "::/0"].into_iter().filter_map(|range| range.parse::<IpNet>().ok());
        let mut ranges = all.iter().flat_map(|one| one.permitted.ip.iter().copied()).chain(every_address);
        domains.any(|domain| all.iter().all(|one| one.allows_dns(&domain)))
            || ranges.any(|range| all.iter().all(|one| one.allows_range(range)))
    }

    /// Matches a lowercase name. A subtree that starts with a dot has only the subdomains, and an empty one has all
    /// names.
    fn allows_dns(&self, name: &str) -> bool {
        is_allowed(&self.permitted.dns, &self.excluded.dns, |subtree| {
            name.strip_suffix(subtree.as_str()).is_some_and(|head| {
                head.is_empty() || head.ends_with('.') || subtree.is_empty() || subtree.starts_with('.')
            })
        })
    }
}

impl fmt::Display for NameConstraints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lists = [("permitted", &self.permitted), ("excluded", &self.excluded)].map(|(label, subtrees)| {
            let domains = subtrees.dns.iter().map(|domain| if domain.is_empty() { "*" } else { domain.as_str() });
            let ranges = subtrees.ip.iter().map(ToString::to_string);
            let names: Vec<String> = domains.map(str::to_owned).chain(ranges).collect();
            (!names.is_empty()).then(|| format!("{label}: {}", excerpt(&names.join(", "))))
        });
        f.write_str(&lists.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}

/// The OIDs and normalized values of a relative distinguished name, sorted.
type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Default, Debug)]
struct Subtrees {
    dns: Vec<String>,
    ip: Vec<IpNet>,
    directory: Vec<Vec<Attributes>>,
}

impl Subtrees {
    fn new(subtrees: &[GeneralSubtree<'_>]) -> Option<Self> {
        let mut result = Self::default();
        for subtree in subtrees {
            match &subtree.base {
                GeneralName::DNSName(name) => result.dns.push(name.to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) => {
                    let (address, mask) = bytes.split_at(bytes.len() / 2);
                    let range = IpNet::with_netmask(parse_ip_address(address)?, parse_ip_address(mask)?).ok()?;
                    result.ip.push(range.trunc());
                }
                GeneralName::DirectoryName(name) => result.directory.push(normalize(name)),
                GeneralName::Invalid(..) => return None,
                _ => {}
            }
        }
        Some(result)
    }
}

fn is_allowed<T>(permitted: &[T], excluded: &[T], contains: impl Fn(&T) -> bool) -> bool {
    (permitted.is_empty() || permitted.iter().any(&contains)) && !excluded.iter().any(&contains)
}

/// Prepares a name for comparison as OpenSSL does: string types, ASCII case and extra spaces do not matter.
fn normalize(name: &X509Name<'_>) -> Vec<Attributes> {
    let fold = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").to_ascii_lowercase().into_bytes();
    let mut normalized = Vec::new();
    for relative in name.iter() {
        let mut attributes = Attributes::new();
        for attribute in relative.iter() {
            let value = attribute.as_str().map_or_else(|_| attribute.as_slice().to_vec(), fold);
            attributes.push((attribute.attr_type().as_bytes().to_vec(), value));
        }
        attributes.sort();
        normalized.push(attributes);
    }
    normalized
}
