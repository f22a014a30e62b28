//! Maps SPIRE's registration entries to Chancery's (docs/operate/spire-migration.md).
//!
//! An entry is mapped only if the result gives its identity to no more processes, and for no longer, than SPIRE did.
//! Limits and grants are left to the cluster, which validates each result.

mod export;
mod selectors;

use std::collections::{BTreeMap, BTreeSet};

use ca::DnsName;
use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry, UpdateEntryRequest};
use prost_types::FieldMask;
use serde::Serialize;
use types::limits::{JWT_SVID_TTL, JWT_SVID_TTL_MAX, PATH_PREFIXES_MAX, SVID_TTL_DEFAULT, SVID_TTL_MAX, SVID_TTL_MIN};
use types::path_prefixes::{check_prefix, is_reserved, overlap};
use types::{EntryName, Millis, NamespaceName, PathPrefixes, SpiffeId, Time, TrustDomain};

pub use self::export::{Export, SpireEntry, SpireId, SpireSelector};
use super::{EntryWrite, FieldChange, OWNER_LABEL};
use crate::input::values::{from_wire_duration, from_wire_time, to_wire_duration, to_wire_time};

/// The value of the owner label of imported entries.
const OWNER: &str = "spire-import";
/// Its value for the entries of a running server, which may be pruned.
pub const LIVE_OWNER: &str = "spire-migration";

/// The cluster that entries are mapped for.
#[derive(Debug)]
pub struct Destination {
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The namespaces that may receive entries.
    pub namespaces: BTreeSet<NamespaceName>,
    /// Whether `namespaces` lists all of the cluster's.
    pub has_all_namespaces: bool,
    /// The path prefixes of `namespaces`, without removed ones.
    pub prefixes: PathPrefixes,
    /// The resource name of the agent that replaces each of SPIRE's parent IDs.
    pub parents: BTreeMap<String, String>,
    /// The ID of the group of agents that replaces each of the other parent IDs.
    pub groups: BTreeMap<String, String>,
    /// Whether the entries come from a running server instead of a file.
    pub is_live: bool,
    /// The time against which expiry is checked.
    pub now: Time,
}

impl Destination {
    /// Gives an entry's SPIFFE ID an owner if it has none: the namespace in its path, or else `fallback`.
    pub fn claim(&mut self, entry: &SpireEntry, fallback: &NamespaceName) {
        let Ok(id) = self.trust_domain.workload(&entry.spiffe_id.path) else { return };
        if let Some(owner) = self.prefixes.owner(&id) {
            self.namespaces.insert(owner);
        } else if self.prefixes.iter().nth(PATH_PREFIXES_MAX - 1).is_none()
            && let Some(prefix) = free_prefix(&id, &self.prefixes)
        {
            let mut prefixes = BTreeMap::from(std::mem::take(&mut self.prefixes));
            prefixes.insert(prefix.to_owned(), fallback.clone());
            self.prefixes = prefixes.into();
            self.namespaces.insert(fallback.clone());
        }
    }
}

/// One of SPIRE's entries, and what becomes of it.
#[derive(Debug)]
pub struct Item {
    /// SPIRE's ID of the entry.
    pub spire_id: String,
    /// The SPIFFE ID that the entry issues.
    pub spiffe_id: String,
    /// The SPIFFE ID of its parent in SPIRE.
    pub parent_id: String,
    /// What becomes of the entry.
    pub mapping: Mapping,
}

impl Item {
    /// Returns the namespace that the entry is mapped to.
    pub fn namespace(&self) -> Option<&NamespaceName> {
        if let Mapping::Entry(entry) = &self.mapping { Some(&entry.namespace) } else { None }
    }
}

/// The result of mapping an entry.
#[derive(Debug)]
pub enum Mapping {
    /// An entry to import.
    Entry(MappedEntry),
    /// A node alias that [`Destination::parents`] replaces.
    ReplacedAlias,
    /// An entry that cannot be imported, with the reasons.
    Skipped(Vec<Problem>),
}

