//! `chancery migrate vault` (docs/operate/vault-migration.md).
//!
//! Nothing is saved between runs. Each command reads both servers and works out what is left to do, so it can be
//! interrupted and repeated.
//!
//! | Module | Contents |
//! |---|---|
//! | `client`, `backup`, `acl` | Vault's API, its key backups and its policies |
//! | `selection` | The paths that a command works on |
//! | `plan` | The steps of `plan` and `apply`, which `transit`, `pki`, `logins` and `grants` add to |
//! | `verify` | `verify` and `finish` |

pub(crate) mod acl;
pub(crate) mod backup;
mod client;
mod compare;
mod grants;
mod logins;
mod pki;
mod plan;
mod selection;
mod transit;
mod verify;

use std::io::IsTerminal as _;

use chancery_client::Client;
use clap::{Args, Subcommand};
use cli_common::output::progress::Progress;
use cli_common::output::{counted, note, printable};
use cli_common::{Context, Exit, Failure};
use kms::vault::unique_name;
use types::NamespaceName;

use self::client::Vault;
use self::plan::{Plan, Step};
use self::selection::{Selection, SelectionArgs};
use crate::report::Report;

/// How many keys are read or verified at once.
const CONCURRENCY: usize = 8;
const RETRY_HINT: &str = "fix what is listed and run the command again, or pass `--exclude PATH`";

/// Subcommands of `migrate vault`.
#[derive(Subcommand, Debug)]
pub(crate) enum VaultCommand {
    /// List what will move, what will not and why, and the roles that Vault's policies translate to; changes nothing
    Plan(SelectionArgs),
    /// Import transit keys, and recreate mounts, PKI roles and login roles; repeat it to resume or to pick up changes
    Apply(ApplyArgs),
    /// Prove for every key that each server decrypts or verifies what the other produced
    Verify(SelectionArgs),
    /// Verify, and then let the keys rotate here; Vault cannot read the versions that are created afterward
    Finish(SelectionArgs),
}

/// Arguments of `migrate vault apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Make keys exportable in Vault without asking; Vault cannot undo that
    #[arg(long)]
    yes: bool,
}

/// The two servers, and what to move between them.
struct Migration {
    vault: Vault,
    client: Client,
    selection: Selection,
    /// The namespace for new mounts and login roles.
    namespace: NamespaceName,
    is_namespace_explicit: bool,
}

/// Runs a `migrate vault` subcommand.
pub(super) async fn run(command: VaultCommand, context: &Context) -> Result<(), Failure> {
    // Keys pass through this process's memory.
    #[cfg(target_os = "linux")]
    cli_common::process::private_memory::protect()?;
    let is_plan = matches!(command, VaultCommand::Plan(_));
    let report = match command {
        VaultCommand::Plan(args) => preview(&Migration::connect(args, context).await?).await?,
        VaultCommand::Apply(args) => {
            let migration = Migration::connect(args.selection, context).await?;
            if context.dry_run() { preview(&migration).await? } else { apply(&migration, args.yes).await? }
        }
        VaultCommand::Verify(args) => verify::verify(&Migration::connect(args, context).await?).await?,
        VaultCommand::Finish(args) => {
            verify::finish(&Migration::connect(args, context).await?, context.dry_run()).await?
        }
    };
    context.print(&report)?;
    if is_plan { Ok(()) } else { report.check(RETRY_HINT) }
}

impl Migration {
    async fn connect(selection: SelectionArgs, context: &Context) -> Result<Self, Failure> {
        let vault = Vault::connect(context.timeout()).await?;
        let namespace = match context.explicit_namespace() {
            None if !vault.namespace.is_empty() => NamespaceName::parse(&unique_name(&vault.namespace))
                .map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?,
            _ => context.namespace().clone(),
        };
        // Creating the wrapping key generates an RSA key.
        let client = context.client().await?.with_timeout(context.rsa_timeout());
        let is_namespace_explicit = context.explicit_namespace().is_some();
        Ok(Self { vault, client, selection: selection.into(), namespace, is_namespace_explicit })
    }

    /// Returns what a path in Vault is here, where Vault's namespace is a prefix.
    fn local_path(&self, path: &str) -> String {
        if self.vault.namespace.is_empty() { path.to_owned() } else { format!("{}/{path}", self.vault.namespace) }
    }
}

async fn preview(migration: &Migration) -> Result<Report, Failure> {
    let mut items = Vec::new();
    for Step { mut item, makes_exportable, .. } in Plan::build(migration).await?.steps {
        if makes_exportable {
            item.warnings.push("`apply` makes it exportable in Vault, which Vault cannot undo".to_owned());
        }
        items.push(item);
    }
    Ok(Report(items))
}

async fn apply(migration: &Migration, is_confirmed: bool) -> Result<Report, Failure> {
    let Plan { steps, key_namespaces, .. } = Plan::build(migration).await?;
    let exposed: Vec<&str> =
        steps.iter().filter(|step| step.makes_exportable).map(|step| step.item.path.as_str()).collect();
    if !is_confirmed && !exposed.is_empty() {
        confirm(&exposed).await?;
    }
    let progress = Progress::items(steps.iter().filter(|step| step.change.is_some()).count() as u64, "steps");
    let mut items = Vec::new();
    for Step { mut item, change, .. } in steps {
        if let Some(change) = change {
            if let Err(failure) = change.await {
                item.fail(&failure);
            }
            progress.advance();
        }
        items.push(item);
    }
    progress.clear();
    for namespace in &key_namespaces {
        items.extend(transit::disable_wrapping_key(&migration.client, namespace).await);
    }
    Ok(Report(items))
}

/// Asks whether these keys may be made exportable. Fails without a terminal, or if the user declines.
async fn confirm(keys: &[&str]) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message = "keys must be made exportable in Vault, which Vault cannot undo: pass `--yes` to allow it";
        return Err(Failure::new(Exit::Usage, message));
    }
    keys.iter().for_each(|key| note(&format!("  {}", printable(key))));
    note(&format!(
        "Moving {} sets `exportable` and `allow_plaintext_backup` in Vault. Vault cannot undo that, and any token that \
         may read `export/` or `backup/` can then read the key material.\nContinue? Type yes:",
        counted(keys.len() as u64, "key")
    ));
    // On another thread, so that Ctrl-C still ends the command.
    match tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await {
        Ok(Some(Ok(answer))) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Failed, "not confirmed; nothing was changed")),
    }
}
