//! `chancery backup drill`: restores the newest state in memory, to show that a real restore would lose nothing.

use std::path::PathBuf;

use clap::Args;
use cli_common::input::values::{now, parse_duration};
use cli_common::output::{counted, printable, with_fields};
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use server::backup::{DrillOptions, DrillReport, drill};
use server::config::{BackupConfig, Config};
use types::Millis;

use super::files::DecryptionArgs;
use super::freshness::check_age;
use super::signer::SignerArgs;
use crate::shared::backups::{backup_failure, run_blocking};
use crate::shared::node_args::user_config_file;
use crate::shared::replay_view::ReplayView;

/// Arguments of `backup drill`.
#[derive(Args, Debug)]
pub(crate) struct DrillArgs {
    /// Directory or s3://, gs:// or az:// URL with the backups [default: the destination in the configuration]
    #[arg(long, value_name = "SOURCE")]
    backup: Option<PathBuf>,
    /// A node's configuration file (TOML) [default: the one that `chancery init` wrote]
    #[arg(long, value_name = "FILE", conflicts_with = "backup")]
    config: Option<PathBuf>,
    /// Fail if the log's last entry is older than this by this machine's clock. A running cluster adds one every 10 s
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "5m")]
    max_age: Millis,
    #[command(flatten)]
    decryption: DecryptionArgs,
    #[command(flatten)]
    signer: SignerArgs,
}

/// Runs the drill. Prints its report even if the log is incomplete.
pub(super) async fn run(args: DrillArgs, context: &Context) -> Result<(), Failure> {
    cli_common::process::private_memory::protect()?;
    let options = DrillOptions {
        config: if args.backup.is_some() { None } else { Some(load_settings(args.config)?) },
        source: args.backup,
        pinned: args.signer.pinned_keys(context)?,
        identities: args.decryption.require_identities().await?,
    };
    // A long drill must not make the log look old.
    let start = now();
    let report = run_blocking(move || drill(&options).map_err(backup_failure)).await?;
    let DrillReport { verified, replay, versions, subjects, issuer_keys, abandoned_backups } = report;
    let read_time = replay.as_of.clamp(start, now().max(start));
    // An incomplete log fails the drill in any case.
    let recency = replay.quarantine.is_none().then(|| check_age(replay.as_of, read_time, args.max_age)).transpose();
    let is_recent = matches!(recency, Ok(Some(_)));
    let cluster_id = &verified.inspected.manifest.cluster_id;
    let view = ReplayView::new(&replay);
    let mut lines = vec![format!(
        "restored cluster {cluster_id} in memory: unwrapped {} of {}, {} and {}",
        counted(versions, "version"),
        counted(replay.keys, "key"),
        counted(subjects, "subject key"),
        counted(issuer_keys, "issuer key")
    )];
    lines.extend(view.lines());
    lines.extend(abandoned_backups.iter().map(|name| {
        printable(&format!(
            "`{name}` belongs to a history that a restore abandoned, and may have keys that this one lacks"
        ))
    }));
    lines.extend(recency.as_ref().ok().cloned().flatten());
    lines.extend(is_recent.then(|| "the backup log is complete".to_owned()));
    let counts = json!({
        "cluster_id": cluster_id,
        "recent": is_recent,
        "abandoned_backups": abandoned_backups,
        "versions_unwrapped": versions,
        "subject_keys_unwrapped": subjects,
        "issuer_keys_unwrapped": issuer_keys,
    });
    context.print_as(&with_fields(counts, json!(view)), &lines.join("\n"))?;
    recency?;
    if view.complete && replay.rejected.is_empty() {
        return Ok(());
    }
    if view.complete {
        let text = "a restore would lose nothing, but only by using an older backup in place of a rejected one";
        return Err(Failure::new(Exit::Unverified, text).hint("find out what changed the backup, and move it away"));
    }
    let text = "the backup log is missing or incomplete, so a restore could lose keys and revocations";
    Err(Failure::new(Exit::Unverified, text)
        .hint("put a new backup from `chancery backup create` in the destination, and find out what changed the log"))
}

fn load_settings(file: Option<PathBuf>) -> Result<BackupConfig, Failure> {
    let file = file.map_or_else(user_config_file, Ok)?;
    Config::load(Some(&file), |_| {}).map(|config| config.backup).map_err(|error| {
        Failure::new(Exit::Usage, error.to_string()).hint("--backup with a directory or a bucket's URL, or --config")
    })
}
