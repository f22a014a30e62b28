//! Registration entries, which map processes on given agents to SPIFFE IDs.
//!
//! An [`Entry`] can be created only through [`Entry::new`], which checks that the entry's namespace owns its SPIFFE ID
//! and DNS names (invariant 13). The certificate lint checks this again on each issued certificate.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::path_prefixes::is_under;
use types::{
    AgentName, Cause, EarlierDeadline, Labels, MeshMode, Millis, Moment, NamespaceName, Reason, Refusal, Revision,
    SpiffeId, Time, TrustDomain,
};

use crate::limits::{
    DNS_NAMES_MAX, FEDERATES_WITH_MAX, HINT_BYTES_MAX, JWT_SVID_TTL, JWT_SVID_TTL_MAX, SELECTORS_BYTES_MAX,
    SELECTORS_MAX, SVID_TTL_DEFAULT, SVID_TTL_MAX, SVID_TTL_MIN,
};
use crate::{DnsName, Pattern, Template, TemplateValues};

/// The names that a namespace may be issued: SPIFFE IDs of one trust domain that are strictly under `/ns/{namespace}/`
/// or under its path prefixes, and DNS names under the suffixes that a cluster admin has granted.
#[derive(Clone, Copy, Debug)]
pub struct NamespaceGrant<'a> {
    /// The cluster's own trust domain.
    pub trust_domain: &'a TrustDomain,
    /// The namespace.
    pub namespace: &'a NamespaceName,
    /// The path prefixes assigned to the namespace, without removed ones. Empty by default.
    pub path_prefixes: &'a [String],
    /// The DNS suffixes granted to the namespace. Empty by default.
    pub dns_suffixes: &'a [DnsName],
}

/// The agents that may serve an entry's identities.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Parent {
    /// Only this agent.
    Agent(AgentName),
    /// Any agent that is allowed to serve the namespace. Written as `-`, the wildcard of AIP-159.
    AnyAgent,
}

/// The requested content of an entry, parsed but not yet validated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntrySpec {
    /// The SPIFFE ID of the workloads. If it has variables, each combination of values gives a different ID.
    pub spiffe_id: Template,
    /// The agents that may request SVIDs for the entry.
    pub parent: Parent,
    /// The selectors that a process must all match.
    pub selectors: BTreeSet<Pattern>,
    /// The lifetime of the entry's SVIDs.
    pub svid_ttl: Millis,
    /// DNS names to include in the SVIDs, in this order.
    pub dns_names: Vec<Template>,
    /// A hint that helps a workload distinguish between several identities (Workload API §5.2.1). May be empty.
    pub hint: String,
    /// When the entry expires, if ever. An expired entry is treated as deleted, and none of its SVIDs is valid past
    /// this time.
    pub expires: Option<Time>,
    /// Labels for documentation and filtering.
    pub labels: Labels,
    /// The foreign trust domains whose bundles the workloads receive.
    pub federates_with: BTreeSet<TrustDomain>,
    /// If set, the workloads are proxies that may ask their agent about traffic to the entry's SPIFFE ID.
    pub mesh: Option<MeshMode>,
    /// The lifetime of the entry's JWT-SVIDs, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt_svid_ttl: Option<Millis>,
}

/// The identity of one workload: an entry with its variables filled in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The workload's SPIFFE ID.
    pub spiffe_id: SpiffeId,
    /// The DNS names to include in its SVIDs.
    pub dns_names: Vec<DnsName>,
    /// The lifetime of each X.509-SVID.
    pub svid_ttl: Millis,
    /// The lifetime of each JWT-SVID.
    pub jwt_svid_ttl: Millis,
    /// The registration entry's expiry time. No SVID for this identity is valid past it.
    pub expires: Option<Time>,
}

