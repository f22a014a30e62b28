//! Where scheduled backups are kept: in a directory, which `store` manages, or in S3. All operations block.
//!
//! A backup for S3 is first written to a file in the data directory and checked there. It is then uploaded, downloaded
//! again and compared, and only then are older backups deleted.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use config::{BackupConfig, S3Location};
use crypto::hash::Sha256;
use kernel::common::bucket::{Bucket, ObjectStart};
use tempfile::TempPath;
use types::Time;

use super::read::front;
use super::store::StoredBackup;
use super::{BackupError, MANIFEST_BYTES_MAX, Manifest, store};

/// The end of every backup's name.
const SUFFIX: &str = ".chybackup";
/// The file in the data directory that holds a backup until it is uploaded.
const UPLOAD_FILE: &str = "upload.chybackup-partial";
/// Maximum length of the magic, the manifest's length and the manifest.
const FRONT_BYTES_MAX: u64 = 12 + MANIFEST_BYTES_MAX as u64;

/// A directory or an S3 prefix with backups.
pub(crate) enum Destination {
    Directory(PathBuf),
    Bucket { bucket: Bucket, url: PathBuf },
}

/// Lists the backups in a directory or under an `s3://bucket/prefix` URL, newest first. Blocks. Reads only the
/// manifests; use [`super::inspect`] to check integrity.
///
/// # Errors
/// Fails if the directory or the bucket cannot be read.
pub fn list(source: &Path) -> Result<Vec<StoredBackup>, BackupError> {
    let mut backups = match S3Location::from_argument(source).map_err(BackupError::Settings)? {
        None => store::list(source)?,
        Some(location) => {
            let destination = Destination::in_bucket(&location)?;
            destination.describe(&destination.names_newest_first()?)
        }
    };
    // Sort by the manifest's time, because a manual or renamed backup can have any name.
    backups.sort_by_key(|backup| Reverse(backup.manifest.as_ref().map(|manifest| manifest.created_time_ms)));
    Ok(backups)
}

/// Downloads the backup at an `s3://` URL to a temporary file, which is deleted when the result is dropped. Returns
/// `None` if `source` is a local path. Blocks.
///
/// # Errors
/// Fails if the URL is invalid or the download fails.
pub fn download(source: &Path) -> Result<Option<TempPath>, BackupError> {
    let Some(mut location) = S3Location::from_argument(source).map_err(BackupError::Settings)? else { return Ok(None) };
    let key = std::mem::take(&mut location.prefix);
    if key.is_empty() {
        return Err(BackupError::Settings(format!("`{location}` names no backup: see `chancery backup list`")));
    }
    let file = tempfile::Builder::new().prefix("chancery-").suffix(SUFFIX).tempfile();
    let mut file = file.map_err(|error| BackupError::Failed(format!("{error}: set TMPDIR to a writable directory")))?;
    Bucket::open(&location).and_then(|bucket| bucket.download(&key, &mut file)).map_err(BackupError::io(source))?;
    Ok(Some(file.into_temp_path()))
}

impl Destination {
    /// Opens the configured destination, if there is one.
    pub(crate) fn open(config: &BackupConfig) -> Result<Option<Self>, BackupError> {
        match &config.bucket {
            Some(location) => Self::in_bucket(location).map(Some),
            None => Ok(config.dir.clone().map(Self::Directory)),
        }
    }

    /// Lists the names of the backups. A directory that has not been created yet has none.
    pub(crate) fn names_newest_first(&self) -> Result<Vec<String>, BackupError> {
        match self {
            Self::Directory(dir) if !dir.exists() => Ok(Vec::new()),
            Self::Directory(dir) => store::names_newest_first(dir),
            Self::Bucket { bucket, url } => {
                Ok(bucket.list(SUFFIX, None).map_err(BackupError::io(url))?.into_iter().rev().collect())
            }
        }
    }

    /// Reads the size and manifest of each backup. One that cannot be read has no manifest.
    pub(crate) fn describe(&self, names: &[String]) -> Vec<StoredBackup> {
        let (bucket, url) = match self {
            Self::Directory(dir) => return names.iter().map(|name| store::describe(dir, name.clone())).collect(),
            Self::Bucket { bucket, url } => (bucket, url),
        };
        let mut starts = bucket.read_each(names, FRONT_BYTES_MAX).unwrap_or_default().into_iter();
        let describe = |name: &String| match starts.next() {
            Some(Ok(ObjectStart { bytes, size })) => {
                let manifest = front(&mut io::Cursor::new(bytes), url).ok().map(|(_, manifest)| manifest);
                StoredBackup { name: name.clone(), bytes: size, manifest }
            }
            _ => StoredBackup { name: name.clone(), bytes: 0, manifest: None },
        };
        names.iter().map(describe).collect()
    }

