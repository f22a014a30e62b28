//! `chancery migrate spire` (docs/operate/spire-migration.md).
//!
//! Nothing is saved between runs. Each command reads both systems and works out what is left to do.

mod bundles;
mod fleet;
mod import;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use chancery_client::Client;
use chancery_client::proto::ca::v1::DeleteExternalAuthoritiesRequest;
use clap::{Args, Subcommand};
use cli_common::entries::import::{collect_parents, parse_parent};
use cli_common::input::values::now;
use cli_common::output::{counted, note, print_item};
use cli_common::{Context, Exit, Failure};
use types::{NamespaceName, Reason, Time};

use self::bundles::BundleSync;
use self::fleet::Fleet;
use self::server::SpireServer;
use crate::report::{Action, Item, Report};

/// How often `apply --watch` compares the bundles, and how often it imports.
const BUNDLE_INTERVAL: Duration = Duration::from_secs(8);
const IMPORT_INTERVAL: Duration = Duration::from_secs(30);
/// How many identities `status` lists for one host.
const IDENTITIES_SHOWN: usize = 100;

/// Subcommands of `migrate spire`.
#[derive(Subcommand, Debug)]
pub(crate) enum SpireCommand {
    /// List what will move, what will not and why, and what each host still needs; changes nothing
    Plan(ImportArgs),
    /// Make each system trust the other, and import entries, node aliases, path prefixes and federation
    Apply {
        #[command(flatten)]
        import: ImportArgs,
        /// After a first `apply`, keep the bundles and entries in step until the migration is finished
        #[arg(long)]
        watch: bool,
    },
    /// Check that each system trusts the other, and show which identities still use SPIRE
    #[command(alias = "verify")]
    Status(SocketArgs),
    /// Stop trusting SPIRE, once none of its agents is in use
    Finish {
        #[command(flatten)]
        socket: SocketArgs,
        /// Finish even if SPIRE has agents in use, or cannot be reached; their workloads are rejected at once
        #[arg(long)]
        force: bool,
    },
}

/// Selects the SPIRE server.
#[derive(Args, Debug)]
pub(crate) struct SocketArgs {
    /// The SPIRE server's `socket_path`, for example /tmp/spire-server/private/api.sock
    #[arg(long, value_name = "PATH", env = "CHANCERY_SPIRE_SOCKET")]
    socket: PathBuf,
}

/// Arguments of `migrate spire plan` and `apply`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    socket: SocketArgs,
    /// Agent that replaces one of SPIRE's agents or parent IDs, instead of the one that `plan` shows; may be repeated
    #[arg(long = "parent", value_name = "SPIRE_ID=AGENT", value_parser = parse_parent)]
    parents: Vec<(String, String)>,
    /// Also import into this namespace, although it has keys or entries of its own; may be repeated
    #[arg(long, value_name = "NAMESPACE")]
    into: Vec<NamespaceName>,
    /// Delete the imported entries that SPIRE no longer has
    #[arg(long)]
    prune: bool,
}

/// How to import.
struct Options {
    /// The owner of the paths that have none.
    namespace: NamespaceName,
    /// The namespaces in use that may receive entries.
    allowed: Vec<NamespaceName>,
    parents: BTreeMap<String, String>,
    prunes: bool,
    is_dry_run: bool,
}

/// Runs a `migrate spire` subcommand.
pub(super) async fn run(command: SpireCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let connect = async |args: &SocketArgs| SpireServer::connect(&args.socket, context.timeout()).await;
    let is_plan = matches!(command, SpireCommand::Plan(_));
    let items = match command {
        SpireCommand::Apply { watch: true, .. } if context.dry_run() => {
            return Err(Failure::new(Exit::Usage, "`--watch` cannot be used with `--dry-run`"));
        }
        SpireCommand::Apply { import, watch } if !context.dry_run() => {
            let spire = connect(&import.socket).await?;
            let options = Options::new(import, context, false)?;
            if watch {
                return keep_in_step(&spire, &client, &options, context).await;
            }
            [vec![bundles::apply(&spire, &client).await?], import::run(&spire, &client, &options).await?].concat()
        }
        SpireCommand::Plan(import) | SpireCommand::Apply { import, .. } => {
            let spire = connect(&import.socket).await?;
            let options = Options::new(import, context, true)?;
            [vec![bundles::plan(&spire, &client).await?], import::run(&spire, &client, &options).await?].concat()
        }
        SpireCommand::Status(socket) => {
            let spire = connect(&socket).await;
            let mut items = vec![bundles::verify(spire.as_ref(), &client).await?];
            match spire {
                Ok(spire) => items.extend(hosts_in_use(&spire).await?),
                Err(failure) if items.iter().all(|item| item.action != Action::Fail) => return Err(failure),
                Err(_) => {}
            }
            items
        }
        SpireCommand::Finish { socket, force } => {
            let mut hosts = Vec::new();
            if !force {
                let spire = connect(&socket)
                    .await
                    .map_err(|failure| failure.hint("start SPIRE's server, or pass `--force`"))?;
                bundles::check_server(&spire, &client).await?;
                hosts = hosts_in_use(&spire).await?;
            }
            if !hosts.is_empty() {
                let message =
                    format!("{} may still be in use; nothing was changed", counted(hosts.len() as u64, "SPIRE agent"));
                context.print(&Report(hosts))?;
                return Err(Failure::new(Exit::Conflict, message)
                    .hint("stop each, and wait for its expiry or run `spire-server agent evict`; or pass `--force`"));
            }
            let request = DeleteExternalAuthoritiesRequest { validate_only: context.dry_run(), ..Default::default() };
            vec![match client.bundles().delete_external(request).await {
                Ok(_) => bundles::item(Action::Finished, "Chancery's workloads no longer accept SVIDs from SPIRE"),
                Err(error) if error.reason() == Some(Reason::NotFound) => {
                    bundles::item(Action::Unchanged, "SPIRE is not trusted")
                }
                Err(error) => return Err(error.into()),
            }]
        }
    };
    let report = Report(items);
    context.print(&report)?;
    if is_plan { Ok(()) } else { report.check("fix what is listed, and run `chancery migrate spire apply` again") }
}

