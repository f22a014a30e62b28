//! `chancery entry`: manages workload registration entries. Entries are validated by the server.

pub(crate) mod import;
mod prune;
mod views;

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_client::ResponseStream;
use chancery_client::proto::ca::v1::{
    CreateEntryRequest, DeleteEntryRequest, Entry, GetEntryRequest, UpdateEntryRequest, WatchEntriesRequest,
    WatchEntriesResponse,
};
use clap::{Args, Subcommand};
use cli_common::input::mesh_setting::MeshSetting;
use cli_common::input::pagination::FilterArgs;
use cli_common::input::times::{TimeArg, parse_future_time};
use cli_common::input::values::{parse_duration, short_name, to_wire_duration};
use cli_common::lists::fetch_entries_of;
use cli_common::output::{Show, api_json, note, print_item};
use cli_common::{Context, Exit, Failure, cluster_time};
use serde::Serialize;
use types::{Cause, EntryName, Millis, NamespaceName, Reason, TrustDomain};

use crate::shared::encryption_context::parse_key_value;

/// Delay before `entry watch` reconnects to another node.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Subcommands of `entry`.
#[derive(Subcommand, Debug)]
pub(crate) enum EntryCommand {
    /// Register a workload
    Create(CreateArgs),
    /// List the entries in the namespace
    List(FilterArgs),
    /// Describe an entry
    Describe(EntryNameArgs),
    /// Update an entry; fields that are not specified keep their values
    Update(UpdateArgs),
    /// Delete an entry; its workloads receive no further certificates
    Delete(EntryNameArgs),
    /// Print the entries in the namespace, then every change until interrupted
    Watch,
    /// Import SPIRE's entries, each into the namespace that owns its SPIFFE ID
    ///
    /// An entry that cannot be mapped is skipped and listed with the reason. The others are imported, and the exit code
    /// is then 6. It is safe to import again. With `--namespace`, only that namespace's entries are imported. See
    /// docs/operate/spire-migration.md.
    Import(import::ImportArgs),
    /// Delete orphaned entries, which no agent serves
    ///
    /// Orphaned entries are never deleted automatically, because their agent may join later. `--dry-run` lists what
    /// would be deleted.
    Prune(prune::PruneArgs),
}

/// Arguments of `entry create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// SPIFFE ID path (/ns/NAMESPACE/…), or NAME as short for /ns/NAMESPACE/NAME; may contain {variables} from the
    /// selectors
    path: String,
    /// Agent that serves the entry, for example agents/dev; agents/- means every agent that serves the namespace
    #[arg(long, value_name = "AGENT")]
    parent: String,
    #[command(flatten)]
    fields: EntryFieldArgs,
    /// Name of the entry [default: the last segment of the path]
    #[arg(long, value_name = "NAME")]
    name: Option<EntryName>,
}

/// Entry fields shared by `entry create` and `entry update`.
#[derive(Args, Debug)]
pub(crate) struct EntryFieldArgs {
    /// Selector that a process must match: unix:uid:N, unix:gid:N, unix:path:/P, unix:sha256:HEX, systemd:unit:NAME,
    /// k8s:ns:NAME and other k8s: selectors, node:VARIABLE:VALUE; may contain one {variable}, as in
    /// unix:path:/srv/{service}/run; may be repeated, and all must match
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Lifetime of each certificate, for example 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Lifetime of each JWT-SVID, up to 24h [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    jwt_ttl: Option<Millis>,
    /// DNS name to include in the certificate; may be repeated
    #[arg(long = "dns", value_name = "NAME")]
    dns_names: Vec<String>,
    /// Hint that lets a workload choose between several identities
    #[arg(long, value_name = "TEXT")]
    hint: Option<String>,
    /// When the entry expires, in UTC: 30d, "2027-03-01 14:00", or the start of a day such as 2027-03-01
    #[arg(long, value_name = "WHEN", value_parser = parse_future_time)]
    expires: Option<TimeArg>,
    /// Label that filters, role bindings and policies can match; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    labels: Vec<(String, String)>,
    /// Trust domain (from `chancery ca federation list`) whose bundle the workloads receive; may be repeated
    #[arg(long = "federates-with", value_name = "TRUST_DOMAIN", value_parser = TrustDomain::parse)]
    federates_with: Vec<TrustDomain>,
    /// Let the workloads, which are proxies, ask their agent about traffic to this SPIFFE ID
    #[arg(long, value_name = "MODE")]
    mesh: Option<MeshSetting>,
}

/// Arguments of `entry update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Short name, or namespaces/NAMESPACE/entries/NAME
    entry: String,
    #[command(flatten)]
    changes: EntryChangeArgs,
}