impl EntrySpec {
    /// Creates a spec that maps the selectors to `spiffe_id`, with defaults for all other fields.
    #[must_use]
    pub fn new(spiffe_id: &SpiffeId, parent: Parent, selectors: impl IntoIterator<Item = Pattern>) -> Self {
        Self {
            spiffe_id: Template::from(spiffe_id),
            parent,
            selectors: selectors.into_iter().collect(),
            svid_ttl: SVID_TTL_DEFAULT,
            dns_names: Vec::new(),
            hint: String::new(),
            expires: None,
            labels: Labels::default(),
            federates_with: BTreeSet::new(),
            mesh: None,
            jwt_svid_ttl: None,
        }
    }

    /// Parses the fields of a request. `path` is the part of the ID after the trust domain, such as
    /// `/ns/pay/{service}`. Namespace ownership is checked later, by [`Entry::new`].
    ///
    /// # Errors
    /// Returns `InvalidArgument` for the first field that does not parse, or `LimitExceeded` for too many selectors or
    /// DNS names.
    pub fn parse(
        trust_domain: &TrustDomain,
        path: &str,
        parent: Parent,
        selectors: &[String],
        dns_names: &[String],
    ) -> Result<Self, Refusal> {
        if selectors.len() > SELECTORS_MAX || dns_names.len() > DNS_NAMES_MAX {
            let message = format!("an entry can have at most {SELECTORS_MAX} selectors and {DNS_NAMES_MAX} DNS names");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if !path.starts_with('/') {
            let excerpt: String = path.chars().take(80).collect();
            let message = format!("invalid SPIFFE ID path `{excerpt}`: it must start with `/`, as in /ns/pay/api");
            return Err(Refusal::invalid(message));
        }
        Ok(Self {
            spiffe_id: Template::parse(&format!("{}{path}", trust_domain.id()))?,
            selectors: selectors.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>()?,
            dns_names: dns_names
                .iter()
                .map(|text| Template::parse(text).map(Template::into_lowercase))
                .collect::<Result<_, _>>()?,
            ..Self::new(&trust_domain.id(), parent, [])
        })
    }

    /// Returns the longer of the lifetimes that the entry sets. Authority rotation must allow for it.
    #[must_use]
    pub fn longest_ttl(&self) -> Millis {
        self.svid_ttl.max(self.jwt_svid_ttl.unwrap_or(Millis::ZERO))
    }

    /// Returns the part of the SPIFFE ID after the trust domain.
    #[must_use]
    pub fn path(&self) -> &str {
        let after_scheme = self.spiffe_id.as_str().strip_prefix("spiffe://").unwrap_or_default();
        after_scheme.find('/').and_then(|start| after_scheme.get(start..)).unwrap_or_default()
    }

    /// Returns the DNS names with a sample value for each variable. The name of a particular workload may still belong
    /// to another namespace, so issuance checks it.
    pub fn sample_dns_names(&self) -> impl Iterator<Item = DnsName> {
        self.dns_names.iter().filter_map(|name| DnsName::parse(&name.fill_all_with("a0")).ok())
    }

    /// Estimates the memory in which an agent keeps the entry. Agents do not receive labels. A limit in `apply` depends
    /// on the result, so every node must compute the same.
    #[must_use]
    pub fn delivered_bytes(&self) -> u64 {
        let selectors = self.selectors.iter().map(|selector| selector.to_string().len());
        let names = self.dns_names.iter().chain([&self.spiffe_id]).map(|name| name.as_str().len());
        let domains = self.federates_with.iter().map(|domain| domain.as_str().len());
        let texts = selectors.chain(names).chain(domains).chain([self.hint.len()]);
        texts.map(|length| length as u64 + 64).sum::<u64>() + 768
    }

    /// Returns the identity that results from filling in the variables with `values`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a variable has no value, if the result is not a valid SPIFFE ID or DNS name, or if
    /// the ID is reserved for a login role.
    pub fn identity(&self, values: &TemplateValues) -> Result<Identity, Refusal> {
        let id = self.spiffe_id.fill(values)?;
        let spiffe_id = SpiffeId::parse(&id).map_err(|error| {
            let excerpt: String = id.chars().take(120).collect();
            Refusal::invalid(format!("invalid workload SPIFFE ID `{excerpt}`: {error}"))
        })?;
        if spiffe_id.login_role().is_some() {
            return Err(Refusal::invalid(format!("`{spiffe_id}` is reserved for a login role: choose another path")));
        }
        // Values are not converted to lowercase: the distinct workloads `API` and `api` must not share a DNS name.
        let dns_names = self.dns_names.iter().map(|name| DnsName::parse_canonical(&name.fill(values)?));
        let dns_names = dns_names.collect::<Result<_, Refusal>>()?;
        let jwt_svid_ttl = self.jwt_svid_ttl.unwrap_or(JWT_SVID_TTL);
        Ok(Identity { spiffe_id, dns_names, svid_ttl: self.svid_ttl, jwt_svid_ttl, expires: self.expires })
    }
}

/// A registration entry: an [`EntrySpec`] that has been validated against its namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    spec: EntrySpec,
    created: Moment,
    /// When an update last changed the expiry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expiry_changed: Option<Moment>,
    revision: Revision,
}

