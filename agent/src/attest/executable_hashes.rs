//! A cache of executable hashes.
//!
//! Device, inode, size, mtime and ctime identify the content of a file: the kernel refuses writes to a running
//! executable (ETXTBSY), and an unprivileged user cannot set the ctime back.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use parking_lot::Mutex;

use crate::limits::{EXECUTABLE_BYTES_MAX, EXECUTABLE_HASHES_MAX};

/// The metadata that identifies one version of a file's content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct FileVersion {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileVersion {
    fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// An LRU cache of the SHA-256 hashes of executables.
#[derive(Default, Debug)]
pub(crate) struct HashCache {
    cached: Mutex<Lru>,
}

#[derive(Default, Debug)]
struct Lru {
    /// The cached hashes. Each is stored with the value that the `lookups` counter had at its last use, which orders
    /// eviction.
    hashes: BTreeMap<FileVersion, ([u8; 32], u64)>,
    lookups: u64,
}

impl HashCache {
    /// Returns the cached hash of `file`, if any.
    ///
    /// # Errors
    /// Fails if the file's metadata cannot be read.
    pub(crate) fn cached(&self, file: &File) -> io::Result<Option<[u8; 32]>> {
        Ok(self.cached.lock().get(FileVersion::from_metadata(&file.metadata()?)))
    }

    /// Returns the SHA-256 of `file`, or `None` if it exceeds the size limit. Blocks while reading.
    ///
    /// # Errors
    /// Fails if the file cannot be read or changes while it is read.
    pub(crate) fn sha256(&self, mut file: File) -> io::Result<Option<[u8; 32]>> {
        let version = FileVersion::from_metadata(&file.metadata()?);
        if version.size > EXECUTABLE_BYTES_MAX {
            tracing::warn!(bytes = version.size, "an executable is too large to hash");
            return Ok(None);
        }
        if let Some(hash) = self.cached.lock().get(version) {
            return Ok(Some(hash));
        }
        let hash = hash_file(&mut file)?;
        if FileVersion::from_metadata(&file.metadata()?) != version {
            return Err(io::Error::other("the executable changed while it was hashed"));
        }
        self.cached.lock().insert(version, hash);
        Ok(Some(hash))
    }
}

impl Lru {
    fn get(&mut self, version: FileVersion) -> Option<[u8; 32]> {
        self.lookups += 1;
        let (hash, last_used) = self.hashes.get_mut(&version)?;
        *last_used = self.lookups;
        Some(*hash)
    }

    fn insert(&mut self, version: FileVersion, hash: [u8; 32]) {
        if self.hashes.len() >= EXECUTABLE_HASHES_MAX {
            let oldest = self.hashes.iter().min_by_key(|(_, (_, last_used))| *last_used).map(|(version, _)| *version);
            oldest.and_then(|version| self.hashes.remove(&version));
        }
        self.hashes.insert(version, (hash, self.lookups));
    }
}

fn hash_file(file: &mut File) -> io::Result<[u8; 32]> {
    let mut hash = crypto::hash::Sha256::new();
    let mut buffer = vec![0; 1024 * 1024];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(hash.finish()),
            Ok(count) => hash.update(buffer.get(..count).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_file_gets_new_hash() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("program");
        let hashes = HashCache::default();
        for content in [&b"one"[..], b"three", b""] {
            std::fs::write(&path, content).expect("writes");
            for _attempt in 0..2 {
                let hash = hashes.sha256(File::open(&path).expect("opens")).expect("reads");
                assert_eq!(hash, Some(crypto::hash::sha256(content)));
            }
        }
    }

    #[test]
    fn cache_evicts_least_recently_used() {
        let version = |inode| FileVersion { device: 0, inode, size: 0, modified: (0, 0), changed: (0, 0) };
        let mut lru = Lru::default();
        lru.insert(version(0), [7; 32]);
        for inode in 1..=2 * EXECUTABLE_HASHES_MAX as u64 {
            assert_eq!(lru.get(version(0)), Some([7; 32]));
            lru.insert(version(inode), [0; 32]);
        }
        assert_eq!(lru.hashes.len(), EXECUTABLE_HASHES_MAX);
    }
}
