//! `chancery backup restore`: creates a data directory for `chancery server` from a backup.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use server::backup::{PendingReview, Reconciliation};
use server::config::{Config, Settings};
use server::restore::{RestoreOptions, RestoreOutcome, Step, restore};
use transport::credentials::CredentialsDir;
use types::Generation;

use super::{DecryptionArgs, SignerArgs, run_blocking};
use crate::commands::init::{ShareArgs, save_shares};
use crate::commands::server::{NodeArgs, ask_for_passphrase};
use crate::context::Context;
use crate::failure::Failure;
use crate::input::values::format_minute;
use crate::output::fields::NodeName;
use crate::output::progress::Progress;
use crate::output::{Show, counted, note};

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

/// What an admin has to do after a restore or a quorum recovery.
#[derive(Serialize)]
pub(crate) struct ReviewView {
    namespaces_quarantined: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    quarantine_reason: Option<&'static str>,
    outdated_policies: Vec<String>,
    quarantined_identity_providers: Vec<String>,
    scim_tokens_revoked: bool,
    /// Whether the secret IDs and fixed tokens of login roles were revoked, if there were any.
    login_secrets_revoked: bool,
}

impl ReviewView {
    /// `is_covered` says that no revocation is missing from the restored state.
    pub(crate) fn new(namespaces_quarantined: u64, review: &PendingReview, is_covered: bool) -> Self {
        let policies = review.outdated_policies.iter().map(|(scope, name)| match scope.namespace() {
            None => format!("policies/{name}"),
            Some(namespace) => format!("namespaces/{namespace}/policies/{name}"),
        });
        Self {
            namespaces_quarantined,
            quarantine_reason: review.quarantine_reason.map(|reason| reason.as_str()),
            outdated_policies: policies.collect(),
            quarantined_identity_providers: review
                .quarantined_identity_providers
                .iter()
                .map(|name| format!("identityProviders/{name}"))
                .collect(),
            scim_tokens_revoked: !is_covered && !review.quarantined_identity_providers.is_empty(),
            login_secrets_revoked: !is_covered,
        }
    }

    /// Returns the steps in the order in which to take them.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = vec!["all logins and access tokens have ended".to_owned()];
        if self.login_secrets_revoked {
            lines.push(
                "any secret IDs and fixed tokens have ended: create new ones with `chancery auth login-role`"
                    .to_owned(),
            );
        }
        if self.scim_tokens_revoked {
            lines.push(
                "all SCIM tokens have ended: run `chancery auth identity-provider create-scim-token NAME`".to_owned(),
            );
        }
        if !self.outdated_policies.is_empty() {
            lines.push(format!(
                "outdated policies, of which only the forbid statements apply: {}; run `chancery policy apply` with \
                 the current files",
                self.outdated_policies.join(", ")
            ));
        }
        if !self.quarantined_identity_providers.is_empty() {
            lines.push(format!(
                "quarantined identity providers, whose users are rejected: {}; review each, then run `chancery auth \
                 identity-provider update NAME --url URL`",
                self.quarantined_identity_providers.join(", ")
            ));
        }
        if let Some(reason) = self.quarantine_reason {
            lines.push(format!(
                "{} in restore quarantine: {reason}; review each, then run `chancery namespace release NAME`",
                counted(self.namespaces_quarantined, "namespace")
            ));
        }
        lines
    }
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
    crate::process::private_memory::protect()?;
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
        .map_err(|error| Failure::new(crate::exit::Exit::Invalid, error.to_string()))?;
    let (backup, _download) = super::local_copy(backup).await?;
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
        restored.map(|restored| (options, restored)).map_err(Failure::from)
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

/// Prints a warning if the restored secrets are exposed, and for each revocation journal that is corrupt or ends in a
/// partial write.
pub(crate) fn warn_about_journals(reconciliation: &Reconciliation) {
    if reconciliation.is_exposed {
        note(
            "warning: a node was compromised later, so the restored secrets are exposed and a compromise recovery has \
             started: start the node, then see `chancery cluster recovery status`",
        );
    }
    if reconciliation.has_later_key {
        note(
            "warning: the later cluster key is lost: pin all clients again, and configure a new journal file or prefix \
             before you start the node; keep the old journal",
        );
    }
    for journal in &reconciliation.journals {
        let path = journal.path.display();
        if let Some(damage) = &journal.damage {
            note(&format!("warning: `{path}`: {damage}; only the lines before that point were replayed"));
        }
        if journal.torn_bytes > 0 {
            note(&format!(
                "note: `{path}` ends with {} bytes of an interrupted write that was never acknowledged",
                journal.torn_bytes
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{IdentityProviderName, PolicyName, Scope};

    use super::*;

    #[test]
    fn review_names_outdated_policies_and_quarantined_providers() {
        let review = PendingReview {
            quarantine_reason: None,
            outdated_policies: vec![(Scope::Cluster, PolicyName::parse("baseline").expect("valid name"))],
            quarantined_identity_providers: vec![IdentityProviderName::parse("corp").expect("valid name")],
        };
        let text = |is_covered| ReviewView::new(0, &review, is_covered).lines().join("\n");
        assert!(
            text(true).contains("policies/baseline;") && text(true).contains("identityProviders/corp;"),
            "{}",
            text(true)
        );
        assert!(text(false).contains("SCIM tokens") && !text(true).contains("SCIM tokens"));
    }
}
