//! Chooses the backup that a restore starts from, and applies the log beside it. Everything here blocks.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;

use config::{BackupConfig, BucketLocation};
use kernel::keystore::root_key::Root;
use tempfile::TempPath;

use super::destination::Destination;
use super::log_store::LogStore;
use super::replay::{RejectedObject, Replay, ReplayOptions, ReplayReport};
use super::verify::{DecryptedBackup, decrypt_and_verify};
use super::{BackupError, Manifest, StoredBackup, VerifiedBackup};

/// A directory or a prefix of a bucket with backups, and the one to use if the operator named it.
pub(crate) struct Source {
    destination: Destination,
    name: Option<String>,
}

/// A verified backup, whose file can be read again.
pub(crate) struct LoadedBackup {
    pub(crate) verified: VerifiedBackup,
    /// The index of the first audit record in the file.
    pub(crate) first_leaf: u64,
    /// Deletes a downloaded file when it is dropped.
    _download: Option<TempPath>,
}

impl Source {
    /// Opens a backup file, a directory or a bucket's URL. The default is the destination in `config`.
    pub(crate) fn open(argument: Option<&Path>, config: Option<&BackupConfig>) -> Result<Self, BackupError> {
        let Some(path) = argument else {
            let text =
                "no backup destination is configured: pass `--backup` with a file, a directory or a bucket's URL";
            let destination = config.map(Destination::open).transpose()?.flatten();
            return Ok(Self { destination: destination.ok_or(BackupError::Settings(text.to_owned()))?, name: None });
        };
        let is_file = if BucketLocation::is_url(path) { Destination::is_backup_name(path) } else { !path.is_dir() };
        match path.parent().zip(path.file_name()).filter(|_| is_file) {
            Some((parent, name)) => {
                Ok(Self { destination: Destination::at(parent)?, name: Some(name.to_string_lossy().into_owned()) })
            }
            None => Ok(Self { destination: Destination::at(path)?, name: None }),
        }
    }

    /// Returns the directory or the prefix of a bucket.
    pub(crate) const fn destination(&self) -> &Destination {
        &self.destination
    }

    /// Whether the operator named one backup.
    pub(crate) const fn is_named(&self) -> bool {
        self.name.is_some()
    }

    /// Loads the named backup, or the newest that is intact, and follows the log after it. `on_progress` gets the
    /// number of bytes that were read of a backup.
    pub(crate) fn load<'a>(
        &self,
        options: ReplayOptions<'a>,
        on_progress: &mut dyn FnMut(u64),
    ) -> Result<(LoadedBackup, Replay<'a>), BackupError> {
        let mut rejected = Vec::new();
        let names = match &self.name {
            Some(name) => vec![name.clone()],
            None => self.candidates(options, &mut rejected)?,
        };
        let mut first_error = None;
        let mut off_the_log = None;
        for name in names {
            let path = self.destination.path().join(&name);
            let download = self.destination.download(&name)?;
            let file = download.as_deref().unwrap_or(&path);
            let DecryptedBackup { verified, state, roots } =
                match decrypt_and_verify(file, options.identities, options.pinned, on_progress) {
                    Err(error) if error.is_damage() || matches!(error, BackupError::OtherCluster { .. }) => {
                        rejected.push(RejectedObject { path, reason: error.to_string() });
                        first_error.get_or_insert(error);
                        continue;
                    }
                    decrypted => decrypted?,
                };
            if options.until.is_some_and(|until| verified.inspected.manifest.created_time_ms > until.0) {
                return Err(BackupError::Settings(format!("`{}` is later than `--until`", path.display())));
            }
            let first_leaf = state.audit_log(audit::LogName::Cluster).pruned.size();
            let roots = roots.into_iter().map(|root| Arc::new(Root::from_locked(root.epoch, root.key))).collect();
            let report =
                ReplayReport { backup: Some(path.clone()), rejected: rejected.clone(), ..ReplayReport::default() };
            let mut replay = Replay::new(state, roots, report, options)?;
            let log = LogStore::open(&self.destination, replay.cluster());
            replay.follow(&log)?;
            state::SupportedVersions::CURRENT.check_data(replay.state.version())?;
            let backup = LoadedBackup { verified, first_leaf, _download: download };
            if options.until.is_some() || !replay.is_off_the_log(&log)? {
                return Ok((backup, replay));
            }
            rejected.push(RejectedObject { path, reason: "the log continues another history".to_owned() });
            off_the_log.get_or_insert((backup, replay));
        }
        if let Some(newest) = off_the_log {
            return Ok(newest);
        }
        let when = if options.until.is_some() { " from before `--until`" } else { "" };
        let none = || {
            format!("`{}` has no readable backup{when}: see `chancery backup list`", self.destination.path().display())
        };
        Err(first_error.unwrap_or_else(|| BackupError::Settings(none())))
    }

    /// Returns the names of the backups to try, in order. The order is that of the log, because clocks can be wrong.
    fn candidates(
        &self,
        options: ReplayOptions<'_>,
        rejected: &mut Vec<RejectedObject>,
    ) -> Result<Vec<String>, BackupError> {
        let mut backups: Vec<(Manifest, String)> = Vec::new();
        for StoredBackup { name, manifest, .. } in self.destination.latest_first()? {
            match manifest {
                Some(manifest) if options.until.is_some_and(|until| manifest.created_time_ms > until.0) => {}
                Some(manifest) => backups.push((manifest, name)),
                None => {
                    let reason = "its manifest cannot be read".to_owned();
                    rejected.push(RejectedObject { path: self.destination.path().join(name), reason });
                }
            }
        }
        if options.pinned.is_empty() && !backups.is_sorted_by(|one, other| one.0.cluster_id == other.0.cluster_id) {
            let text = "there are backups of several clusters: pass `--cluster-key`, or name one file";
            return Err(BackupError::Settings(text.to_owned()));
        }
        // An attacker with a replaced key can forge any position, so the backups of the newest key come first.
        let key_age =
            |manifest: &Manifest| options.pinned.iter().rposition(|key| Some(*key) == manifest.cluster_key_hash());
        backups.sort_by_key(|(manifest, _)| Reverse((key_age(manifest), manifest.position())));
        Ok(backups.into_iter().map(|(_, name)| name).collect())
    }
}
