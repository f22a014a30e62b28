//! Finds the oldest segments of the backup log, and deletes them. All operations block.
//!
//! A busy cluster has hundreds of thousands of segments. The sweeper therefore remembers where the log starts, and
//! reads only the headers of the segments there.

use std::ops::Range;
use std::time::Instant;

use super::Plan;
use crate::backup::BackupError;
use crate::backup::log_store::LogStore;
use crate::backup::segment::Header;

/// The start of the log, and the segments that are to be deleted.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// Only markers and abandoned segments are before this sequence number.
    next: u64,
    end: u64,
    abandoned: Range<u64>,
    /// Whether segments were deleted since the last search for files that a crash left.
    has_deleted: bool,
}

/// How far [`Sweeper::delete`] got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sweep {
    /// There was nothing to delete.
    Idle,
    /// Segments were deleted, and more may be left.
    Deleted,
}

impl Sweeper {
    /// Takes the segments to delete from `plan`. If they have changed, the search starts again.
    pub(crate) fn follow(&mut self, plan: &Plan) {
        if self.end != plan.segments_end || self.abandoned != plan.abandoned_segments {
            self.next = 0;
            self.end = plan.segments_end;
            self.abandoned = plan.abandoned_segments.clone();
        }
    }

    /// Returns the header of the oldest segment that is neither a marker nor needed by an abandoned backup. Returns
    /// `None` if there is no such segment, or it is damaged.
    pub(crate) fn oldest(&mut self, log: &LogStore) -> Result<Option<Header>, BackupError> {
        Ok(self.next_batch(log)?.into_iter().next().and_then(|(_, header)| header))
    }

    /// Deletes segments, oldest first. Starts no batch other than the first after `deadline`.
    pub(crate) fn delete(&mut self, log: &LogStore, deadline: Instant) -> Result<Sweep, BackupError> {
        let mut sweep = Sweep::Idle;
        while self.next < self.end && (sweep == Sweep::Idle || Instant::now() < deadline) {
            let mut batch = self.next_batch(log)?;
            batch.retain(|(sequence, _)| *sequence < self.end);
            if batch.is_empty() {
                break;
            }
            for (sequence, _) in batch {
                log.delete(sequence)?;
                self.next = sequence + 1;
            }
            self.has_deleted = true;
            sweep = Sweep::Deleted;
        }
        if sweep == Sweep::Idle && std::mem::take(&mut self.has_deleted) {
            log.remove_partial_files()?;
        }
        Ok(sweep)
    }

    /// Returns the oldest segments that retention may ever delete. Generation markers stay, because a superseded leader
    /// could otherwise write its next segment under the marker's name.
    fn next_batch(&mut self, log: &LogStore) -> Result<Vec<(u64, Option<Header>)>, BackupError> {
        loop {
            if self.abandoned.contains(&self.next) {
                self.next = self.abandoned.end;
            }
            let mut batch = log.read_headers_from(self.next)?;
            let after = batch.last().and_then(|(last, _)| last.checked_add(1));
            batch.retain(|(sequence, header)| {
                !self.abandoned.contains(sequence) && header.as_ref().is_none_or(|header| header.entries.is_some())
            });
            if let Some(&(first, _)) = batch.first() {
                self.next = first;
                return Ok(batch);
            }
            let Some(after) = after else { return Ok(batch) };
            self.next = after;
        }
    }
}
