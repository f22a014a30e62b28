//! Registration entries: which processes, behind which agents, get which SPIFFE IDs. An [`Entry`] can only be made by
//! [`Entry::new`], which holds it inside what its namespace owns (invariant 13); the lint checks that again on the
//! finished certificate.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::limits::{
    DNS_NAMES_MAX, FEDERATES_WITH_MAX, HINT_BYTES_MAX, SELECTORS_BYTES_MAX, SELECTORS_MAX, SVID_TTL_DEFAULT,
    SVID_TTL_MAX, SVID_TTL_MIN,
};
use types::{AgentName, Labels, Millis, NamespaceName, Reason, Refusal, Revision, SpiffeId, Time, TrustDomain};

use crate::{DnsName, Pattern, Template, Values};

/// What a namespace may have issued: ids strictly under `/ns/{namespace}/` of one trust domain, and DNS names under the
/// suffixes that a cluster admin granted it.
#[derive(Clone, Copy, Debug)]
pub struct Grant<'a> {
    /// The cluster's own trust domain.
    pub trust_domain: &'a TrustDomain,
    /// The namespace.
    pub namespace: &'a NamespaceName,
    /// Its granted DNS suffixes; none by default.
    pub dns_suffixes: &'a [DnsName],
}

/// Who hands out the identities of an entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Parent {
    /// This agent alone.
    Agent(AgentName),
    /// Every agent that delivers the identities of the namespace; written `-`, as AIP-159 writes any.
    Every,
}

/// What a caller asks an entry to be: parsed, not yet judged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntrySpec {
    /// The id its workloads get. With variables there are many, one for each of what they stand for.
    pub spiffe_id: Template,
    /// Who may ask for it.
    pub parent: Parent,
    /// What a process must have, all of it.
    pub selectors: BTreeSet<Pattern>,
    /// Life of its SVIDs.
    pub svid_ttl: Millis,
    /// DNS names its SVIDs also carry, in this order.
    pub dns_names: Vec<Template>,
    /// A word that helps a workload with several identities tell them apart (Workload API §5.2.1); may be empty.
    pub hint: String,
    /// From then on it is as if there were no such entry, and no SVID under it lasts longer; none: until it is deleted.
    pub expires: Option<Time>,
    /// For people and filters.
    pub labels: Labels,
    /// Other trust domains whose workloads its own may know.
    pub federates_with: BTreeSet<TrustDomain>,
}

/// Who one workload of an entry is, and how long that may be said of it at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Its id.
    pub spiffe_id: SpiffeId,
    /// The DNS names that stand beside it.
    pub dns_names: Vec<DnsName>,
    /// Life of an SVID.
    pub svid_ttl: Millis,
    /// No SVID lasts longer, whatever its life.
    pub expires: Option<Time>,
}

impl EntrySpec {
    /// Whoever has those selectors is `spiffe_id`, without anything else that an entry can say.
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
        }
    }

    /// Reads the texts of a request: `path` is the part of the id after the trust domain, such as `/ns/pay/{service}`.
    ///
    /// # Errors
    /// `InvalidArgument` for the first text that does not parse, `LimitExceeded` for too many. What the namespace owns is judged by [`Entry::new`].
    pub fn parse(
        trust_domain: &TrustDomain,
        path: &str,
        parent: Parent,
        selectors: &[String],
        dns_names: &[String],
    ) -> Result<Self, Refusal> {
        if selectors.len() > SELECTORS_MAX || dns_names.len() > DNS_NAMES_MAX {
            let message = format!("an entry has at most {SELECTORS_MAX} selectors and {DNS_NAMES_MAX} DNS names");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if !path.starts_with('/') {
            let shown: String = path.chars().take(80).collect();
            let message = format!("`{shown}` is not the path of a SPIFFE ID: one begins with `/`, as in /ns/pay/api");
            return Err(Refusal::new(Reason::InvalidArgument, message));
        }
        Ok(Self {
            spiffe_id: Template::parse(&format!("{}{path}", trust_domain.id()))?,
            parent,
            selectors: selectors.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>()?,
            svid_ttl: SVID_TTL_DEFAULT,
            dns_names: dns_names
                .iter()
                .map(|text| Template::parse(text).map(Template::into_lowercase))
                .collect::<Result<_, _>>()?,
            hint: String::new(),
            expires: None,
            labels: Labels::default(),
            federates_with: BTreeSet::new(),
        })
    }

    /// The part of the id after the trust domain.
    #[must_use]
    pub fn path(&self) -> &str {
        let after_scheme = self.spiffe_id.as_str().strip_prefix("spiffe://").unwrap_or_default();
        after_scheme.find('/').and_then(|start| after_scheme.get(start..)).unwrap_or_default()
    }

    /// Who the workload is in which the variables stand for that.
    ///
    /// # Errors
    /// `InvalidArgument` when a variable stands for nothing, or for what makes no id or no DNS name.
    pub fn identity(&self, values: &Values) -> Result<Identity, Refusal> {
        let id = self.spiffe_id.fill(values)?;
        let spiffe_id = SpiffeId::parse(&id).map_err(|why| {
            let shown: String = id.chars().take(120).collect();
            Refusal::new(Reason::InvalidArgument, format!("`{shown}` is not the id of a workload: {why}"))
        })?;
        // Values are not converted to lowercase: the distinct workloads `API` and `api` must not share a DNS name.
        let dns_names = self.dns_names.iter().map(|name| DnsName::parse_canonical(&name.fill(values)?));
        let dns_names = dns_names.collect::<Result<_, Refusal>>()?;
        Ok(Identity { spiffe_id, dns_names, svid_ttl: self.svid_ttl, expires: self.expires })
    }
}

