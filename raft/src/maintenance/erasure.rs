//! Tracks erasure. [`RaftHandle::erase`](crate::RaftHandle::erase) requests it, and the maintenance task reports
//! progress.

use tokio::sync::watch;

use crate::storage::log::ClosedLogFile;

/// Erasure requests and progress, shared between callers and the maintenance task.
#[derive(Debug)]
pub(crate) struct ErasureTracker(watch::Sender<ErasureProgress>);

/// Progress of an erasure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ErasureProgress {
    /// Highest index up to which erasure was requested.
    pub(crate) requested_index: u64,
    /// The most recently closed log file.
    pub(crate) closed_file: Option<ClosedLogFile>,
    /// Highest index up to which this process has erased the disk.
    pub(crate) erased_index: Option<u64>,
    /// Additional free bytes needed for a snapshot. While this is set, erasure closes no file and takes no snapshot.
    pub(crate) missing_bytes: Option<u64>,
}

impl Default for ErasureTracker {
    fn default() -> Self {
        Self(watch::channel(ErasureProgress::default()).0)
    }
}

impl ErasureTracker {
    /// Requests the erasure of all entries up to `upto`, and subscribes to its progress.
    pub(crate) fn request(&self, upto: u64) -> watch::Receiver<ErasureProgress> {
        self.0.send_modify(|progress| progress.requested_index = progress.requested_index.max(upto));
        self.0.subscribe()
    }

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

    /// Returns the index up to which the disk is erased, once the log is purged to `purged` and the freed files are
    /// removed.
    ///
    /// The result covers only the log file that was closed for this erasure. Later entries may still be in the active
    /// file, even if they were purged.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries appended during an erasure remain in the active file, even if the log is purged past them.
    #[test]
    fn erasure_is_limited_to_closed_file() {
        let erasure = ErasureTracker::default();
        erasure.request(100);
        assert!(erasure.needs_file_closed());
        erasure.record_closed(ClosedLogFile { covered_index: 100, end_index: 103 });
        assert!(!erasure.needs_file_closed());
        assert_eq!((erasure.erasable_index(102), erasure.erasable_index(400)), (None, Some(100)));
        erasure.record_erased(100);
        assert_eq!(erasure.erasable_index(400), None);
        // A second erasure is requested in the meantime.
        erasure.request(300);
        assert!(erasure.needs_file_closed());
        erasure.record_closed(ClosedLogFile { covered_index: 400, end_index: 400 });
        assert_eq!(erasure.erasable_index(400), Some(400));
    }
}