/// An entry to import.
#[derive(Debug)]
pub struct MappedEntry {
    /// The namespace that owns the entry's SPIFFE ID.
    pub namespace: NamespaceName,
    /// Unique within an export.
    pub name: String,
    /// The differences from SPIRE's entry.
    pub warnings: Vec<String>,
    entry: Box<Entry>,
}

impl MappedEntry {
    /// Returns the path of the entry's SPIFFE ID.
    pub fn path(&self) -> &str {
        &self.entry.path
    }

    /// Returns the resource name of the parent agent.
    pub fn parent(&self) -> &str {
        &self.entry.parent_agent
    }

    /// Returns the trust domains that the entry federates with.
    pub fn federates_with(&self) -> impl Iterator<Item = &String> {
        self.entry.federates_with.iter()
    }

    /// Returns the entry's valid DNS names.
    pub fn dns_names(&self) -> impl Iterator<Item = DnsName> {
        self.entry.dns_names.iter().filter_map(|name| DnsName::parse(name).ok())
    }

    /// Returns the step that creates the entry or updates `current`, or `None` if it already matches.
    ///
    /// # Errors
    /// Fails if something else manages `current`.
    pub fn plan(&self, current: Option<Entry>) -> Result<Option<EntryWrite>, String> {
        let mut entry = Entry::clone(&self.entry);
        let Some(current) = current else {
            let parent = format!("namespaces/{}", self.namespace);
            let entry_id = self.name.clone();
            let request = CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
            return Ok(Some(EntryWrite::Create(Box::new(request))));
        };
        // A migration takes over what was imported from a file.
        let is_foreign = |other: &&String| *other != OWNER && entry.labels.get(OWNER_LABEL) != Some(*other);
        if let Some(other) = current.labels.get(OWNER_LABEL).filter(is_foreign) {
            return Err(format!("managed by another owner, `{other}`: remove the `{OWNER_LABEL}` label to import it"));
        }
        // SPIRE has no labels, so an import keeps those that an operator has set.
        entry.labels = current.labels.clone().into_iter().chain(entry.labels).collect();
        let show = |values: Vec<String>| if values.is_empty() { "none".to_owned() } else { values.join(" ") };
        let differing =
            imported_fields(&current).into_iter().zip(imported_fields(&entry)).filter(|(from, to)| from != to);
        let changes: Vec<_> =
            differing.map(|((field, from), (_, to))| FieldChange { field, from: show(from), to: show(to) }).collect();
        // The entry carries the etag that was read, so a concurrent change makes the update fail.
        let svid_ttl = entry.svid_ttl.or(Some(to_wire_duration(SVID_TTL_DEFAULT)));
        let request = UpdateEntryRequest {
            entry: Some(Entry { name: current.name, etag: current.etag, mesh: current.mesh, svid_ttl, ..entry }),
            update_mask: Some(FieldMask { paths: changes.iter().map(|change| change.field.to_owned()).collect() }),
            ..Default::default()
        };
        Ok((!changes.is_empty()).then(|| EntryWrite::Update(Box::new(request), changes)))
    }
}