/// A registration entry: an [`EntrySpec`] that its namespace may have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    spec: EntrySpec,
    created: Time,
    revision: Revision,
}

impl Entry {
    /// Judges a specification against what the namespace owns.
    ///
    /// # Errors
    /// `OutsideNamespace` for an id or DNS name the namespace does not own; `InvalidArgument` or `LimitExceeded` for a
    /// field out of its bounds.
    pub fn new(spec: EntrySpec, grant: Grant<'_>, created: Time, revision: Revision) -> Result<Self, Refusal> {
        check_selectors(&spec.selectors)?;
        check_variables(&spec)?;
        for sample in samples(&spec) {
            let identity = spec.identity(&sample)?;
            grant.check_id(&identity.spiffe_id)?;
            grant.check_dns_names(&identity.dns_names)?;
        }
        check_ttl(spec.svid_ttl)?;
        check_hint(&spec.hint)?;
        spec.labels.check()?;
        check_federation(&spec.federates_with, grant.trust_domain)?;
        Ok(Self { spec, created, revision })
    }

    /// The same entry with a new specification: it keeps its age, which decides its place among others.
    ///
    /// # Errors
    /// As [`Entry::new`].
    pub fn update(&self, spec: EntrySpec, grant: Grant<'_>, revision: Revision) -> Result<Self, Refusal> {
        Self::new(spec, grant, self.created, revision)
    }

    /// What it says.
    #[must_use]
    pub const fn spec(&self) -> &EntrySpec {
        &self.spec
    }

    /// Who one of its workloads is.
    ///
    /// # Errors
    /// `InvalidArgument` unless `values` says what each of its variables stands for, and nothing else; as [`EntrySpec::identity`].
    pub fn identity(&self, values: &Values) -> Result<Identity, Refusal> {
        if !values.as_map().keys().map(String::as_str).eq(self.spec.spiffe_id.variables()) {
            let message = format!("what was said of the variables is not what `{}` asks for", self.spec.spiffe_id);
            return Err(Refusal::new(Reason::InvalidArgument, message));
        }
        self.spec.identity(values)
    }

    /// Who may ask for it.
    #[must_use]
    pub const fn parent(&self) -> &Parent {
        &self.spec.parent
    }

    /// When it was first made; the oldest matching entry is a workload's default identity.
    #[must_use]
    pub const fn created(&self) -> Time {
        self.created
    }

    /// The log index that last changed it.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether it counts for nothing any more.
    #[must_use]
    pub fn has_expired(&self, now: Time) -> bool {
        self.spec.expires.is_some_and(|expires| expires <= now)
    }
}

impl Parent {
    /// Parses an agent's name, or `-`.
    ///
    /// # Errors
    /// `InvalidArgument` for anything else.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        match text {
            "-" => Ok(Self::Every),
            name => AgentName::parse(name)
                .map(Self::Agent)
                .map_err(|error| Refusal::new(Reason::InvalidArgument, error.to_string())),
        }
    }
}