    /// Saves a backup, reads it back and returns its name. `write_backup` produces the content.
    pub(crate) fn save(
        &self,
        data_dir: &Path,
        manifest: &Manifest,
        write_backup: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<String, BackupError> {
        let (bucket, url) = match self {
            Self::Directory(dir) => return store::save(dir, manifest, write_backup),
            Self::Bucket { bucket, url } => (bucket, url),
        };
        let (name, file) = (store::backup_file_name(manifest), data_dir.join(UPLOAD_FILE));
        // A crash may have left the file. If it cannot be removed, creating it reports the error.
        let _ = fs::remove_file(&file);
        let result = store::write_and_verify(&file, manifest, write_backup)
            .and_then(|()| upload_and_compare(bucket, &name, &file).map_err(BackupError::io(url)));
        let _ = fs::remove_file(&file);
        result.map(|()| name)
    }

    /// Deletes all but the newest `retain_count` backups of the node and cluster in `current`, and returns the number
    /// deleted. In S3, every backup with a readable manifest counts: each was compared after its upload.
    pub(crate) fn prune(&self, current: &Manifest, retain_count: usize) -> Result<usize, BackupError> {
        let (bucket, url) = match self {
            Self::Directory(dir) => return store::prune(dir, current, retain_count),
            Self::Bucket { bucket, url } => (bucket, url),
        };
        // The new backup is always kept, even if a wrong clock dated others later.
        let newest = store::backup_file_name(current);
        let own = self.own_backups(&current.cluster_id, current.node)?;
        let others = own.into_iter().map(|(name, _)| name).filter(|name| *name != newest);
        let surplus: Vec<String> = others.skip(retain_count.saturating_sub(1)).collect();
        for name in &surplus {
            bucket.delete(name).map_err(BackupError::io(url))?;
        }
        Ok(surplus.len())
    }

    /// Returns the creation time of the newest backup of `node` and `cluster`.
    pub(crate) fn newest_time(&self, cluster: &str, node: u64) -> Option<Time> {
        match self {
            Self::Directory(dir) => store::newest_time(dir, cluster, node),
            Self::Bucket { .. } => self.own_backups(cluster, node).ok()?.into_iter().map(|(_, time)| time).max(),
        }
    }

    fn in_bucket(location: &S3Location) -> Result<Self, BackupError> {
        let url = PathBuf::from(location.to_string());
        let bucket = Bucket::open(location).map_err(BackupError::io(&url))?;
        Ok(Self::Bucket { bucket, url })
    }

    /// Returns the names and creation times of a node's backups, newest first.
    fn own_backups(&self, cluster: &str, node: u64) -> Result<Vec<(String, Time)>, BackupError> {
        let (mut names, suffix) = (self.names_newest_first()?, format!("-node-{node}{SUFFIX}"));
        names.retain(|name| name.ends_with(&suffix));
        let if_own = |backup: StoredBackup| {
            let manifest =
                backup.manifest.filter(|manifest| manifest.cluster_id == cluster && manifest.node == node)?;
            Some((backup.name, Time(manifest.created_time_ms)))
        };
        Ok(self.describe(&names).into_iter().filter_map(if_own).collect())
    }
}

/// Uploads a file and reads it back. An object that could not be compared is deleted, so that it never counts toward
/// retention.
fn upload_and_compare(bucket: &Bucket, name: &str, file: &Path) -> io::Result<()> {
    let (mut written, mut stored) = (Hasher(Sha256::new()), Hasher(Sha256::new()));
    io::copy(&mut File::open(file)?, &mut written)?;
    bucket.upload(name, File::open(file)?)?;
    let error = match bucket.download(name, &mut stored).map(|()| stored.0.finish() == written.0.finish()) {
        Ok(true) => return Ok(()),
        Ok(false) => io::Error::other("the backup that was read back differs from the one uploaded"),
        Err(error) => error,
    };
    if let Err(error) = bucket.delete(name) {
        tracing::warn!(name, %error, "cannot delete a backup that could not be read back");
    }
    Err(error)
}

/// Hashes the bytes that are written to it.
struct Hasher(Sha256);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
