//! `chancery entry`: registrations of workloads. What may be registered is for nodes to say.

mod apply;
mod prune;

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_client::Stream;
use chancery_client::proto::ca::v1::{
    CreateEntryRequest, DeleteEntryRequest, Entry, GetEntryRequest, ListEntriesRequest, UpdateEntryRequest,
    WatchEntriesRequest, WatchEntriesResponse,
};
use clap::{Args, Subcommand};
use serde::Serialize;
use types::{EntryName, Millis, NamespaceName, Reason, Time, TrustDomain};

use super::context_pairs::pair;
use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Show, line, note, print_item};
use crate::values::{duration, short, time_or_in, to_wire_duration, to_wire_time};
use crate::views::{EntryView, List};

/// Before another node is asked for what changes.
const PAUSE: Duration = Duration::from_millis(500);

/// The verbs of `entry`.
#[derive(Subcommand, Debug)]
pub(crate) enum EntryCommand {
    /// Register a workload
    Create(CreateArgs),
    /// List the entries of the namespace
    List(Filtered),
    /// Describe an entry
    Describe(Named),
    /// Change an entry; what is not named stays
    Update(UpdateArgs),
    /// Remove an entry: its workloads get no further certificates
    Delete(Named),
    /// Print the entries of the namespace, then each change until Ctrl-C
    Watch,
    /// Make the entries of the namespace what a file declares
    Apply(apply::ApplyArgs),
    /// Delete the orphaned entries of the namespace: those that no agent delivers
    ///
    /// None goes by itself, for its agent may be still to come. `--dry-run` lists what would be deleted.
    Prune(prune::PruneArgs),
}

/// Arguments of `entry create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Path of the SPIFFE ID, /ns/NAMESPACE/…; or a name, for /ns/NAMESPACE/NAME; {variables} of the selectors may stand in it
    path: String,
    /// Agent that delivers, for example agents/dev; agents/- for every one that delivers for the namespace
    #[arg(long, value_name = "AGENT")]
    parent: String,
    #[command(flatten)]
    says: Says,
    /// Name of the entry; the last part of the path when left out
    #[arg(long, value_name = "NAME")]
    name: Option<EntryName>,
}

/// What an entry says.
#[derive(Args, Debug)]
pub(crate) struct Says {
    /// What a process must have, all of them: unix:uid:N, unix:gid:N, unix:path:/P, unix:sha256:HEX, node:VARIABLE:VALUE; one {variable} may stand
    /// for what differs, as in unix:path:/srv/{service}/run; may be repeated
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Life of each certificate, for example 1h
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Millis>,
    /// DNS name in the certificate; may be repeated
    #[arg(long = "dns-name", value_name = "NAME")]
    dns_names: Vec<String>,
    /// Tells a workload its identities apart
    #[arg(long, value_name = "TEXT")]
    hint: Option<String>,
    /// When it ends by itself: in how long, for example 30d, or a time in RFC 3339
    #[arg(long, value_name = "WHEN", value_parser = time_or_in)]
    expires: Option<Time>,
    /// Label for people and filters; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = pair)]
    labels: Vec<(String, String)>,
    /// Another trust domain whose workloads its own may know, of `chancery federation list`; may be repeated
    #[arg(long = "federates-with", value_name = "TRUST_DOMAIN", value_parser = TrustDomain::parse)]
    federates_with: Vec<TrustDomain>,
}

/// Arguments of `entry update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Short name, or namespaces/NAMESPACE/entries/NAME
    entry: String,
    #[command(flatten)]
    changes: Changes,
}

/// All of [`Changes`].
const CHANGES: [&str; 11] = [
    "parent",
    "selectors",
    "ttl",
    "dns_names",
    "hint",
    "expires",
    "labels",
    "federates_with",
    "never_expires",
    "federates_with_nobody",
    "removed_labels",
];

/// What `entry update` changes: something at least.
#[derive(Args, Debug)]
#[group(required = true, multiple = true, args = CHANGES)]
pub(crate) struct Changes {
    /// Agent that delivers from now on; agents/- for every one that delivers for the namespace
    #[arg(long, value_name = "AGENT")]
    parent: Option<String>,
    #[command(flatten)]
    says: Says,
    /// It stays until it is deleted
    #[arg(long, conflicts_with = "expires")]
    never_expires: bool,
    /// Its workloads know no other trust domain any more
    #[arg(long, conflicts_with = "federates_with")]
    federates_with_nobody: bool,
    /// Remove this label; may be repeated
    #[arg(long = "remove-label", value_name = "KEY")]
    removed_labels: Vec<String>,
}

/// An entry by name.
#[derive(Args, Debug)]
pub(crate) struct Named {
    /// Short name, or namespaces/NAMESPACE/entries/NAME
    entry: String,
}

