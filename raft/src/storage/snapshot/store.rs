//! The snapshot directory. It contains at most two complete snapshots, named by log position, and at most one partially
//! received snapshot and one obsolete snapshot that is being removed.
//!
//! A corrupt snapshot is quarantined: it is renamed to `.damaged` instead of being deleted, and is then ignored. Any
//! other read error is returned and leaves the file in place. The log is only purged up to snapshots that have
//! been verified.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::file::{SnapshotCipher, SnapshotReader, SnapshotWriter, aad_position, is_corruption};
use super::incoming::IncomingSnapshot;
use crate::storage::durable;
use crate::system::fs;
use crate::type_config::SnapshotMeta;

/// Number of snapshots to keep.
pub(crate) const RETAINED_SNAPSHOTS: usize = 2;
/// File extension of complete snapshots.
const COMPLETE_EXTENSION: &str = "snapshot";
/// File extension of partially received snapshots.
const INCOMING_EXTENSION: &str = "incoming";
/// How much of an obsolete snapshot is freed at a time, about once a second. A disk that discards freed blocks stalls
/// the log's syncs in proportion to their number (200 ms or more for 600 MiB on a virtual disk).
const SHRINK_BYTES: u64 = 8 << 20;

/// This node's snapshots. Clones share the same state. All methods block.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    cipher: SnapshotCipher,
    temp_counter: AtomicU64,
    /// Positions of the snapshots that this process has verified.
    verified: Mutex<BTreeSet<SnapshotPosition>>,
    /// Set when a snapshot is quarantined, to request a replacement.
    needs_replacement: AtomicBool,
    /// The obsolete snapshot that is still on disk, under a temporary name. The lock is held while it is shortened.
    obsolete: Mutex<Option<PathBuf>>,
}

/// A complete and synced snapshot file, either in the store or received but not yet installed.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    meta: SnapshotMeta,
}

/// Position of a snapshot, which determines its order and its file name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct SnapshotPosition {
    next_index: u64,
    term: u64,
}

impl SnapshotFile {
    pub(crate) fn new(path: PathBuf, meta: SnapshotMeta) -> Self {
        Self { path, meta }
    }

    pub(crate) fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the file size in bytes.
    pub(crate) fn size(&self) -> io::Result<u64> {
        Ok(fs::metadata(&self.path)?.len())
    }
}

