//! Restores the newest state in memory, and unwraps all of its key material. Nothing is written to the destination.

use std::path::PathBuf;

use config::BackupConfig;
use crypto::recipients::Identity;
use kernel::keystore::certificate_issuers;
use kernel::keystore::keyring::{Keyring, namespace_kek};
use state::State;
use types::SpkiHash;

use super::inventory::Inventory;
use super::replay::ReplayOptions;
use super::source::Source;
use super::verify::{check_material, cluster_signer};
use super::{BackupError, ReplayReport, VerifiedBackup, generation};

/// Options for [`drill`].
#[derive(Debug)]
pub struct DrillOptions {
    /// A backup file, a directory or a bucket's URL. The default is the destination in `config`.
    pub source: Option<PathBuf>,
    /// A node's backup settings.
    pub config: Option<BackupConfig>,
    /// The backup keys.
    pub identities: Vec<Identity>,
    /// Hashes of the cluster's keys, newest last. If empty, any signer is accepted.
    pub pinned: Vec<SpkiHash>,
}

/// The result of a drill. A restore would be complete if `replay.quarantine` is `None`.
#[derive(Debug)]
pub struct DrillReport {
    /// The backup that the drill started from.
    pub verified: VerifiedBackup,
    /// The result of applying the log.
    pub replay: ReplayReport,
    /// Number of key versions that were unwrapped.
    pub versions: u64,
    /// Number of data subjects' keys that were unwrapped.
    pub subjects: u64,
    /// Number of certificate issuers' keys that were unwrapped.
    pub issuer_keys: u64,
    /// The names of the backups of histories that a restore abandoned. They may have keys that this state lacks.
    pub abandoned_backups: Vec<String>,
}

/// Runs a drill. Blocks.
///
/// # Errors
/// Fails if there is no valid backup, the destination cannot be read, or any key material does not unwrap.
pub fn drill(options: &DrillOptions) -> Result<DrillReport, BackupError> {
    let DrillOptions { source, config, identities, pinned } = options;
    let source = Source::open(source.as_deref(), config.as_ref())?;
    let (backup, replay) =
        source.load(ReplayOptions { identities, pinned, ..ReplayOptions::default() }, &mut |_| {})?;
    let state = generation::dry_run(&replay.state)?;
    let keyring = replay.keyring()?;
    state.check().map_err(BackupError::Damaged)?;
    cluster_signer(&state, &keyring)?;
    let mut issuer_keys = 0;
    for version in state.certificate_issuers().flat_map(|(_, issuer)| issuer.versions.values()) {
        certificate_issuers::load(&keyring, &state, &version.key)?;
        issuer_keys += u64::from(version.key.hsm_key.is_none());
    }
    let first_own_sequence = replay.state.log_history().first_own_sequence;
    let inventory = Inventory::new(source.destination().latest_first()?, replay.cluster(), (u64::MAX, u64::MAX));
    let abandoned = inventory.backups.into_iter().filter(|backup| backup.is_abandoned(first_own_sequence));
    Ok(DrillReport {
        abandoned_backups: abandoned.map(|backup| backup.name).collect(),
        verified: backup.verified,
        replay: replay.report(),
        versions: check_material(&state, &keyring)?,
        subjects: check_subjects(&state, &keyring)?,
        issuer_keys,
    })
}

/// Unwraps the key of every data subject, and returns their number.
fn check_subjects(state: &State, keyring: &Keyring) -> Result<u64, BackupError> {
    let mut count = 0;
    for (namespace, row) in state.undestroyed_namespaces() {
        for (subject, key) in state.subject_keys(row.id) {
            let key_set = kms::wrapping::split_key_set(&key.wrapped).0;
            let kek = keyring.namespace_key_of(namespace, namespace_kek(state, row), key_set)?;
            key.unwrap_material(kek.expose(), namespace, subject).map_err(|fault| {
                BackupError::Damaged(format!("cannot use the key of subject `{subject}` in `{namespace}`: {fault}"))
            })?;
            count += 1;
        }
    }
    Ok(count)
}