/// Runs a verb.
pub(crate) async fn run(command: EntryCommand, context: &Context) -> Result<(), Failure> {
    let done = match command {
        EntryCommand::Create(args) => create(args, context).await,
        EntryCommand::List(args) => list(args, context).await,
        EntryCommand::Describe(args) => describe(&args.entry, context).await,
        EntryCommand::Update(args) => update(args, context).await,
        EntryCommand::Delete(args) => delete(&args.entry, context).await,
        EntryCommand::Watch => watch(context).await,
        EntryCommand::Apply(args) => apply::run(args, context).await,
        EntryCommand::Prune(args) => prune::run(args, context).await,
    };
    done.map_err(|failure| {
        let place = format!("a path under /ns/{}/", context.namespace());
        let suffix =
            format!("chancery namespace update {} --dns-suffix SUFFIX (needs the admin role)", context.namespace());
        failure
            .hint_for(Reason::NotFound, "chancery entry list")
            .hint_about(Reason::OutsideNamespace, "is outside namespace", place)
            .hint_about(Reason::OutsideNamespace, "DNS name", suffix)
    })
}

/// A name alone is one in the namespace. Of a whole SPIFFE ID nobody would notice that its trust domain is another.
fn path_of(given: String, ns: &NamespaceName) -> Result<String, Failure> {
    if let Some((_, path)) = given.strip_prefix("spiffe://").and_then(|id| id.split_once('/')) {
        let why = "an entry has only the path of its SPIFFE ID: the trust domain is always the cluster's";
        // Suggest only a path that the namespace owns.
        let arguments = match path.strip_prefix("ns/").and_then(|rest| rest.split_once('/')) {
            Some((owner, _)) if owner == ns.as_str() => format!("/{path}"),
            Some((owner, _)) => format!("/{path} --namespace {owner}"),
            None => format!("/ns/{ns}/{path}"),
        };
        return Err(Failure::new(Exit::Invalid, why).hint(format!("chancery entry create {arguments}")));
    }
    Ok(if given.starts_with('/') { given } else { format!("/ns/{ns}/{given}") })
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let path = path_of(args.path, context.namespace())?;
    let entry_id = match args.name {
        Some(name) => name,
        None => EntryName::parse(short(&path))
            .map_err(|error| Failure::new(Exit::Invalid, error.to_string()).hint("--name NAME"))?,
    };
    let entry = Entry {
        path,
        parent_agent: Context::parent_agent(&args.parent)?,
        selectors: args.says.selectors,
        svid_ttl: args.says.ttl.map(to_wire_duration),
        dns_names: args.says.dns_names,
        hint: args.says.hint.unwrap_or_default(),
        expire_time: args.says.expires.map(to_wire_time),
        labels: args.says.labels.into_iter().collect(),
        federates_with: args.says.federates_with.iter().map(ToString::to_string).collect(),
        ..Entry::default()
    };
    let request = CreateEntryRequest {
        parent: context.parent(),
        entry_id: entry_id.to_string(),
        entry: Some(entry),
        validate_only: context.only_checks(),
        ..CreateEntryRequest::default()
    };
    let made = context.client().await?.entries().create(request).await?;
    say(context, "created", made)
}

async fn list(args: Filtered, context: &Context) -> Result<(), Failure> {
    context.print(&List(all_entries(&args, context).await?.into_iter().map(EntryView::from).collect()))
}

pub(super) async fn all_entries(args: &Filtered, context: &Context) -> Result<Vec<Entry>, Failure> {
    let entries = context.client().await?.entries();
    let fetch = async |page_token| {
        let request = ListEntriesRequest {
            parent: context.parent(),
            page_size: PAGE_SIZE,
            page_token,
            filter: args.filter.clone(),
        };
        entries.list(request).await.map(|page| (page.entries, page.next_page_token))
    };
    Ok(all(fetch).await?)
}

/// One line a change; a node that stops is no end, for another one goes on.
async fn watch(context: &Context) -> Result<(), Failure> {
    let entries = context.client().await?.entries();
    let mut known: BTreeMap<String, Entry> = BTreeMap::new();
    loop {
        let mut changes = entries.watch(WatchEntriesRequest { parent: context.parent() }).await?;
        let (mut all, mut is_first) = (BTreeMap::new(), true);
        while let Some(message) = next(&mut changes).await? {
            let WatchEntriesResponse { entries, removed, more } = message;
            if is_first {
                // A state that is told again: only what differs from what was printed is news.
                all.extend(entries.into_iter().map(|entry| (entry.name.clone(), entry)));
                if more {
                    continue;
                }
                is_first = false;
                let all = std::mem::take(&mut all);
                let gone: Vec<_> = known.keys().filter(|name| !all.contains_key(*name)).cloned().collect();
                tell(context, &mut known, all.into_values().collect(), gone)?;
            } else {
                tell(context, &mut known, entries, removed)?;
            }
        }
    }
}

/// The next changes; none when the node is gone, and another one has to be asked.
async fn next(changes: &mut Stream<WatchEntriesResponse>) -> Result<Option<WatchEntriesResponse>, Failure> {
    match changes.next().await {
        Err(error) if error.reason().is_none() => {
            note(&format!("note: {error}; following again"));
            tokio::time::sleep(PAUSE).await;
            Ok(None)
        }
        next => Ok(next?),
    }
}

