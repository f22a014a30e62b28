//! The names that an ordinary certificate can have, and ranges of IP addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::Refusal;
use types::limits::DNS_NAME_BYTES_MAX;
use x509_parser::extensions::GeneralName;

use super::excerpt;
use crate::DnsName;
use crate::parsed::parse_ip_address;

/// A subject alternative name. Its text form is `db.example.org`, `*.example.org` or an IP address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum CertificateName {
    /// A host name.
    Dns(DnsName),
    /// Every name that is exactly one label longer than this one, which is stored without `*.`.
    Wildcard(DnsName),
    /// An IP address.
    Ip(IpAddr),
}

/// A range of IP addresses in CIDR notation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct IpRange(pub(super) IpNet);

impl CertificateName {
    /// Parses a host name, a wildcard or an IP address. An IPv4-mapped IPv6 address becomes an IPv4 address.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        text.parse::<IpAddr>().map_or_else(|_| Self::parse_dns(text), |address| Ok(Self::Ip(address.to_canonical())))
    }

    /// Parses a host name or a wildcard, converts it to lowercase, and removes a final dot.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text, including an IP address.
    pub fn parse_dns(text: &str) -> Result<Self, Refusal> {
        let normalized = types::host_name::normalize(text);
        let name = match normalized.strip_prefix("*.") {
            // Clients do not match a wildcard directly under a top-level domain.
            Some(base) => DnsName::parse(base).ok().filter(|_| base.contains('.')).map(Self::Wildcard),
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

    /// Returns the host name, or a wildcard's name without `*.`. Returns `None` for an IP address.
    #[must_use]
    pub const fn dns_name(&self) -> Option<&DnsName> {
        match self {
            Self::Dns(name) | Self::Wildcard(name) => Some(name),
            Self::Ip(_) => None,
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
        }
    }

    /// Converts a subject alternative name, and refuses the types that profiles do not issue.
    pub(crate) fn from_general_name(name: &GeneralName<'_>) -> Result<Self, Refusal> {
        let unsupported =
            |what: &str| Refusal::invalid(format!("{what} is not allowed: use only DNS names and IP addresses"));
        match name {
            GeneralName::DNSName(text) => Self::parse_dns(text),
            GeneralName::IPAddress(bytes) => parse_ip_address(bytes)
                .map(|address| Self::Ip(address.to_canonical()))
                .ok_or_else(|| Refusal::invalid("an IP address is malformed")),
            GeneralName::URI(uri) => Err(unsupported(&format!("the URI `{}`", excerpt(uri)))),
            GeneralName::RFC822Name(address) => Err(unsupported(&format!("the email address `{}`", excerpt(address)))),
            _ => Err(unsupported("this type of subject alternative name")),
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
        }
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for CertificateName {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text)
    }
}

impl TryFrom<String> for CertificateName {
    type Error = Refusal;
    fn try_from(text: String) -> Result<Self, Refusal> {
        Self::parse(&text)
    }
}

impl From<CertificateName> for String {
    fn from(value: CertificateName) -> Self {
        value.to_string()
    }
}

impl FromStr for IpRange {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text)
    }
}

impl TryFrom<String> for IpRange {
    type Error = Refusal;
    fn try_from(text: String) -> Result<Self, Refusal> {
        Self::parse(&text)
    }
}

impl From<IpRange> for String {
    fn from(value: IpRange) -> Self {
        value.to_string()
    }
}
