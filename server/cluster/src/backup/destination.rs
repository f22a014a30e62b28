//! Where scheduled backups are kept: in a directory, which `store` manages, or in a bucket. All operations block.
//!
//! A backup for a bucket is first written to a file in the data directory and checked there. It is then uploaded,
//! downloaded again and compared, and only then are older backups deleted.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use config::{BackupConfig, BucketLocation};
use kernel::common::bucket::{Bucket, ObjectStart};
use tempfile::TempPath;
use types::ClusterId;

use super::read::{FRONT_BYTES_MAX, StreamInspector, front};
use super::store::StoredBackup;
use super::write::HashingWriter;
use super::{BackupError, Manifest, inspect, store};

/// The end of every backup's name.
const SUFFIX: &str = ".chybackup";
/// The file in the data directory that holds a backup until it is uploaded.
const UPLOAD_FILE: &str = "upload.chybackup-partial";

/// A directory or a prefix of a bucket with backups.
pub(crate) enum Destination {
    Directory(PathBuf),
    Bucket { bucket: Bucket, url: PathBuf },
}

/// Lists the backups in a directory or under a bucket's URL, latest in the log first. Blocks. Reads
/// only the manifests; use [`super::inspect`] to check integrity.
///
/// # Errors
/// Fails if the directory or the bucket cannot be read.
pub fn list(source: &Path) -> Result<Vec<StoredBackup>, BackupError> {
    let destination = Destination::at(source)?;
    if let Destination::Directory(dir) = &destination {
        fs::metadata(dir).map_err(BackupError::io(dir))?;
    }
    destination.latest_first()
}

/// Downloads the backup at a URL to a temporary file, which is deleted when the result is dropped. Returns
/// `None` if `source` is a local path. Blocks.
///
/// # Errors
/// Fails if the URL is invalid or the download fails.
pub fn download(source: &Path) -> Result<Option<TempPath>, BackupError> {
    let Some(mut location) = BucketLocation::from_argument(source).map_err(BackupError::Settings)? else {
        return Ok(None);
    };
    let key = std::mem::take(&mut location.prefix);
    if key.is_empty() {
        return Err(BackupError::Settings(format!("`{location}` names no backup: see `chancery backup list`")));
    }
    Destination::in_bucket(&location)?.download(&key)
}

impl Destination {
    /// Opens the configured destination, if there is one.
    pub(crate) fn open(config: &BackupConfig) -> Result<Option<Self>, BackupError> {
        match &config.bucket {
            Some(location) => Self::in_bucket(location).map(Some),
            None => Ok(config.dir.clone().map(Self::Directory)),
        }
    }

    /// Opens the destination of a node that has one.
    pub(crate) fn require(config: &BackupConfig) -> Result<Self, BackupError> {
        Self::open(config)?.ok_or_else(|| BackupError::Settings("no backup destination is configured".to_owned()))
    }

    /// Opens a directory or a URL from the command line.
    pub(crate) fn at(argument: &Path) -> Result<Self, BackupError> {
        match BucketLocation::from_argument(argument).map_err(BackupError::Settings)? {
            Some(location) => Self::in_bucket(&location),
            None => Ok(Self::Directory(argument.to_owned())),
        }
    }

    /// Whether `path` has the extension of a backup.
    pub(crate) fn is_backup_name(path: &Path) -> bool {
        path.to_string_lossy().ends_with(SUFFIX)
    }

    /// Returns the directory or the URL.
    pub(crate) fn path(&self) -> &Path {
        let (Self::Directory(path) | Self::Bucket { url: path, .. }) = self;
        path
    }

    /// Downloads a backup to a temporary file, which is deleted when the result is dropped. Returns `None` for a
    /// directory.
    pub(crate) fn download(&self, name: &str) -> Result<Option<TempPath>, BackupError> {
        let Self::Bucket { bucket, url, .. } = self else { return Ok(None) };
        let file = tempfile::Builder::new().prefix("chancery-").suffix(SUFFIX).tempfile();
        let mut file =
            file.map_err(|error| BackupError::Failed(format!("{error}: set TMPDIR to a writable directory")))?;
        bucket.download(name, &mut file).map_err(BackupError::io(&url.join(name)))?;
        Ok(Some(file.into_temp_path()))
    }