/// IDs of all arguments in [`EntryChangeArgs`], including the flattened ones.
const CHANGE_ARG_IDS: [&str; 13] = [
    "parent",
    "selectors",
    "ttl",
    "jwt_ttl",
    "dns_names",
    "hint",
    "expires",
    "labels",
    "federates_with",
    "mesh",
    "no_expiry",
    "no_federation",
    "removed_labels",
];

/// Options of `entry update`. At least one is required.
#[derive(Args, Debug)]
#[group(required = true, multiple = true, args = CHANGE_ARG_IDS)]
pub(crate) struct EntryChangeArgs {
    /// New agent for the entry; agents/- means every agent that serves the namespace
    #[arg(long, value_name = "AGENT")]
    parent: Option<String>,
    #[command(flatten)]
    fields: EntryFieldArgs,
    /// Remove the entry's expiry time
    #[arg(long, conflicts_with = "expires")]
    no_expiry: bool,
    /// Remove all federated trust domains from the entry
    #[arg(long, conflicts_with = "federates_with")]
    no_federation: bool,
    /// Remove this label; may be repeated
    #[arg(long = "remove-label", value_name = "KEY")]
    removed_labels: Vec<String>,
}

/// Arguments of the commands that take only an entry name.
#[derive(Args, Debug)]
pub(crate) struct EntryNameArgs {
    /// Short name, or namespaces/NAMESPACE/entries/NAME
    entry: String,
}

/// Runs an `entry` subcommand.
pub(crate) async fn run(command: EntryCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        EntryCommand::Create(args) => create(args, context).await,
        EntryCommand::List(args) => list(args, context).await,
        EntryCommand::Describe(args) => describe(&args.entry, context).await,
        EntryCommand::Update(args) => update(args, context).await,
        EntryCommand::Delete(args) => delete(&args.entry, context).await,
        EntryCommand::Watch => watch(context).await,
        // The hints below are for a single namespace.
        EntryCommand::Import(args) => return Box::pin(import::run(args, context)).await,
        EntryCommand::Prune(args) => prune::run(args, context).await,
    };
    result.map_err(|failure| {
        let path_hint = format!(
            "use a path under /ns/{0}/, or run `chancery namespace update {0} --path-prefix PREFIX` as an admin",
            context.namespace()
        );
        let suffix_hint =
            format!("chancery namespace update {} --dns-suffix SUFFIX (needs the admin role)", context.namespace());
        failure
            .hint_for(Reason::NotFound, "chancery entry list")
            .hint_for_cause(Cause::IdOutsideNamespace, path_hint)
            .hint_for_cause(Cause::DnsSuffixNotGranted, suffix_hint)
    })
}

