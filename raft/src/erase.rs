//! Erasure: removes all data up to a given log entry from a node's disk (docs/spec/destroy.md §2).
//!
//! raft-log only removes whole files, so the log file that contains the entry is closed first. Two snapshots are then
//! taken past the end of that file, which lets the log be purged and the file be removed. The files are not
//! overwritten, because their contents are encrypted.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ChangeError;
use crate::handle::RaftHandle;
use crate::machine::Machine;

/// Number of snapshots that a node keeps. All of them must be newer than the erased entries.
const RETAINED_SNAPSHOTS: usize = 2;

/// Erasure requests and progress, shared between callers and the maintenance task.
#[derive(Debug)]
pub(crate) struct ErasureTracker(watch::Sender<ErasureProgress>);

/// A log file that no longer accepts entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClosedLogFile {
    /// All entries up to this index are in this file or an earlier one.
    pub(crate) covered_index: u64,
    /// The file has no entries after this index, so it is removed once the log is purged this far.
    pub(crate) end_index: u64,
}

/// Progress of an erasure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ErasureProgress {
    /// Highest index up to which erasure was requested.
    requested_index: u64,
    /// The most recently closed log file.
    closed_file: Option<ClosedLogFile>,
    /// Highest index up to which this process has erased the disk.
    erased_index: Option<u64>,
    /// Additional free bytes needed for a snapshot. While this is set, erasure closes no file and takes no snapshot.
    missing_bytes: Option<u64>,
}

impl Default for ErasureTracker {
    fn default() -> Self {
        Self(watch::channel(ErasureProgress::default()).0)
    }
}

impl ErasureTracker {
    /// Returns whether a requested erasure is still incomplete.
    pub(crate) fn is_pending(&self) -> bool {
        let ErasureProgress { requested_index, erased_index: erased, .. } = *self.0.borrow();
        requested_index > 0 && erased < Some(requested_index)
    }

    /// Records the result of the latest free space check. `None` means that there is enough space.
    pub(crate) fn set_missing_bytes(&self, missing_bytes: Option<u64>) {
        self.0.send_if_modified(|progress| {
            std::mem::replace(&mut progress.missing_bytes, missing_bytes) != missing_bytes
        });
    }

    /// Returns whether the active log file must be closed.
    pub(crate) fn needs_file_closed(&self) -> bool {
        let ErasureProgress { requested_index, closed_file: closed, .. } = *self.0.borrow();
        requested_index > 0 && closed.is_none_or(|file| file.covered_index < requested_index)
    }

    /// Records that a log file was closed.
    pub(crate) fn record_closed(&self, file: ClosedLogFile) {
        self.0.send_modify(|progress| progress.closed_file = Some(file));
    }

    /// Returns the index up to which entries are erased once the files freed by a purge to `purged` are removed. This
    /// is limited to the closed file: later entries may still be in the active file, even if they were purged.
    pub(crate) fn erasable_index(&self, purged: u64) -> Option<u64> {
        let ErasureProgress { closed_file: closed, erased_index: erased, .. } = *self.0.borrow();
        let file = closed.filter(|file| purged >= file.end_index)?;
        Some(file.covered_index).filter(|covers| erased.is_none_or(|erased| erased < *covers))
    }

    /// Records that all entries up to `upto` are erased.
    pub(crate) fn record_erased(&self, upto: u64) {
        self.0.send_modify(|progress| progress.erased_index = progress.erased_index.max(Some(upto)));
    }
}

impl<M: Machine> RaftHandle<M> {
    /// Removes all entries up to `upto` from this node's disk. Returns the index up to which the disk is erased, which
    /// is at least `upto`. The data must already be gone from the applied state, or the new snapshots will contain it.
    ///
    /// # Errors
    /// Fails on timeout, or if the disk has no space for a snapshot. Calling it again resumes the erasure.
    pub async fn erase(&self, upto: u64, timeout: Duration) -> Result<u64, ChangeError> {
        let expires_at = Instant::now() + timeout;
        let mut progress = self.erasure().0.subscribe();
        self.erasure().0.send_modify(|progress| progress.requested_index = progress.requested_index.max(upto));
        let covers = |file: Option<ClosedLogFile>| file.is_some_and(|file| file.covered_index >= upto);
        let closed = progress.wait_for(|progress| {
            covers(progress.closed_file) || progress.erased_index >= Some(upto) || progress.missing_bytes.is_some()
        });
        let closed = tokio::time::timeout_at(expires_at, closed).await.map_err(|_| ChangeError::NoQuorum)?;
        let last = {
            let progress = closed.map_err(|_| stopped_error())?;
            check_disk_space(&progress)?;
            progress.closed_file.map_or(upto, |file| file.end_index)
        };
        let snapshots_taken = usize::from(self.status().snapshot >= Some(last));
        for _ in snapshots_taken..RETAINED_SNAPSHOTS {
            // Two snapshots at the same index are the same file, so wait for a new entry.
            self.wait_for_new_entry(last, expires_at).await?;
            check_disk_space(&progress.borrow())?;
            self.trigger_snapshot(expires_at.saturating_duration_since(Instant::now())).await?;
        }
        let erased = progress.wait_for(|progress| progress.erased_index >= Some(upto));
        let erased = tokio::time::timeout_at(expires_at, erased).await.map_err(|_| ChangeError::NoQuorum)?;
        Ok(erased.map_err(|_| stopped_error())?.erased_index.unwrap_or(upto))
    }

    /// Waits until the applied index is at least `min_index` and is past the newest snapshot.
    async fn wait_for_new_entry(&self, min_index: u64, expires_at: Instant) -> Result<(), ChangeError> {
        let mut status = self.watch_status();
        let new_entry = status.wait_for(|status| status.applied >= Some(min_index) && status.applied > status.snapshot);
        match tokio::time::timeout_at(expires_at, new_entry).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(stopped_error()),
            Err(_) => Err(ChangeError::NoQuorum),
        }
    }
}

/// Fails if erasure is incomplete and there is no space for a snapshot. Destroyed data is never served, so erasure can
/// wait.
fn check_disk_space(progress: &ErasureProgress) -> Result<(), ChangeError> {
    match progress.missing_bytes {
        Some(missing_bytes) if progress.erased_index < Some(progress.requested_index) => {
            Err(ChangeError::DiskFull { missing_bytes })
        }
        _ => Ok(()),
    }
}

fn stopped_error() -> ChangeError {
    ChangeError::Fatal("the node has stopped".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries appended during an erasure remain in the active file, even if the log is purged past them.
    #[test]
    fn erasure_is_limited_to_closed_file() {
        let erasure = ErasureTracker::default();
        erasure.0.send_modify(|progress| progress.requested_index = 100);
        assert!(erasure.needs_file_closed());
        erasure.record_closed(ClosedLogFile { covered_index: 100, end_index: 103 });
        assert!(!erasure.needs_file_closed());
        assert_eq!((erasure.erasable_index(102), erasure.erasable_index(400)), (None, Some(100)));
        erasure.record_erased(100);
        assert_eq!(erasure.erasable_index(400), None);
        // A second erasure is requested in the meantime.
        erasure.0.send_modify(|progress| progress.requested_index = 300);
        assert!(erasure.needs_file_closed());
        erasure.record_closed(ClosedLogFile { covered_index: 400, end_index: 400 });
        assert_eq!(erasure.erasable_index(400), Some(400));
    }
}