impl Entry {
    /// Validates a spec against the names that the namespace owns.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` for a SPIFFE ID or DNS name that the namespace does not own, and `InvalidArgument` or
    /// `LimitExceeded` for an invalid field.
    pub fn new(
        spec: EntrySpec,
        grant: NamespaceGrant<'_>,
        created: Moment,
        revision: Revision,
    ) -> Result<Self, Refusal> {
        check_selectors(&spec.selectors)?;
        check_variables(&spec)?;
        for sample in sample_values(&spec) {
            let identity = spec.identity(&sample)?;
            grant.check_id(&identity.spiffe_id)?;
            // The samples could fall under two different prefixes, so the template itself must start with one.
            if identity.spiffe_id.namespace_in_path().is_none() && !grant.has_prefix_of(spec.path()) {
                return Err(grant.outside(spec.spiffe_id.as_str()));
            }
            grant.check_dns_names(&identity.dns_names)?;
        }
        check_ttl(spec.svid_ttl)?;
        if let Some(ttl) = spec.jwt_svid_ttl.filter(|ttl| !(SVID_TTL_MIN..=JWT_SVID_TTL_MAX).contains(ttl)) {
            let message =
                format!("the JWT-SVID TTL must be between {SVID_TTL_MIN} and {JWT_SVID_TTL_MAX}, got `{ttl}`");
            return Err(Refusal::invalid(message));
        }
        check_hint(&spec.hint)?;
        spec.labels.check()?;
        check_federation(&spec.federates_with, grant.trust_domain)?;
        Ok(Self { spec, created, expiry_changed: None, revision })
    }

    /// Returns the entry with a new spec. The creation time is kept, because it determines the order of entries.
    ///
    /// # Errors
    /// Returns the same errors as [`Entry::new`].
    pub fn update(
        &self,
        spec: EntrySpec,
        grant: NamespaceGrant<'_>,
        now: Moment,
        revision: Revision,
    ) -> Result<Self, Refusal> {
        let expiry_changed =
            if spec.expires == self.spec.expires { self.expiry_changed } else { spec.expires.and(Some(now)) };
        Ok(Self { expiry_changed, ..Self::new(spec, grant, self.created, revision)? })
    }

    /// Returns the entry's spec.
    #[must_use]
    pub const fn spec(&self) -> &EntrySpec {
        &self.spec
    }

    /// Returns the identity of the workload with the given variable values.
    ///
    /// # Errors
    /// Returns `InvalidArgument` unless `values` contains exactly the entry's variables, and otherwise the same errors
    /// as [`EntrySpec::identity`].
    pub fn identity(&self, values: &TemplateValues) -> Result<Identity, Refusal> {
        if !values.as_map().keys().map(String::as_str).eq(self.spec.spiffe_id.variables()) {
            let message = format!("the given values do not match the variables of `{}`", self.spec.spiffe_id);
            return Err(Refusal::invalid(message));
        }
        self.spec.identity(values)
    }

