//! Imports SPIRE's registration entries, for `entry import` and `migrate spire`.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::Client;
use chancery_client::proto::ca::v1::{Entry, GetBundleRequest};
use chancery_client::proto::cluster::v1::Namespace;
use serde::Serialize;
use types::{Cause, NamespaceName, SpiffeId, TrustDomain};

use super::spire::{Destination, Item, MappedEntry, Mapping, Problem};
use super::{EntryWrite, FieldChange, batches, validate_and_apply, write_batches};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::{now, parse_parent_agent, short_name};
use crate::lists::fetch_entries_of;

/// What happened to each mapped entry, by name. An entry that was already up to date is absent.
type Outcomes = BTreeMap<String, Result<EntryWrite, Problem>>;

/// Imports the mapped entries that the cluster accepts, and returns the result for each of `items`, in order.
pub async fn import(client: &Client, items: Vec<Item>, dry_run: bool) -> Result<Vec<ItemView>, Failure> {
    let mut by_namespace: BTreeMap<&NamespaceName, Vec<&MappedEntry>> = BTreeMap::new();
    for item in &items {
        if let Mapping::Entry(entry) = &item.mapping {
            by_namespace.entry(&entry.namespace).or_default().push(entry);
        }
    }
    let mut outcomes = Outcomes::new();
    for (namespace, entries) in by_namespace {
        match import_namespace(client, namespace, &entries, dry_run).await {
            Ok(results) => outcomes.extend(results),
            // The failure is specific to this namespace, so continue with the others.
            Err(failure) if matches!(failure.exit(), Exit::Denied | Exit::Invalid | Exit::NotFound) => {
                let problem = Problem { reason: format!("namespace `{namespace}`: {}", failure.message()), fix: None };
                outcomes.extend(entries.iter().map(|entry| (entry.name.clone(), Err(problem.clone()))));
            }
            Err(failure) => {
                let failure = failure.with_prefix(&format!("namespace `{namespace}`"));
                return Err(failure.append("other namespaces may have been imported, and it is safe to import again"));
            }
        }
    }
    Ok(items.into_iter().map(|item| ItemView::new(item, &mut outcomes)).collect())
}

/// Collects the values of `--parent`.
pub fn collect_parents(flags: Vec<(String, String)>) -> Result<BTreeMap<String, String>, Failure> {
    let mut parents = BTreeMap::new();
    for (id, agent) in flags {
        if parents.insert(id.clone(), agent).is_some() {
            let message = format!("`--parent` names `{id}` twice, but an entry has one parent");
            return Err(Failure::new(Exit::Usage, message).hint("name one agent, or agents/- for all"));
        }
    }
    Ok(parents)
}

/// Parses `SPIRE_ID=AGENT` into the SPIFFE ID and the agent's resource name.
pub fn parse_parent(text: &str) -> Result<(String, String), String> {
    let (id, agent) =
        text.split_once('=').ok_or("expected SPIRE_ID=AGENT, as in spiffe://example.org/db=agents/db-1")?;
    Ok((SpiffeId::parse(id).map_err(|error| error.to_string())?.to_string(), parse_parent_agent(agent)?))
}

/// Describes a cluster that has exactly the namespaces `rows`.
pub async fn destination(
    client: &Client,
    rows: &[Namespace],
    parents: BTreeMap<String, String>,
) -> Result<Destination, Failure> {
    let mut namespaces = BTreeSet::new();
    let mut prefixes = BTreeMap::new();
    for row in rows {
        let name = NamespaceName::parse(short_name(&row.name));
        let name = name.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        prefixes.extend(row.path_prefixes.iter().map(|prefix| (prefix.clone(), name.clone())));
        namespaces.insert(name);
    }
    let trust_domain = TrustDomain::parse(&client.bundles().get(GetBundleRequest {}).await?.trust_domain);
    Ok(Destination {
        trust_domain: trust_domain.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?,
        namespaces,
        has_all_namespaces: true,
        prefixes: prefixes.into(),
        parents,
        groups: BTreeMap::new(),
        is_live: false,
        now: now(),
    })
}

