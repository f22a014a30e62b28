//! `chancery migrate vault` (docs/operate/vault-migration.md).
//!
//! Nothing is saved between runs. Each command reads both servers and works out what is left to do, so it can be
//! interrupted and repeated.
//!
//! | Module | Contents |
//! |---|---|
//! | `client`, `backup`, `acl` | Vault's API, its key backups and its policies |
//! | `selection` | The paths that a command works on |
//! | `compare`, `plan` | Building the steps of `plan` and `apply`, and validating and executing them |
//! | `transit`, `issuer`, `pki`, `options` | The steps for keys, CAs and PKI roles, and the options of mounts |
//! | `logins`, `grants` | The steps for logins, and their Cedar statements |
//! | `auth_roles`, `providers` | The conditions of a login, and the keys of its JWTs |
//! | `callers`, `login_policies` | Whose rules a login gets, and where its statements are stored |
//! | `exposure` | Who could download the keys that `apply` makes exportable |
//! | `verify`, `access` | `verify` and `finish`, for keys and for logins |
//! | `traffic`, `audit_log` | `verify --audit-log`, and its input |

mod access;
pub(crate) mod acl;
pub(crate) mod audit_log;
mod auth_roles;
pub(crate) mod backup;
mod callers;
mod client;
mod compare;
mod exposure;
mod grants;
mod issuer;
mod login_policies;
mod logins;
mod lookup;
mod options;
mod pki;
mod plan;
mod providers;
mod selection;
#[cfg(test)]
mod tests;
mod traffic;
mod transit;
mod verify;

use std::io::IsTerminal as _;
use std::path::PathBuf;

use chancery_client::Client;
use clap::{Args, Subcommand};
use cli_common::manifests::Connection;
use cli_common::output::note;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use kms::vault::unique_name;
use types::NamespaceName;

use self::client::Vault;
use self::plan::{Plan, Step};
use self::selection::{Selection, SelectionArgs};
use crate::report::{Report, Urgency, next_steps};

/// How many keys are read or verified at once.
const CONCURRENCY: usize = 8;
const RETRY_HINT: &str = "fix what is listed and run the command again, or pass `--exclude PATH`";

/// Subcommands of `migrate vault`.
#[derive(Subcommand, Debug)]
pub(crate) enum VaultCommand {
    /// Have the cluster validate the move, and list what will break and what to do; changes nothing
    Plan(MoveArgs),
    /// Import transit keys, and recreate mounts, PKI roles and login roles; repeat it to resume or to pick up changes
    Apply(ApplyArgs),
    /// Prove that each server reads what the other's keys produce, and that no login may do more here than in Vault
    Verify(VerifyArgs),
    /// Verify, and then let the keys rotate here; Vault cannot read the versions that are created afterward
    Finish(CheckArgs),
}

/// The arguments that `migrate vault plan` and `apply` share.
#[derive(Args, Debug)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Discard the changes made here to this mount, login or PKI role, such as auth/approle/hr; may be repeated
    #[arg(long, value_name = "PATH")]
    overwrite: Vec<String>,
    /// Accept that a login or policy could download keys from Vault, as in auth/approle/hr=export; may be repeated
    #[arg(long, value_name = "LOGIN=export", value_parser = exposure::parse_acceptance)]
    accept_wider: Vec<String>,
}

/// The arguments that `migrate vault verify` and `finish` share.
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Accept that a login has more access to a path here, as in auth/approle/hr=transit/decrypt/a*; may be repeated
    #[arg(long, value_name = "LOGIN=PATH")]
    accept_wider: Vec<String>,
}

/// Arguments of `migrate vault apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    common: MoveArgs,
    /// Do not ask before making keys exportable in Vault, which it cannot undo, or having it sign an intermediate CA
    #[arg(long)]
    yes: bool,
}

/// Arguments of `migrate vault verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    common: CheckArgs,
    /// Instead, predict which callers in these audit logs of Vault can switch; `-` is standard input
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["paths", "details", "accept_wider"])]
    audit_log: Vec<PathBuf>,
}

/// The two servers, and what to move between them.
struct Migration {
    vault: Vault,
    client: Client,
    selection: Selection,
    /// The namespace for new mounts and login roles.
    namespace: NamespaceName,
    is_namespace_explicit: bool,
    /// The arguments of `--overwrite` and `--accept-wider`.
    overwritten: Vec<String>,
    accepted: Vec<String>,
}

