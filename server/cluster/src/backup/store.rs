//! Manages a backup directory. Backups are written atomically, and read back before they get their name.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use types::Time;

use super::log_store::is_abandoned;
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

impl StoredBackup {
    /// Returns a text that sorts by position in the log, and then by name. Unreadable backups sort first.
    pub(crate) fn sort_key(&self) -> String {
        let (generation, index) = self.manifest.as_ref().map_or((0, 0), Manifest::position);
        format!("{generation:020}/{index:020}/{}", self.name)
    }
}

/// Lists the file names of the backups, in no particular order. Blocks.
///
/// # Errors
/// Fails if the directory cannot be read.
pub(crate) fn names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == COMPLETE_EXTENSION)
            && let Some(name) = path.file_name().and_then(|name| name.to_str())
        {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

/// Reads the size and manifest of one backup. Blocks. If the file cannot be read, the size is 0 and there is no
/// manifest.
pub(crate) fn describe(dir: &Path, name: String) -> StoredBackup {
    let path = dir.join(&name);
    let manifest = read_manifest(&path);
    let is_readable = !matches!(manifest, Err(BackupError::Io { .. }));
    let bytes = fs::metadata(&path).ok().filter(|_| is_readable).map_or(0, |metadata| metadata.len());
    StoredBackup { name, bytes, manifest: manifest.ok() }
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

/// Returns a file name that sorts by time, such as `chancery-20261122T231500Z-0000004711-node-1.chybackup`. The Raft
/// index keeps a backup from replacing another that has the same time.
pub(super) fn backup_file_name(manifest: &Manifest) -> String {
    let time: String =
        Time(manifest.created_time_ms).to_rfc3339().chars().filter(|c| !matches!(c, '-' | ':')).collect();
    format!("chancery-{time}-{:010}-node-{}.{COMPLETE_EXTENSION}", manifest.index, manifest.node)
}

/// Removes partial backups that a crash has left. Another node's is kept while that node may be writing it.
fn remove_partial(dir: &Path, node: u64) -> io::Result<()> {
    let suffix = format!("-node-{node}.{PARTIAL_EXTENSION}");
    for entry in fs::read_dir(dir)? {
        let path: PathBuf = entry?.path();
        let is_own = path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.ends_with(&suffix));
        let is_partial = path.extension().is_some_and(|extension| extension == PARTIAL_EXTENSION);
        if is_own || (is_partial && is_abandoned(&path)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn sync(dir: &Path) -> Result<(), BackupError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(BackupError::io(dir))
}
