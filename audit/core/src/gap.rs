//! Ranges of a log whose records cannot be read, with the cause.

use types::named_enum;

use crate::LogName;

/// Records `start..end` of a log that are not available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    /// The log.
    pub log: LogName,
    /// Index of the first missing record.
    pub start: u64,
    /// Index after the last missing record. Equal to `start` if their number is unknown.
    pub end: u64,
    /// Why the records are missing.
    pub cause: GapCause,
}

named_enum! {
    /// Why records are missing.
    pub enum GapCause {
        /// The retention policy pruned the records after they were archived.
        Archived = "archived",
        /// The retention policy pruned the records, and the archive may not have them.
        Pruned = "pruned",
        /// The cluster was restored from a backup, which does not contain the nodes' logs.
        NotRestored = "not_restored",
        /// The node was removed by force, so it may have written records after `start` that it never committed.
        UnknownTail = "unknown_tail",
        /// The records were committed, but their node was removed or their file was deleted before another node copied
        /// them.
        Lost = "lost",
        /// The node lost power or its disk while it deferred syncs, so records just before `start` may be missing.
        Unsynced = "unsynced",
        /// The records should be present, but are not.
        Missing = "missing",
    }
}

impl GapCause {
    /// Returns whether a gap with this cause fails verification.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Lost | Self::Missing)
    }
}

impl std::fmt::Display for Gap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { log, start, end, cause } = self;
        let explanation = match cause {
            GapCause::Archived => "were archived and pruned",
            GapCause::Pruned => "were pruned by the retention policy",
            GapCause::NotRestored => "were not in the backup that the cluster was restored from",
            GapCause::Lost => "were lost before another node copied them",
            GapCause::Missing => "are missing",
            GapCause::Unsynced => {
                return write!(f, "{log} lost power or its disk: unsynced records before {start} may be missing");
            }
            GapCause::UnknownTail => {
                return write!(f, "{log} was removed by force: any records from {start} on are lost");
            }
        };
        write!(f, "records {start} to {} of {log} {explanation}", end.saturating_sub(1))
    }
}