/// Runs a `migrate vault` subcommand.
pub(super) async fn run(command: VaultCommand, context: &Context) -> Result<(), Failure> {
    // Keys pass through this process's memory.
    cli_common::process::private_memory::protect()?;
    let (migration, report);
    match command {
        VaultCommand::Apply(ApplyArgs { common: args, yes }) if !context.dry_run() => {
            migration = Migration::connect(args.selection, args.overwrite, args.accept_wider, context).await?;
            report = apply(&migration, yes, context).await?;
        }
        VaultCommand::Plan(args) | VaultCommand::Apply(ApplyArgs { common: args, .. }) => {
            migration = Migration::connect(args.selection, args.overwrite, args.accept_wider, context).await?;
            report = preview(&migration, context).await?;
        }
        VaultCommand::Verify(VerifyArgs { common: args, audit_log }) => {
            migration = Migration::connect(args.selection, Vec::new(), args.accept_wider, context).await?;
            if !audit_log.is_empty() {
                return traffic::verify(&migration, &audit_log, context).await;
            }
            report = verify::verify(&migration).await?;
        }
        VaultCommand::Finish(args) => {
            migration = Migration::connect(args.selection, Vec::new(), args.accept_wider, context).await?;
            report = verify::finish(&migration, context).await?;
        }
    }
    context.print_as(&report, &report.summary(migration.selection.has_details()))?;
    report.check(RETRY_HINT)
}

impl Migration {
    async fn connect(
        selection: SelectionArgs,
        overwritten: Vec<String>,
        accepted: Vec<String>,
        context: &Context,
    ) -> Result<Self, Failure> {
        let vault = Vault::connect(context.timeout()).await?;
        let namespace = match context.explicit_namespace() {
            None if !vault.namespace.is_empty() => NamespaceName::parse(&unique_name(&vault.namespace))
                .map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?,
            _ => context.namespace().clone(),
        };
        // Creating the wrapping key generates an RSA key.
        let client = context.client().await?.with_timeout(context.rsa_timeout());
        let is_namespace_explicit = context.explicit_namespace().is_some();
        Ok(Self { vault, client, selection: selection.into(), namespace, is_namespace_explicit, overwritten, accepted })
    }

    /// Returns what a path in Vault is here, where Vault's namespace is a prefix.
    fn local_path(&self, path: &str) -> String {
        if self.vault.namespace.is_empty() { path.to_owned() } else { format!("{}/{path}", self.vault.namespace) }
    }
}

async fn preview(migration: &Migration, context: &Context) -> Result<Report, Failure> {
    let mut plan = Plan::build(migration).await?;
    plan.validate(&mut Connection::new(&migration.client, context)).await?;
    let readers = exposure::check(&plan).await?;
    note("Nothing was changed. This is what `apply` would do:\n");
    Ok(Report(plan.steps.into_iter().map(|step| step.item).chain(readers).collect()))
}

async fn apply(migration: &Migration, is_confirmed: bool, context: &Context) -> Result<Report, Failure> {
    let mut plan = Plan::build(migration).await?;
    let mut connection = Connection::new(&migration.client, context);
    let requests = plan.validate(&mut connection).await?;
    let readers = exposure::check(&plan).await?;
    if !readers.is_empty() {
        note("Nothing was changed.\n");
        return Ok(Report(readers));
    }
    let Plan { steps, key_namespaces, .. } = plan;
    let changes = next_steps(steps.iter().map(|step| &step.item), |urgency| urgency == Urgency::ChangesVault);
    if !is_confirmed && !changes.is_empty() {
        confirm(&changes).await?;
    }
    // Policies come before keys, so that no key is ever exposed by a policy that is about to change.
    plan::execute(&connection, &requests).await?;
    let progress = Progress::items(steps.iter().filter(|step| step.work.is_some()).count() as u64, "steps");
    let mut items = Vec::new();
    for Step { mut item, work, .. } in steps {
        if let Some(work) = work {
            if let Err(failure) = work.await {
                item.fail(&failure);
            }
            progress.advance();
        }
        item.advice.retain(|advice| !matches!(advice.urgency, Urgency::ChangesVault | Urgency::BeforeApply));
        items.push(item);
    }
    progress.clear();
    for namespace in &key_namespaces {
        items.extend(transit::disable_wrapping_key(&migration.client, namespace).await);
    }
    Ok(Report(items))
}

/// Asks whether these changes may be made in Vault. Fails without a terminal, or if the user declines.
async fn confirm(changes: &str) -> Result<(), Failure> {
    note(changes);
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, "Vault cannot undo these changes: pass `--yes` to allow them"));
    }
    note("Continue? Type yes:");
    // On another thread, so that Ctrl-C still ends the command.
    match tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await {
        Ok(Some(Ok(answer))) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Failed, "not confirmed; nothing was changed")),
    }
}