impl SnapshotStore {
    /// Opens the directory, creating it if necessary, and removes temporary files left by a crash.
    pub(crate) fn open(dir: PathBuf, cipher: SnapshotCipher) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(&path)?;
            }
        }
        let temp_counter = AtomicU64::new(0);
        let verified = Mutex::default();
        let needs_replacement = AtomicBool::new(false);
        let shared = Shared { dir, cipher, temp_counter, verified, needs_replacement, obsolete: Mutex::default() };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns the newest snapshot that passes full verification. Quarantines newer ones that do not.
    pub(crate) fn newest_verified(&self) -> io::Result<Option<SnapshotFile>> {
        for position in self.positions()?.into_iter().rev() {
            match self.verify(position) {
                Ok(file) => return Ok(Some(file)),
                Err(error) if is_corruption(&error) => self.quarantine(position, &error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns the newest snapshot with a readable header, without verifying the rest. Quarantines newer ones whose
    /// header is corrupt.
    pub(crate) fn newest(&self) -> io::Result<Option<SnapshotFile>> {
        for position in self.positions()?.into_iter().rev() {
            match self.reader_at(position) {
                Ok((_, meta)) => return Ok(Some(SnapshotFile { path: self.path(position), meta })),
                Err(error) if is_corruption(&error) => self.quarantine(position, &error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns the size of the newest snapshot in bytes, or 0 if there is none.
    pub(crate) fn newest_size(&self) -> io::Result<u64> {
        self.newest()?.map_or(Ok(0), |file| file.size())
    }

    /// Starts or resumes receiving the given snapshot. Removes any other partial snapshot, which is now obsolete.
    pub(crate) fn open_incoming(&self, meta: &SnapshotMeta) -> io::Result<IncomingSnapshot> {
        let path = self.path(SnapshotPosition::from_meta(meta)).with_extension(INCOMING_EXTENSION);
        for (other, _) in self.list_incoming()? {
            if other != path {
                durable::remove(&other)?;
            }
        }
        IncomingSnapshot::open(path, self.shared.cipher.clone(), meta)
    }

    /// Returns the partial snapshot left by an earlier transfer, if it is readable.
    pub(crate) fn resume_incoming(&self) -> io::Result<Option<IncomingSnapshot>> {
        let Some((path, position)) = self.list_incoming()?.pop() else { return Ok(None) };
        let header_position = [position.term, position.next_index];
        Ok(IncomingSnapshot::resume(path, self.shared.cipher.clone(), header_position).ok())
    }

    /// Returns whether a snapshot was quarantined and no replacement has been started.
    pub(crate) fn needs_replacement(&self) -> bool {
        self.shared.needs_replacement.load(Ordering::Relaxed)
    }

    /// Records that a new snapshot is being taken, which replaces a quarantined one.
    pub(crate) fn clear_needs_replacement(&self) {
        self.shared.needs_replacement.store(false, Ordering::Relaxed);
    }

    /// Returns whether [`Self::shrink_obsolete`] has work to do. Does not block.
    pub(crate) fn has_obsolete(&self) -> bool {
        self.shared.obsolete.try_lock().is_some_and(|obsolete| obsolete.is_some())
    }

    /// Frees the next part of the obsolete snapshot, or all of it if `is_urgent`.
    pub(crate) fn shrink_obsolete(&self, is_urgent: bool) -> io::Result<()> {
        shrink(&mut self.shared.obsolete.lock(), if is_urgent { u64::MAX } else { SHRINK_BYTES })
    }

    /// Removes the obsolete snapshot and all quarantined ones.
    pub(crate) fn remove_unused(&self) -> io::Result<()> {
        self.shrink_obsolete(true)?;
        for entry in fs::read_dir(&self.shared.dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "damaged") {
                durable::remove(&path)?;
            }
        }
        durable::sync_parent_dir(&self.shared.dir.join("any"))
    }

    /// Quarantines a corrupt snapshot. Does nothing if the file is not in the store.
    pub(crate) fn quarantine_file(&self, file: &SnapshotFile, error: &io::Error) -> io::Result<()> {
        let position = SnapshotPosition::from_meta(&file.meta);
        if self.path(position) == file.path && fs::metadata(&file.path).is_ok() {
            self.quarantine(position, error)
        } else {
            Ok(())
        }
    }

    /// Creates a new snapshot file with a temporary name, after freeing the space of the obsolete one.
    pub(crate) fn create_temporary(&self, meta: &SnapshotMeta) -> io::Result<(SnapshotWriter, SnapshotFile)> {
        self.shrink_obsolete(true)?;
        let number = self.shared.temp_counter.fetch_add(1, Ordering::Relaxed);
        let path = self.shared.dir.join(format!("{number}.tmp"));
        let writer = SnapshotWriter::create(&path, self.shared.cipher.clone(), meta)?;
        Ok((writer, SnapshotFile { path, meta: meta.clone() }))
    }

    /// Verifies a finished snapshot, moves it into the store, and starts to remove all but the newest two.
    pub(crate) fn insert(&self, file: &SnapshotFile) -> io::Result<SnapshotFile> {
        let position = SnapshotPosition::from_meta(&file.meta);
        self.reader(file)?.verify()?;
        let path = self.path(position);
        if let Err(error) = durable::publish(&file.path, &path) {
            // The rename may have happened without being durable. Remove the file, so that no purge relies on it.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        self.mark_verified(position);
        self.remove_obsolete()?;
        Ok(SnapshotFile { path, meta: file.meta.clone() })
    }

    /// Removes a temporary snapshot that will not be stored.
    pub(crate) fn discard(file: &SnapshotFile) {
        if let Err(error) = durable::remove(&file.path) {
            tracing::debug!(%error, path = %file.path.display(), "failed to remove a temporary snapshot; it will be removed at the next startup");
        }
    }

    /// Opens a snapshot for reading.
    pub(crate) fn reader(&self, file: &SnapshotFile) -> io::Result<SnapshotReader> {
        Ok(SnapshotReader::open(&file.path, self.shared.cipher.clone(), aad_position(&file.meta))?.0)
    }

    /// Returns the index up to which the log can be purged: the last entry of the older snapshot. Returns `None` unless
    /// there are two verified snapshots. Quarantines a snapshot that fails verification.
    pub(crate) fn purgeable_index(&self) -> io::Result<Option<u64>> {
        let positions = self.positions()?;
        for position in &positions {
            if !self.is_verified(*position)
                && let Err(error) = self.verify(*position)
            {
                if !is_corruption(&error) {
                    return Err(error);
                }
                self.quarantine(*position, &error)?;
                return Ok(None);
            }
        }
        let [older, _] = positions.as_slice() else { return Ok(None) };
        Ok(older.next_index.checked_sub(1))
    }

    /// Checks that every record of every stored snapshot can be decrypted, and removes the obsolete snapshot, so that
    /// no unchecked one is left.
    pub(crate) fn verify_all(&self) -> io::Result<()> {
        self.positions()?.into_iter().try_for_each(|position| self.reader_at(position)?.0.verify().map(drop))?;
        self.shrink_obsolete(true)
    }

    fn verify(&self, position: SnapshotPosition) -> io::Result<SnapshotFile> {
        let (reader, meta) = self.reader_at(position)?;
        reader.verify()?;
        self.mark_verified(position);
        Ok(SnapshotFile { path: self.path(position), meta })
    }

    fn reader_at(&self, position: SnapshotPosition) -> io::Result<(SnapshotReader, SnapshotMeta)> {
        let header_position = [position.term, position.next_index];
        SnapshotReader::open(&self.path(position), self.shared.cipher.clone(), header_position)
    }

    fn quarantine(&self, position: SnapshotPosition, error: &io::Error) -> io::Result<()> {
        let path = self.path(position);
        tracing::error!(%error, path = %path.display(), "a snapshot is corrupt; renaming it to .damaged");
        self.shared.needs_replacement.store(true, Ordering::Relaxed);
        self.shared.verified.lock().remove(&position);
        durable::publish(&path, &path.with_extension("damaged"))
    }

    fn remove_obsolete(&self) -> io::Result<()> {
        let positions = self.positions()?;
        let surplus = positions.len().saturating_sub(RETAINED_SNAPSHOTS);
        for position in positions.into_iter().take(surplus) {
            // Removal truncates the file in steps, so first give it a temporary name that is cleaned up after a crash.
            let number = self.shared.temp_counter.fetch_add(1, Ordering::Relaxed);
            let path = self.shared.dir.join(format!("{number}.tmp"));
            let mut obsolete = self.shared.obsolete.lock();
            shrink(&mut obsolete, u64::MAX)?;
            durable::publish(&self.path(position), &path)?;
            *obsolete = Some(path);
            shrink(&mut obsolete, SHRINK_BYTES)?;
        }
        let newest = self.positions()?.last().copied();
        for (path, position) in self.list_incoming()? {
            if Some(position) <= newest {
                durable::remove(&path)?;
            }
        }
        durable::sync_parent_dir(&self.shared.dir.join("any"))
    }

    fn positions(&self) -> io::Result<Vec<SnapshotPosition>> {
        let mut positions = Vec::new();
        for entry in fs::read_dir(&self.shared.dir)? {
            positions.extend(SnapshotPosition::parse(&entry?.path(), COMPLETE_EXTENSION));
        }
        positions.sort_unstable();
        Ok(positions)
    }

    /// Lists partial snapshots, oldest first. There is more than one only after a crash.
    fn list_incoming(&self) -> io::Result<Vec<(PathBuf, SnapshotPosition)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.shared.dir)? {
            let path = entry?.path();
            files.extend(SnapshotPosition::parse(&path, INCOMING_EXTENSION).map(|position| (path, position)));
        }
        files.sort_unstable_by_key(|(_, position)| *position);
        Ok(files)
    }

    fn path(&self, position: SnapshotPosition) -> PathBuf {
        self.shared.dir.join(format!("{:020}-{:020}.{COMPLETE_EXTENSION}", position.next_index, position.term))
    }

    fn mark_verified(&self, position: SnapshotPosition) {
        self.shared.verified.lock().insert(position);
    }

    fn is_verified(&self, position: SnapshotPosition) -> bool {
        self.shared.verified.lock().contains(&position)
    }
}

impl SnapshotPosition {
    fn from_meta(meta: &SnapshotMeta) -> Self {
        let [term, next_index] = aad_position(meta);
        Self { next_index, term }
    }

    fn parse(path: &Path, extension: &str) -> Option<Self> {
        let name = path.file_name()?.to_str()?.strip_suffix(extension)?.strip_suffix('.')?;
        let (next_index, term) = name.split_once('-')?;
        Some(Self { next_index: next_index.parse().ok()?, term: term.parse().ok()? })
    }
}

/// Frees up to `bytes_max` bytes of `file`, and clears it once it is gone.
fn shrink(file: &mut Option<PathBuf>, bytes_max: u64) -> io::Result<()> {
    match file.as_ref().map(|path| durable::shrink(path, bytes_max)) {
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Some(Ok(false)) => {}
        _ => *file = None,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{config, snapshot_store};
    use crate::type_config::{StoredMembership, log_id};

    fn add_snapshot(store: &SnapshotStore, index: u64) -> PathBuf {
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, index)), last_membership: StoredMembership::default() };
        let (writer, file) = store.create_temporary(&meta).unwrap();
        writer.finish().unwrap();
        store.insert(&file).unwrap().path
    }

    /// Returns a store whose obsolete snapshot had three times `SHRINK_BYTES`.
    fn store_with_large_obsolete_snapshot(dir: &Path) -> SnapshotStore {
        let store = snapshot_store(&config(dir));
        let oldest = add_snapshot(&store, 1);
        fs::OpenOptions::new().write(true).open(oldest).unwrap().set_len(3 * SHRINK_BYTES).unwrap();
        add_snapshot(&store, 2);
        add_snapshot(&store, 3);
        store
    }

    fn temporary_sizes(store: &SnapshotStore) -> Vec<u64> {
        let paths = fs::read_dir(&store.shared.dir).unwrap().map(|entry| entry.unwrap().path());
        let temporary = paths.filter(|path| path.extension().is_some_and(|extension| extension == "tmp"));
        temporary.map(|path| fs::metadata(path).unwrap().len()).collect()
    }

    #[test]
    fn large_obsolete_snapshot_is_freed_in_steps() {
        let dir = tempfile::tempdir().unwrap();
        let store = store_with_large_obsolete_snapshot(dir.path());
        for left in [2 * SHRINK_BYTES, SHRINK_BYTES] {
            assert_eq!((temporary_sizes(&store), store.has_obsolete()), (vec![left], true));
            store.shrink_obsolete(false).unwrap();
        }
        assert_eq!((temporary_sizes(&store), store.has_obsolete()), (vec![], false));
        assert_eq!(store.positions().unwrap().len(), RETAINED_SNAPSHOTS);
    }

    #[test]
    fn erasure_verification_next_snapshot_and_restart_free_all_of_it() {
        let actions: [fn(&SnapshotStore, &Path); 4] = [
            |store, _| store.remove_unused().unwrap(),
            |store, _| store.verify_all().unwrap(),
            |store, _| drop(add_snapshot(store, 4)),
            |_, dir| drop(snapshot_store(&config(dir))),
        ];
        for action in actions {
            let dir = tempfile::tempdir().unwrap();
            let store = store_with_large_obsolete_snapshot(dir.path());
            action(&store, dir.path());
            assert_eq!(temporary_sizes(&store), [0; 0]);
        }
    }

    #[test]
    fn only_corruption_quarantines_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let store = snapshot_store(&config);
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 5)), last_membership: StoredMembership::default() };
        let (writer, file) = store.create_temporary(&meta).unwrap();
        writer.finish().unwrap();
        let path = store.insert(&file).unwrap().path;
        let contents = fs::read(&path).unwrap();

        // A symlink to itself makes `open` fail for a reason that is unrelated to the contents.
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let store = snapshot_store(&config);
        assert!(store.newest().is_err());
        assert!(store.newest_verified().is_err());
        assert!(store.purgeable_index().is_err());
        assert!(!store.needs_replacement());

        fs::remove_file(&path).unwrap();
        fs::write(&path, &contents[..contents.len() - 1]).unwrap();
        assert!(store.newest_verified().unwrap().is_none());
        assert!(store.needs_replacement() && path.with_extension("damaged").exists());
    }
}
