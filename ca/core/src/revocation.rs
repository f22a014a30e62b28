//! Quarantined identities and revoked SVIDs, which are rejected even though their authority is trusted.
//!
//! There are no CRLs. Nodes check their callers against these revocations, and agents check the SVIDs that they serve
//! (`docs/spec/identities.md` §12).

use serde::{Deserialize, Serialize};
use types::{NamespaceName, PathPrefixes, Reason, Refusal, SpiffeId, TrustDomain};

use crate::{Serial, Template};

/// Prefix of a serial number in the text form.
const SERIAL_PREFIX: &str = "serial:";

/// The SVIDs that a revocation or quarantine applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RevocationTarget {
    /// The SVIDs of one SPIFFE ID, or of every ID that matches a template with variables.
    Workloads(Template),
    /// The SVID with this serial number.
    Serial(Serial),
}

/// A revocation or quarantine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revocation {
    /// The namespace that created the revocation. The revocation applies only to that namespace's workloads, even if it
    /// names the serial number of another namespace's SVID.
    pub namespace: NamespaceName,
    /// The affected SVIDs.
    pub target: RevocationTarget,
    /// The revocation covers SVIDs signed at or before this cluster sequence (`types::Sequence`). `None` means
    /// quarantine: all SVIDs are covered and no new ones are issued.
    pub max_sequence: Option<u64>,
}

/// A set of revocations and quarantines.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RevocationSet {
    revocations: Vec<Revocation>,
    /// Decides which namespace owns an ID.
    path_prefixes: PathPrefixes,
}

impl RevocationTarget {
    /// Parses `spiffe://…` or `serial:…`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other input.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let excerpt: String = text.chars().take(120).collect();
        let invalid = |reason: &str| Refusal::invalid(format!("`{excerpt}` {reason}"));
        if let Some(digits) = text.strip_prefix(SERIAL_PREFIX) {
            let serial = Serial::from_hex(digits).map(Self::Serial);
            return serial
                .ok_or_else(|| invalid("is not a Chancery serial number: expected 40 lowercase hexadecimal digits"));
        }
        let template = Template::parse(text)?;
        match SpiffeId::parse(&template.fill_all_with("1")) {
            // Require the canonical form, because any other spelling would never match.
            Ok(id) if id.to_string() == template.fill_all_with("1") => Ok(Self::Workloads(template)),
            _ => Err(invalid("is not a workload SPIFFE ID, such as spiffe://example.org/ns/pay/api")),
        }
    }

    /// Checks that the target can match only identities of the given namespace.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` if it could match other identities, or `InvalidArgument` if a path segment has two
    /// variables and so would never match.
    pub fn check_owner(
        &self,
        trust_domain: &TrustDomain,
        namespace: &NamespaceName,
        prefixes: &PathPrefixes,
    ) -> Result<(), Refusal> {
        let Self::Workloads(ids) = self else { return Ok(()) };
        if ids.as_str().split('/').any(|part| part.matches('{').count() > 1) {
            let message =
                format!("`{ids}` has two variables in one path segment; use a single variable for the whole segment");
            return Err(Refusal::invalid(message));
        }
        let examples = ["1", "a"].map(|value| SpiffeId::parse(&ids.fill_all_with(value)));
        // The examples could fall under two different prefixes, so the template itself must start with one.
        let path = ids.as_str().strip_prefix(&trust_domain.id().to_string());
        let has_prefix = path.is_some_and(|path| prefixes.assignee(path) == Some(namespace));
        let is_own =
            |id: &SpiffeId| id.trust_domain() == trust_domain && (has_prefix || id.is_under_namespace_path(namespace));
        if examples.iter().all(|id| id.as_ref().is_ok_and(is_own)) {
            return Ok(());
        }
        let message = format!("`{ids}` is outside namespace `{namespace}`");
        Err(Refusal::new(Reason::OutsideNamespace, message))
    }

    /// Returns true if the target matches the SVID and the SVID was signed at or before the cluster sequence
    /// `max_sequence`, if one is given.
    ///
    /// Only serial numbers in Chancery's format record when an SVID was signed. Any other SVID is treated as signed
    /// before the revocation.
    #[must_use]
    pub fn covers(&self, max_sequence: Option<u64>, id: &SpiffeId, serial: Option<&Serial>) -> bool {
        match self {
            Self::Workloads(ids) => {
                let signed_before = |max_sequence: u64| serial.is_none_or(|serial| serial.sequence() <= max_sequence);
                max_sequence.is_none_or(signed_before) && ids.matches_id(&id.to_string())
            }
            Self::Serial(revoked) => serial == Some(revoked),
        }
    }
}

impl Revocation {
    /// Like [`RevocationTarget::covers`], but restricted to the namespace's workloads.
    fn covers(&self, prefixes: &PathPrefixes, id: &SpiffeId, serial: Option<&Serial>) -> bool {
        prefixes.owns(&self.namespace, id) && self.target.covers(self.max_sequence, id, serial)
    }
}

impl RevocationSet {
    /// Sets the cluster's path prefixes. Without them, the set covers only IDs under `/ns/`.
    #[must_use]
    pub fn with_path_prefixes(self, path_prefixes: PathPrefixes) -> Self {
        Self { path_prefixes, ..self }
    }

    /// Returns the path prefixes by which the set decides who owns an ID.
    #[must_use]
    pub const fn path_prefixes(&self) -> &PathPrefixes {
        &self.path_prefixes
    }

    /// Iterates over the revocations.
    pub fn iter(&self) -> impl Iterator<Item = &Revocation> {
        self.revocations.iter()
    }

