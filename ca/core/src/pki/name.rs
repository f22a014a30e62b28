//! The names that an ordinary certificate can have, and ranges of IP addresses.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::{Refusal, SpiffeId};
use x509_parser::extensions::GeneralName;

use super::excerpt;
use crate::DnsName;
use crate::limits::{CERTIFICATE_NAME_BYTES_MAX, DNS_NAME_BYTES_MAX};
use crate::parsed::parse_ip_address;

/// A name in a certificate. Its text form is `db.example.org`, `*.example.org`, an IP address, a URI, an email address
/// or `CN=billing`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum CertificateName {
    /// A host name.
    Dns(DnsName),
    /// Every name that is exactly one label longer than this one, which is stored without `*.`.
    Wildcard(DnsName),
    /// An IP address.
    Ip(IpAddr),
    /// A URI.
    Uri(String),
    /// An email address.
    Email(String),
    /// The subject's common name. Without one, a certificate has its first DNS name there.
    Common(String),
}

/// A range of IP addresses in CIDR notation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct IpRange(pub(super) IpNet);

impl CertificateName {
    /// Parses the text form of any name.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the form that the name must have.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        match text.strip_prefix("CN=") {
            Some(value) => Self::parse_common(value),
            None if text.contains(':') && text.parse::<IpAddr>().is_err() => Self::parse_uri(text),
            None if text.contains('@') => Self::parse_email(text),
            None => Self::parse_host(text),
        }
    }

    /// Parses a host name, a wildcard or an IP address. An IPv4-mapped IPv6 address becomes an IPv4 address.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse_host(text: &str) -> Result<Self, Refusal> {
        text.parse::<IpAddr>().map_or_else(|_| Self::parse_dns(text), |address| Ok(Self::Ip(address.to_canonical())))
    }

    /// Parses a host name or a wildcard, converts it to lowercase, and removes a final dot.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text, including an IP address.
    pub fn parse_dns(text: &str) -> Result<Self, Refusal> {
        let normalized = types::host_name::normalize(text);
        let name = match normalized.strip_prefix("*.") {
            Some(base) => DnsName::parse(base).ok().map(Self::Wildcard),
            None => DnsName::parse(&normalized).ok().map(Self::Dns),
        };
        name.filter(|_| normalized.len() <= DNS_NAME_BYTES_MAX).ok_or_else(|| {
            Refusal::invalid(format!(
                "invalid DNS name `{}`: use labels of letters, digits and hyphens, such as `db.example.org` or \
                 `*.example.org`",
                excerpt(text)
            ))
        })
    }

    /// Parses a URI. One that a client could normalize to another, and so to another namespace's, is refused.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse_uri(text: &str) -> Result<Self, Refusal> {
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let is_valid = scheme.starts_with(|first: char| first.is_ascii_lowercase())
            && scheme.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'+' | b'-' | b'.'))
            && consists_of(rest, "-._~:/?#@!$&'()+,;=")
            && !rest.split(['/', '?', '#']).any(|segment| matches!(segment, "." | ".."))
            && (!rest.starts_with("//") || uri_host(text).is_some())
            && (scheme != "spiffe" || SpiffeId::parse(text).is_ok_and(|id| id.to_string() == text))
            && text.parse::<IpAddr>().is_err();
        let advice = "use a form such as `spiffe://example.org/api`, without a user name, `%`, `*` or dot segments";
        checked(is_valid, "URI", text, advice).map(Self::Uri)
    }

    /// Parses an email address, and converts its domain to lowercase.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse_email(text: &str) -> Result<Self, Refusal> {
        let (local, domain) = text.split_once('@').unwrap_or_default();
        let is_valid = local.split('.').all(|part| consists_of(part, "-_+'")) && DnsName::parse(domain).is_ok();
        checked(is_valid, "email address", text, "use a form such as `alice@example.org`")?;
        Ok(Self::Email(format!("{local}@{}", domain.to_ascii_lowercase())))
    }

    /// Parses a common name. It has no character with which it could imitate another name or more attributes.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse_common(text: &str) -> Result<Self, Refusal> {
        let is_valid = text.len() <= 64
            && (text.split(' ').all(|word| consists_of(word, "-_.:@/+'()$")) || Self::parse_dns(text).is_ok());
        let advice = "use at most 64 ASCII letters, digits, single spaces and `-_.:@/+'()$`";
        checked(is_valid, "common name", text, advice).map(Self::Common)
    }

    /// Returns the text that the certificate has, which for a common name lacks `CN=`.
    #[must_use]
    pub fn value(&self) -> String {
        if let Self::Common(text) = self { text.clone() } else { self.to_string() }
    }

    /// Returns the host for which a client could accept this name. Old clients accept a common name, even one with an
    /// invalid label, such as `a_b.example.org`. The result is then the domain above that label.
    #[must_use]
    pub fn host(&self) -> Option<Self> {
        match self {
            Self::Dns(_) | Self::Wildcard(_) | Self::Ip(_) => Some(self.clone()),
            Self::Common(text) if consists_of(text, "-_.") => {
                std::iter::successors(Some(text.as_str()), |name| Some(name.split_once('.')?.1))
                    .find_map(|name| Self::parse_host(name).ok())
            }
            Self::Common(text) => Self::parse_host(text).ok(),
            Self::Uri(_) | Self::Email(_) => None,
        }
    }

    /// Returns true if a pattern alone can grant this name, without a DNS suffix or an IP range.
    #[must_use]
    pub fn is_granted_by_pattern(&self) -> bool {
        match self {
            Self::Dns(name) => !name.as_str().contains('.'),
            Self::Wildcard(_) | Self::Ip(_) => false,
            Self::Uri(_) | Self::Email(_) | Self::Common(_) => true,
        }
    }

    /// Returns true if this is a common name that only repeats another of a certificate's `names`.
    #[must_use]
    pub fn repeats_alternative(&self, names: &[Self]) -> bool {
        // `system:admin` is a valid URI, but also a user of Kubernetes.
        let is_ambiguous = |name: &Self| matches!(name, Self::Uri(uri) if !uri.contains("://"));
        let mut others = names.iter().filter(|name| *name != self && !is_ambiguous(name));
        matches!(self, Self::Common(text) if others.any(|name| name.value() == *text))
    }

    /// Returns true for `localhost` and loopback addresses.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.covers("localhost") || matches!(self, Self::Ip(address) if address.is_loopback())
    }

    /// Returns the SPIFFE ID, if this is one.
    #[must_use]
    pub fn spiffe_id(&self) -> Option<SpiffeId> {
        if let Self::Uri(text) = self { SpiffeId::parse(text).ok() } else { None }
    }

    /// Returns the host name, or a wildcard's name without `*.`. Returns `None` for other kinds of names.
    #[must_use]
    pub const fn dns_name(&self) -> Option<&DnsName> {
        match self {
            Self::Dns(name) | Self::Wildcard(name) => Some(name),
            Self::Ip(_) | Self::Uri(_) | Self::Email(_) | Self::Common(_) => None,
        }
    }

    /// Returns true if this is a host name or wildcard that is valid only for `suffix` or its subdomains.
    #[must_use]
    pub fn is_under(&self, suffix: &DnsName) -> bool {
        self.dns_name().is_some_and(|name| name.is_under(suffix))
    }

    /// Returns true if a certificate with this name is valid for `host`, a DNS name or an IP address.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.');
        match self {
            Self::Dns(name) => host.eq_ignore_ascii_case(name.as_str()),
            Self::Wildcard(base) => {
                host.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(base.as_str()))
            }
            Self::Ip(address) => host.parse::<IpAddr>().is_ok_and(|host| host.to_canonical() == address.to_canonical()),
            Self::Common(text) => Self::parse_host(text).is_ok_and(|name| name.covers(host)),
            Self::Uri(_) | Self::Email(_) => false,
        }
    }

    /// Converts a subject alternative name, and refuses the types that profiles do not issue.
    pub(crate) fn from_general_name(name: &GeneralName<'_>) -> Result<Self, Refusal> {
        match name {
            GeneralName::DNSName(text) => Self::parse_dns(text),
            GeneralName::IPAddress(bytes) => parse_ip_address(bytes)
                .map(|address| Self::Ip(address.to_canonical()))
                .ok_or_else(|| Refusal::invalid("an IP address is malformed")),
            GeneralName::URI(uri) => Self::parse_uri(uri),
            GeneralName::RFC822Name(address) => Self::parse_email(address),
            _ => Err(Refusal::invalid("use only DNS names, IP addresses, URIs and email addresses as names")),
        }
    }
}