impl std::fmt::Display for Parent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Agent(name) => std::fmt::Display::fmt(name, f),
            Self::Every => f.write_str("-"),
        }
    }
}

impl TryFrom<String> for Parent {
    type Error = Refusal;
    fn try_from(text: String) -> Result<Self, Refusal> {
        Self::parse(&text)
    }
}

impl From<Parent> for String {
    fn from(parent: Parent) -> Self {
        parent.to_string()
    }
}

impl Grant<'_> {
    /// Whether the namespace owns that id.
    ///
    /// # Errors
    /// `OutsideNamespace`, naming the path that it does own.
    pub fn check_id(&self, id: &SpiffeId) -> Result<(), Refusal> {
        let Self { trust_domain, namespace, .. } = self;
        if id.trust_domain() == *trust_domain && id.is_owned_by(namespace) {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::OutsideNamespace,
            format!(
                "`{id}` is outside namespace `{namespace}`: use an id under `spiffe://{trust_domain}/ns/{namespace}/`"
            ),
        ))
    }

    /// Whether the namespace owns those DNS names, each named once.
    ///
    /// # Errors
    /// `OutsideNamespace`, `LimitExceeded` or `InvalidArgument`.
    pub fn check_dns_names(&self, names: &[DnsName]) -> Result<(), Refusal> {
        if names.len() > DNS_NAMES_MAX {
            return Err(Refusal::new(Reason::LimitExceeded, format!("an entry has at most {DNS_NAMES_MAX} DNS names")));
        }
        if names.iter().collect::<BTreeSet<_>>().len() != names.len() {
            return Err(Refusal::new(Reason::InvalidArgument, "a DNS name is given twice, remove one"));
        }
        match names.iter().find(|name| !self.dns_suffixes.iter().any(|suffix| name.is_under(suffix))) {
            None => Ok(()),
            Some(name) => Err(Refusal::new(
                Reason::OutsideNamespace,
                format!("DNS name `{name}` is not under a suffix granted to namespace `{}`", self.namespace),
            )),
        }
    }
}

/// What a variable stands for is found in a process, and tells its id apart.
fn check_variables(spec: &EntrySpec) -> Result<(), Refusal> {
    // Two in one segment could be told apart in more than one way: `eu-1` and `api`, or `eu` and `1-api`.
    if spec.path().split('/').any(|segment| segment.matches('{').count() > 1) {
        let message = "two variables in one part of the path would give different workloads one id: put a `/` between";
        return Err(Refusal::new(Reason::InvalidArgument, message));
    }
    let found: BTreeSet<&str> = spec.selectors.iter().filter_map(Pattern::variable).collect();
    let named = spec.spiffe_id.variables();
    let in_dns_names = spec.dns_names.iter().flat_map(Template::variables).filter(|name| !named.contains(name));
    match found.symmetric_difference(&named).copied().chain(in_dns_names).next() {
        None => Ok(()),
        Some(odd) => {
            let message = format!("the variable `{odd}` must stand both in a selector and in the path");
            Err(Refusal::new(Reason::InvalidArgument, message))
        }
    }
}

/// Two workloads that differ in every variable. A value stays within its segment, so what is inside the namespace for both is so for all.
fn samples(spec: &EntrySpec) -> Vec<Values> {
    let named = spec.spiffe_id.variables();
    let sample = |first: char| -> BTreeMap<String, String> {
        named.iter().enumerate().map(|(n, name)| ((*name).to_owned(), format!("{first}{n}"))).collect()
    };
    let firsts: &[char] = if named.is_empty() { &['a'] } else { &['a', 'b'] };
    firsts.iter().filter_map(|first| Values::new(sample(*first)).ok()).collect()
}

fn check_selectors(selectors: &BTreeSet<Pattern>) -> Result<(), Refusal> {
    match selectors.len() {
        0 => Err(Refusal::new(
            Reason::InvalidArgument,
            "an entry needs at least one selector, or every process would match; add one such as `unix:uid:1000`",
        )),
        1..=SELECTORS_MAX => {
            let bytes: usize = selectors.iter().map(|selector| selector.to_string().len()).sum();
            if bytes <= SELECTORS_BYTES_MAX {
                return Ok(());
            }
            let message =
                format!("the selectors of an entry have at most {SELECTORS_BYTES_MAX} bytes, these have {bytes}");
            Err(Refusal::new(Reason::LimitExceeded, message))
        }
        _ => Err(Refusal::new(Reason::LimitExceeded, format!("an entry has at most {SELECTORS_MAX} selectors"))),
    }
}

