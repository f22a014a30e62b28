//! Checks the inputs of a restore other than the backup: the revocation journals, whose revocations are replayed
//! (docs/spec/revocation-journal.md §4), and the machine's clock (docs/spec/backup.md §5).

use std::path::{Path, PathBuf};

use audit::{JournalError, JournalEvent, JournalLine, VerifiedJournal, salvage_journal};
use state::rows::QuarantineReason;
use state::{ReconciledBackup, State};
use types::{Millis, SpkiHash, Time};

use super::BackupError;

/// How far the clock may be behind the cluster's last known time. This allows for skew between machines.
const CLOCK_BEHIND_MAX: Millis = Millis::from_hours(1);
/// How far the clock may be ahead of the cluster's last known time. A larger gap suggests a wrong clock.
const CLOCK_AHEAD_MAX: Millis = Millis::from_days(60);

/// The status of one revocation journal that was replayed onto the backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalReport {
    /// The journal file.
    pub path: PathBuf,
    /// The generation and log index up to which the journal is complete.
    pub complete_through: (u64, u64),
    /// Length in bytes of a torn final write, which was never acknowledged.
    pub torn_bytes: u64,
    /// The damage found in the journal, if any. Lines before it were replayed.
    pub damage: Option<JournalError>,
}

/// The result of replaying all revocation journals.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reconciliation {
    /// The status of each journal.
    pub journals: Vec<JournalReport>,
    /// Number of revocations that were applied because the backup lacked them.
    pub applied: u64,
    /// The reason why the namespaces are still quarantined, if they are.
    pub quarantine: Option<QuarantineReason>,
    /// Whether a node was compromised after the backup, so that the restore starts a compromise recovery.
    pub is_exposed: bool,
    /// Whether the cluster key was replaced after the backup, so that the journals cannot be continued.
    pub has_later_key: bool,
}

/// Replays the journals at `paths` onto a backup's state. They must end under the newest cluster key: the last of
/// `pinned` that the state does not know, or else the state's own. An unknown key is the result of a later compromise
/// recovery, so the state is then marked as exposed.
///
/// # Errors
/// Fails if a journal cannot be read, if it does not end under that key, or if the resulting state could not be
/// administered.
pub(crate) fn reconcile(
    state: &State,
    paths: &[PathBuf],
    pinned: &[SpkiHash],
) -> Result<(ReconciledBackup, Reconciliation), BackupError> {
    let cluster = state.cluster().ok_or_else(|| BackupError::Failed("the cluster is not initialized".to_owned()))?;
    let own_key = ca::spki_hash(&cluster.spki);
    let later_key = pinned.iter().copied().rfind(|key| *key != own_key && !state.is_previous_cluster_key(*key));
    let mut parsed = Vec::new();
    for path in paths {
        let bytes = super::read_journal(path).map_err(BackupError::io(path))?;
        let salvaged = salvage_journal(&bytes, Some(later_key.unwrap_or(own_key)));
        let (mut journal, damage) = salvaged.map_err(|source| journal_error(path, source))?;
        // Replaying only the lines before it would bring back exposed secrets without a recovery.
        if let Some(source @ JournalError::KeyReplaced(_)) = damage {
            return Err(journal_error(path, source));
        }
        journal.lines = lines_to_replay(&journal, state, later_key.is_some());
        parsed.push((journal, damage));
    }
    let mut reconciled = state.reconcile_with_journals(&parsed)?;
    if later_key.is_some() {
        reconciled.mark_exposed();
    }
    let to_report = |(path, (journal, damage)): (&PathBuf, _)| {
        let (journal, damage): (VerifiedJournal, Option<JournalError>) = (journal, damage);
        let (generation, index) = journal.end.last_mark;
        JournalReport {
            path: path.clone(),
            complete_through: (generation.get(), index),
            torn_bytes: journal.torn_bytes,
            damage,
        }
    };
    let journals = paths.iter().zip(parsed).map(to_report).collect();
    let reconciliation = Reconciliation {
        journals,
        applied: reconciled.replayed_count,
        quarantine: reconciled.quarantine,
        is_exposed: reconciled.is_exposed,
        has_later_key: later_key.is_some(),
    };
    Ok((reconciled, reconciliation))
}

/// Returns the lines of the journal's last key. An attacker may have forged those of replaced keys, for example to
/// destroy keys. They are included only if the backup predates the last key, and that key's lines do not cover it.
fn lines_to_replay(journal: &VerifiedJournal, backup: &State, has_later_key: bool) -> Vec<JournalLine> {
    let (earlier, current) = journal.split_at_last_key();
    let backup_end = (backup.generation(), backup.index());
    let is_gap = |line: &JournalLine| line.event == JournalEvent::Gap && (line.generation, line.index) > backup_end;
    let needs_earlier = has_later_key && (journal.end.last_mark < backup_end || current.iter().any(is_gap));
    // A forged generation number would use up all later ones.
    let generation_max = journal.end.last.0.max(backup_end.0);
    let earlier = earlier.iter().filter(|line| needs_earlier && line.generation <= generation_max);
    earlier.chain(current).cloned().collect()
}

fn journal_error(path: &Path, source: JournalError) -> BackupError {
    BackupError::Journal { path: path.to_owned(), source }
}

/// Rejects a machine clock that is too far from the cluster's last known time. After the restore, cluster time
/// continues from this clock, and anything that expires as a result stays expired.
///
/// # Errors
/// Returns [`BackupError::Clock`], stating whether the clock is ahead or behind.
pub(crate) fn check_clock(now: Time, created: Time, cluster_time: Time) -> Result<(), BackupError> {
    let last_known = created.max(cluster_time);
    let clock_error = |reason: String| Err(BackupError::Clock { now, reason });
    if now.after(CLOCK_BEHIND_MAX) < last_known {
        return clock_error(format!(
            "earlier than {}, the time of the backup or of the cluster's last known activity",
            last_known.to_rfc3339()
        ));
    }
    if now > last_known.after(CLOCK_AHEAD_MAX) {
        let days = now.since(last_known).0 / Millis::from_days(1).0;
        return clock_error(format!(
            "{days} days after {}, the cluster's last known activity",
            last_known.to_rfc3339()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(now: u64, created: u64, cluster_time: u64) -> bool {
        check_clock(Time(now), Time(created), Time(cluster_time)).is_ok()
    }

    #[test]
    fn rejects_implausible_clock() {
        let (day, at) = (Millis::from_days(1).0, 1_795_305_600_000);
        assert!(
            is_accepted(at, at, at)
                && is_accepted(at + 60 * day, at, at)
                && is_accepted(at - Millis::from_hours(1).0, at, at)
        );
        assert!(!is_accepted(at - Millis::from_hours(1).0 - 1, at, at), "behind the backup's creation time");
        assert!(!is_accepted(at, at - day, at + day), "behind cluster time");
        assert!(!is_accepted(at + 60 * day + 1, at, at) && !is_accepted(0, at, at), "too far ahead, or not set");
        assert!(is_accepted(at + 90 * day, at, at + 40 * day), "the journal's time counts");
    }
}
