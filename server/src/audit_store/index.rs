//! The search index, stored in sled. It holds only data derived from the logs, and no response waits for it.
//!
//! sled 0.34 panics on damaged files and loses unflushed writes; docs/spec/audit.md §5 explains why that is acceptable.
//! After a panic, an error or an invalid summary, the index directory is deleted and the index is rebuilt from scratch.
//! Until it has caught up, searches scan the logs.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use audit::LogName;
use parking_lot::{Mutex, MutexGuard};
use types::limits::AUDIT_INDEX_CACHE_BYTES;

use super::summary::{Summary, summary_key};

/// The audit search index of one node.
pub(super) struct Index {
    dir: PathBuf,
    state: Mutex<IndexState>,
}

struct IndexState {
    /// `None` if the database is not open. Searches then scan the logs.
    db: Option<sled::Db>,
    /// Incremented each time the index is rebuilt. Each rebuild uses a new directory, because sled does not release its
    /// file lock immediately.
    generation: u64,
    /// For each log, the number of leading blocks that were checked against the log or indexed since startup.
    verified_blocks: BTreeMap<LogName, u64>,
}

/// The reason why the index cannot be trusted.
struct IndexFault(String);

impl Index {
    /// Creates an index in `dir` without opening it. Lookups find nothing until [`Index::start`] has run.
    pub(super) fn new(dir: &Path) -> Self {
        let generation = list_generations(dir).into_iter().max().unwrap_or(0);
        Self {
            dir: dir.to_owned(),
            state: Mutex::new(IndexState { db: None, generation, verified_blocks: BTreeMap::new() }),
        }
    }

    /// Opens or creates the database, while searches continue without it. Never fails: without an index, searches are
    /// slower but still correct.
    pub(super) fn start(&self) {
        let generation = self.lock().generation;
        let result = open_db(&generation_dir(&self.dir, generation));
        let mut state = self.lock();
        match result {
            Ok(db) => {
                state.db = Some(db);
                self.delete_other_generations(generation);
            }
            Err(fault) => self.reset_locked(&mut state, &fault),
        }
    }

    /// Returns the summary of a block, if it exists and has been checked against the log.
    pub(super) fn get(&self, log: LogName, block: u64) -> Option<Summary> {
        if block < self.verified_blocks(log) { self.get_unverified(log, block) } else { None }
    }

    /// Returns the stored summary of a block, whether or not it has been checked against the log.
    pub(super) fn get_unverified(&self, log: LogName, block: u64) -> Option<Summary> {
        let key = summary_key(log, block);
        self.with_db(|db| match db.get(&key) {
            Ok(None) => Ok(None),
            Ok(Some(bytes)) => Summary::from_bytes(&key, &bytes)
                .map(Some)
                .ok_or_else(|| IndexFault(format!("the summary of block {block} of {log} is corrupt"))),
            Err(error) => Err(IndexFault(error.to_string())),
        })
        .flatten()
    }

    /// Stores the summary of a block. Returns true on success.
    pub(super) fn put(&self, log: LogName, block: u64, summary: &Summary) -> bool {
        let key = summary_key(log, block);
        let bytes = summary.to_bytes(&key);
        self.with_db(|db| db.insert(&key, bytes).map(drop).map_err(|error| IndexFault(error.to_string()))).is_some()
    }

    /// Returns the number of leading blocks of `log` whose summaries searches may use.
    pub(super) fn verified_blocks(&self, log: LogName) -> u64 {
        self.lock().verified_blocks.get(&log).copied().unwrap_or(0)
    }

    /// Lets searches use the summary of `block`, unless the index was reset in the meantime.
    pub(super) fn mark_verified(&self, log: LogName, block: u64) {
        let mut state = self.lock();
        let verified = state.verified_blocks.entry(log).or_default();
        if *verified == block {
            *verified = block.saturating_add(1);
        }
    }

    /// Deletes the index so that it is rebuilt.
    pub(super) fn reset(&self, reason: &str) {
        let mut state = self.lock();
        self.reset_locked(&mut state, &IndexFault(reason.to_owned()));
    }

    /// Returns how many times the index has been reset.
    #[cfg(test)]
    pub(super) fn generation(&self) -> u64 {
        self.lock().generation
    }

    /// Stores raw bytes under a summary's key.
    #[cfg(test)]
    pub(super) fn insert_raw(&self, key: &[u8], bytes: &[u8]) {
        self.with_db(|db| db.insert(key, bytes).map(drop).map_err(|error| IndexFault(error.to_string())));
    }

    fn with_db<T>(&self, work: impl FnOnce(&sled::Db) -> Result<T, IndexFault>) -> Option<T> {
        let mut state = self.lock();
        let db = state.db.as_ref()?;
        // After a panic the database is dropped and its files are deleted, so no inconsistent state is observed.
        match catch_unwind(AssertUnwindSafe(|| work(db))) {
            Ok(Ok(value)) => Some(value),
            Ok(Err(fault)) => {
                self.reset_locked(&mut state, &fault);
                None
            }
            Err(_) => {
                self.reset_locked(&mut state, &IndexFault("sled panicked".to_owned()));
                None
            }
        }
    }

    fn reset_locked(&self, state: &mut IndexState, fault: &IndexFault) {
        tracing::warn!(error = fault.0, "rebuilding the audit search index from the audit logs");
        if let Some(db) = state.db.take() {
            // Dropping flushes the database, which may panic because it is corrupt.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
        }
        state.generation = state.generation.saturating_add(1);
        state.verified_blocks.clear();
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

    fn lock(&self) -> MutexGuard<'_, IndexState> {
        self.state.lock()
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
        config.open().map_err(|error| IndexFault(error.to_string()))
    };
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| Err(IndexFault("sled panicked on open".to_owned())))
}
