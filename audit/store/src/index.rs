//! The search index, stored in sled. It holds only data derived from the logs, and no response waits for it.
//!
//! sled 0.34 panics on damaged files and loses unflushed writes; docs/spec/audit.md §5 explains why that is acceptable.
//! After a panic, an error or an invalid summary, the index directory is deleted. A search rebuilds the summaries that
//! it needs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use audit::LogName;
use parking_lot::Mutex;

use crate::compressed::CompressedSegment;
use crate::limits::AUDIT_INDEX_CACHE_BYTES;
use crate::summary::Summary;

/// The audit search index of one node. It holds one [`Summary`] per compressed segment.
pub(super) struct Index {
    dir: PathBuf,
    /// `None` until first use, so that startup does not wait for sled.
    state: Mutex<Option<IndexState>>,
}

struct IndexState {
    /// `None` if the database cannot be opened. Searches then scan the logs.
    db: Option<sled::Db>,
    /// Incremented each time the index is rebuilt. Each rebuild uses a new directory, because sled does not release its
    /// file lock immediately.
    generation: u64,
}

/// The reason why the index cannot be trusted.
struct IndexFault(String);

impl From<sled::Error> for IndexFault {
    fn from(error: sled::Error) -> Self {
        Self(error.to_string())
    }
}

impl Index {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), state: Mutex::default() }
    }

    /// Returns the summary of a segment, if it is stored.
    pub(super) fn get(&self, log: LogName, segment: &CompressedSegment) -> Option<Summary> {
        let key = summary_key(log, segment);
        self.with_db(|db| {
            let corrupt = || IndexFault(format!("the summary of `{}` is corrupt", segment.path.display()));
            db.get(&key)?.map(|bytes| Summary::from_bytes(&key, &bytes).ok_or_else(corrupt)).transpose()
        })
        .flatten()
    }

    /// Stores the summary of a segment.
    pub(super) fn put(&self, log: LogName, segment: &CompressedSegment, summary: &Summary) {
        let key = summary_key(log, segment);
        self.with_db(|db| Ok(db.insert(&key, summary.to_bytes(&key))?));
    }

    /// Removes the summaries of the segments of `log` that end at or before `end`.
    pub(super) fn remove_through(&self, log: LogName, end: u64) {
        self.with_db(|db| {
            for key in db.range(key_prefix(log, 0)..key_prefix(log, end.saturating_add(1))).keys() {
                db.remove(key?)?;
            }
            Ok(())
        });
    }

    /// Stores raw bytes as the summary of a segment.
    #[cfg(test)]
    pub(super) fn put_raw(&self, log: LogName, segment: &CompressedSegment, bytes: &[u8]) {
        self.with_db(|db| Ok(db.insert(summary_key(log, segment), bytes)?));
    }

    /// Opens or creates the database. Never fails: without an index, searches are slower but still correct.
    fn open(&self) -> IndexState {
        let generation = list_generations(&self.dir).into_iter().max().unwrap_or(0);
        let mut state = IndexState { db: None, generation };
        match open_db(&generation_dir(&self.dir, generation)) {
            Ok(db) => {
                state.db = Some(db);
                self.delete_other_generations(generation);
            }
            Err(fault) => self.reset(&mut state, &fault),
        }
        state
    }

    fn with_db<T>(&self, work: impl FnOnce(&sled::Db) -> Result<T, IndexFault>) -> Option<T> {
        let mut state = self.state.lock();
        let state = state.get_or_insert_with(|| self.open());
        let db = state.db.as_ref()?;
        // After a panic the database is dropped and its files are deleted, so no inconsistent state is observed.
        let result = catch_unwind(AssertUnwindSafe(|| work(db)));
        let result = result.unwrap_or_else(|_| Err(IndexFault("sled panicked".to_owned())));
        result.inspect_err(|fault| self.reset(state, fault)).ok()
    }

    fn reset(&self, state: &mut IndexState, fault: &IndexFault) {
        tracing::warn!(error = fault.0, "rebuilding the audit search index from the audit logs");
        if let Some(db) = state.db.take() {
            // Dropping flushes the database, which may panic because it is corrupt.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
        }
        state.generation = state.generation.saturating_add(1);
        self.delete_other_generations(state.generation);
        state.db = open_db(&generation_dir(&self.dir, state.generation))
            .inspect_err(|fault| {
                tracing::error!(error = fault.0, "cannot open the audit search index; searches will scan the logs")
            })
            .ok();
    }

    fn delete_other_generations(&self, current: u64) {
        for generation in list_generations(&self.dir).into_iter().filter(|generation| *generation != current) {
            let path = generation_dir(&self.dir, generation);
            if let Err(error) = std::fs::remove_dir_all(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot delete an old audit search index");
            }
        }
    }
}

impl Drop for IndexState {
    fn drop(&mut self) {
        if let Some(db) = self.db.take() {
            // Dropping flushes, and sled panics if the disk fails. That panic must not hide the error that stops the
            // node.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
        }
    }
}

/// Returns the key of a segment's summary. It includes the file size, so that a summary does not apply to another file
/// with the same range.
fn summary_key(log: LogName, segment: &CompressedSegment) -> Vec<u8> {
    [key_prefix(log, segment.end).as_slice(), &segment.first.to_be_bytes(), &segment.len.to_be_bytes()].concat()
}

fn key_prefix(log: LogName, end: u64) -> Vec<u8> {
    [log.to_string().as_bytes(), b"\0", &end.to_be_bytes()].concat()
}

fn generation_dir(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("index-{generation}"))
}

fn list_generations(dir: &Path) -> Vec<u64> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("index-")?.parse().ok()).collect()
}

fn open_db(path: &Path) -> Result<sled::Db, IndexFault> {
    let open = || {
        let config = sled::Config::new().path(path).cache_capacity(AUDIT_INDEX_CACHE_BYTES);
        Ok(config.open()?)
    };
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| Err(IndexFault("sled panicked on open".to_owned())))
}