/// Expands a bare name to a path in the namespace. Rejects a full SPIFFE ID, because a wrong trust domain would go
/// unnoticed.
fn resolve_path(input: String, ns: &NamespaceName) -> Result<String, Failure> {
    if let Some((_, path)) = input.strip_prefix("spiffe://").and_then(|id| id.split_once('/')) {
        let message = "expected a path, not a full SPIFFE ID: the trust domain is always the cluster's";
        // Suggest only a path that the namespace owns.
        let arguments = match path.strip_prefix("ns/").and_then(|rest| rest.split_once('/')) {
            Some((owner, _)) if owner == ns.as_str() => format!("/{path}"),
            Some((owner, _)) => format!("/{path} --namespace {owner}"),
            None => format!("/ns/{ns}/{path}"),
        };
        return Err(Failure::new(Exit::Invalid, message).hint(format!("chancery entry create {arguments}")));
    }
    Ok(if input.starts_with('/') { input } else { format!("/ns/{ns}/{input}") })
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let path = resolve_path(args.path, context.namespace())?;
    let entry_id = match args.name {
        Some(name) => name,
        None => EntryName::parse(short_name(&path))
            .map_err(|error| Failure::new(Exit::Invalid, error.to_string()).hint("--name NAME"))?,
    };
    let parent_agent = Context::parent_agent_name(&args.parent)?;
    let client = context.client().await?;
    let entry = Entry {
        path,
        parent_agent,
        selectors: args.fields.selectors,
        svid_ttl: args.fields.ttl.map(to_wire_duration),
        jwt_svid_ttl: args.fields.jwt_ttl.map(to_wire_duration),
        dns_names: args.fields.dns_names,
        hint: args.fields.hint.unwrap_or_default(),
        expire_time: cluster_time::resolve_field(&client, args.fields.expires).await?,
        labels: args.fields.labels.into_iter().collect(),
        federates_with: args.fields.federates_with.iter().map(ToString::to_string).collect(),
        mesh: args.fields.mesh.unwrap_or_default().to_wire(),
        ..Entry::default()
    };
    let request = CreateEntryRequest {
        parent: context.parent(),
        entry_id: entry_id.to_string(),
        entry: Some(entry),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let created = client.entries().create(request).await;
    let created = created.map_err(|error| cluster_time::failure_with_hint(error, args.fields.expires))?;
    print_result(context, "created", created)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let entries = fetch_entries_of(&context.client().await?, context.namespace(), &args.filter).await?;
    context.print_messages(entries, views::ENTRY_COLUMNS)
}

/// Prints one line per change. Reconnects to another node if the stream ends.
async fn watch(context: &Context) -> Result<(), Failure> {
    let entries = context.client().await?.entries();
    let mut known: BTreeMap<String, Entry> = BTreeMap::new();
    loop {
        let mut changes = entries.watch(WatchEntriesRequest { parent: context.parent() }).await?;
        let mut snapshot = BTreeMap::new();
        let mut is_first = true;
        while let Some(message) = next_message(&mut changes).await? {
            let WatchEntriesResponse { entries, removed_entries: removed, has_more: more } = message;
            if is_first {
                // Each stream starts with a full snapshot. Print only what differs from the entries already printed.
                snapshot.extend(entries.into_iter().map(|entry| (entry.name.clone(), entry)));
                if more {
                    continue;
                }
                is_first = false;
                let snapshot = std::mem::take(&mut snapshot);
                let deleted: Vec<_> = known.keys().filter(|name| !snapshot.contains_key(*name)).cloned().collect();
                print_changes(context, &mut known, snapshot.into_values().collect(), deleted)?;
            } else {
                print_changes(context, &mut known, entries, removed)?;
            }
        }
    }
}

/// Returns the next message, or `None` if the stream ended or the connection was lost and the caller should reconnect.
async fn next_message(
    changes: &mut ResponseStream<WatchEntriesResponse>,
) -> Result<Option<WatchEntriesResponse>, Failure> {
    match changes.next().await {
        Err(error) if error.reason().is_none() => {
            note(&format!("note: {error}; reconnecting"));
            tokio::time::sleep(RECONNECT_DELAY).await;
            Ok(None)
        }
        result => Ok(result?),
    }
}

fn print_changes(
    context: &Context,
    known: &mut BTreeMap<String, Entry>,
    entries: Vec<Entry>,
    removed: Vec<String>,
) -> Result<(), Failure> {
    for entry in entries.into_iter().filter(|entry| known.get(&entry.name) != Some(entry)).collect::<Vec<_>>() {
        let change = if known.insert(entry.name.clone(), entry.clone()).is_some() { "updated" } else { "added" };
        print_item(context.format(), &ChangeView { change, entry })?;
    }
    for entry in removed.into_iter().filter_map(|name| known.remove(&name)) {
        print_item(context.format(), &ChangeView { change: "deleted", entry })?;
    }
    Ok(())
}

/// One event of `entry watch`.
#[derive(Serialize)]
struct ChangeView {
    change: &'static str,
    #[serde(serialize_with = "api_json::serialize")]
    entry: Entry,
}

impl Show for ChangeView {
    fn text(&self) -> String {
        let Entry { name, spiffe_id, selectors, .. } = &self.entry;
        format!("{:<7}  {}  {spiffe_id}  {}", self.change, short_name(name), selectors.join(" "))
    }
}

async fn describe(entry: &str, context: &Context) -> Result<(), Failure> {
    let request = GetEntryRequest { name: context.entry_name(entry)? };
    context.print_message(&context.client().await?.entries().get(request).await?, views::entry_text)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let name = context.entry_name(&args.entry)?;
    let client = context.client().await?;
    let entries = client.entries();
    // The fetched entry includes its etag, so the update fails if the entry changes concurrently.
    let mut entry = entries.get(GetEntryRequest { name }).await?;
    let mut paths = Vec::new();
    let EntryChangeArgs { parent, fields, no_expiry, no_federation, removed_labels } = args.changes;
    let EntryFieldArgs { selectors, ttl, jwt_ttl, dns_names, hint, expires, labels, federates_with, mesh } = fields;
    let mut changes = |path: &'static str, changes: bool| {
        paths.push((path, changes));
        changes
    };
    if changes("labels", !labels.is_empty() || !removed_labels.is_empty()) {
        for label in &removed_labels {
            if entry.labels.remove(label).is_none() {
                let message = format!("the entry has no label `{label}`; nothing was changed");
                return Err(Failure::new(Exit::NotFound, message));
            }
        }
        entry.labels.extend(labels);
    }
    if changes("expire_time", expires.is_some() || no_expiry) {
        entry.expire_time = cluster_time::resolve_field(&client, expires).await?;
    }
    if changes("selectors", !selectors.is_empty()) {
        entry.selectors = selectors;
    }
    if changes("dns_names", !dns_names.is_empty()) {
        entry.dns_names = dns_names;
    }
    if changes("federates_with", !federates_with.is_empty() || no_federation) {
        entry.federates_with = federates_with.iter().map(ToString::to_string).collect();
    }
    if changes("mesh", mesh.is_some()) {
        entry.mesh = mesh.unwrap_or_default().to_wire();
    }
    if changes("svid_ttl", ttl.is_some()) {
        entry.svid_ttl = ttl.map(to_wire_duration);
    }
    if changes("jwt_svid_ttl", jwt_ttl.is_some()) {
        entry.jwt_svid_ttl = jwt_ttl.map(to_wire_duration);
    }
    if changes("hint", hint.is_some()) {
        entry.hint = hint.unwrap_or_default();
    }
    if let Some(parent) = &parent {
        changes("parent_agent", true);
        entry.parent_agent = Context::parent_agent_name(parent)?;
    }
    let request = UpdateEntryRequest {
        entry: Some(entry),
        update_mask: Some(Failure::require_update_mask(&paths, "entry update")?),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let changed = entries.update(request).await.map_err(|error| cluster_time::failure_with_hint(error, expires))?;
    print_result(context, "updated", changed)
}

async fn delete(entry: &str, context: &Context) -> Result<(), Failure> {
    let name = context.entry_name(entry)?;
    let entries = context.client().await?.entries();
    let current = entries.get(GetEntryRequest { name: name.clone() }).await?;
    let request =
        DeleteEntryRequest { name, etag: current.etag.clone(), validate_only: context.dry_run(), ..Default::default() };
    entries.delete(request).await?;
    print_result(context, "deleted", current)
}

fn print_result(context: &Context, action: &str, entry: Entry) -> Result<(), Failure> {
    context.print_message_as(&entry, &format!("{action} entries/{} → {}", short_name(&entry.name), entry.spiffe_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_bare_name_and_rejects_full_id() {
        let ns = NamespaceName::parse("pay").expect("valid namespace name");
        let path = |input: &str| resolve_path(input.to_owned(), &ns).map_err(|failure| failure.to_string());
        assert_eq!(path("web").as_deref(), Ok("/ns/pay/web"));
        assert_eq!(path("/ns/pay/{service}").as_deref(), Ok("/ns/pay/{service}"));
        let error = path("spiffe://other.example/ns/pay/{service}").expect_err("full SPIFFE ID is rejected");
        assert!(error.contains("trust domain is always the cluster's"), "{error}");
    }
}
