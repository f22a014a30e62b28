//! `chancery backup journal`: verifies or compacts a revocation journal offline. The journal lists the revocations that
//! a restore must replay.

use std::path::{Path, PathBuf};

use audit::{AccessEvent, JournalError, JournalEvent, VerifiedJournal, verify_journal};
use clap::Subcommand;
use cli_common::output::{Show, counted, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
#[cfg(feature = "server")]
use server::backup::read_journal;
use types::SpkiHash;

use super::signer::SignerArgs;
#[cfg(feature = "server")]
use crate::shared::backups::backup_failure;

/// Subcommands of `journal`.
#[derive(Subcommand, Debug)]
pub(crate) enum JournalCommand {
    /// Verify a revocation journal offline
    ///
    /// Truncation cannot be detected from the file alone: compare the hash of the last line with one that you recorded
    /// earlier. If a compromise recovery replaced the cluster key, the last `--cluster-key` must be the newest one.
    Verify {
        /// Revocation journal file or s3://bucket/prefix, as set in the node configuration
        file: PathBuf,
        #[command(flatten)]
        origin: SignerArgs,
    },
    /// Remove the lines that only deleted backups need; the nodes can keep running
    ///
    /// Restoring an older backup with the compacted journal quarantines all namespaces.
    #[cfg(feature = "server")]
    Compact {
        /// Revocation journal file or s3://bucket/prefix, as set in the node configuration
        file: PathBuf,
        /// The oldest backup that you may still restore: a file or s3://bucket/key
        #[arg(long, value_name = "FILE")]
        backup: PathBuf,
    },
}

#[derive(Serialize)]
struct JournalView {
    cluster_id: String,
    cluster_key_hash: String,
    /// The keys that signed the first lines, before a compromise recovery replaced them.
    replaced_cluster_key_hashes: Vec<String>,
    lines: usize,
    generation: u64,
    /// The journal is complete up to this Raft log index.
    index: u64,
    last_line_sha256: String,
    torn_bytes: u64,
    /// Number of gap markers, each of which means that earlier revocations may be missing.
    gaps: usize,
    destroyed_versions: usize,
    destroyed_keys: usize,
    disabled: usize,
    revoked_operators: usize,
    banned_agents: usize,
    revoked_roles: usize,
    removed_entries: usize,
    removed_dns_suffixes: usize,
    changed_path_prefixes: usize,
    required_selectors: usize,
    denied_profiles: usize,
    raised_min_versions: usize,
    closed_namespaces: usize,
    erased_subjects: usize,
    placed_holds: usize,
    revoked_certificates: usize,
    deactivated_users: usize,
    revoked_sessions: usize,
    changed_policies: usize,
    changed_identity_providers: usize,
    /// All changes to users, groups, identity providers and policies, including the four counts above.
    access_changes: usize,
}

impl Show for JournalView {
    fn text(&self) -> String {
        let mut text = format!(
            "verified the revocation journal of cluster {}: {}, up to log index {} of generation {}\n\
             destroyed: {}, {}; disabled: {}; revoked: {}, {}, {}; \
             entries removed: {}; DNS suffixes removed: {}; path prefixes changed: {}; minimum versions raised: {}; \
             namespaces restricted: {}, closed or destroyed: {}\n\
             data subjects erased: {}; legal holds placed: {}\n\
             certificates revoked: {}\n\
             access changes: {}, including user names deactivated: {}, sessions revoked: {}, policies changed: {}, \
             identity providers changed: {}\n\
             last line: sha256 {}",
            self.cluster_id,
            counted(self.lines as u64, "line"),
            self.index,
            self.generation,
            counted(self.destroyed_versions as u64, "version"),
            counted(self.destroyed_keys as u64, "whole key"),
            self.disabled,
            counted(self.revoked_operators as u64, "operator key"),
            counted(self.banned_agents as u64, "agent"),
            counted(self.revoked_roles as u64, "role"),
            self.removed_entries,
            self.removed_dns_suffixes,
            self.changed_path_prefixes,
            self.raised_min_versions,
            self.required_selectors.saturating_add(self.denied_profiles),
            self.closed_namespaces,
            self.erased_subjects,
            self.placed_holds,
            self.revoked_certificates,
            self.access_changes,
            self.deactivated_users,
            self.revoked_sessions,
            self.changed_policies,
            self.changed_identity_providers,
            self.last_line_sha256,
        );
        if !self.replaced_cluster_key_hashes.is_empty() {
            text.push_str(&format!(
                "\nthe journal started over when the cluster key was replaced; the counts omit the lines signed by {}",
                self.replaced_cluster_key_hashes.join(", ")
            ));
        }
        if self.gaps > 0 {
            text.push_str(
                "\nthe journal has gaps or was compacted: restoring an earlier backup quarantines the namespaces",
            );
        }
        if self.torn_bytes > 0 {
            let bytes = self.torn_bytes;
            text.push_str(&format!(
                "\nthe journal ends with {bytes} bytes of an unacknowledged write that was interrupted by a crash"
            ));
        }
        text
    }
}

/// Runs a `journal` subcommand.
pub(crate) fn run(command: JournalCommand, context: &Context) -> Result<(), Failure> {
    match command {
        JournalCommand::Verify { file, origin } => print_summary(&file, origin, context),
        #[cfg(feature = "server")]
        JournalCommand::Compact { file, backup } => compact(&file, &backup, context),
    }
}

#[cfg(feature = "server")]
fn compact(file: &Path, backup: &Path, context: &Context) -> Result<(), Failure> {
    let download = server::backup::download(backup).map_err(backup_failure)?;
    let manifest =
        server::backup::inspect(download.as_deref().unwrap_or(backup), &mut |_| {}).map_err(backup_failure)?.manifest;
    let origin =
        types::ClusterId::from_hex(&manifest.cluster_id).zip(types::Generation::try_from(manifest.generation).ok());
    let Some((cluster, generation)) = origin else {
        return Err(Failure::new(Exit::Invalid, format!("`{}` has an invalid manifest", backup.display())));
    };
    let oldest = server::backup::OldestBackup { cluster, end: (generation, manifest.index) };
    let removed = server::backup::compact_journal(file, oldest, context.dry_run())
        .map_err(|error| Failure::from_file_error("compact", file, &error))?;
    let verb = if context.dry_run() { "would remove" } else { "removed" };
    let text = format!("{verb} {} from {}", cli_common::input::values::format_size(removed), file.display());
    context.print_as(&serde_json::json!({ "removed_bytes": removed }), &text)
}

fn print_summary(file: &Path, origin: SignerArgs, context: &Context) -> Result<(), Failure> {
    let pinned = origin.pinned_keys(context)?;
    // The newest key also authenticates the lines of earlier keys.
    let view = verify(file, pinned.last().copied())?;
    for key in pinned.iter().map(|key| key.to_hex()) {
        if key != view.cluster_key_hash && !view.replaced_cluster_key_hashes.contains(&key) {
            note(&format!("note: cluster key {key} signed no line of this journal"));
        }
    }
    context.print(&view)
}

fn verify(file: &Path, pinned: Option<SpkiHash>) -> Result<JournalView, Failure> {
    let bytes = read_journal(file).map_err(|error| Failure::from_file_error("read", file, &error))?;
    let journal = verify_journal(&bytes, pinned).map_err(|error| {
        let exit = if matches!(error, JournalError::WrongClusterKey { .. } | JournalError::KeyReplaced(_)) {
            Exit::Untrusted
        } else {
            Exit::Unverified
        };
        Failure::new(exit, format!("`{}`: {error}", file.display()))
    })?;
    Ok(summarize(&journal))
}

#[cfg(not(feature = "server"))]
fn read_journal(file: &Path) -> std::io::Result<Vec<u8>> {
    if file.starts_with("s3:") {
        return Err(std::io::Error::other("this build has no S3 client: download the objects and concatenate them"));
    }
    std::fs::read(file)
}

fn summarize(journal: &VerifiedJournal) -> JournalView {
    let (_, current) = journal.split_at_last_key();
    let count = |predicate: fn(&JournalEvent) -> bool| current.iter().filter(|line| predicate(&line.event)).count();
    let keys = journal.lines.iter().filter_map(|line| match &line.event {
        JournalEvent::Start(spki) | JournalEvent::KeyReplaced(spki) => {
            Some(SpkiHash(crypto::hash::sha256(spki)).to_hex())
        }
        _ => None,
    });
    let mut keys: Vec<String> = keys.collect();
    let versions = current.iter().map(|line| match &line.event {
        JournalEvent::Destroyed { versions, .. } => versions.len(),
        _ => 0,
    });
    JournalView {
        cluster_id: journal.lines.first().map(|line| line.cluster.to_hex()).unwrap_or_default(),
        cluster_key_hash: keys.pop().unwrap_or_default(),
        replaced_cluster_key_hashes: keys,
        lines: journal.lines.chunk_by(|a, b| a.number == b.number).count(),
        generation: journal.end.last_mark.0.get(),
        index: journal.end.last_mark.1,
        last_line_sha256: SpkiHash(journal.end.previous).to_hex(),
        torn_bytes: journal.torn_bytes,
        gaps: count(|fact| *fact == JournalEvent::Gap),
        destroyed_versions: versions.sum(),
        destroyed_keys: count(|fact| matches!(fact, JournalEvent::Destroyed { whole: true, .. })),
        disabled: count(|fact| matches!(fact, JournalEvent::Disabled { .. })),
        revoked_operators: count(|fact| matches!(fact, JournalEvent::OperatorRevoked { .. })),
        banned_agents: count(|fact| matches!(fact, JournalEvent::AgentRevoked { .. })),
        revoked_roles: count(|fact| matches!(fact, JournalEvent::RoleRevoked(_))),
        removed_entries: count(|fact| matches!(fact, JournalEvent::EntryWithdrawn { .. })),
        raised_min_versions: count(|fact| matches!(fact, JournalEvent::MinVersionRaised { .. })),
        closed_namespaces: count(|fact| matches!(fact, JournalEvent::NamespaceClosed { .. })),
        erased_subjects: count(|fact| matches!(fact, JournalEvent::SubjectErased(_))),
        placed_holds: count(|fact| matches!(fact, JournalEvent::HoldPlaced { .. })),
        revoked_certificates: count(|fact| {
            matches!(fact, JournalEvent::Pki(audit::PkiEvent::CertificateRevoked { .. }))
        }),
        removed_dns_suffixes: count(|fact| matches!(fact, JournalEvent::SuffixWithdrawn { .. })),
        changed_path_prefixes: count(|fact| matches!(fact, JournalEvent::PathPrefixChanged { .. })),
        required_selectors: count(|fact| matches!(fact, JournalEvent::SelectorRequired { .. })),
        denied_profiles: count(|fact| matches!(fact, JournalEvent::ProfileDenied { .. })),
        deactivated_users: count(|fact| matches!(fact, JournalEvent::Access(AccessEvent::UserDeactivated { .. }))),
        revoked_sessions: count(|fact| matches!(fact, JournalEvent::Access(AccessEvent::SessionsRevoked { .. }))),
        changed_policies: count(|fact| matches!(fact, JournalEvent::Access(AccessEvent::PolicyChanged { .. }))),
        changed_identity_providers: count(|fact| {
            matches!(
                fact,
                JournalEvent::Access(AccessEvent::ProviderChanged { .. } | AccessEvent::ProviderDeleted { .. })
            )
        }),
        access_changes: count(|fact| matches!(fact, JournalEvent::Access(_))),
    }
}