/// Imports those of a namespace's entries that the cluster accepts.
async fn import_namespace(
    client: &Client,
    namespace: &NamespaceName,
    entries: &[&MappedEntry],
    dry_run: bool,
) -> Result<Outcomes, Failure> {
    let existing = fetch_entries_of(client, namespace, "").await?;
    let mut existing: BTreeMap<String, Entry> =
        existing.into_iter().map(|entry| (short_name(&entry.name).to_owned(), entry)).collect();
    let mut outcomes = Outcomes::new();
    let mut names = Vec::new();
    let mut steps = Vec::new();
    for entry in entries {
        match entry.plan(existing.remove(&entry.name)) {
            Ok(None) => {}
            Ok(Some(step)) => {
                names.push(entry.name.clone());
                steps.push(step);
            }
            Err(reason) => {
                outcomes.insert(entry.name.clone(), Err(Problem { reason, fix: None }));
            }
        }
    }
    let mut refusals = find_refusals(client, namespace, &steps).await?;
    let mut accepted_names = Vec::new();
    let mut accepted = Vec::new();
    for (index, (name, step)) in names.into_iter().zip(steps).enumerate() {
        if let Some(failure) = refusals.remove(&index) {
            let reason = failure.message().trim_start_matches(format!("{name}: ").as_str()).to_owned();
            let needs_suffix = failure.cause() == Some(Cause::DnsSuffixNotGranted);
            let fix = needs_suffix.then(|| format!("chancery namespace update {namespace} --dns-suffix SUFFIX"));
            outcomes.insert(name, Err(Problem { reason, fix }));
        } else {
            accepted_names.push(name);
            accepted.push(step);
        }
    }
    validate_and_apply(client, namespace, &accepted, dry_run).await?;
    outcomes.extend(accepted_names.into_iter().zip(accepted.into_iter().map(Ok)));
    Ok(outcomes)
}

/// Returns why the cluster would refuse each invalid step, by index. A batch fails as a whole, so this bisects it.
async fn find_refusals(
    client: &Client,
    namespace: &NamespaceName,
    steps: &[EntryWrite],
) -> Result<BTreeMap<usize, Failure>, Failure> {
    let entries = client.entries();
    let mut refusals = BTreeMap::new();
    let mut pending = vec![(0, steps)];
    while let Some((start, part)) = pending.pop() {
        let Err((_, failure)) = write_batches(&entries, &batches(namespace, part), true).await else { continue };
        // Do not repeat a denied call, which would look like probing.
        if !matches!(failure.exit(), Exit::Invalid | Exit::Conflict) {
            return Err(failure);
        }
        if part.len() == 1 {
            refusals.insert(start, failure);
        } else {
            let (first, second) = part.split_at(part.len() / 2);
            pending.extend([(start + first.len(), second), (start, first)]);
        }
    }
    Ok(refusals)
}

/// The result for one of SPIRE's entries.
#[derive(Serialize)]
pub struct ItemView {
    /// SPIRE's ID of the entry.
    pub spire_id: String,
    /// The SPIFFE ID that the entry issues.
    pub spiffe_id: String,
    /// `create`, `update`, `unchanged`, `alias` or `skip`.
    pub action: &'static str,
    /// The resource name, if the entry is imported.
    pub name: Option<String>,
    changes: Vec<FieldChange>,
    /// The differences from SPIRE's entry.
    pub warnings: Vec<String>,
    problems: Vec<Problem>,
}

impl ItemView {
    /// Returns a line for each change, each problem and each fix.
    pub fn details(&self) -> Vec<String> {
        let mut lines: Vec<_> =
            self.changes.iter().map(|FieldChange { field, from, to }| format!("{field} {from} → {to}")).collect();
        for Problem { reason, fix } in &self.problems {
            lines.push(reason.clone());
            lines.extend(fix.iter().map(|fix| format!("  try: {fix}")));
        }
        lines
    }

    fn new(Item { spire_id, spiffe_id, mapping, .. }: Item, outcomes: &mut Outcomes) -> Self {
        let changes = Vec::new();
        let warnings = Vec::new();
        let problems = Vec::new();
        let skipped = Self { spire_id, spiffe_id, action: "skip", name: None, changes, warnings, problems };
        match mapping {
            Mapping::Skipped(problems) => Self { problems, ..skipped },
            Mapping::ReplacedAlias => {
                let warning = "the node alias is not imported: `--parent` replaces it, without its node selectors";
                Self { action: "alias", warnings: vec![warning.to_owned()], ..skipped }
            }
            Mapping::Entry(MappedEntry { namespace, name, warnings, .. }) => {
                let (action, changes) = match outcomes.remove(&name) {
                    Some(Err(problem)) => return Self { problems: vec![problem], ..skipped },
                    Some(Ok(EntryWrite::Update(_, changes))) => ("update", changes),
                    Some(Ok(_)) => ("create", Vec::new()),
                    None => ("unchanged", Vec::new()),
                };
                let name = Some(format!("namespaces/{namespace}/entries/{name}"));
                Self { action, name, changes, warnings, ..skipped }
            }
        }
    }
}
