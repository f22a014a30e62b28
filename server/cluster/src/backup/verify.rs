//! Decrypts a backup in memory and checks that its contents are consistent. Nothing is written to disk.

use std::path::Path;

use crypto::recipients::Identity;
use crypto::sign::P256Signer;
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use kms::wrapping::MaterialWrapContext;
use state::State;
use types::{Refusal, SpkiHash};

use super::manifest::unpruned_audit_records;
use super::read::{BackupContents, damaged};
use super::{BackupError, InspectedBackup, RootKey, generation, inspect, probe};

/// A summary of a backup that passed verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedBackup {
    /// The backup's structure and manifest.
    pub inspected: InspectedBackup,
    /// Number of keys.
    pub keys: u64,
    /// Number of key versions whose material was unwrapped.
    pub versions: u64,
    /// Number of namespaces whose probe was decrypted.
    pub probes: u64,
    /// Number of audit records. Their root hash matches the state.
    pub audit_leaves: u64,
}

/// A decrypted and verified backup.
pub(crate) struct DecryptedBackup {
    pub(crate) verified: VerifiedBackup,
    pub(crate) state: State,
    pub(crate) roots: Vec<RootKey>,
}

/// Fully verifies a backup. Blocks. Unless `pinned` is empty, one of those cluster keys must have signed it.
///
/// # Errors
/// Returns the first check that fails.
pub fn verify(
    path: &Path,
    identities: &[Identity],
    pinned: &[SpkiHash],
    on_progress: &mut dyn FnMut(u64),
) -> Result<VerifiedBackup, BackupError> {
    decrypt_and_verify(path, identities, pinned, on_progress).map(|decrypted| decrypted.verified)
}

/// Like [`verify`], but also returns the decrypted state and root keys.
pub(crate) fn decrypt_and_verify(
    path: &Path,
    identities: &[Identity],
    pinned: &[SpkiHash],
    on_progress: &mut dyn FnMut(u64),
) -> Result<DecryptedBackup, BackupError> {
    let inspected = inspect(path, on_progress)?;
    inspected.check_pinned(pinned)?;
    state::SupportedVersions::CURRENT.check_data(inspected.manifest.state_version)?;
    let BackupContents { roots, probes, state, audit } = inspected.decrypt(identities)?;
    check_manifest(&inspected, &state, &roots)?;
    if audit != *state.audit_frontier() {
        return Err(damaged("the audit records do not match the audit head in the state"));
    }
    let keyring = keyring(&inspected, &roots)?;
    if ca::spki_hash(&cluster_signer(&state, &keyring)?.spki_der()) != inspected.cluster_key_hash {
        return Err(damaged("the cluster key in the state is not the key that signed the backup"));
    }
    let versions = check_material(&state, &keyring)?;
    let missing =
        state.undestroyed_namespaces().find(|(name, _)| !probes.iter().any(|probe| probe.namespace == **name));
    if let Some((name, _)) = missing {
        return Err(BackupError::Damaged(format!("the probe for namespace `{name}` is missing")));
    }
    let restored = generation::dry_run(&state)?;
    for probe in &probes {
        probe.check(&restored, &keyring, inspected.manifest.index)?;
    }
    let verified = VerifiedBackup {
        keys: inspected.manifest.keys,
        versions,
        probes: probes.len() as u64,
        audit_leaves: inspected.manifest.audit_leaves,
        inspected,
    };
    Ok(DecryptedBackup { verified, state, roots })
}

/// Builds an in-memory keyring from the backup's root key.
fn keyring(inspected: &InspectedBackup, roots: &[RootKey]) -> Result<Keyring, BackupError> {
    let cluster = inspected.manifest.cluster().ok_or_else(|| damaged("the manifest has an invalid cluster ID"))?;
    let [root] = roots else { return Err(damaged("this build supports only backups with exactly one root key")) };
    let key = crypto::LockedSecret::new(root.key.expose());
    let key = key.map_err(|error| BackupError::Failed(error.to_string()))?;
    Ok(Keyring::new(cluster, [Root::from_locked(root.epoch, key)]))
}

/// Checks that the manifest matches the state, and that the state is consistent.
fn check_manifest(inspected: &InspectedBackup, state: &State, roots: &[RootKey]) -> Result<(), BackupError> {
    let manifest = &inspected.manifest;
    let row = state.cluster().ok_or_else(|| damaged("the state has no initialized cluster"))?;
    let epochs: Vec<u32> = roots.iter().map(|root| root.epoch).collect();
    let checks = [
        ("cluster", manifest.cluster() == Some(row.id)),
        ("trust domain", manifest.trust_domain == row.trust_domain),
        ("generation", manifest.generation == row.generation.get()),
        ("cluster key", ca::spki_hash(&row.spki) == inspected.cluster_key_hash),
        ("index", manifest.index == state.index()),
        ("time", manifest.moment() == state.now()),
        ("version", manifest.state_version == state.version()),
        ("root keys", manifest.root_epochs == epochs),
        ("active root key", epochs == [state.root_epoch()]),
        ("number of namespaces", manifest.namespaces == state.namespaces().count() as u64),
        ("number of keys", manifest.keys == state.key_count()),
        ("number of audit records", manifest.audit_leaves == unpruned_audit_records(state)),
    ];
    match checks.iter().find(|(_, is_equal)| !is_equal) {
        Some((field, _)) => Err(BackupError::Damaged(format!("manifest and state disagree on the {field}"))),
        None => state.check().map_err(BackupError::Damaged),
    }
}

/// Unwraps the state's cluster key.
pub(crate) fn cluster_signer(state: &State, keyring: &Keyring) -> Result<P256Signer, Refusal> {
    let pkcs8 = keyring.cluster_key(state.root_epoch(), &state.require_cluster()?.key_wrapped)?;
    P256Signer::from_pkcs8(pkcs8.expose()).map_err(kernel::common::errors::internal)
}

/// Unwraps the material of every key version and checks each private key against its public key. Returns the number of
/// versions.
pub(super) fn check_material(state: &State, keyring: &Keyring) -> Result<u64, Refusal> {
    let mut count = 0;
    // The keys of a destroyed namespace can no longer be unwrapped.
    let live_keys = state.all_keys().filter(|((namespace, _), _)| state.check_not_destroyed(namespace).is_ok());
    for ((namespace, _), key) in live_keys {
        let wrapped_kek = probe::wrapped_key(state, namespace)?;
        let live_versions = state.all_versions(&key.id).filter(|(_, row)| row.state != kms::VersionState::Destroyed);
        for (version, row) in live_versions {
            let wrap_context = MaterialWrapContext { namespace, key_id: key.id, version, algorithm: key.algorithm };
            let material_error = |reason: &dyn std::fmt::Display| {
                let text = format!("cannot use version {version} of a key in namespace `{namespace}`: {reason}");
                Refusal::new(types::Reason::Internal, text)
            };
            let kek = keyring.namespace_key_of(namespace, wrapped_kek, kms::wrapping::split_key_set(&row.wrapped).0);
            let kek = kek.map_err(|refusal| material_error(&refusal.message))?;
            let material = kms::wrapping::unwrap_material(kek.expose(), wrap_context, &row.wrapped);
            if !material.map_err(|fault| material_error(&fault))?.matches_public_key(&row.public) {
                return Err(material_error(&"the private and public keys do not match"));
            }
            count += 1;
        }
    }
    Ok(count)
}
