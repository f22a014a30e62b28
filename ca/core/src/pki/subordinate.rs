//! CA profiles, whose certificates are subordinate CAs. The names that such a profile grants become name constraints.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, CertificateProfileName, NamespaceName};

use super::{CertificateName, IpRange, Profile, Usage};
use crate::DnsName;
use crate::parsed::AltName;
use crate::spec::CertificateSpec;

/// The only permitted name of a kind that is not granted (RFC 6761 §6.4). Excluding the empty name does not work:
/// OpenSSL then excludes no URI.
const NO_NAME: &str = "none.invalid";

/// The settings that only a CA profile has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubordinateCa {
    /// How many CAs may follow the subordinate CA in a chain.
    pub path_length: u8,
    /// If set, the profile certifies only this issuer's newest key, and each certificate becomes its chain.
    pub for_issuer: Option<CertificateIssuerName>,
    /// Whether a CA outside the cluster may share its root with other namespaces, SVIDs or nodes. Name constraints do
    /// not limit a common name, and OpenSSL's clients accept `CN=*.example.org` as a host name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_any_common_name: bool,
}

impl SubordinateCa {
    /// Returns the only name of a CA profile's certificates. It has spaces, so no client takes it for a host name.
    #[must_use]
    pub fn name(namespace: &NamespaceName, profile: &CertificateProfileName) -> CertificateName {
        let owner = format!("{namespace} {profile}");
        CertificateName::Common(format!("{owner:.61} CA").replace("  ", " "))
    }
}

impl Profile {
    /// Returns true if the profile certifies CAs outside the cluster, which can issue any name in their constraints.
    #[must_use]
    pub fn is_delegation(&self) -> bool {
        self.subordinate.as_ref().is_some_and(|ca| ca.for_issuer.is_none())
    }

    /// Returns true if this is a delegation whose root must certify no other party.
    #[must_use]
    pub fn needs_own_root(&self) -> bool {
        self.is_delegation() && self.subordinate.as_ref().is_some_and(|ca| !ca.allow_any_common_name)
    }

    /// Returns true if this is a delegation of all the names and usages of an earlier one.
    #[must_use]
    pub fn includes_delegation(&self, earlier: &Self) -> bool {
        self.is_delegation()
            && earlier.dns_suffixes.iter().all(|suffix| self.dns_suffixes.contains(suffix))
            && earlier.ip_ranges.iter().all(|range| self.ip_ranges.contains(range))
            && earlier.uris.iter().all(|uri| self.uris.contains(uri))
            && earlier.usages.iter().all(|usage| self.usages.contains(usage))
    }

    /// Returns true if a CA outside the cluster could issue a certificate for this DNS name or IP address.
    #[must_use]
    pub fn delegates_host(&self, host: &CertificateName) -> bool {
        self.is_delegation()
            && match host {
                CertificateName::Ip(address) => self.ip_ranges.iter().any(|range| range.contains(*address)),
                _ => self.dns_suffixes.iter().any(|suffix| host.is_under(suffix)),
            }
    }

    /// Returns true if the profile's CAs could issue a URI that matches the pattern, unless that matches every host and
    /// path. Go lets a constraint for one host match its subdomains too.
    #[must_use]
    pub fn delegates_uri(&self, pattern: &str) -> bool {
        let Some((_, rest)) = pattern.split_once("://").filter(|(_, rest)| *rest != "*") else { return false };
        let host = rest.split(['/', ':']).next().unwrap_or_default().to_ascii_lowercase();
        let tail = host.rsplit(['*', '}', '@']).next().unwrap_or_default();
        self.uris.iter().filter_map(|uri| uri_subtree(uri)).any(|subtree| {
            let domain = subtree.trim_start_matches('.');
            format!(".{tail}").ends_with(&format!(".{domain}")) || (tail != host && domain.ends_with(tail))
        })
    }

