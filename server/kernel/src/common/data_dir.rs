//! The node's data directory, with an exclusive process lock and atomic file writes.
//!
//! This module does not interpret the files, except that it adds a checksum to each JSON file.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value;
use transport::private_file::{self, FileError, FileLock};

/// The field of a JSON file with the hash of its other fields. An operator who edits a file removes it.
const CHECKSUM_FIELD: &str = "checksum";

/// A node's data directory, locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Holds the advisory lock until the directory is dropped.
    _lock: FileLock,
}

/// An error accessing the data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file cannot be read or written, or is accessible to other users.
    #[error(transparent)]
    File(#[from] FileError),
    /// The lock cannot be taken, for a reason other than being held by another process.
    #[error("cannot lock the data directory `{}`: {source}", path.display())]
    Lock {
        /// The directory path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The directory is on a read-only file system.
    #[error("the data directory `{}` is on a read-only file system: mount it read-write and start the node again; nothing was changed", path.display())]
    ReadOnly {
        /// The directory path.
        path: PathBuf,
    },
    /// Release 0.2.0 wrote the directory.
    #[error("the data directory `{}` is from Chancery 0.2.0, which cannot be upgraded in place: start 0.2.0 again, make a backup, and restore it with this version into an empty directory; nothing was changed", path.display())]
    OldRelease {
        /// The directory path.
        path: PathBuf,
    },
    /// Another process holds the lock.
    #[error("the data directory `{}` is in use by another process", path.display())]
    InUse {
        /// The directory path.
        path: PathBuf,
    },
}

impl DataDir {
    /// Creates the directory if necessary, checks that other users cannot access it, and locks it.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, is accessible to other users, or is locked by another process.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        private_file::create_dir(path)?;
        let to_error = |source: io::Error| match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem => DataDirError::ReadOnly { path: path.to_owned() },
            _ => DataDirError::Lock { path: path.to_owned(), source },
        };
        match FileLock::try_acquire(&path.join("lock")).map_err(to_error)? {
            Some(lock) => Ok(Self { path: path.to_owned(), _lock: lock }),
            None => Err(DataDirError::InUse { path: path.to_owned() }),
        }
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of `name` inside the directory.
    #[must_use]
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Reads a private file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is accessible to other users.
    pub fn read_private(&self, name: &str) -> Result<Option<Vec<u8>>, DataDirError> {
        match private_file::read(&self.join(name)) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes a private file atomically. After a crash, the file has either the old or the new contents.
    ///
    /// # Errors
    /// Fails if any step fails, in which case the old file is kept.
    pub fn write_private(&self, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        Ok(private_file::write(&self.join(name), bytes)?)
    }

    /// Removes a file, if it exists, and syncs the directory.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.join(name);
        let to_error = |source| DataDirError::File(FileError::Io { path: path.clone(), source });
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(to_error(error)),
            Ok(()) => File::open(&self.path).and_then(|dir| dir.sync_all()).map_err(to_error),
        }
    }

    /// Reads a private JSON file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed, or does not match its checksum.
    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, DataDirError> {
        let Some(bytes) = self.read_private(name)? else { return Ok(None) };
        let read = parse_json(&bytes).map(Some);
        Ok(read.map_err(|error| FileError::damaged(&self.join(name), error))?)
    }

    /// Writes a JSON object with a checksum atomically, like [`DataDir::write_private`].
    ///
    /// # Errors
    /// Fails if the value cannot be serialized or the file cannot be written.
    pub fn write_json<T: serde::Serialize>(&self, name: &str, value: &T) -> Result<(), DataDirError> {
        let to_error = |error: serde_json::Error| FileError::damaged(&self.join(name), error);
        let mut value = serde_json::to_value(value).map_err(to_error)?;
        let checksum = checksum(&value);
        if let Some(fields) = value.as_object_mut() {
            fields.insert(CHECKSUM_FIELD.to_owned(), checksum);
        }
        self.write_private(name, &serde_json::to_vec_pretty(&value).map_err(to_error)?)
    }
}

/// Parses a file that [`DataDir::write_json`] wrote, and verifies its checksum if it has one.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let mut value: Value = serde_json::from_slice(bytes)?;
    let stored = value.as_object_mut().and_then(|fields| fields.remove(CHECKSUM_FIELD));
    if stored.is_some_and(|stored| stored != checksum(&value)) {
        return Err(serde_json::Error::custom("it does not match its checksum"));
    }
    serde_json::from_value(value)
}

fn checksum(value: &Value) -> Value {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    Value::String(hex::encode(crypto::hash::sha256(sorted.to_string().as_bytes())))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    pub(crate) fn temporary() -> tempfile::TempDir {
        tempfile::Builder::new()
            .permissions(std::fs::Permissions::from_mode(0o700))
            .tempdir()
            .expect("creates a temporary directory")
    }

    #[test]
    fn data_dir_lock_is_exclusive() {
        let temporary = temporary();
        let first = DataDir::open(temporary.path()).expect("opens");
        assert!(matches!(DataDir::open(temporary.path()), Err(DataDirError::InUse { .. })));
        drop(first);
        DataDir::open(temporary.path()).expect("reopens");
    }

    #[test]
    fn private_files_with_loose_permissions_are_rejected() {
        let temporary = temporary();
        let dir = DataDir::open(temporary.path()).expect("opens");
        assert!(dir.read_private("key").expect("reads").is_none());
        dir.write_private("key", b"secret").expect("writes");
        assert_eq!(dir.read_private("key").expect("reads").as_deref(), Some(b"secret".as_slice()));
        std::fs::set_permissions(dir.join("key"), std::fs::Permissions::from_mode(0o640)).expect("chmod");
        assert!(matches!(dir.read_private("key"), Err(DataDirError::File(FileError::InsecurePermissions { .. }))));
    }
}