    /// Returns true if the SVID is revoked or its identity is quarantined.
    #[must_use]
    pub fn covers(&self, id: &SpiffeId, serial: Option<&Serial>) -> bool {
        self.iter().any(|revocation| revocation.covers(&self.path_prefixes, id, serial))
    }

    /// Returns true if the identity is quarantined, so that no SVID may be issued for it until it is released.
    #[must_use]
    pub fn is_quarantined(&self, id: &SpiffeId) -> bool {
        let mut quarantines = self.iter().filter(|revocation| revocation.max_sequence.is_none());
        quarantines.any(|quarantine| quarantine.covers(&self.path_prefixes, id, None))
    }
}

impl FromIterator<Revocation> for RevocationSet {
    fn from_iter<I: IntoIterator<Item = Revocation>>(revocations: I) -> Self {
        Self { revocations: revocations.into_iter().collect(), path_prefixes: PathPrefixes::default() }
    }
}

impl std::fmt::Display for RevocationTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Workloads(ids) => std::fmt::Display::fmt(ids, f),
            Self::Serial(serial) => write!(f, "{SERIAL_PREFIX}{}", serial.to_hex()),
        }
    }
}

types::string_conversions!(RevocationTarget, Refusal);

#[cfg(test)]
mod tests {
    use types::SpkiHash;

    use super::*;

    fn id(path: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://td{path}")).expect("valid SPIFFE ID")
    }

    fn signed_at(sequence: u64) -> Serial {
        Serial::for_svid([7; 32], sequence, &SpkiHash([1; 32]))
    }

    fn prefixes() -> PathPrefixes {
        let owners = [("/1", "pay"), ("/a", "pay"), ("/web", "web")].into_iter();
        owners.map(|(prefix, name)| (prefix.to_owned(), NamespaceName::parse(name).expect("valid namespace"))).collect()
    }

    #[test]
    fn revoked_serial_applies_only_under_own_prefixes() {
        let serial = signed_at(5);
        let revoked = revocation_set(&format!("serial:{}", serial.to_hex()), Some(9)).with_path_prefixes(prefixes());
        assert!(revoked.covers(&id("/a/api"), Some(&serial)));
        assert!(!revoked.covers(&id("/web/api"), Some(&serial)));
    }

    fn revocation_set(target: &str, max_sequence: Option<u64>) -> RevocationSet {
        let namespace = NamespaceName::parse("pay").expect("valid namespace");
        [Revocation { namespace, target: RevocationTarget::parse(target).expect("parse should succeed"), max_sequence }]
            .into_iter()
            .collect()
    }

    #[test]
    fn revocation_covers_only_earlier_svids() {
        let revoked = revocation_set("spiffe://td/ns/pay/api", Some(40));
        for (path, sequence, covered) in [
            ("/ns/pay/api", 39, true),
            ("/ns/pay/api", 40, true),
            ("/ns/pay/api", 41, false),
            ("/ns/pay/web", 1, false),
        ] {
            assert_eq!(revoked.covers(&id(path), Some(&signed_at(sequence))), covered, "{path} {sequence}");
        }
        assert!(revoked.covers(&id("/ns/pay/api"), None), "an SVID without a known sequence is covered");
        assert!(!revoked.is_quarantined(&id("/ns/pay/api")));
        let serial = signed_at(7);
        let revoked = revocation_set(&format!("serial:{}", serial.to_hex()), Some(7));
        assert!(revoked.covers(&id("/ns/pay/web"), Some(&serial)));
        assert!(!revoked.covers(&id("/ns/other/web"), Some(&serial)), "a namespace cannot revoke another's SVIDs");
        assert!(!revoked.covers(&id("/ns/pay/web"), Some(&signed_at(6))) && !revoked.covers(&id("/ns/pay/web"), None));
    }

    #[test]
    fn quarantine_covers_all_ids_matching_template() {
        let quarantine = revocation_set("spiffe://td/ns/pay/{service}/{part}-run", None);
        for (path, covered) in [
            ("/ns/pay/api/a-run", true),
            ("/ns/pay/api/a", false),
            ("/ns/pay/api", false),
            ("/ns/pay/api/a-run/b", false),
            ("/ns/other/api/a-run", false),
        ] {
            assert_eq!(quarantine.is_quarantined(&id(path)), covered, "{path}");
            assert_eq!(quarantine.covers(&id(path), Some(&signed_at(u64::MAX >> 11))), covered, "{path}");
        }
    }

    #[test]
    fn target_has_canonical_form_and_one_owner() {
        let td = TrustDomain::parse("td").expect("valid trust domain");
        let pay = NamespaceName::parse("pay").expect("valid namespace");
        for (text, owned) in [
            ("spiffe://td/ns/pay/api", true),
            ("spiffe://td/ns/pay/{service}", true),
            ("spiffe://td/ns/pay/{env}-{service}", false),
            ("spiffe://td/ns/payroll/api", false),
            ("spiffe://td/a/{service}", true),
            ("spiffe://td/{any}/api", false),
            ("spiffe://td/web/api", false),
            ("spiffe://other/a/api", false),
            ("spiffe://td/ns/{any}/api", false),
            ("spiffe://other/ns/pay/api", false),
            (&format!("serial:{}", signed_at(1).to_hex()), true),
        ] {
            let target = RevocationTarget::parse(text).expect("valid target");
            assert_eq!(target.to_string(), text);
            assert_eq!(target.check_owner(&td, &pay, &prefixes()).is_ok(), owned, "{text}");
        }
        for text in
            ["", "SPIFFE://td/a", "spiffe://TD/a", "spiffe://td/a/", "spiffe://td/{a", "serial:1", "/ns/pay/api"]
        {
            assert!(RevocationTarget::parse(text).is_err(), "{text}");
        }
    }
}