fn tell(
    context: &Context,
    known: &mut BTreeMap<String, Entry>,
    entries: Vec<Entry>,
    removed: Vec<String>,
) -> Result<(), Failure> {
    for entry in entries.into_iter().filter(|entry| known.get(&entry.name) != Some(entry)).collect::<Vec<_>>() {
        let change = if known.insert(entry.name.clone(), entry.clone()).is_some() { "changed" } else { "there" };
        print_item(context.format(), &ChangeView { change, entry: EntryView::from(entry) })?;
    }
    for entry in removed.into_iter().filter_map(|name| known.remove(&name)) {
        print_item(context.format(), &ChangeView { change: "gone", entry: EntryView::from(entry) })?;
    }
    Ok(())
}

/// What has become of an entry.
#[derive(Serialize)]
struct ChangeView {
    change: &'static str,
    entry: EntryView,
}

impl Show for ChangeView {
    fn text(&self) -> String {
        let EntryView { name, spiffe_id, selectors, .. } = &self.entry;
        format!("{:<7}  {}  {spiffe_id}  {}", self.change, short(name), selectors.join(" "))
    }
}

async fn describe(entry: &str, context: &Context) -> Result<(), Failure> {
    let request = GetEntryRequest { name: context.entry(entry)? };
    context.print(&EntryView::from(context.client().await?.entries().get(request).await?))
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let (name, entries) = (context.entry(&args.entry)?, context.client().await?.entries());
    // What is changed is what was seen: its etag goes along.
    let mut entry = entries.get(GetEntryRequest { name }).await?;
    let mut paths = Vec::new();
    let Changes { parent, says, never_expires, federates_with_nobody, removed_labels } = args.changes;
    let Says { selectors, ttl, dns_names, hint, expires, labels, federates_with } = says;
    let mut changes = |path: &str, changes: bool| {
        paths.extend(changes.then(|| path.to_owned()));
        changes
    };
    if changes("labels", !labels.is_empty() || !removed_labels.is_empty()) {
        for label in &removed_labels {
            if entry.labels.remove(label).is_none() {
                let message = format!("the entry has no label `{label}`, nothing was changed");
                return Err(Failure::new(Exit::NotFound, message));
            }
        }
        entry.labels.extend(labels);
    }
    if changes("expire_time", expires.is_some() || never_expires) {
        entry.expire_time = expires.map(to_wire_time);
    }
    if changes("selectors", !selectors.is_empty()) {
        entry.selectors = selectors;
    }
    if changes("dns_names", !dns_names.is_empty()) {
        entry.dns_names = dns_names;
    }
    if changes("federates_with", !federates_with.is_empty() || federates_with_nobody) {
        entry.federates_with = federates_with.iter().map(ToString::to_string).collect();
    }
    if changes("svid_ttl", ttl.is_some()) {
        entry.svid_ttl = ttl.map(to_wire_duration);
    }
    if changes("hint", hint.is_some()) {
        entry.hint = hint.unwrap_or_default();
    }
    if let Some(parent) = &parent {
        changes("parent_agent", true);
        entry.parent_agent = Context::parent_agent(parent)?;
    }
    let request = UpdateEntryRequest {
        entry: Some(entry),
        update_mask: Some(Failure::unless_changed(paths, "entry update")?),
        validate_only: context.only_checks(),
        ..UpdateEntryRequest::default()
    };
    let changed = entries.update(request).await?;
    say(context, "updated", changed)
}

async fn delete(entry: &str, context: &Context) -> Result<(), Failure> {
    let (name, entries) = (context.entry(entry)?, context.client().await?.entries());
    let seen = entries.get(GetEntryRequest { name: name.clone() }).await?;
    let request = DeleteEntryRequest {
        name,
        etag: seen.etag.clone(),
        validate_only: context.only_checks(),
        ..DeleteEntryRequest::default()
    };
    entries.delete(request).await?;
    say(context, "deleted", seen)
}

fn say(context: &Context, did: &str, entry: Entry) -> Result<(), Failure> {
    match context.format() {
        Format::Table => line(&format!("{did} entries/{} → {}", short(&entry.name), entry.spiffe_id)),
        _ => context.print(&EntryView::from(entry)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_in_the_namespace_and_a_whole_id_is_asked_about() {
        let ns = NamespaceName::parse("pay").expect("a name");
        let path = |given: &str| path_of(given.to_owned(), &ns).map_err(|failure| failure.to_string());
        assert_eq!(path("web").as_deref(), Ok("/ns/pay/web"));
        assert_eq!(path("/ns/pay/{service}").as_deref(), Ok("/ns/pay/{service}"));
        let refused = path("spiffe://other.example/ns/pay/{service}").expect_err("a trust domain");
        assert!(refused.contains("trust domain is always the cluster's"), "{refused}");
    }
}
