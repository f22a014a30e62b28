//! `chancery backup restore` and `backup copy`: create a node's data directory from a backup and its log.

use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::input::times::parse_past_time;
use cli_common::input::values::{format_minute, now};
use cli_common::output::fields::NodeName;
use cli_common::output::progress::Progress;
use cli_common::output::{counted, note, with_fields};
use cli_common::{Context, Failure};
use serde_json::json;
use server::config::Config;
use server::restore::{RestoreOptions, RestoreOutcome, Step, restore};
use transport::credentials::CredentialsDir;
use types::{Generation, Time};

use super::copy_view;
use super::files::DecryptionArgs;
use super::signer::SignerArgs;
use crate::shared::backups::{ReviewView, backup_failure, run_blocking};
use crate::shared::node_args::{NodeArgs, ask_for_passphrase};
use crate::shared::replay_view::{ReplayView, warn_if_clock_is_behind};
use crate::shared::shares::{ShareArgs, save_shares};

/// Arguments of `backup restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Do not check that the old cluster has stopped. If it has the same destination, it halts once the restored node
    /// starts
    #[arg(long)]
    force: bool,
    /// Go ahead although the result lacks changes that are in the configured destination, which the command has listed
    #[arg(long)]
    accept_loss: bool,
    /// Treat the old nodes as compromised: taint their authorities, so that the SVIDs they signed are replaced instead
    /// of trusted until they expire, and start a recovery that replaces the cluster's secrets
    #[arg(long)]
    compromised: bool,
    /// The cluster's latest generation number, which each restore or recovery increases; needed if the destination does
    /// not show it [default: the latest seen by the local credentials]
    #[arg(long, value_name = "N", default_value_t = 0)]
    latest_generation: u64,
    #[arg(skip)]
    is_copy: bool,
}

/// Arguments of `backup copy`, which `backup restore` has too.
#[derive(Args, Debug)]
pub(crate) struct CommonArgs {
    /// Directory or s3://, gs:// or az:// URL with the backups, or one backup's file or URL [default: the destination
    /// in the configuration]
    #[arg(long, value_name = "SOURCE")]
    backup: Option<PathBuf>,
    /// Stop at this time ("2026-12-30 14:00" in UTC, or with an offset such as +01:00), at the end of this day, or
    /// this long ago (1h), and list the later keys and revocations
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_past_time(text).map(|time| time.end(now())))]
    until: Option<Time>,
    #[command(flatten)]
    decryption: DecryptionArgs,
    #[command(flatten)]
    signer: SignerArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    shares: ShareArgs,
}

impl RestoreArgs {
    /// Returns the arguments that make a copy.
    pub(super) fn for_copy(common: CommonArgs) -> Self {
        Self { common, force: false, accept_loss: false, compromised: false, latest_generation: 0, is_copy: true }
    }
}

/// Returns the latest cluster generation that the local credentials have seen, or 0. The client would reject a restored
/// cluster that reused this generation number.
fn last_seen_generation(context: &Context, pinned: &[types::SpkiHash]) -> u64 {
    let credentials_dir = context.credentials_dir().ok().and_then(|path| CredentialsDir::open(&path).ok());
    // Only the newest key counts, because an attacker may have signed any generation with a replaced one.
    let document = credentials_dir
        .zip(pinned.last().copied())
        .and_then(|(credentials_dir, key)| credentials_dir.trust_cache().load(key).ok().flatten());
    document.map_or(0, |document| document.statement().generation)
}