    /// Lists the names of the backups. A directory that has not been created yet has none.
    fn names(&self) -> Result<Vec<String>, BackupError> {
        match self {
            Self::Directory(dir) if !dir.exists() => Ok(Vec::new()),
            Self::Directory(dir) => store::names(dir).map_err(BackupError::io(dir)),
            Self::Bucket { bucket, url, .. } => bucket.list(SUFFIX, None).map_err(BackupError::io(url)),
        }
    }

    /// Lists the backups, latest in the log first. Their names and times do not show that order if a clock was wrong.
    pub(crate) fn latest_first(&self) -> Result<Vec<StoredBackup>, BackupError> {
        let mut backups = self.describe(&self.names()?);
        backups.sort_by_cached_key(|backup| Reverse(backup.sort_key()));
        Ok(backups)
    }

    /// Reads the size and manifest of each backup. One that cannot be read has no manifest.
    fn describe(&self, names: &[String]) -> Vec<StoredBackup> {
        let (bucket, url) = match self {
            Self::Directory(dir) => return names.iter().map(|name| store::describe(dir, name.clone())).collect(),
            Self::Bucket { bucket, url, .. } => (bucket, url),
        };
        let mut starts = bucket.read_each(names, FRONT_BYTES_MAX as u64).unwrap_or_default().into_iter();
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
            Self::Bucket { bucket, url, .. } => (bucket, url),
        };
        let name = store::backup_file_name(manifest);
        let file = data_dir.join(UPLOAD_FILE);
        // A crash may have left the file. If it cannot be removed, creating it reports the error.
        let _ = fs::remove_file(&file);
        let result = store::write_and_verify(&file, manifest, write_backup)
            .and_then(|()| upload_and_compare(bucket, &name, &file).map_err(BackupError::io(url)));
        let _ = fs::remove_file(&file);
        result.map(|()| name)
    }

    /// Reads a whole backup, checks its structure and signature, and returns its manifest. Needs no local disk space.
    pub(crate) fn inspect(&self, name: &str) -> Result<Manifest, BackupError> {
        let path = self.path().join(name);
        let Self::Bucket { bucket, .. } = self else { return Ok(inspect(&path, &mut |_| {})?.manifest) };
        let mut inspector = StreamInspector::new(&path);
        bucket.download(name, &mut inspector).map_err(BackupError::io(&path))?;
        inspector.finish()
    }

    /// Deletes a backup.
    pub(crate) fn delete(&self, name: &str) -> Result<(), BackupError> {
        let path = self.path().join(name);
        let deleted = match self {
            Self::Directory(dir) => fs::remove_file(&path).and_then(|()| File::open(dir)?.sync_all()),
            Self::Bucket { bucket, .. } => bucket.delete(name),
        };
        deleted.map_err(BackupError::io(&path))
    }

    /// Returns the cluster of each backup, including those that an admin put here.
    pub(crate) fn clusters(&self) -> Result<Vec<ClusterId>, BackupError> {
        Ok(self.latest_first()?.into_iter().filter_map(|backup| backup.manifest?.cluster()).collect())
    }

    fn in_bucket(location: &BucketLocation) -> Result<Self, BackupError> {
        let url = PathBuf::from(location.to_string());
        let bucket = Bucket::open(location).map_err(BackupError::io(&url))?;
        Ok(Self::Bucket { bucket, url })
    }
}

/// Uploads a file and reads it back. An object that could not be compared is deleted, so that it never counts toward
/// retention.
fn upload_and_compare(bucket: &Bucket, name: &str, file: &Path) -> io::Result<()> {
    let mut written = HashingWriter::new(io::sink());
    let mut stored = HashingWriter::new(io::sink());
    io::copy(&mut File::open(file)?, &mut written)?;
    bucket.upload(name, File::open(file)?)?;
    let error = match bucket.download(name, &mut stored).map(|()| stored.hash.finish() == written.hash.finish()) {
        Ok(true) => return Ok(()),
        Ok(false) => io::Error::other("the backup that was read back differs from the one uploaded"),
        Err(error) => error,
    };
    if let Err(error) = bucket.delete(name) {
        tracing::warn!(name, %error, "cannot delete a backup that could not be read back");
    }
    Err(error)
}
