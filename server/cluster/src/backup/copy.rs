//! Turns a replayed state into that of a copy, and keeps a copy out of other clusters' destinations
//! (docs/spec/copy.md). Everything here blocks.

use config::{BackupConfig, Config};
use kernel::common::clock;
use kernel::keystore::copy_keys;
use state::{ClusterCommand, Entry, Proposal};
use types::{CertificateIssuerName, ClusterId, Principal, SpkiHash};

use super::BackupError;
use super::destination::Destination;
use super::log_store::LogStore;
use super::replay::Replay;

/// How a copy differs from its original.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyReport {
    /// The cluster that was copied.
    pub original: ClusterId,
    /// The copy's cluster ID.
    pub cluster: ClusterId,
    /// The hash of the copy's cluster key, which its clients pin.
    pub cluster_key: SpkiHash,
    /// The certificate issuers, each of which has a new key and root.
    pub issuers: Vec<CertificateIssuerName>,
    /// Describes the node's settings that the copy will not use.
    pub warnings: Vec<String>,
}

/// Gives the replayed state its own cluster ID and keys. `config` has the settings of the copy's first node.
pub(crate) fn make_copy(replay: &mut Replay<'_>, config: &Config) -> Result<CopyReport, BackupError> {
    let original = replay.cluster();
    let now = clock::wall();
    let generated = copy_keys::generate(&replay.keyring()?, &replay.state, now);
    let (new, root) = generated.map_err(|refusal| BackupError::Failed(refusal.message))?;
    let cluster = new.cluster;
    let cluster_key = ca::spki_hash(&new.cluster_spki);
    let issuers = new.issuers.iter().map(|(name, ..)| name.clone()).collect();

    let mut state = replay.state.clone();
    let proposal = Proposal::new(Principal::LocalAdmin, now, ClusterCommand::MakeCopy(Box::new(new)).into());
    let outcome = state.apply(&Entry { index: state.index().saturating_add(1), proposal });
    outcome.reply.map_err(|refusal| BackupError::Failed(refusal.message))?;
    replay.leaves.extend(outcome.record);
    replay.continue_as_copy(state, root)?;

    let mut warnings = unused_settings(config);
    if let Err(error) = check_destination(&config.backup, cluster, original) {
        warnings.push(format!("the copy cannot create keys until its backup destination works: {error}"));
    }
    Ok(CopyReport { original, cluster, cluster_key, issuers, warnings })
}

/// Checks that the destination of the copy `cluster` has no backups of another cluster, and no log of its original.
pub(crate) fn check_destination(
    config: &BackupConfig,
    cluster: ClusterId,
    original: ClusterId,
) -> Result<(), BackupError> {
    let Some(destination) = Destination::open(config)? else { return Ok(()) };
    // The log comes second, because it can have millions of objects, and a node repeats this check every second.
    let other = match destination.clusters()?.into_iter().find(|owner| *owner != cluster) {
        Some(other) => other,
        None if LogStore::open(&destination, original).list(0)?.is_empty() => return Ok(()),
        None => original,
    };
    Err(BackupError::Settings(format!(
        "`{}` has the backups of cluster {other}, and this cluster is a copy, so it writes nothing there: in the \
         copy's `[backup]` settings, name an empty directory or prefix, or none, and restart its nodes",
        destination.path().display()
    )))
}

/// Returns a warning for each of a node's settings that a copy does not use.
pub(crate) fn unused_settings(config: &Config) -> Vec<String> {
    let settings = [("audit.sinks", !config.audit.sinks.is_empty()), ("signals.poll", !config.signal_polls.is_empty())];
    let warning =
        |name| format!("a copy does not use `{name}`, which may be the original's: remove it from the copy's settings");
    settings.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| warning(name)).collect()
}
