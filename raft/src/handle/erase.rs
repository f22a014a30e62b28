//! Erasure: removes all data up to a given log entry from a node's disk (docs/spec/destroy.md §2).
//!
//! The raft-log crate removes only whole files, so the log file that contains the entry is closed first. Two snapshots
//! are then taken past the end of that file, because the log is purged only up to the older of two snapshots. The purge
//! removes the file. Files are not overwritten, because their contents are encrypted.

use std::time::Duration;

use tokio::time::Instant;

use super::RaftHandle;
use crate::error::ChangeError;
use crate::machine::Machine;
use crate::maintenance::erasure::ErasureProgress;
use crate::storage::log::ClosedLogFile;
use crate::storage::snapshot::RETAINED_SNAPSHOTS;

impl<M: Machine> RaftHandle<M> {
    /// Removes all entries up to `upto` from this node's disk. Returns the index up to which the disk is erased, which
    /// is at least `upto`. The data must already be gone from the applied state, or the new snapshots will contain it.
    ///
    /// # Errors
    /// Fails on timeout, or if the disk has no space for a snapshot. Calling it again resumes the erasure.
    pub async fn erase(&self, upto: u64, timeout: Duration) -> Result<u64, ChangeError> {
        let expires_at = Instant::now() + timeout;
        let mut progress = self.inner.erasure.request(upto);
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
