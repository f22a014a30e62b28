//! The name constraints of one CA certificate (RFC 5280 §4.2.1.10).
//!
//! Constraints on the kinds of names that leaves never have are not kept.

use std::fmt;

use ipnet::IpNet;
use x509_parser::extensions::{GeneralName, GeneralSubtree};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use super::name::uri_host;
use super::{CertificateName, excerpt};
use crate::DnsName;
use crate::parsed::parse_ip_range;

/// The permitted and excluded subtrees. If no subtree of a type is permitted, every name of that type is.
#[derive(Default, Debug)]
pub(super) struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

impl NameConstraints {
    /// Converts the extension. Returns `None` if a subtree is malformed.
    pub(super) fn new(extension: &x509_parser::extensions::NameConstraints<'_>) -> Option<Self> {
        let [permitted, excluded] =
            [&extension.permitted_subtrees, &extension.excluded_subtrees].map(|all| all.as_deref().unwrap_or_default());
        let mut result = Self { permitted: Subtrees::new(permitted)?, excluded: Subtrees::new(excluded)? };
        // AD CS writes an empty range if it is given none. OpenSSL then rejects every certificate with an IP address.
        if permitted.iter().chain(excluded).any(|subtree| matches!(subtree.base, GeneralName::IPAddress([]))) {
            result.excluded.ip = vec![IpNet::V4(ipnet::Ipv4Net::default()), IpNet::V6(ipnet::Ipv6Net::default())];
        }
        Some(result)
    }

    /// Returns true if every host for which the name is valid is allowed.
    pub(super) fn allows(&self, name: &CertificateName) -> bool {
        match name {
            CertificateName::Ip(address) => self.allows_range(IpNet::from(*address)),
            CertificateName::Dns(_) | CertificateName::Wildcard(_) => {
                self.allows_dns(&name.to_string()) && !self.excluded.dns.iter().any(|subtree| name.covers(subtree))
            }
            // OpenSSL applies DNS constraints to a common name that looks like a host name.
            CertificateName::Common(text) => name.host().is_none_or(|host| !text.contains('.') || self.allows(&host)),
            CertificateName::Uri(uri) => allows_host(&self.permitted.uri, &self.excluded.uri, uri_host(uri), uri),
            CertificateName::Email(address) => {
                let domain = address.split_once('@').map(|(_, domain)| domain);
                allows_host(&self.permitted.email, &self.excluded.email, domain, address)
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
            let others = subtrees.uri.iter().map(|host| format!("URI:{host}"));
            let others = others.chain(subtrees.email.iter().map(|host| format!("email:{host}")));
            let names: Vec<String> = domains.map(str::to_owned).chain(ranges).chain(others).collect();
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
    uri: Vec<String>,
    email: Vec<String>,
    directory: Vec<Vec<Attributes>>,
}

impl Subtrees {
    fn new(subtrees: &[GeneralSubtree<'_>]) -> Option<Self> {
        let mut result = Self::default();
        for subtree in subtrees {
            match &subtree.base {
                GeneralName::DNSName(name) => result.dns.push(name.to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) if !bytes.is_empty() => result.ip.push(parse_ip_range(bytes)?),
                GeneralName::URI(host) => result.uri.push(host.to_ascii_lowercase()),
                GeneralName::RFC822Name(host) => result.email.push(host.to_ascii_lowercase()),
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

/// Matches the host of a URI or email address, or a whole mailbox. Clients disagree on whether a subtree without a
/// leading dot has subdomains, so only an excluded one does. A URI without a host satisfies no constraint.
fn allows_host(permitted: &[String], excluded: &[String], host: Option<&str>, whole: &str) -> bool {
    let Some(host) = host.map(str::to_ascii_lowercase) else { return permitted.is_empty() && excluded.is_empty() };
    let contains = |subtree: &String| {
        let is_domain = subtree.is_empty() || subtree.starts_with('.');
        host == *subtree || (is_domain && host.ends_with(subtree.as_str())) || whole.eq_ignore_ascii_case(subtree)
    };
    is_allowed(permitted, excluded, contains) && !excluded.iter().any(|subtree| host.ends_with(&format!(".{subtree}")))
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