    /// Returns the names that another namespace's profile grants, and that this profile's CAs could issue too. An admin
    /// who grants both the same range or URI pattern shares it between them.
    #[must_use]
    pub fn delegated_names_of(&self, other: &Self, has_same_root: bool) -> Vec<String> {
        let is_inside = |range: &&IpRange| self.ip_ranges.iter().any(|own| own.0.contains(&range.0));
        let ranges = other.ip_ranges.iter().filter(|range| !self.ip_ranges.contains(range)).filter(is_inside);
        let uris = other.uris.iter().filter(|uri| has_same_root && !self.uris.contains(uri) && self.delegates_uri(uri));
        ranges.map(ToString::to_string).chain(uris.cloned()).collect()
    }

    /// Checks that name constraints can enforce every setting of a CA profile, and returns what is wrong.
    pub(super) fn check_subordinate(&self) -> Result<(), &'static str> {
        let Some(subordinate) = self.subordinate.clone() else { return Ok(()) };
        if subordinate.allow_any_common_name && subordinate.for_issuer.is_some() {
            return Err("the cluster checks the common names of its own issuers: do not allow any common name");
        }
        let Self { dns_suffixes, ip_ranges, uris, caller, subject, mut usages, key_types, .. } = self.clone();
        let Self { min_key_bits, default_ttl, max_ttl, backdate, .. } = *self;
        usages.retain(|usage| matches!(usage, Usage::Server | Usage::Client));
        let names = Self { dns_suffixes, ip_ranges, uris, caller, subject, usages, key_types, ..Self::default() };
        if *self != (Self { min_key_bits, default_ttl, max_ttl, backdate, subordinate: Some(subordinate), ..names }) {
            Err("a CA profile can have only DNS suffixes, IP ranges, URIs, the usages server and client, a caller, a \
                 subject, key types and lifetimes")
        } else if self.caller.is_none() {
            Err("a CA profile needs a caller, which names the principal that runs the CA")
        } else if self.uris.iter().any(|uri| uri_subtree(uri).is_none()) {
            Err("name constraints cannot limit a URI's path: use `spiffe://HOST/*` or `spiffe://*.DOMAIN/*`")
        } else if self.is_delegation() && self.ip_ranges.iter().any(|range| range.is_any() || has_ipv4_mapped(range.0))
        {
            Err("a CA outside the cluster cannot have every IP address, or IPv4-mapped ones: list its ranges")
        } else {
            Ok(())
        }
    }

    /// Turns the description of a leaf into that of a subordinate CA, if this is a CA profile.
    pub(super) fn constrain<'a>(&self, leaf: CertificateSpec<'a>) -> CertificateSpec<'a> {
        let Some(SubordinateCa { path_length, .. }) = self.subordinate else { return leaf };
        let or_none = |names: Vec<String>| if names.is_empty() { vec![NO_NAME.to_owned()] } else { names };
        let domains = or_none(self.dns_suffixes.iter().map(ToString::to_string).collect());
        let hosts = or_none(self.uris.iter().filter_map(|uri| uri_subtree(uri)).map(str::to_owned).collect());
        let permitted = domains.into_iter().map(AltName::Dns).chain(hosts.into_iter().map(AltName::Uri));
        let permitted = permitted.chain([AltName::Email(NO_NAME.to_owned())]);
        let every_address =
            [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()].map(|zero| IpNet::new(zero, 0));
        let excluded = every_address.into_iter().flatten().filter(|_| self.ip_ranges.is_empty());
        CertificateSpec {
            permitted: permitted.chain(self.ip_ranges.iter().map(|range| AltName::IpRange(range.0))).collect(),
            excluded: excluded.map(AltName::IpRange).collect(),
            purposes: leaf.purposes,
            urls: leaf.urls,
            ..CertificateSpec::ca(leaf.key, leaf.serial, leaf.validity, leaf.subject, path_length)
        }
    }
}

/// Returns true if the range overlaps `::ffff:0:0/96`. Go accepts such an address for the IPv4 address in it.
fn has_ipv4_mapped(range: IpNet) -> bool {
    range.addr().to_canonical() != range.addr() || range.contains(&IpAddr::V6(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped()))
}