/// Returns the values of the fields that an import sets, as the cluster stores them.
fn imported_fields(entry: &Entry) -> [(&'static str, Vec<String>); 10] {
    let sorted = |list: &[String]| list.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect();
    let text = |text: &str| Vec::from_iter((!text.is_empty()).then(|| text.to_owned()));
    [
        ("path", text(&entry.path)),
        ("parent_agent", text(&entry.parent_agent)),
        ("selectors", sorted(&entry.selectors)),
        ("svid_ttl", vec![entry.svid_ttl.as_ref().map_or(SVID_TTL_DEFAULT, from_wire_duration).to_string()]),
        ("jwt_svid_ttl", vec![entry.jwt_svid_ttl.as_ref().map_or(JWT_SVID_TTL, from_wire_duration).to_string()]),
        ("dns_names", entry.dns_names.iter().map(|name| types::host_name::normalize(name)).collect()),
        ("hint", text(&entry.hint)),
        ("federates_with", sorted(&entry.federates_with)),
        ("expire_time", entry.expire_time.iter().map(|time| from_wire_time(time).to_rfc3339()).collect()),
        ("labels", entry.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()),
    ]
}

/// Why an entry is not imported.
#[derive(Serialize, Clone, Debug)]
pub struct Problem {
    /// Why the entry cannot be imported.
    pub reason: String,
    /// `None` if the reason says what to do.
    pub fix: Option<String>,
}

impl Problem {
    fn new(reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { reason: reason.into(), fix: Some(fix.into()) }
    }
}

/// Maps entries, in order.
pub fn map(entries: &[SpireEntry], destination: &Destination) -> Vec<Item> {
    let mut name_counts = BTreeMap::<String, usize>::new();
    let mut hint_counts = BTreeMap::<_, usize>::new();
    let hint_key = |entry: &SpireEntry| {
        (entry.parent_id.to_string(), entry.hint.clone(), entry.selectors.iter().cloned().collect::<BTreeSet<_>>())
    };
    for entry in entries {
        *name_counts.entry(entry_name(&entry.id)).or_default() += 1;
        if !entry.hint.is_empty() {
            *hint_counts.entry(hint_key(entry)).or_default() += 1;
        }
    }
    let item = |entry: &SpireEntry| {
        let name = entry_name(&entry.id);
        let mut mapping = if entry.id.is_empty() || name_counts.get(&name) != Some(&1) {
            Mapping::Skipped(vec![Problem::new("its `id` is missing or not unique", "give each entry its own `id`")])
        } else if entry.is_node_alias() {
            map_alias(entry, destination)
        } else {
            map_workload(entry, name, destination)
        };
        if let Mapping::Entry(mapped) = &mut mapping
            && hint_counts.get(&hint_key(entry)).is_some_and(|count| *count > 1)
        {
            let warning = "another entry has the same hint and selectors, and a workload may not get the one that \
                           SPIRE gives it: delete the newer one";
            mapped.warnings.push(warning.to_owned());
        }
        let spiffe_id = entry.spiffe_id.to_string();
        let parent_id = entry.parent_id.to_string();
        Item { spire_id: entry.id.clone(), spiffe_id, parent_id, mapping }
    };
    entries.iter().map(item).collect()
}

/// Returns whether one of an entry's selectors has no equivalent.
pub fn has_unknown_selector(entry: &SpireEntry) -> bool {
    entry.selectors.iter().any(|selector| selectors::translate(selector).is_err())
}

/// Derives a name from SPIRE's entry ID. If the ID has to be altered, a hash of it keeps the names distinct.
pub fn entry_name(id: &str) -> String {
    let name = format!("spire-{id}");
    if EntryName::parse(&name).is_ok() {
        return name;
    }
    format!("spire-{}-{}", plain_name(id), short_hash(id))
}

/// Returns the first 40 characters of a text in lowercase, with a hyphen for each that a name cannot have.
pub fn plain_name(text: &str) -> String {
    text.chars().take(40).map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' }).collect()
}

/// Returns 16 hexadecimal digits of the SHA-256 of a text.
pub fn short_hash(text: &str) -> String {
    format!("{:.16}", hex::encode(crypto::hash::sha256(text.as_bytes())))
}

fn map_alias(entry: &SpireEntry, destination: &Destination) -> Mapping {
    let id = entry.spiffe_id.to_string();
    if destination.parents.contains_key(&id) {
        return Mapping::ReplacedAlias;
    }
    let fix = format!("--parent {id}=agents/NAME");
    Mapping::Skipped(vec![Problem::new("it is a node alias, which only `chancery migrate spire` can import", fix)])
}

fn map_workload(entry: &SpireEntry, name: String, destination: &Destination) -> Mapping {
    let mut problems = Vec::new();
    let mut warnings = Vec::new();
    let namespace = owner(entry, destination).map_err(|problem| problems.push(problem)).ok();
    let parent_id = entry.parent_id.to_string();
    let group = destination.groups.get(&parent_id);
    let parent_agent = destination.parents.get(&parent_id).cloned().or(group.map(|_| "agents/-".to_owned()));
    if parent_agent.is_none() {
        problems.push(Problem::new("no agent replaces its parent", format!("--parent {parent_id}=agents/NAME")));
    }
    let mut selectors: BTreeSet<_> = group.iter().map(|group| format!("agent:group:{group}")).collect();
    for selector in &entry.selectors {
        selectors.extend(selectors::translate(selector).map_err(|problem| problems.push(problem)).ok());
    }
    if entry.selectors.is_empty() {
        problems.push(Problem::new("it has no selectors", "add one, such as `unix:uid`"));
    }
    let uses = |prefix: &str| selectors.iter().any(|selector: &String| selector.starts_with(prefix));
    if uses("unix:path:") && (uses("k8s:") || uses("docker:")) {
        warnings.push("`unix:path` does not match an executable that exists only inside a container".to_owned());
    }
    if uses("k8s:pod-uid:") {
        warnings
            .push("it is for one pod: before SPIRE stops, add a template entry for the pods that follow".to_owned());
    }
    for name in entry.dns_names.iter().map(|name| name.to_ascii_lowercase()) {
        problems.extend(DnsName::parse(&name).err().map(|refusal| Problem::new(refusal.message, "remove that name")));
    }
    let [svid_ttl, jwt_svid_ttl] = check_ttls(entry, &mut problems, &mut warnings).map(|ttl| ttl.map(to_wire_duration));
    let expires = (entry.expires_at != 0).then(|| Time(entry.expires_at.saturating_mul(1_000)));
    if let Some(past) = expires.filter(|expires| *expires <= destination.now) {
        problems.push(Problem::new(format!("it expired at {}", past.to_rfc3339()), "delete it in SPIRE"));
    }
    check_other_fields(entry, &mut problems, &mut warnings);
    let Some(namespace) = namespace.filter(|_| problems.is_empty()) else { return Mapping::Skipped(problems) };

    let trust_domains = entry.federates_with.iter().map(|name| name.trim_start_matches("spiffe://").to_owned());
    let owner = if destination.is_live { LIVE_OWNER } else { OWNER };
    let entry = Box::new(Entry {
        path: entry.spiffe_id.path.clone(),
        parent_agent: parent_agent.unwrap_or_default(),
        selectors: selectors.into_iter().collect(),
        svid_ttl,
        jwt_svid_ttl,
        dns_names: entry.dns_names.iter().map(|name| name.to_ascii_lowercase()).collect(),
        hint: entry.hint.clone(),
        expire_time: expires.map(to_wire_time),
        federates_with: trust_domains.map(|name| name.to_ascii_lowercase()).collect(),
        labels: [(OWNER_LABEL.to_owned(), owner.to_owned())].into(),
        ..Entry::default()
    });
    Mapping::Entry(MappedEntry { namespace, name, warnings, entry })
}

/// Returns the namespace that owns the entry's SPIFFE ID.
fn owner(entry: &SpireEntry, destination: &Destination) -> Result<NamespaceName, Problem> {
    const NEW_ID: &str = "give the workload another SPIFFE ID";
    let Destination { trust_domain, namespaces, prefixes, .. } = destination;
    if entry.spiffe_id.trust_domain != trust_domain.as_str() {
        let fix = format!("use a cluster that was initialized with `--trust-domain {}`", entry.spiffe_id.trust_domain);
        return Err(Problem::new(format!("the cluster's trust domain is `{trust_domain}`"), fix));
    }
    let id = trust_domain.workload(&entry.spiffe_id.path).map_err(|error| Problem::new(error.to_string(), NEW_ID))?;
    match prefixes.owner(&id) {
        _ if id.login_role().is_some() => Err(Problem::new("its path is reserved for a login role", NEW_ID)),
        Some(namespace) if namespaces.contains(&namespace) => Ok(namespace),
        None if is_reserved(id.path()) => {
            Err(Problem::new("its path is reserved, or has no valid namespace name after /ns/", NEW_ID))
        }
        _ if !destination.has_all_namespaces => Err(Problem::new(
            "the selected namespace does not own its path",
            "import it as an admin, without `--namespace`",
        )),
        Some(namespace) => Err(Problem::new(
            format!("namespace `{namespace}` does not exist"),
            format!("chancery namespace create {namespace}"),
        )),
        None => Err(match free_prefix(&id, prefixes) {
            Some(prefix) => Problem::new(
                "no namespace owns its path",
                format!("chancery namespace update NAMESPACE --path-prefix {prefix}"),
            ),
            None => Problem::new("each prefix of its path is too long or overlaps an assigned one", NEW_ID),
        }),
    }
}

/// Returns the shortest prefix of an ID's path that can be assigned.
fn free_prefix<'a>(id: &'a SpiffeId, assigned: &PathPrefixes) -> Option<&'a str> {
    let path = id.path();
    let ends = path.match_indices('/').map(|(end, _)| end).skip(1).chain([path.len()]);
    let is_free =
        |prefix: &str| check_prefix(prefix).is_ok() && !assigned.iter().any(|(other, _)| overlap(other, prefix));
    ends.filter_map(|end| path.get(..end)).find(|prefix| is_free(prefix))
}

