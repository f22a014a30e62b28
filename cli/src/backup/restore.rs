//! `chancery backup restore`: creates a data directory for `chancery server` from a backup.

use std::path::PathBuf;

use clap::Args;
use cli_common::input::values::format_minute;
use cli_common::output::fields::NodeName;
use cli_common::output::progress::Progress;
use cli_common::output::{Show, counted, note};
use cli_common::{Context, Failure};
use serde::Serialize;
use server::config::{Config, Settings};
use server::restore::{RestoreOptions, RestoreOutcome, Step, restore};
use transport::credentials::CredentialsDir;
use types::Generation;

use super::files::DecryptionArgs;
use super::signer::SignerArgs;
use crate::shared::backups::{ReviewView, backup_failure, run_blocking, warn_about_journals};
use crate::shared::node_args::{NodeArgs, ask_for_passphrase};
use crate::shared::shares::{ShareArgs, save_shares};

/// Arguments of `backup restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Backup to restore: a file or an s3:// URL
    #[arg(long, value_name = "FILE")]
    backup: PathBuf,
    /// Revocation journal to replay, so that anything destroyed or revoked after the backup stays that way; repeat for
    /// every surviving journal, each a file or s3://bucket/prefix. Without a complete one, all namespaces and identity
    /// providers are quarantined
    #[arg(long, value_name = "FILE")]
    journal: Vec<PathBuf>,
    /// Accept this machine's clock even if it is behind the backup or far ahead of it
    #[arg(long)]
    trust_clock: bool,
    #[command(flatten)]
    decryption: DecryptionArgs,
    #[command(flatten)]
    signer: SignerArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    shares: ShareArgs,
    /// Treat the old nodes as compromised: taint their authorities, so that the SVIDs they signed are replaced instead
    /// of trusted until they expire, and start a recovery that replaces the cluster's secrets
    #[arg(long)]
    compromised: bool,
    /// The cluster's latest generation number, which each restore or recovery increases; needed if one happened after
    /// this backup [default: the latest seen by the local credentials]
    #[arg(long, value_name = "N", default_value_t = 0)]
    latest_generation: u64,
}

#[derive(Serialize)]
struct RestoredView {
    cluster_id: String,
    generation: u64,
    node: NodeName,
    data_dir: PathBuf,
    key_count: u64,
    versions_unwrapped: u64,
    probes_decrypted: u64,
    #[serde(flatten)]
    review: ReviewView,
    /// Number of revocations replayed from the journals. Restoring the backup alone would have undone them.
    revocations_replayed: u64,
    #[serde(skip)]
    journal_count: usize,
    backup_create_time: String,
    backup_index: u64,
    #[serde(skip)]
    backup_time: String,
    has_admin: bool,
    /// Whether a node was compromised after the backup, which started a compromise recovery.
    secrets_exposed: bool,
    #[serde(skip)]
    shares_dir: Option<PathBuf>,
}

impl Show for RestoredView {
    fn text(&self) -> String {
        let Self { cluster_id, generation, node, data_dir, key_count, backup_time, .. } = self;
        let mut lines = vec![format!(
            "restored cluster {cluster_id} from the backup of {backup_time} as generation {generation}: \
             {}, {node} → {}",
            counted(*key_count, "key"),
            data_dir.display()
        )];
        if let Some(dir) = &self.shares_dir {
            let dir = dir.display();
            lines.push(format!("seal shares → {dir}: give each to a different person, then delete the directory"));
        }
        lines.push(
            "next: chancery server, with the same settings; then join any other nodes with new join tokens".to_owned(),
        );
        if self.shares_dir.is_some() {
            lines.push(
                "then unseal it: `chancery seal unseal --addr HOST:PORT --share-file FILE`, once for each share"
                    .to_owned(),
            );
        }
        if !self.has_admin {
            lines.push(
                "the restored cluster has no admin: start it, then run `chancery auth operator recover NAME --data-dir \
                 DATA_DIR`"
                    .to_owned(),
            );
        }
        if self.journal_count > 0 {
            let replayed = self.revocations_replayed;
            lines.push(format!(
                "replayed {replayed} destructions, revocations and removals from the revocation journal; grants made after \
                 them must be repeated"
            ));
        }
        lines.extend(self.review.lines());
        lines.join("\n")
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
    let RestoreArgs {
        backup,
        journal: journals,
        trust_clock: trusts_clock,
        decryption,
        signer,
        node,
        shares,
        compromised,
        latest_generation,
    } = args;
    let pinned = signer.pinned_keys(context)?;
    let config = node.load(Settings::default())?;
    let passphrase = ask_for_passphrase(&config, true)?;
    let identities = decryption.require_identities().await?;
    let seen = Generation::try_from(latest_generation.max(last_seen_generation(context, &pinned)))
        .map_err(|error| Failure::new(cli_common::Exit::Invalid, error.to_string()))?;
    let (backup, _download) = super::files::local_copy(backup).await?;
    shares.create_dir()?;
    let counts = shares.seal_shares_dir.is_some().then_some((shares.seal_shares, shares.seal_threshold));
    let progress = Progress::new(std::fs::metadata(&backup).map(|metadata| metadata.len()).ok());
    let options = RestoreOptions {
        config,
        backup,
        journals,
        trusts_clock,
        identities,
        pinned,
        compromised,
        latest_generation: seen,
        shares: counts,
        passphrase,
    };
    let (options, restored) = run_blocking(move || {
        let restored = restore(&options, &mut |step| {
            if let Step::Reading(bytes) = step {
                progress.set(bytes);
            }
            Ok(())
        });
        restored.map(|restored| (options, restored)).map_err(backup_failure)
    })
    .await?;
    let RestoreOutcome {
        verified,
        node,
        generation,
        quarantined,
        review,
        reconciliation,
        has_admin,
        shares: new_shares,
    } = restored;
    warn_about_journals(&reconciliation);
    save_shares(shares.seal_shares_dir.as_deref(), new_shares);
    if options.pinned.is_empty() {
        note("note: the backup's signer was not checked (--any-cluster)");
    }
    let Config { data_dir, .. } = options.config;
    let manifest = &verified.inspected.manifest;
    let created = types::Time(manifest.created_time_ms);
    context.print(&RestoredView {
        cluster_id: manifest.cluster_id.clone(),
        generation: generation.get(),
        node: NodeName(node.0),
        data_dir,
        key_count: verified.keys,
        versions_unwrapped: verified.versions,
        probes_decrypted: verified.probes,
        review: ReviewView::new(quarantined, &review, reconciliation.quarantine.is_none()),
        revocations_replayed: reconciliation.applied,
        journal_count: reconciliation.journals.len(),
        backup_create_time: created.to_rfc3339(),
        backup_index: manifest.index,
        backup_time: format_minute(created),
        has_admin,
        secrets_exposed: reconciliation.is_exposed,
        shares_dir: shares.seal_shares_dir,
    })
}
