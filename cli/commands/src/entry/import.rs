//! `chancery entry import`: creates and updates registration entries from an export of SPIRE's.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::proto::ca::v1::{Entry, GetBundleRequest};
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, ListNamespacesRequest, Namespace};
use clap::{Args, ValueEnum};
use serde::Serialize;
use types::{NamespaceName, Reason, SpiffeId, TrustDomain};

use super::apply::{validate_and_apply, write_batches};
use super::fetch_entries_of;
use crate::commands::apply::{AppliedStep, read_text};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::manifest::Change;
use crate::input::manifest::entries::spire::{self, Destination, Export, Item, MappedEntry, Mapping, Problem};
use crate::input::manifest::entries::{Step, batches};
use crate::input::pagination::{PAGE_SIZE, fetch_all_pages};
use crate::input::values::{now, parse_parent_agent, short_name};
use crate::output::{Show, note, printable};

/// Arguments of `entry import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// System that exported the file
    #[arg(long, value_name = "SYSTEM")]
    from: Source,
    /// Output of `spire-server entry show -output json`, or - for stdin
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Agent that replaces a parent ID of SPIRE's; agents/- means every agent that serves the entry's namespace; may be
    /// repeated
    #[arg(long = "parent", value_name = "SPIRE_ID=AGENT", value_parser = parse_parent)]
    parents: Vec<(String, String)>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Source {
    Spire,
}

/// What happened to each mapped entry, by name. An entry that was already up to date is absent.
type Outcomes = BTreeMap<String, Result<AppliedStep, Problem>>;

pub(super) async fn run(args: ImportArgs, context: &Context) -> Result<(), Failure> {
    let ImportArgs { from: Source::Spire, file, parents: parent_flags } = args;
    let parents = collect_parents(parent_flags)?;
    let export = Export::parse(&read_text(&file)?).map_err(|reason| {
        Failure::new(Exit::Invalid, format!("cannot read `{}`: {}", file.display(), printable(&reason)))
            .hint("spire-server entry show -output json")
    })?;
    let client = context.client().await?;
    let namespaces = fetch_namespaces(&client, context.explicit_namespace()).await?;
    let has_all_namespaces = context.explicit_namespace().is_none();
    let destination = Destination { has_all_namespaces, ..destination(&client, &namespaces, parents).await? };
    let items = spire::map(&export.entries, &destination);
    let known_ids: BTreeSet<&String> = items.iter().flat_map(|item| [&item.parent_id, &item.spiffe_id]).collect();
    for id in destination.parents.keys().filter(|id| !known_ids.contains(id)) {
        note(&format!("warning: `--parent` names `{id}`, which is not in the file"));
    }
    let report = ImportReport(import(&client, items, context.dry_run()).await?);
    context.print(&report)?;
    match report.count("skip") {
        0 => Ok(()),
        skipped => {
            let rest = if context.dry_run() { "this was a dry run" } else { "any others were imported" };
            let message = format!("skipped {skipped} of {} entries; {rest}", report.0.len());
            Err(Failure::new(Exit::Invalid, message).hint("apply the listed fixes, and run the command again"))
        }
    }
}

