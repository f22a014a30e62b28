//! The rule `indicator-match`, which reports known-bad addresses and certificates, and the format of its lists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use types::detection::{Alert, EvidenceSource, ResponseStep, Severity};
use types::limits::INDICATORS_PER_LIST_MAX;
use types::{Action, IndicatorListName, PathPrefixes, RuleName, Time};

use super::table::Table;
use super::{RuleError, RuleInfo, subject};
use crate::{Event, EventKind};

/// The shortest prefixes that a list may hold. A wider range is probably a mistake, and would match most callers.
const IPV4_PREFIX_MIN: u8 = 8;
const IPV6_PREFIX_MIN: u8 = 16;

pub(super) static RULE: LazyLock<Option<RuleInfo>> = LazyLock::new(|| {
    Some(RuleInfo {
        name: RuleName::parse("indicator-match").ok()?,
        title: "Known-bad address or certificate".to_owned(),
        description: "A call or traffic from an address, or with a certificate, that is on an indicator list."
            .to_owned(),
        severity: Severity::Critical,
        technique: "T1078".to_owned(),
        steps: ResponseStep::ALL.iter().copied().collect(),
        text: String::new(),
    })
});

/// Parses a list with one IP address, CIDR range or SHA-256 hash on each line. `#` and `;` start a comment. Returns the
/// distinct indicators in canonical form, sorted.
///
/// # Errors
/// Returns the first line that is not an indicator, or that exceeds the size limit of a list.
pub fn parse_indicators(text: &str) -> Result<Vec<String>, RuleError> {
    let mut indicators = BTreeSet::new();
    for (line, content) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = content.split(['#', ';']).next().unwrap_or_default().trim();
        if content.is_empty() {
            continue;
        }
        let shown = || content.chars().take(80).collect::<String>().escape_debug().to_string();
        let indicator =
            Indicator::parse(content).map_err(|why| RuleError::new(line, format!("`{}` {why}", shown())))?;
        indicators.insert(indicator.to_string());
        if indicators.len() > INDICATORS_PER_LIST_MAX {
            let message = format!("a list can have at most {INDICATORS_PER_LIST_MAX} indicators: split it");
            return Err(RuleError::new(line, message));
        }
    }
    Ok(indicators.into_iter().collect())
}

/// All lists, sorted for binary search, and the hashes of the SVIDs that are still valid.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Indicators {
    /// Certificate hashes by credential. A connection's later calls record only the SVID's serial number.
    svids: Table<Sha256, { 8 << 20 }>,
    /// Ranges that do not overlap.
    #[serde(skip)]
    ranges: Vec<(IpNet, IndicatorListName)>,
    #[serde(skip)]
    hashes: Vec<(Sha256, IndicatorListName)>,
    #[serde(skip)]
    pub(super) path_prefixes: PathPrefixes,
}

impl Indicators {
    pub(super) fn set_lists(&mut self, lists: &BTreeMap<IndicatorListName, Vec<String>>) {
        self.ranges = Vec::new();
        self.hashes = Vec::new();
        for (list, indicators) in lists {
            for indicator in indicators.iter().filter_map(|text| Indicator::parse(text).ok()) {
                match indicator {
                    Indicator::Range(range) => self.ranges.push((range, list.clone())),
                    Indicator::Certificate(hash) => self.hashes.push((hash, list.clone())),
                }
            }
        }
        self.hashes.sort_unstable();
        self.ranges.sort_by_key(|(range, _)| (range.addr(), range.prefix_len()));
        // Two CIDR ranges overlap only if one contains the other.
        self.ranges.dedup_by(|(inner, _), (outer, _)| outer.contains(&*inner));
    }

    pub(super) fn observe(&mut self, event: &Event) -> Option<Alert> {
        if event.is_one_of(&[Action::IssueSvid]) {
            self.note_issuance(event);
        }
        let (severity, finding) = match self.match_certificate(event) {
            Some((hash, list)) => {
                (Severity::Critical, format!("with the certificate {hash}, which is on the list {list}"))
            }
            None => {
                let address = event.address?;
                let (range, list) = self.match_address(address)?;
                let within =
                    if range.prefix_len() < range.max_prefix_len() { format!(" in {range}") } else { String::new() };
                (Severity::High, format!("from {address}{within}, which is on the list {list}"))
            }
        };
        let who = if subject::is_accountable(event) { &event.subject } else { "An unauthenticated client" };
        let what = if event.kind == EventKind::Traffic { &event.resource } else { event.method() };
        let alert = subject::alert(RULE.as_ref()?, event, format!("{who} called {what} {finding}."));
        // A listed address that does not get past authentication is routine on an exposed port.
        let is_scan = severity == Severity::High && !subject::is_accountable(event);
        Some(Alert { severity: if is_scan { Severity::Medium } else { severity }, ..alert })
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.svids.expire(now);
    }