    /// Returns the agents that may request SVIDs for the entry.
    #[must_use]
    pub const fn parent(&self) -> &Parent {
        &self.spec.parent
    }

    /// Returns the creation time. The oldest matching entry is a workload's default identity.
    #[must_use]
    pub const fn created(&self) -> Moment {
        self.created
    }

    /// Returns the Raft log index of the last change to this registration entry.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns when the entry expires, if ever.
    #[must_use]
    pub fn deadline(&self) -> Option<EarlierDeadline> {
        self.spec.expires.map(|date| self.expiry_changed.unwrap_or(self.created).until(date))
    }

    /// Returns true if the entry has expired at `now`.
    #[must_use]
    pub fn has_expired(&self, now: Moment) -> bool {
        self.deadline().is_some_and(|deadline| deadline.has_passed(now))
    }
}

impl Parent {
    /// Parses an agent name, or `-` for any agent.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other input.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        match text {
            "-" => Ok(Self::AnyAgent),
            name => AgentName::parse(name).map(Self::Agent).map_err(|error| Refusal::invalid(error.to_string())),
        }
    }
}

impl std::fmt::Display for Parent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Agent(name) => std::fmt::Display::fmt(name, f),
            Self::AnyAgent => f.write_str("-"),
        }
    }
}

types::string_conversions!(Parent, Refusal);

impl NamespaceGrant<'_> {
    /// Checks that the namespace owns the SPIFFE ID.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` with the paths that the namespace does own.
    pub fn check_id(&self, id: &SpiffeId) -> Result<(), Refusal> {
        let is_own_path = id.is_under_namespace_path(self.namespace) || self.has_prefix_of(id.path());
        if id.trust_domain() == self.trust_domain && is_own_path { Ok(()) } else { Err(self.outside(&id.to_string())) }
    }

    /// Checks that the DNS names are under the namespace's suffixes, and that none is repeated. This does not know the
    /// other namespaces: [`NameScope`](crate::pki::NameScope) decides who owns a name.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` for a name that is not granted, `LimitExceeded` for too many names, and
    /// `InvalidArgument` for a duplicate.
    pub fn check_dns_names(&self, names: &[DnsName]) -> Result<(), Refusal> {
        if names.len() > DNS_NAMES_MAX {
            return Err(Refusal::new(
                Reason::LimitExceeded,
                format!("an entry can have at most {DNS_NAMES_MAX} DNS names"),
            ));
        }
        if names.iter().collect::<BTreeSet<_>>().len() != names.len() {
            return Err(Refusal::invalid("a DNS name is listed twice; remove the duplicate"));
        }
        match names.iter().find(|name| !self.dns_suffixes.iter().any(|suffix| name.is_under(suffix))) {
            None => Ok(()),
            Some(name) => Err(Refusal::new(
                Reason::OutsideNamespace,
                format!("DNS name `{name}` is not under a suffix granted to namespace `{}`", self.namespace),
            )
            .with_cause(Cause::DnsSuffixNotGranted)),
        }
    }

    fn has_prefix_of(&self, path: &str) -> bool {
        self.path_prefixes.iter().any(|prefix| is_under(path, prefix))
    }

    fn outside(&self, id: &str) -> Refusal {
        let Self { trust_domain, namespace, path_prefixes, .. } = self;
        let others = if path_prefixes.is_empty() { "" } else { " or under one of its path prefixes" };
        let own = format!("spiffe://{trust_domain}/ns/{namespace}/");
        let message = format!("`{id}` is outside namespace `{namespace}`: use an ID under `{own}`{others}");
        Refusal::new(Reason::OutsideNamespace, message).with_cause(Cause::IdOutsideNamespace)
    }
}