impl Options {
    fn new(args: ImportArgs, context: &Context, is_dry_run: bool) -> Result<Self, Failure> {
        let default = || NamespaceName::parse("spire").unwrap_or_else(|_| context.namespace().clone());
        let namespace = context.explicit_namespace().cloned().unwrap_or_else(default);
        let allowed = args.into.into_iter().chain(context.explicit_namespace().cloned()).collect();
        Ok(Self { namespace, allowed, parents: collect_parents(args.parents)?, prunes: args.prune, is_dry_run })
    }
}

/// Repeats `apply` until the migration is finished, and prints each item when it first appears or changes. Errors are
/// reported and retried. It never starts a migration, so that restarting it cannot undo `finish`.
async fn keep_in_step(
    spire: &SpireServer,
    client: &Client,
    options: &Options,
    context: &Context,
) -> Result<(), Failure> {
    let report_once = |last: &mut Option<String>, what: &str, failure: Option<&Failure>| {
        let current = failure.map(|failure| failure.message().to_owned());
        if *last != current {
            note(
                &current
                    .as_ref()
                    .map_or(format!("{what} works again"), |reason| format!("warning: {what} failed: {reason}")),
            );
        }
        *last = current;
    };
    let mut sync = BundleSync::default();
    let has_synced = tokio::sync::Notify::new();
    let bundles = async {
        let mut last_error = None;
        loop {
            let result = sync.step(spire, client).await;
            match result {
                Err(failure) if failure.exit() == Exit::NotFound => break,
                Err(failure) if failure.reason() == Some(Reason::PreconditionFailed) => return Err(failure),
                Ok(_) => has_synced.notify_one(),
                Err(_) => {}
            }
            report_once(&mut last_error, "the sync of the bundles", result.as_ref().err());
            tokio::time::sleep(BUNDLE_INTERVAL).await;
        }
        let reason =
            "no migration is in progress: it has finished, or `chancery migrate spire apply` has yet to start it";
        match hosts_in_use(spire).await.map_or(0, |hosts| hosts.len() as u64) {
            0 => note(reason),
            count => note(&format!("warning: {reason}; {} may still be in use", counted(count, "SPIRE agent"))),
        }
        Ok(())
    };
    let entries = async {
        has_synced.notified().await;
        note("keeping the bundles and entries in step until `chancery migrate spire finish`");
        let mut last_error = None;
        let mut printed = BTreeSet::new();
        loop {
            let result = import::run(spire, client, options).await;
            report_once(&mut last_error, "the import", result.as_ref().err());
            if let Ok(mut items) = result {
                items.retain(|item| item.action != Action::Unchanged);
                let key = |item: &Item| (item.action, item.path.clone(), item.target.clone(), item.detail.clone());
                let before = std::mem::replace(&mut printed, items.iter().map(key).collect());
                for item in items.iter().filter(|item| !before.contains(&key(item))) {
                    print_item(context.format(), item)?;
                }
            }
            tokio::time::sleep(IMPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        result = bundles => result,
        result = entries => result,
    }
}

/// Lists each of SPIRE's agents whose own SVID is valid, with the identities that it can deliver.
async fn hosts_in_use(spire: &SpireServer) -> Result<Vec<Item>, Failure> {
    let entries = spire.entries().await?;
    let agents = spire.agents().await?;
    let now = now();
    let fleet = Fleet::new(&agents, &entries, &BTreeMap::new(), now);
    let mut by_parent = BTreeMap::<String, BTreeSet<String>>::new();
    for entry in entries.iter().filter(|entry| !entry.is_node_alias() && !entry.has_expired(now)) {
        by_parent.entry(entry.parent_id.to_string()).or_default().insert(entry.spiffe_id.to_string());
    }
    let mut served = BTreeMap::<usize, Vec<&BTreeSet<String>>>::new();
    for (parent_id, identities) in &by_parent {
        fleet.hosts_of(parent_id).for_each(|position| served.entry(position).or_default().push(identities));
    }
    let items = served.into_iter().filter_map(|(position, identities)| {
        let host = fleet.hosts.get(position)?;
        let expires = Some(Time(host.agent.expires_at.saturating_mul(1_000))).filter(|expires| now < *expires)?;
        let summary =
            format!("SPIRE's agent is running, or has stopped and expires at {}; it serves:", expires.to_rfc3339());
        let shown: BTreeSet<&String> = identities.iter().copied().flatten().take(IDENTITIES_SHOWN).collect();
        let more = identities.iter().map(|each| each.len()).sum::<usize>().saturating_sub(IDENTITIES_SHOWN);
        let lines = [summary].into_iter().chain(shown.into_iter().cloned());
        let detail = lines.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join("\n");
        let mut item = Item::new("agent", &host.agent.id.to_string(), Action::Pending, detail);
        item.target = host.replacement.clone().unwrap_or_default();
        Some(item)
    });
    Ok(items.collect())
}