pub(crate) fn check_ttl(ttl: Millis) -> Result<(), Refusal> {
    if (SVID_TTL_MIN..=SVID_TTL_MAX).contains(&ttl) {
        return Ok(());
    }
    let message = format!("a certificate lives from {SVID_TTL_MIN} to {SVID_TTL_MAX}, not `{ttl}`");
    Err(Refusal::new(Reason::InvalidArgument, message))
}

fn check_federation(others: &BTreeSet<TrustDomain>, own: &TrustDomain) -> Result<(), Refusal> {
    if others.contains(own) {
        let message = format!("every workload knows its own trust domain `{own}`: name others only");
        return Err(Refusal::new(Reason::InvalidArgument, message));
    }
    if others.len() > FEDERATES_WITH_MAX {
        let message = format!("an entry federates with at most {FEDERATES_WITH_MAX} trust domains");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    Ok(())
}

fn check_hint(hint: &str) -> Result<(), Refusal> {
    if hint.len() > HINT_BYTES_MAX {
        return Err(Refusal::new(Reason::LimitExceeded, format!("a hint has at most {HINT_BYTES_MAX} bytes")));
    }
    if hint.chars().any(char::is_control) {
        return Err(Refusal::new(Reason::InvalidArgument, "a hint holds printable characters only"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Selector;

    fn spec(id: &str) -> EntrySpec {
        let parent = Parent::parse("node-1").expect("a name");
        EntrySpec::new(&SpiffeId::parse(id).expect("an id"), parent, [Selector::UnixUid(1000).into()])
    }

    fn check(spec: EntrySpec) -> Result<Entry, Reason> {
        let trust_domain = TrustDomain::parse("example.org").expect("a name");
        let namespace = NamespaceName::parse("pay").expect("a name");
        let suffixes = [DnsName::parse("pay.example").expect("a name")];
        let grant = Grant { trust_domain: &trust_domain, namespace: &namespace, dns_suffixes: &suffixes };
        Entry::new(spec, grant, Time(5), Revision(7)).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn an_entry_stays_inside_its_namespace() {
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
    fn dns_names_need_a_grant() {
        let with = |names: &[&str]| {
            let dns_names = names.iter().map(|name| Template::parse(name).expect("a name")).collect();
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
        let trust_domain = TrustDomain::parse("example.org").expect("a name");
        let spec = EntrySpec::parse(&trust_domain, path, Parent::Every, &owned(selectors), &owned(dns_names));
        check(spec.map_err(|refusal| refusal.reason)?)
    }

    #[test]
    fn one_entry_gives_each_workload_an_id_of_its_own() {
        let selectors = ["unix:path:/srv/{service}/run", "unix:uid:{uid}"];
        let entry = template("/ns/pay/{service}/{uid}", &selectors, &["{service}.pay.example"]).expect("an entry");
        let values = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            Values::new(pairs.collect()).expect("values")
        };
        let identity = entry.identity(&values(&[("service", "api"), ("uid", "7")])).expect("an identity");
        assert_eq!(identity.spiffe_id.to_string(), "spiffe://example.org/ns/pay/api/7");
        assert_eq!(identity.dns_names, [DnsName::parse("api.pay.example").expect("a name")]);
        for wrong in [
            &[("service", "api")][..],
            &[("service", "api"), ("uid", "7"), ("more", "1")],
            &[("service", ".."), ("uid", "7")],
            &[("service", "Api"), ("uid", "7")], // no DNS name
        ] {
            assert_eq!(entry.identity(&values(wrong)).expect_err("wrong").reason, Reason::InvalidArgument, "{wrong:?}");
        }
    }

    #[test]
    fn no_variable_leads_out_of_the_namespace() {
        let of_service =
            |path: &str, dns_names: &[&str]| template(path, &["unix:path:/srv/{a}"], dns_names).map(|_| ());
        assert_eq!(of_service("/ns/pay/{a}", &["x.{a}.pay.example"]), Ok(()));
        for outside in ["/ns/{a}/x", "/ns/p{a}/x", "/{a}/pay/x", "/ns/{a}", "/{a}"] {
            assert_eq!(of_service(outside, &[]), Err(Reason::OutsideNamespace), "{outside}");
        }
        assert_eq!(of_service("/ns/pay/{a}", &["x.{a}"]), Err(Reason::OutsideNamespace));
        // One that nothing is found for, one that changes nothing, one that only a DNS name has.
        for (path, dns_names) in
            [("/ns/pay/{a}/{b}", &[][..]), ("/ns/pay/x", &[]), ("/ns/pay/{a}", &["{b}.pay.example"])]
        {
            assert_eq!(of_service(path, dns_names), Err(Reason::InvalidArgument), "{path}");
        }
    }

    #[test]
    fn fields_have_bounds() {
        let good = || spec("spiffe://example.org/ns/pay/api");
        let none = EntrySpec { selectors: BTreeSet::new(), ..good() };
        assert_eq!(check(none), Err(Reason::InvalidArgument));
        let many = (0..).take(SELECTORS_MAX + 1).map(|uid| Selector::UnixUid(uid).into()).collect();
        assert_eq!(check(EntrySpec { selectors: many, ..good() }), Err(Reason::LimitExceeded));
        // Two selectors that have as many bytes as all may have together, and one byte more.
        let of_bytes = |bytes: usize| {
            let path = |first: &str, bytes: usize| format!("/{first}{}", "a".repeat(bytes - "unix:path:/x".len()));
            let half = SELECTORS_BYTES_MAX / 2;
            let paths = [path("x", half), path("y", bytes - half)];
            EntrySpec { selectors: paths.map(|path| Selector::UnixPath(path).into()).into(), ..good() }
        };
        assert!(check(of_bytes(SELECTORS_BYTES_MAX)).is_ok());
        assert_eq!(check(of_bytes(SELECTORS_BYTES_MAX + 1)), Err(Reason::LimitExceeded));
        for svid_ttl in [Millis(0), Millis(SVID_TTL_MIN.0 - 1), Millis(SVID_TTL_MAX.0 + 1)] {
            assert_eq!(check(EntrySpec { svid_ttl, ..good() }), Err(Reason::InvalidArgument), "{svid_ttl}");
        }
        let long = EntrySpec { hint: "a".repeat(HINT_BYTES_MAX + 1), ..good() };
        assert_eq!(check(long), Err(Reason::LimitExceeded));
        assert_eq!(check(EntrySpec { hint: "a\n".to_owned(), ..good() }), Err(Reason::InvalidArgument));
    }

    #[test]
    fn an_update_keeps_the_age() {
        let entry = check(spec("spiffe://example.org/ns/pay/api")).expect("an entry");
        let trust_domain = TrustDomain::parse("example.org").expect("a name");
        let namespace = NamespaceName::parse("pay").expect("a name");
        let grant = Grant { trust_domain: &trust_domain, namespace: &namespace, dns_suffixes: &[] };
        let updated = entry.update(spec("spiffe://example.org/ns/pay/b"), grant, Revision(9)).expect("an entry");
        assert_eq!((updated.created(), updated.revision()), (Time(5), Revision(9)));
    }

    #[test]
    fn the_stored_form_of_an_entry_is_fixed() {
        let filled = EntrySpec {
            dns_names: vec![Template::parse("a.pay.example").expect("a name")],
            hint: "api".to_owned(),
            ..spec("spiffe://example.org/ns/pay/api")
        };
        let entry = check(filled).expect("an entry");
        let bytes = postcard::to_stdvec(&entry).expect("encodes");
        let printed: String = bytes.escape_ascii().map(char::from).collect();
        expect_test::expect![[r#"\x1fspiffe://example.org/ns/pay/api\x06node-1\x01\runix:uid:1000\x80\xdd\xdb\x01\x01\ra.pay.example\x03api\x00\x00\x00\x05\x07"#]].assert_eq(&printed);
        assert_eq!(postcard::from_bytes::<Entry>(&bytes).expect("decodes"), entry);
    }

    proptest! {
        #[test]
        fn no_path_outside_the_namespace_gets_in(path in "(/[a-z.]{1,5}){1,5}") {
            if let Ok(id) = SpiffeId::parse(&format!("spiffe://example.org{path}")) {
                let made = check(spec(&id.to_string())).is_ok();
                let segments: Vec<_> = path.split('/').collect();
                prop_assert_eq!(made, segments.len() > 3 && segments[1] == "ns" && segments[2] == "pay");
            }
        }
    }
}