/// Checks that every variable is both bound by a selector and used in the SPIFFE ID.
fn check_variables(spec: &EntrySpec) -> Result<(), Refusal> {
    // Two variables in one segment are ambiguous: `eu-1-api` could be `eu-1` and `api`, or `eu` and `1-api`.
    if spec.path().split('/').any(|segment| segment.matches('{').count() > 1) {
        let message =
            "two variables in one path segment could give different workloads the same ID; separate them with `/`";
        return Err(Refusal::invalid(message));
    }
    let in_selectors: BTreeSet<&str> = spec.selectors.iter().filter_map(Pattern::variable).collect();
    let in_path = spec.spiffe_id.variables();
    let in_dns_names = spec.dns_names.iter().flat_map(Template::variables).filter(|name| !in_path.contains(name));
    match in_selectors.symmetric_difference(&in_path).copied().chain(in_dns_names).next() {
        None => Ok(()),
        Some(variable) => {
            let message = format!("variable `{variable}` must appear in both a selector and the path");
            Err(Refusal::invalid(message))
        }
    }
}

/// Returns sample variable values for checking that the namespace owns the entry's names: two sets that differ in every
/// variable. A value cannot escape its segment, so if the names from both sets are inside the namespace, the names from
/// any values are.
fn sample_values(spec: &EntrySpec) -> Vec<TemplateValues> {
    let variables = spec.spiffe_id.variables();
    let sample = |prefix: char| -> BTreeMap<String, String> {
        variables.iter().enumerate().map(|(n, name)| ((*name).to_owned(), format!("{prefix}{n}"))).collect()
    };
    let prefixes: &[char] = if variables.is_empty() { &['a'] } else { &['a', 'b'] };
    prefixes.iter().filter_map(|prefix| TemplateValues::new(sample(*prefix)).ok()).collect()
}

fn check_selectors(selectors: &BTreeSet<Pattern>) -> Result<(), Refusal> {
    match selectors.len() {
        0 => Err(Refusal::invalid(
            "an entry needs at least one selector, or every process would match; add one such as `unix:uid:1000`",
        )),
        1..=SELECTORS_MAX => {
            let bytes: usize = selectors.iter().map(|selector| selector.to_string().len()).sum();
            if bytes <= SELECTORS_BYTES_MAX {
                return Ok(());
            }
            let message =
                format!("the selectors of an entry can total at most {SELECTORS_BYTES_MAX} bytes, got {bytes}");
            Err(Refusal::new(Reason::LimitExceeded, message))
        }
        _ => Err(Refusal::new(Reason::LimitExceeded, format!("an entry can have at most {SELECTORS_MAX} selectors"))),
    }
}

pub(crate) fn check_ttl(ttl: Millis) -> Result<(), Refusal> {
    if (SVID_TTL_MIN..=SVID_TTL_MAX).contains(&ttl) {
        return Ok(());
    }
    let message = format!("the certificate TTL must be between {SVID_TTL_MIN} and {SVID_TTL_MAX}, got `{ttl}`");
    Err(Refusal::invalid(message))
}