/// Runs the restore. Interrupting it leaves the data directory unchanged.
pub(crate) async fn run(args: RestoreArgs, context: &Context) -> Result<(), Failure> {
    cli_common::process::private_memory::protect()?;
    let CommonArgs { backup, until, decryption, signer, node, shares } = args.common;
    if let Some(until) = until.filter(|until| *until > now()) {
        note(&format!("warning: `--until` {} is in the future by this machine's clock", until.to_rfc3339()));
    }
    let pinned = signer.pinned_keys(context)?;
    let config = node.load(|_| {})?;
    let passphrase = ask_for_passphrase(&config, true)?;
    let identities = decryption.require_identities().await?;
    let seen = Generation::try_from(args.latest_generation.max(last_seen_generation(context, &pinned)))
        .map_err(|error| Failure::new(cli_common::Exit::Invalid, error.to_string()))?;
    shares.create_dir()?;
    let counts = shares.seal_shares_dir.is_some().then_some((shares.seal_shares, shares.seal_threshold));
    let progress = Progress::new(None);
    let options = RestoreOptions {
        config,
        source: backup,
        until,
        force: args.force,
        accepts_loss: args.accept_loss,
        identities,
        pinned,
        compromised: args.compromised,
        latest_generation: seen,
        shares: counts,
        passphrase,
        is_copy: args.is_copy,
    };
    let (options, mut restored) = run_blocking(move || {
        let restored = restore(&options, &mut |step| {
            if let Step::Reading(bytes) = step {
                progress.set(bytes);
            }
            Ok(())
        });
        restored.map(|restored| (options, restored)).map_err(backup_failure)
    })
    .await?;
    save_shares(shares.seal_shares_dir.as_deref(), std::mem::take(&mut restored.shares));
    warn_if_clock_is_behind(&restored.replay);
    if options.pinned.is_empty() {
        note("note: the backup's signer was not checked (--any-cluster)");
    }
    if let Some(copy) = &restored.copy {
        return copy_view::print(&restored, copy, &options.config, shares.seal_shares_dir.as_deref(), context);
    }
    print_outcome(&restored, &options.config, shares.seal_shares_dir.as_deref(), context)
}

/// Prints what was restored, and what the admin has to do next.
fn print_outcome(
    restored: &RestoreOutcome,
    config: &Config,
    shares_dir: Option<&Path>,
    context: &Context,
) -> Result<(), Failure> {
    let RestoreOutcome { verified, node, replay, .. } = restored;
    let manifest = &verified.inspected.manifest;
    let generation = restored.generation.get();
    let created = Time(manifest.created_time_ms);
    let data_dir = config.data_dir.display().to_string();
    let review = ReviewView::new(restored.quarantined, &restored.review, replay);
    let log = ReplayView::new(replay);
    let mut lines = vec![format!(
        "restored cluster {} from the backup of {} as generation {generation}: {}, {node} → {data_dir}",
        manifest.cluster_id,
        format_minute(created),
        counted(replay.keys, "key")
    )];
    lines.extend(log.lines());
    lines.extend(log.complete.then(|| "the backup log is complete: nothing needs to be repeated".to_owned()));
    if replay.has_several_sites {
        note(
            "warning: the cluster had several sites, so it kept accepting changes while its destination was down: \
             compare the time of the last entry with that of the loss",
        );
    }
    if let Some(dir) = shares_dir.map(Path::display) {
        lines.push(format!("seal shares → {dir}: give each to a different person, then delete the directory"));
    }
    lines.push("next: chancery server, with the same settings; then join any other nodes with new join tokens".into());
    if shares_dir.is_some() {
        let command = "chancery seal unseal --addr HOST:PORT --share-file FILE";
        lines.push(format!("then unseal it: `{command}`, once for each share"));
    }
    if !restored.has_admin {
        let command = "chancery auth operator recover NAME --data-dir DATA_DIR";
        lines.push(format!("the restored cluster has no admin: start it, then run `{command}`"));
    }
    lines.extend(review.lines());
    let view = json!({
        "cluster_id": manifest.cluster_id,
        "generation": generation,
        "node": NodeName(node.0),
        "data_dir": data_dir,
        "versions_unwrapped": verified.versions,
        "probes_decrypted": verified.probes,
        "backup_create_time": created.to_rfc3339(),
        "backup_index": manifest.index,
        "has_admin": restored.has_admin,
    });
    context.print_as(&with_fields(with_fields(view, json!(log)), json!(review)), &lines.join("\n"))
}