/// Returns the name constraint for a URI pattern: `HOST` for `spiffe://HOST/*`, or `.DOMAIN` for `spiffe://*.DOMAIN/*`.
fn uri_subtree(pattern: &str) -> Option<&str> {
    let host = pattern.strip_prefix("spiffe://")?.strip_suffix("/*")?;
    DnsName::parse_canonical(host.strip_prefix("*.").unwrap_or(host)).ok().map(|_| host.trim_start_matches('*'))
}

#[cfg(test)]
mod tests {
    use types::{Millis, Time};

    use super::*;
    use crate::parsed::ParsedCertificate;
    use crate::pki::{CertificateRequest, IssuerKey, IssuerKeyType, LeafRequest, Subject, issue};
    use crate::{Serial, Template};

    fn delegation(uri: &str) -> Profile {
        Profile {
            uris: vec![uri.to_owned()],
            caller: Some(Template::parse("operators/spire").expect("valid template")),
            subordinate: Some(SubordinateCa { path_length: 0, for_issuer: None, allow_any_common_name: false }),
            ..Profile::default()
        }
    }

    #[test]
    fn every_kind_of_name_is_constrained() {
        let now = Time(1_893_456_000_000);
        let serial = Serial::from_random([1; 32]);
        let [root, own] = [(); 2].map(|()| IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates"));
        let subject = Subject::parse("CN=Root").expect("valid subject");
        let key = CertificateRequest::ca_key(&own.certificate_request(&subject, 5).expect("signs")).expect("valid");
        let profile = delegation("spiffe://*.consul/*");
        let names = [CertificateName::Common("a b CA".to_owned())];
        let request = LeafRequest { profile: &profile, key: &key, names: &names, ttl: None, serial, urls: None, now };
        let sign = |length| {
            issue(
                &root,
                &root.self_signed(&subject, length, serial, Millis::from_days(365), now).expect("signs"),
                &request,
            )
        };
        assert!(sign(0).is_err(), "the root allows no CA below it");
        let ca = ParsedCertificate::parse(&sign(1).expect("signs").der).expect("parses");
        let none = || NO_NAME.to_owned();
        assert_eq!(ca.permitted, [AltName::Dns(none()), AltName::Uri(".consul".to_owned()), AltName::Email(none())]);
        assert_eq!(ca.excluded, ["0.0.0.0/0", "::/0"].map(|range| AltName::IpRange(range.parse().expect("a range"))));
        assert_eq!((ca.is_ca, ca.path_length, ca.purposes), (true, Some(0), Some(profile.purposes())));
    }

    #[test]
    fn settings_that_constraints_cannot_enforce_are_refused() {
        let valid = delegation("spiffe://spire.example/*");
        let with_range =
            |range: &str| Profile { ip_ranges: vec![IpRange::parse(range).expect(range)], ..valid.clone() };
        assert_eq!((valid.validate(), with_range("fd00::/8").validate()), (Ok(()), Ok(())));
        for profile in [
            delegation("spiffe://spire.example/ns/pay/*"),
            delegation("spiffe://*/*"),
            Profile { caller: None, ..valid.clone() },
            Profile { skip_inventory: true, ..valid.clone() },
            Profile { common_names: vec!["billing".to_owned()], ..valid.clone() },
            Profile { usages: vec![Usage::CodeSigning], ..valid.clone() },
            with_range("0.0.0.0/0"),
            with_range("::/1"),
            with_range("::ffff:a00:0/104"),
        ] {
            assert!(profile.validate().is_err(), "{profile:?}");
        }
    }

    #[test]
    fn uri_patterns_overlap_as_go_matches_hosts() {
        for (pattern, overlaps) in [
            ("spiffe://mesh.example/ns/hr/*", true),
            ("https://EU.Mesh.example:443/a", true),
            ("spiffe://*.example/*", true),
            ("spiffe://{cluster}/ns/hr", true),
            ("spiffe://example/*", false),
            ("spiffe://mymesh.example/*", false),
            ("spiffe://*", false),
        ] {
            assert_eq!(delegation("spiffe://mesh.example/*").delegates_uri(pattern), overlaps, "{pattern}");
        }
    }
}