    fn note_issuance(&mut self, event: &Event) -> Option<()> {
        let owner = subject::owner(&EvidenceSource::Node, event.text("spiffe_id")?, &self.path_prefixes);
        let serial = event.text("serial")?;
        let hash = Sha256::parse(event.text("certificate")?)?;
        self.svids.insert(owner, serial.to_owned(), hash, 0, Time(event.number("not_after_ms")?));
        Some(())
    }

    fn match_certificate(&self, event: &Event) -> Option<&(Sha256, IndicatorListName)> {
        if self.hashes.is_empty() {
            return None;
        }
        let hash = if event.kind == EventKind::Traffic {
            Sha256::parse(event.text("certificate")?)?
        } else if let Some(hash) = event.text("caller_certificate") {
            Sha256::parse(hash)?
        } else {
            let serial = event.credential.strip_prefix("svid:")?;
            *self.svids.get(&subject::owner(&EvidenceSource::Node, &event.subject, &self.path_prefixes), serial)?
        };
        self.hashes.get(self.hashes.binary_search_by_key(&hash, |(listed, _)| *listed).ok()?)
    }

    fn match_address(&self, address: IpAddr) -> Option<&(IpNet, IndicatorListName)> {
        let before = self.ranges.partition_point(|(range, _)| range.addr() <= address).checked_sub(1)?;
        self.ranges.get(before).filter(|(range, _)| range.contains(&address))
    }
}

enum Indicator {
    /// A range whose host bits are zero.
    Range(IpNet),
    Certificate(Sha256),
}

impl Indicator {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let Ok(mut range) = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse()) else {
            // OpenSSL prints a fingerprint with colons.
            let hash = Sha256::parse(&text.replace(':', ""));
            return hash.map(Self::Certificate).ok_or("is not an IP address, a CIDR range or a SHA-256 hash in hex");
        };
        if let (IpNet::V6(_), IpAddr::V4(mapped)) = (range, range.addr().to_canonical()) {
            range = Ipv4Net::new(mapped, range.prefix_len().saturating_sub(96)).map_or(range, IpNet::V4);
        }
        if range.prefix_len() < if range.addr().is_ipv4() { IPV4_PREFIX_MIN } else { IPV6_PREFIX_MIN } {
            return Err("is too wide: the prefix must be at least /8 for IPv4, and /16 for IPv6");
        }
        Ok(Self::Range(range.trunc()))
    }
}

impl std::fmt::Display for Indicator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Range(range) if range.prefix_len() == range.max_prefix_len() => range.addr().fmt(f),
            Self::Range(range) => range.fmt(f),
            Self::Certificate(hash) => hash.fmt(f),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Sha256([u64; 4]);

impl Sha256 {
    fn parse(text: &str) -> Option<Self> {
        let word = |start: usize| u64::from_str_radix(text.get(start..start + 16)?, 16).ok();
        Some(Self([word(0)?, word(16)?, word(32)?, word(48)?])).filter(|_| text.len() == 64 && !text.contains('+'))
    }
}

impl std::fmt::Display for Sha256 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|word| write!(f, "{word:016x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_made_canonical() {
        let fingerprint = ["0A"; 32].join(":");
        let text =
            format!("# feed\n10.1.2.3/16 ; SBL1\n\n::ffff:192.0.2.1\n192.0.2.1/32\r\n2001:DB8::/32\n{fingerprint}");
        assert_eq!(parse_indicators(&text).unwrap(), [&"0a".repeat(32), "10.1.0.0/16", "192.0.2.1", "2001:db8::/32"]);
    }

    #[test]
    fn bad_lists_are_rejected_with_their_line() {
        let long: String = (0..=INDICATORS_PER_LIST_MAX).map(|n| format!("10.0.{}.{}\n", n / 256, n % 256)).collect();
        for (text, expected) in [
            ("10.0.0.1\nevil.example", "line 2: `evil.example` is not"),
            ("\n\n0.0.0.0/0", "line 3: `0.0.0.0/0` is too wide"),
            ("::ffff:0.0.0.0/96", "line 1: `::ffff:0.0.0.0/96` is too wide"),
            (&long, "line 10001: a list can have at most"),
        ] {
            let error = parse_indicators(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn nested_range_does_not_hide_the_outer_one() {
        let list = ["10.1.0.0/16", "10.0.0.0/8", "10.1.2.3", "192.0.2.1", "2001:db8::/32"].map(String::from).to_vec();
        let mut indicators = Indicators::default();
        indicators.set_lists(&[("feed".parse().unwrap(), list)].into());
        let is_listed = |address: &str| indicators.match_address(address.parse().unwrap()).is_some();
        assert!(["10.0.0.0", "10.1.2.4", "10.255.255.255", "192.0.2.1", "2001:db8::9"].into_iter().all(is_listed));
        assert!(!["9.255.255.255", "11.0.0.0", "192.0.2.2", "::1", "2001:db9::"].into_iter().any(is_listed));
    }
}
