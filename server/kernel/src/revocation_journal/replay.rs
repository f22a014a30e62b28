//! Replays the revocations of journals onto a restored state (docs/spec/revocation-journal.md §4).

use std::io;
use std::path::{Path, PathBuf};

use audit::{JournalError, JournalEvent, JournalLine, VerifiedJournal, salvage_journal};
use state::rows::QuarantineReason;
use state::{ReconciledBackup, State};
use types::{Refusal, SpkiHash};

/// The reason why [`reconcile`] failed.
#[derive(Debug)]
pub enum ReplayError {
    /// The state is empty.
    NotInitialized,
    /// The journal at this path cannot be read.
    Read(PathBuf, io::Error),
    /// The journal at this path cannot be trusted.
    Journal(PathBuf, JournalError),
    /// The state refused the journals.
    Refused(Refusal),
}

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
pub fn reconcile(
    state: &State,
    paths: &[PathBuf],
    pinned: &[SpkiHash],
) -> Result<(ReconciledBackup, Reconciliation), ReplayError> {
    let cluster = state.cluster().ok_or(ReplayError::NotInitialized)?;
    let own_key = ca::spki_hash(&cluster.spki);
    let later_key = pinned.iter().copied().rfind(|key| *key != own_key && !state.is_previous_cluster_key(*key));
    let mut parsed = Vec::new();
    for path in paths {
        let bytes = super::read_journal(path).map_err(|error| ReplayError::Read(path.clone(), error))?;
        let salvaged = salvage_journal(&bytes, Some(later_key.unwrap_or(own_key)));
        let (mut journal, damage) = salvaged.map_err(|source| journal_error(path, source))?;
        // Replaying only the lines before it would bring back exposed secrets without a recovery.
        if let Some(source @ JournalError::KeyReplaced(_)) = damage {
            return Err(journal_error(path, source));
        }
        journal.lines = lines_to_replay(&journal, state, later_key.is_some());
        parsed.push((journal, damage));
    }
    let mut reconciled = state.reconcile_with_journals(&parsed).map_err(ReplayError::Refused)?;
    if later_key.is_some() {
        reconciled.is_exposed = true;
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

fn journal_error(path: &Path, source: JournalError) -> ReplayError {
    ReplayError::Journal(path.to_owned(), source)
}