/// Imports the mapped entries that the cluster accepts, and returns the result for each of `items`, in order.
pub(crate) async fn import(client: &Client, items: Vec<Item>, dry_run: bool) -> Result<Vec<ItemView>, Failure> {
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
pub(crate) fn collect_parents(flags: Vec<(String, String)>) -> Result<BTreeMap<String, String>, Failure> {
    let mut parents = BTreeMap::new();
    for (id, agent) in flags {
        if parents.insert(id.clone(), agent).is_some() {
            let message = format!("`--parent` names `{id}` twice, but an entry has one parent");
            return Err(Failure::new(Exit::Usage, message).hint("name one agent, or agents/- for all"));
        }
    }
    Ok(parents)
}

pub(crate) fn parse_parent(text: &str) -> Result<(String, String), String> {
    let (id, agent) =
        text.split_once('=').ok_or("expected SPIRE_ID=AGENT, as in spiffe://example.org/db=agents/db-1")?;
    Ok((SpiffeId::parse(id).map_err(|error| error.to_string())?.to_string(), parse_parent_agent(agent)?))
}

/// Fetches the `selected` namespace, or else all.
pub(crate) async fn fetch_namespaces(
    client: &Client,
    selected: Option<&NamespaceName>,
) -> Result<Vec<Namespace>, Failure> {
    let api = client.namespaces();
    let fetch = async |page_token| {
        let request = ListNamespacesRequest { page_size: PAGE_SIZE, page_token, filter: String::new() };
        api.list(request).await.map(|page| (page.namespaces, page.next_page_token))
    };
    Ok(match selected {
        Some(name) => vec![api.get(GetNamespaceRequest { name: format!("namespaces/{name}") }).await?],
        None => fetch_all_pages(fetch).await.map_err(|error| {
            Failure::from(error).hint_for(Reason::PermissionDenied, "import one namespace with `--namespace NAME`")
        })?,
    })
}

/// Describes a cluster that has exactly the namespaces `rows`.
pub(crate) async fn destination(
    client: &Client,
    rows: &[Namespace],
    parents: BTreeMap<String, String>,
) -> Result<Destination, Failure> {
    let (mut namespaces, mut prefixes) = (BTreeSet::new(), BTreeMap::new());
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
    let (mut outcomes, mut names, mut steps) = (Outcomes::new(), Vec::new(), Vec::new());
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
    let (mut accepted_names, mut accepted) = (Vec::new(), Vec::new());
    for (index, (name, step)) in names.into_iter().zip(steps).enumerate() {
        if let Some(failure) = refusals.remove(&index) {
            let reason = failure.message().trim_start_matches(format!("{name}: ").as_str()).to_owned();
            let needs_suffix = reason.contains("not under a suffix");
            let fix = needs_suffix.then(|| format!("chancery namespace update {namespace} --dns-suffix SUFFIX"));
            outcomes.insert(name, Err(Problem { reason, fix }));
        } else {
            accepted_names.push(name);
            accepted.push(step);
        }
    }
    validate_and_apply(client, namespace, &accepted, dry_run).await?;
    outcomes.extend(accepted_names.into_iter().zip(accepted).map(|(name, step)| (name, Ok(AppliedStep::from(step)))));
    Ok(outcomes)
}

/// Returns why the cluster would refuse each invalid step, by index. A batch fails as a whole, so this bisects it.
async fn find_refusals(
    client: &Client,
    namespace: &NamespaceName,
    steps: &[Step],
) -> Result<BTreeMap<usize, Failure>, Failure> {
    let (entries, mut refusals, mut pending) = (client.entries(), BTreeMap::new(), vec![(0, steps)]);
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

/// The output, in the order of the file.
#[derive(Serialize)]
#[serde(transparent)]
struct ImportReport(Vec<ItemView>);

impl ImportReport {
    fn count(&self, action: &str) -> usize {
        self.0.iter().filter(|item| item.action == action).count()
    }
}

impl Show for ImportReport {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        for view @ ItemView { spire_id, spiffe_id, action, name, warnings, .. } in &self.0 {
            if *action == "unchanged" && warnings.is_empty() {
                continue;
            }
            lines.push(format!("{action:<9}  {spiffe_id}  {}", name.as_ref().unwrap_or(spire_id)));
            lines.extend(view.details().iter().map(|line| format!("  {line}")));
            lines.extend(warnings.iter().map(|warning| format!("  warning: {warning}")));
        }
        let (changed, unchanged) = (self.count("create") + self.count("update"), self.count("unchanged"));
        lines.push(format!("{changed} changed, {unchanged} unchanged, {} skipped", self.count("skip")));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

/// The result for one of SPIRE's entries.
#[derive(Serialize)]
pub(crate) struct ItemView {
    spire_id: String,
    pub(crate) spiffe_id: String,
    /// `create`, `update`, `unchanged`, `alias` or `skip`.
    pub(crate) action: &'static str,
    /// The resource name, if the entry is imported.
    pub(crate) name: Option<String>,
    changes: Vec<Change>,
    pub(crate) warnings: Vec<String>,
    problems: Vec<Problem>,
}

impl ItemView {
    /// Returns a line for each change, each problem and each fix.
    pub(crate) fn details(&self) -> Vec<String> {
        let mut lines: Vec<_> =
            self.changes.iter().map(|Change { field, from, to }| format!("{field} {from} → {to}")).collect();
        for Problem { reason, fix } in &self.problems {
            lines.push(reason.clone());
            lines.extend(fix.iter().map(|fix| format!("  try: {fix}")));
        }
        lines
    }

    fn new(Item { spire_id, spiffe_id, mapping, .. }: Item, outcomes: &mut Outcomes) -> Self {
        let (changes, warnings, problems) = (Vec::new(), Vec::new(), Vec::new());
        let skipped = Self { spire_id, spiffe_id, action: "skip", name: None, changes, warnings, problems };
        match mapping {
            Mapping::Skipped(problems) => Self { problems, ..skipped },
            Mapping::ReplacedAlias => {
                let warning = "the node alias is not imported: `--parent` replaces it, without its node selectors";
                Self { action: "alias", warnings: vec![warning.to_owned()], ..skipped }
            }
            Mapping::Entry(MappedEntry { namespace, name, warnings, .. }) => {
                let unchanged = || Ok(AppliedStep::new(format!("namespaces/{namespace}/entries/{name}"), "unchanged"));
                match outcomes.remove(&name).unwrap_or_else(unchanged) {
                    Ok(AppliedStep { name, action, changes }) => {
                        Self { action, name: Some(name), changes, warnings, ..skipped }
                    }
                    Err(problem) => Self { problems: vec![problem], ..skipped },
                }
            }
        }
    }
}
