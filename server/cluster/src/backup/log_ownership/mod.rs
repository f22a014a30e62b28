//! Decides whether a node may continue the backup log, must wait, or must halt (docs/spec/continuous-backup.md §5).

use std::time::{Duration, Instant};

use kernel::common::node_file::Halt;

use super::liveness::WATCH_DURATION;
use super::log_end::{Contradiction, LogEnd, LogObject};

/// How long a generation marker must stay the newest object before the old cluster takes its log back.
const CLAIM_TIMEOUT: Duration = Duration::from_mins(5);
/// How a cluster that shares a destination with another gets its own.
const OWN_DESTINATION_ADVICE: &str = "Correct `[backup]` if it names the wrong destination. Otherwise, give this \
    cluster an empty one, and put a backup from `chancery backup create` in it. Do not delete the present one: it may \
    have keys and revocations that this cluster lacks, which `chancery backup copy` can restore";

/// What one process has seen of the backup log.
pub(crate) struct LogOwnership {
    phase: Phase,
    /// The marker that was last seen as the newest object, and since when.
    claim: Option<(LogObject, Instant)>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// The node has not found its own history at the end of the log yet.
    Starting,
    /// The same, and the node may be a clone, so it first watches for its original. The watch began at this time.
    Watching(Option<Instant>),
    /// The node has written or followed this log.
    Established,
}

/// What the node does about the log.
#[derive(Debug)]
pub(crate) enum Decision {
    /// It may continue the log.
    Continue(LogEnd),
    /// It may serve, but must look at the log again before it writes.
    Watch,
    /// It may serve, but writes and deletes nothing, for this reason.
    Refrain(String),
    /// Its state is out of date.
    Halt(Halt),
}

impl LogOwnership {
    /// Starts for a new process. If it `has_moved`, it may be a clone.
    pub(crate) const fn new(has_moved: bool) -> Self {
        Self { phase: if has_moved { Phase::Watching(None) } else { Phase::Starting }, claim: None }
    }

    /// Whether the node has written or followed the log since it was unsealed.
    pub(crate) const fn is_established(&self) -> bool {
        matches!(self.phase, Phase::Established)
    }

    /// Judges the result of `LogEnd::find`. `newest` is the path of the newest object, or `None` if the log is empty.
    pub(crate) fn judge(&mut self, end: Result<LogEnd, Contradiction>, newest: Option<&str>, now: Instant) -> Decision {
        let path = newest.unwrap_or_default();
        let end = match end {
            Ok(end) => end,
            Err(Contradiction::Claimed(marker)) if self.is_abandoned(marker, now) => LogEnd::Occupied(marker),
            Err(contradiction) => return self.react_to(contradiction, path),
        };
        if let Phase::Watching(start) = &mut self.phase
            && newest.is_some()
            && now.saturating_duration_since(*start.get_or_insert(now)) < WATCH_DURATION
        {
            return Decision::Watch;
        }
        self.phase = Phase::Established;
        Decision::Continue(end)
    }

    fn is_abandoned(&mut self, marker: LogObject, now: Instant) -> bool {
        self.claim.take_if(|(seen, _)| *seen != marker);
        let (_, since) = *self.claim.get_or_insert((marker, now));
        now.saturating_duration_since(since) >= CLAIM_TIMEOUT
    }

    fn react_to(&self, contradiction: Contradiction, path: &str) -> Decision {
        let halt = |reason: String| Decision::Halt(Halt { reason, is_shown_by_log: true });
        match contradiction {
            Contradiction::Claimed(_) => Decision::Refrain(format!(
                "a restore or recovery has claimed the log with `{path}`. This cluster halts once that one is started. \
                 If that does not happen within {} minutes, this cluster continues the log by itself",
                CLAIM_TIMEOUT.as_secs() / 60
            )),
            Contradiction::Superseded(generation) => halt(format!(
                "generation {generation} has superseded this node, as `{path}` shows. This node's data is unchanged. \
                 If `[backup]` names the wrong destination, correct it and start again. If the takeover was intended, \
                 move the data directory aside, and join the host as a new node. If not, stop the other cluster, and \
                 run `chancery cluster recover --config FILE --backup-key FILE` here, which lists that cluster's \
                 changes and lets you choose"
            )),
            Contradiction::TakenBack => halt(format!(
                "the cluster that this node was restored or recovered from has continued the log, as `{path}` shows. \
                 This node's data is unchanged. If `[backup]` names the wrong destination, correct it and start again. \
                 To replace that cluster, stop it, and repeat the restore or the recovery. Otherwise, leave this node \
                 stopped"
            )),
            // A clone that got to the log first must not stop the cluster that was serving.
            Contradiction::Continued if self.is_established() => Decision::Refrain(format!(
                "a clone of this cluster's disks has written `{path}`, so this cluster writes nothing there. Stop the \
                 clone. {OWN_DESTINATION_ADVICE}"
            )),
            Contradiction::RolledBack | Contradiction::Continued => halt(format!(
                "this node's disk was rolled back or cloned: `{path}` has later changes. Its data is unchanged. If \
                 `[backup]` names the wrong destination, correct it and start again. If the original cluster is still \
                 running, leave this clone stopped, and use `chancery backup copy` instead. After a rollback, stop all \
                 nodes, run `chancery cluster recover --config FILE --backup-key FILE` on one, and join the others as \
                 new nodes"
            )),
            Contradiction::Forked(generation) => Decision::Refrain(format!(
                "`{path}` belongs to another history of this cluster, in generation {generation}, so this cluster \
                 writes nothing there. {OWN_DESTINATION_ADVICE}"
            )),
            Contradiction::Invalid(reason) => Decision::Refrain(format!(
                "`{path}` cannot be trusted, because {reason}. If the destination belongs to another cluster, correct \
                 `[backup]`. If only this cluster uses it, move that object away"
            )),
        }
    }
}

#[cfg(test)]
mod tests;