/// Returns the lifetimes that the entry sets for X.509-SVIDs and JWT-SVIDs. They are shortened, never extended.
fn check_ttls(entry: &SpireEntry, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) -> [Option<Millis>; 2] {
    let fields =
        [("x509_svid_ttl", entry.x509_svid_ttl, SVID_TTL_MAX), ("jwt_svid_ttl", entry.jwt_svid_ttl, JWT_SVID_TTL_MAX)];
    fields.map(|(field, seconds, max)| {
        let ttl = Millis::from_secs(seconds.into());
        if ttl > max {
            warnings.push(format!("`{field}` is shortened from {ttl} to {max}"));
        } else if seconds != 0 && ttl < SVID_TTL_MIN {
            let reason = format!("`{field}` is {ttl}, but Chancery's minimum is {SVID_TTL_MIN}");
            problems.push(Problem::new(reason, format!("to accept that, set it to {}", SVID_TTL_MIN.0 / 1_000)));
        }
        (seconds != 0).then_some(ttl.min(max))
    })
}

fn check_other_fields(entry: &SpireEntry, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    if entry.admin {
        warnings.push("`admin` is not imported: grant the ID a role with `chancery role grant`".to_owned());
    }
    if entry.downstream {
        let reason = "it is for a `downstream` server, and Chancery does not sign CAs";
        problems.push(Problem::new(reason, "import that server's entries instead"));
    }
    if entry.store_svid {
        let reason = "it has `store_svid`, and Chancery does not write SVIDs to secret stores";
        problems.push(Problem::new(reason, "deliver the SVID as files (docs/operate/agent.md)"));
    }
    for field in entry.other_fields() {
        match field {
            "created_at" | "revision_number" | "disable_x509_svid_prefetch" => {}
            "wit_svid_ttl" => warnings.push("`wit_svid_ttl` is not imported: Chancery has no WIT-SVIDs".to_owned()),
            "jwt_svid_include_jti" => {
                warnings.push("JWT-SVIDs have a `jti`, but the agent may return the same token again".to_owned());
            }
            _ => problems.push(Problem::new(
                format!("field `{field}` is unknown, and may restrict the entry"),
                "if it does not, export the entry, remove the field, and use `chancery entry import`",
            )),
        }
    }
}

#[cfg(test)]
mod tests;