impl IpRange {
    /// Parses a range such as `10.1.0.0/16`, or a single address.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text, or if the address has bits set after the prefix.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let range = text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        match range {
            Some(range) if range == range.trunc() => Ok(Self(range)),
            Some(range) => {
                Err(Refusal::invalid(format!("IP range `{range}` has host bits set: use `{}`", range.trunc())))
            }
            None => Err(Refusal::invalid(format!("invalid IP range `{}`: use the form `10.1.0.0/16`", excerpt(text)))),
        }
    }

    /// Returns true if the address is in this range.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Returns true for `0.0.0.0/0` and `::/0`. They allow whatever no other rule forbids, and claim no address.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.0.prefix_len() == 0
    }
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(name) => write!(f, "{name}"),
            Self::Wildcard(base) => write!(f, "*.{base}"),
            Self::Ip(address) => write!(f, "{address}"),
            Self::Uri(text) | Self::Email(text) => f.write_str(text),
            Self::Common(text) => write!(f, "CN={text}"),
        }
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

types::string_conversions!(CertificateName, Refusal);

types::string_conversions!(IpRange, Refusal);

/// Returns the host of a URI, if its authority is only a host and a port.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "0"));
    (host.split('.').all(|label| consists_of(label, "-_")) && port.parse::<u16>().is_ok()).then_some(host)
}

/// Returns true if the text is not empty, and has only ASCII letters, digits and `others`.
fn consists_of(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
}

fn checked(is_valid: bool, kind: &str, text: &str, advice: &str) -> Result<String, Refusal> {
    if is_valid && text.len() <= CERTIFICATE_NAME_BYTES_MAX {
        return Ok(text.to_owned());
    }
    Err(Refusal::invalid(format!("invalid {kind} `{}`: {advice}", excerpt(text))))
}
