//! Manages a node's backup directory. Backups are written atomically, and old ones are deleted only after the new one
//! was read back.
//!
//! Files other than this node's complete backups are neither counted nor modified, except for partial backups that this
//! node left after a crash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use types::Time;

use super::manifest::Manifest;
use super::read::read_manifest;
use super::{BackupError, inspect};

/// File extension of a complete backup.
const COMPLETE_EXTENSION: &str = "chybackup";
/// File extension of a backup that is being written.
const PARTIAL_EXTENSION: &str = "chybackup-partial";

/// A complete backup file in a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredBackup {
    /// The file name.
    pub name: String,
    /// File size in bytes.
    pub bytes: u64,
    /// The manifest, or `None` if it cannot be read.
    pub manifest: Option<Manifest>,
}

/// Lists the backups in a directory, newest first by file name. Blocks. Reads only the manifests; use [`inspect`] to
/// check integrity.
///
/// # Errors
/// Fails if the directory cannot be read.
pub(crate) fn list(dir: &Path) -> Result<Vec<StoredBackup>, BackupError> {
    Ok(names_newest_first(dir)?.into_iter().map(|name| describe(dir, name)).collect())
}

/// Lists only the file names of the backups, newest first. Blocks.
///
/// # Errors
/// Fails if the directory cannot be read.
pub(crate) fn names_newest_first(dir: &Path) -> Result<Vec<String>, BackupError> {
    let mut names = names(dir).map_err(BackupError::io(dir))?;
    names.reverse();
    Ok(names)
}

/// Reads the size and manifest of one backup. Blocks. If the file was pruned since it was listed, the size is 0 and
/// there is no manifest.
pub(crate) fn describe(dir: &Path, name: String) -> StoredBackup {
    let path = dir.join(&name);
    let bytes = fs::metadata(&path).map_or(0, |metadata| metadata.len());
    StoredBackup { name, bytes, manifest: read_manifest(&path).ok() }
}

/// Saves a backup in `dir` and returns its file name. `write_backup` produces the content. Blocks.
///
/// # Errors
/// Fails on an I/O error or if the file cannot be read back. The partial file is then removed and older backups are
/// kept.
pub(crate) fn save(
    dir: &Path,
    manifest: &Manifest,
    write_backup: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<String, BackupError> {
    fs::create_dir_all(dir).map_err(BackupError::io(dir))?;
    remove_partial(dir, manifest.node).map_err(BackupError::io(dir))?;
    let name = backup_file_name(manifest);
    let partial = dir.join(&name).with_extension(PARTIAL_EXTENSION);
    let result = write_and_verify(&partial, manifest, write_backup)
        .and_then(|()| fs::rename(&partial, dir.join(&name)).map_err(BackupError::io(dir)))
        .and_then(|()| sync(dir));
    if result.is_err() {
        // Best effort: the next attempt removes any leftovers.
        let _ = fs::remove_file(&partial);
    }
    result.map(|()| name)
}

/// Writes a backup to the new file `partial`, and checks it.
pub(super) fn write_and_verify(
    partial: &Path,
    manifest: &Manifest,
    write_backup: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), BackupError> {
    let io_error = BackupError::io(partial);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(partial).map_err(&io_error)?;
    let mut out = io::BufWriter::with_capacity(1 << 18, file);
    write_backup(&mut out).map_err(&io_error)?;
    let file = out.into_inner().map_err(|error| io_error(error.into_error()))?;
    file.sync_all().map_err(&io_error)?;
    if inspect(partial, &mut |_| {})?.manifest != *manifest {
        return Err(BackupError::Damaged("the manifest that was read back differs from the one written".to_owned()));
    }
    Ok(())
}

/// Deletes all but the newest `retain_count` intact backups of the node and cluster in `current`, and returns the
/// number deleted. Blocks. A damaged file does not count toward `retain_count`, and is deleted only if it is older than
/// all the backups that are kept.
///
/// # Errors
/// Fails if the directory cannot be read or a file cannot be removed.
pub(crate) fn prune(dir: &Path, current: &Manifest, retain_count: usize) -> Result<usize, BackupError> {
    let is_own =
        |backup: &StoredBackup| backup.manifest.as_ref().is_some_and(|manifest| has_same_origin(manifest, current));
    let mut backups: Vec<StoredBackup> = list(dir)?.into_iter().filter(is_own).collect();
    backups.sort_by_key(|backup| std::cmp::Reverse(created_ms(backup)));
    let mut intact = 0;
    let mut surplus = Vec::new();
    for backup in backups {
        if intact >= retain_count.max(1) {
            surplus.push(backup);
        } else if inspect(&dir.join(&backup.name), &mut |_| {}).is_ok() {
            intact += 1;
        } else {
            tracing::error!(
                name = backup.name,
                "a backup in the backup directory is damaged and does not count toward retention"
            );
        }
    }
    for backup in &surplus {
        fs::remove_file(dir.join(&backup.name)).map_err(BackupError::io(dir))?;
    }
    if !surplus.is_empty() {
        sync(dir)?;
    }
    Ok(surplus.len())
}

/// Returns the creation time of the newest backup of `node` and `cluster` in `dir`. Blocks.
pub(crate) fn newest_time(dir: &Path, cluster: &str, node: u64) -> Option<Time> {
    let is_own =
        |backup: &StoredBackup| backup.manifest.as_ref().is_some_and(|m| m.cluster_id == cluster && m.node == node);
    list(dir).ok()?.iter().filter(|backup| is_own(backup)).map(|backup| Time(created_ms(backup))).max()
}

fn has_same_origin(one: &Manifest, other: &Manifest) -> bool {
    one.cluster_id == other.cluster_id && one.node == other.node
}

fn created_ms(backup: &StoredBackup) -> u64 {
    backup.manifest.as_ref().map_or(0, |manifest| manifest.created_time_ms)
}

/// Returns a file name that sorts by time, such as `chancery-20261122T231500.000Z-node-1.chybackup`.
pub(super) fn backup_file_name(manifest: &Manifest) -> String {
    let time: String =
        Time(manifest.created_time_ms).to_rfc3339().chars().filter(|c| !matches!(c, '-' | ':')).collect();
    format!("chancery-{time}-node-{}.{COMPLETE_EXTENSION}", manifest.node)
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == COMPLETE_EXTENSION)
            && let Some(name) = path.file_name().and_then(|name| name.to_str())
        {
            names.push(name.to_owned());
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Removes partial backups that this node left after a crash. Other nodes may be writing to the same directory.
fn remove_partial(dir: &Path, node: u64) -> io::Result<()> {
    let suffix = format!("-node-{node}.{PARTIAL_EXTENSION}");
    for entry in fs::read_dir(dir)? {
        let path: PathBuf = entry?.path();
        if path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.ends_with(&suffix)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn sync(dir: &Path) -> Result<(), BackupError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(BackupError::io(dir))
}
