//! Counts a component's disk writes, so that another task can tell when they hang. A hung write returns no error.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The writes of one component. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct DiskWrites(Arc<Counts>);

/// A write in progress. Drop it when the write has succeeded or failed.
#[must_use = "the write counts as pending only while the guard is held"]
#[derive(Debug)]
pub struct PendingWrite(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    pending: AtomicU64,
    finished: AtomicU64,
}

impl DiskWrites {
    /// Counts a write as pending.
    pub fn start(&self) -> PendingWrite {
        self.0.pending.fetch_add(1, Ordering::Relaxed);
        PendingWrite(Arc::clone(&self.0))
    }

    /// Returns how many writes are in progress.
    #[must_use]
    pub fn pending(&self) -> u64 {
        self.0.pending.load(Ordering::Relaxed)
    }

    /// Returns how many writes have succeeded or failed.
    #[must_use]
    pub fn finished(&self) -> u64 {
        self.0.finished.load(Ordering::Relaxed)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.0.finished.fetch_add(1, Ordering::Relaxed);
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}