fn check_federation(foreign: &BTreeSet<TrustDomain>, own: &TrustDomain) -> Result<(), Refusal> {
    if foreign.contains(own) {
        let message =
            format!("an entry cannot federate with its own trust domain `{own}`; list only foreign trust domains");
        return Err(Refusal::invalid(message));
    }
    if foreign.len() > FEDERATES_WITH_MAX {
        let message = format!("an entry can federate with at most {FEDERATES_WITH_MAX} trust domains");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    Ok(())
}

fn check_hint(hint: &str) -> Result<(), Refusal> {
    if hint.len() > HINT_BYTES_MAX {
        return Err(Refusal::new(Reason::LimitExceeded, format!("a hint can be at most {HINT_BYTES_MAX} bytes")));
    }
    if hint.chars().any(char::is_control) {
        return Err(Refusal::invalid("a hint must not contain control characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Selector;

    fn spec(id: &str) -> EntrySpec {
        let parent = Parent::parse("node-1").expect("valid agent name");
        EntrySpec::new(&SpiffeId::parse(id).expect("valid SPIFFE ID"), parent, [Selector::UnixUid(1000).into()])
    }

    fn check(spec: EntrySpec) -> Result<Entry, Reason> {
        let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
        let namespace = NamespaceName::parse("pay").expect("valid namespace");
        let suffixes = [DnsName::parse("pay.example").expect("valid DNS name")];
        let grant = NamespaceGrant {
            trust_domain: &trust_domain,
            namespace: &namespace,
            path_prefixes: &[],
            dns_suffixes: &suffixes,
        };
        Entry::new(spec, grant, Moment::start(Time(5)), Revision(7)).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn entry_id_must_be_inside_namespace() {
        assert!(check(spec("spiffe://example.org/ns/pay/api")).is_ok());
        for outside in [
            "spiffe://example.org",
            "spiffe://example.org/ns/pay",
            "spiffe://example.org/ns/payroll/api",
            "spiffe://example.org/ns/other/api",
            "spiffe://example.org/chancery/node/1",
            "spiffe://example.org/NS/pay/a",
            "spiffe://other.org/ns/pay/api",
        ] {
            assert_eq!(check(spec(outside)).expect_err(outside), Reason::OutsideNamespace, "{outside}");
        }
    }

    #[test]
    fn dns_names_require_grant() {
        let with = |names: &[&str]| {
            let dns_names = names.iter().map(|name| Template::parse(name).expect("valid template")).collect();
            check(EntrySpec { dns_names, ..spec("spiffe://example.org/ns/pay/api") }).map(|_| ())
        };
        assert_eq!(with(&["api.pay.example", "pay.example"]), Ok(()));
        assert_eq!(with(&["repay.example"]), Err(Reason::OutsideNamespace));
        assert_eq!(with(&["api.pay.example", "api.pay.example"]), Err(Reason::InvalidArgument));
        let many: Vec<_> = (0..=DNS_NAMES_MAX).map(|n| format!("n{n}.pay.example")).collect();
        assert_eq!(with(&many.iter().map(String::as_str).collect::<Vec<_>>()), Err(Reason::LimitExceeded));
    }

    fn template(path: &str, selectors: &[&str], dns_names: &[&str]) -> Result<Entry, Reason> {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
        let spec = EntrySpec::parse(&trust_domain, path, Parent::AnyAgent, &owned(selectors), &owned(dns_names));
        check(spec.map_err(|refusal| refusal.reason)?)
    }

    #[test]
    fn template_entry_gives_each_workload_distinct_id() {
        let selectors = ["unix:path:/srv/{service}/run", "unix:uid:{uid}"];
        let entry = template("/ns/pay/{service}/{uid}", &selectors, &["{service}.pay.example"]).expect("valid entry");
        let values = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            TemplateValues::new(pairs.collect()).expect("values")
        };
        let identity = entry.identity(&values(&[("service", "api"), ("uid", "7")])).expect("valid identity");
        assert_eq!(identity.spiffe_id.to_string(), "spiffe://example.org/ns/pay/api/7");
        assert_eq!(identity.dns_names, [DnsName::parse("api.pay.example").expect("valid DNS name")]);
        for invalid in [
            &[("service", "api")][..],
            &[("service", "api"), ("uid", "7"), ("more", "1")],
            &[("service", ".."), ("uid", "7")],
            &[("service", "Api"), ("uid", "7")], // not a valid DNS name
        ] {
            assert_eq!(
                entry.identity(&values(invalid)).expect_err("identity should fail").reason,
                Reason::InvalidArgument,
                "{invalid:?}"
            );
        }
    }

    #[test]
    fn variables_cannot_escape_namespace() {
        let check_template =
            |path: &str, dns_names: &[&str]| template(path, &["unix:path:/srv/{a}"], dns_names).map(|_| ());
        assert_eq!(check_template("/ns/pay/{a}", &["x.{a}.pay.example"]), Ok(()));
        for outside in ["/ns/{a}/x", "/ns/p{a}/x", "/{a}/pay/x", "/ns/{a}", "/{a}"] {
            assert_eq!(check_template(outside, &[]), Err(Reason::OutsideNamespace), "{outside}");
        }
        assert_eq!(check_template("/ns/pay/{a}", &["x.{a}"]), Err(Reason::OutsideNamespace));
        // A variable without a selector, one that is not in the path, and one that is only in a DNS name.
        for (path, dns_names) in
            [("/ns/pay/{a}/{b}", &[][..]), ("/ns/pay/x", &[]), ("/ns/pay/{a}", &["{b}.pay.example"])]
        {
            assert_eq!(check_template(path, dns_names), Err(Reason::InvalidArgument), "{path}");
        }
    }

    #[test]
    fn field_limits_are_enforced() {
        let good = || spec("spiffe://example.org/ns/pay/api");
        let none = EntrySpec { selectors: BTreeSet::new(), ..good() };
        assert_eq!(check(none), Err(Reason::InvalidArgument));
        let many = (0..).take(SELECTORS_MAX + 1).map(|uid| Selector::UnixUid(uid).into()).collect();
        assert_eq!(check(EntrySpec { selectors: many, ..good() }), Err(Reason::LimitExceeded));
        // Builds two selectors with the given total size, to test at the limit and one byte above it.
        let spec_with_selector_bytes = |bytes: usize| {
            let path = |first: &str, bytes: usize| format!("/{first}{}", "a".repeat(bytes - "unix:path:/x".len()));
            let half = SELECTORS_BYTES_MAX / 2;
            let paths = [path("x", half), path("y", bytes - half)];
            EntrySpec { selectors: paths.map(|path| Selector::UnixPath(path).into()).into(), ..good() }
        };
        assert!(check(spec_with_selector_bytes(SELECTORS_BYTES_MAX)).is_ok());
        assert_eq!(check(spec_with_selector_bytes(SELECTORS_BYTES_MAX + 1)), Err(Reason::LimitExceeded));
        for svid_ttl in [Millis(0), Millis(SVID_TTL_MIN.0 - 1), Millis(SVID_TTL_MAX.0 + 1)] {
            assert_eq!(check(EntrySpec { svid_ttl, ..good() }), Err(Reason::InvalidArgument), "{svid_ttl}");
        }
        for ttl in [Millis(SVID_TTL_MIN.0 - 1), Millis(JWT_SVID_TTL_MAX.0 + 1)] {
            assert_eq!(check(EntrySpec { jwt_svid_ttl: Some(ttl), ..good() }), Err(Reason::InvalidArgument), "{ttl}");
        }
        let long = EntrySpec { hint: "a".repeat(HINT_BYTES_MAX + 1), ..good() };
        assert_eq!(check(long), Err(Reason::LimitExceeded));
        assert_eq!(check(EntrySpec { hint: "a\n".to_owned(), ..good() }), Err(Reason::InvalidArgument));
    }

    #[test]
    fn update_keeps_creation_time() {
        let entry = check(spec("spiffe://example.org/ns/pay/api")).expect("valid entry");
        let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
        let namespace = NamespaceName::parse("pay").expect("valid namespace");
        let grant = NamespaceGrant {
            trust_domain: &trust_domain,
            namespace: &namespace,
            path_prefixes: &[],
            dns_suffixes: &[],
        };
        let now = Moment::start(Time(8));
        let updated =
            entry.update(spec("spiffe://example.org/ns/pay/b"), grant, now, Revision(9)).expect("valid entry");
        assert_eq!((updated.created().wall, updated.revision()), (Time(5), Revision(9)));
    }

    proptest! {
        #[test]
        fn only_paths_inside_namespace_are_accepted(path in "(/[a-z.]{1,5}){1,5}") {
            if let Ok(id) = SpiffeId::parse(&format!("spiffe://example.org{path}")) {
                let accepted = check(spec(&id.to_string())).is_ok();
                let segments: Vec<_> = path.split('/').collect();
                prop_assert_eq!(accepted, segments.len() > 3 && segments[1] == "ns" && segments[2] == "pay");
            }
        }
    }
}
