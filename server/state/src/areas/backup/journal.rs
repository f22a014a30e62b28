//! Produces the records of the revocation journal (docs/spec/revocation-journal.md §2). An entry that revokes something
//! also stores a journal row, so the records that a journal is missing can be derived from the state alone.
//! `reconcile.rs` replays a journal onto a backup.

use audit::JournalEvent;
use types::limits::REVOCATION_HISTORY_MAX;
use types::{Generation, Revision, Time};

use crate::model::{GenerationHistory, JournalRow, RevokedItem};
use crate::store::State;

/// A record that has not been written to a revocation journal yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingJournalRecord {
    /// Generation in which the change happened.
    pub generation: Generation,
    /// Log index of the entry that made the change.
    pub index: u64,
    /// Cluster time of the change.
    pub at: Time,
    /// The change.
    pub fact: JournalEvent,
}

impl State {
    /// Returns the records missing from a journal that is complete up to `end`, a generation and log index, in log
    /// order. The cost is proportional to the number of records returned.
    #[must_use]
    pub fn pending_journal_records(&self, end: (Generation, u64)) -> Vec<PendingJournalRecord> {
        let (current, history, covered) = (self.generation(), self.generation_history(), self.journaled_through(end));
        let from = (Revision(covered.0.saturating_add(1)), 0);
        // Within one entry, the order is: start of the generation, gap marker, then the entry's own changes.
        let mut facts: Vec<(Revision, Time, JournalEvent)> = Vec::new();
        if end.0 < current && current > Generation::FIRST {
            let first_index = history.previous.last().map_or(0, |(_, last)| last.0.saturating_add(1));
            facts.push((Revision(first_index), self.time(), JournalEvent::Generation(current)));
        }
        if history.incomplete_through > covered {
            facts.push((history.incomplete_through, self.time(), JournalEvent::Gap));
        }
        let rows = self.journal_table().range(from..);
        facts.extend(rows.filter_map(|((revision, _), row)| {
            Some((*revision, row.at, self.to_journal_fact(*revision, &row.event)?))
        }));
        facts.sort_by_key(|(revision, _, _)| *revision);
        let records = facts.into_iter().map(|(revision, at, fact)| {
            // Journal positions never decrease, even across generations.
            let (generation, index) = (history.generation_of(revision).unwrap_or(current), revision.0).max(end);
            PendingJournalRecord { generation, index, at, fact }
        });
        records.collect()
    }

    /// Whether the entry at `index` made a change that must be journaled.
    #[must_use]
    pub fn has_journal_rows(&self, index: u64) -> bool {
        let revision = Revision(index);
        self.journal_table().range((revision, 0)..=(revision, u32::MAX)).next().is_some()
    }

    /// Returns the earlier generations that this state descends from.
    #[must_use]
    pub fn generation_history(&self) -> GenerationHistory {
        self.generation_history_table().get(&()).cloned().unwrap_or_default()
    }

    /// Returns the generation that one of this state's log entries belongs to.
    #[must_use]
    pub fn generation_of(&self, revision: Revision) -> Generation {
        self.generation_history().generation_of(revision).unwrap_or(self.generation())
    }

    /// Returns the index of this state's last log entry that a journal covers, given the generation and log index at
    /// which the journal ends.
    fn journaled_through(&self, (generation, index): (Generation, u64)) -> Revision {
        if generation == self.generation() {
            return Revision(index);
        }
        // A journal of an earlier generation covers this state only up to the backup that was restored. A journal of an
        // unrelated generation is assumed to cover nothing.
        let ancestor = self
            .generation_history()
            .previous
            .into_iter()
            .find(|(ancestor_generation, _)| *ancestor_generation == generation);
        ancestor.map_or(Revision::NONE, |(_, last)| last.min(Revision(index)))
    }

    fn to_journal_fact(&self, revision: Revision, event: &RevokedItem) -> Option<JournalEvent> {
        let fact = match event.clone() {
            RevokedItem::KeyDestroyed { namespace, name: key, key: key_id, whole_key } => {
                let versions =
                    self.destruction_table().get(&revision).map(|row| row.versions.clone()).unwrap_or_default();
                // The key's tombstone is gone. The record for the whole key, or for its namespace, is enough to destroy
                // it again.
                if versions.is_empty() && !whole_key {
                    return None;
                }
                JournalEvent::Destroyed { namespace, key, key_id, versions, whole: whole_key }
            }
            RevokedItem::KeyDisabled { key: key_id, version } => {
                let (namespace, key, _) = self.key_by_id(&key_id)?;
                JournalEvent::Disabled { namespace: namespace.clone(), key: key.clone(), key_id, version }
            }
            RevokedItem::MinVersionRaised { key: key_id, version } => {
                let (namespace, key, _) = self.key_by_id(&key_id)?;
                JournalEvent::MinVersionRaised { namespace: namespace.clone(), key: key.clone(), key_id, version }
            }
            RevokedItem::NamespaceClosed { name, destroyed } => {
                let namespace_id = self.namespace(&name)?.id;
                JournalEvent::NamespaceClosed { namespace: name, namespace_id, destroyed }
            }
            RevokedItem::VersionReached { key: key_id, last } => JournalEvent::HighestVersion { key_id, last },
            RevokedItem::OperatorRevoked(name, spki) => JournalEvent::OperatorRevoked { name, spki },
            RevokedItem::OperatorExpiryShortened(name, spki, expires) => {
                JournalEvent::OperatorExpiryShortened { name, spki, expires }
            }
            RevokedItem::AgentBanned(name, spki) => JournalEvent::AgentRevoked { name, spki },
            RevokedItem::AgentKeyReplaced(name, spki) => JournalEvent::AgentReplaced { name, spki },
            RevokedItem::AgentEvicted(name, spki) => JournalEvent::AgentEvicted { name, spki },
            RevokedItem::AuthorityTainted(spki) => JournalEvent::AuthorityTainted { spki },
            RevokedItem::SvidsRevoked(namespace, target, max_sequence) => {
                JournalEvent::SvidsRevoked { namespace, svids: target.to_string(), upto: max_sequence }
            }
            RevokedItem::RoleRevoked(binding) => JournalEvent::RoleRevoked(binding),
            RevokedItem::EntryChanged(namespace, entry) => JournalEvent::EntryWithdrawn { namespace, entry },
            RevokedItem::PathPrefixChanged(namespace, prefix) => JournalEvent::PathPrefixChanged { namespace, prefix },
            RevokedItem::SuffixRemoved(namespace, suffix) => JournalEvent::SuffixWithdrawn { namespace, suffix },
            RevokedItem::SelectorRequired(namespace, selector) => {
                JournalEvent::SelectorRequired { namespace, selector }
            }
            RevokedItem::ProfileDenied(namespace, profile) => JournalEvent::ProfileDenied { namespace, profile },
            RevokedItem::Access(event) => JournalEvent::Access(event),
            RevokedItem::RecoveryStarted => JournalEvent::RecoveryStarted,
            RevokedItem::Pki(event) => JournalEvent::Pki(event),
            RevokedItem::SubjectErased(event) => JournalEvent::SubjectErased(event),
            RevokedItem::HoldPlaced { namespace, namespace_id, hold, subject } => {
                JournalEvent::HoldPlaced { namespace, namespace_id, hold, subject }
            }
        };
        Some(fact)
    }

    /// Stores a journal row for the entry at `revision`.
    pub(crate) fn add_journal_row(&mut self, revision: Revision, at: Time, event: RevokedItem) {
        self.add_journal_row_with_limit(REVOCATION_HISTORY_MAX, revision, JournalRow { at, event });
    }

    fn add_journal_row_with_limit(&mut self, max_rows: usize, revision: Revision, row: JournalRow) {
        let entry_rows = (revision, 0)..=(revision, u32::MAX);
        let last = self.journal_table().range(entry_rows).next_back().map(|((_, number), _)| *number);
        self.put_journal_row((revision, last.map_or(0, |last| last.saturating_add(1))), row);
        while self.journal_table().len() > max_rows {
            let Some(oldest) = self.journal_table().first().map(|(key, _)| *key) else { return };
            self.remove_journal_row(&oldest);
            let history = self.generation_history();
            self.put_generation_history(GenerationHistory {
                incomplete_through: history.incomplete_through.max(oldest.0),
                ..history
            });
        }
    }

    /// Records that this state contains `generation` only up to the entry `last`.
    pub(crate) fn record_generation_end(&mut self, generation: Generation, last: Revision) {
        let mut history = self.generation_history();
        if history.previous.last().is_none_or(|(previous, _)| *previous < generation) {
            history.previous.push((generation, last));
            self.put_generation_history(history);
        }
    }

    /// Records that the journal rows up to `revision` are incomplete.
    pub(crate) fn mark_journal_incomplete(&mut self, revision: Revision) {
        let history = self.generation_history();
        self.put_generation_history(GenerationHistory { incomplete_through: revision, ..history });
    }
}

impl GenerationHistory {
    /// Returns the earlier generation that an entry belongs to, or `None` for the current one.
    fn generation_of(&self, revision: Revision) -> Option<Generation> {
        self.previous.iter().find(|(_, last)| revision <= *last).map(|(ancestor_generation, _)| *ancestor_generation)
    }
}

#[cfg(test)]
mod tests {
    use types::SpkiHash;

    use super::*;

    fn add_revocation(state: &mut State, revision: u64) {
        let name = types::OperatorName::parse("bob").unwrap_or_else(|_| unreachable!("valid name"));
        let event = RevokedItem::OperatorRevoked(name, SpkiHash([revision.to_le_bytes()[0]; 32]));
        state.add_journal_row_with_limit(3, Revision(revision), JournalRow { at: Time(revision), event });
    }

    fn pending(state: &State, after: u64) -> Vec<(u64, bool)> {
        let facts = state.pending_journal_records((Generation::NONE, after));
        facts.into_iter().map(|record| (record.index, record.fact == JournalEvent::Gap)).collect()
    }

    #[test]
    fn pruned_rows_are_reported_as_gap() {
        let mut state = State::new();
        (1..=3).for_each(|revision| add_revocation(&mut state, revision));
        assert_eq!(pending(&state, 0), [(1, false), (2, false), (3, false)]);
        add_revocation(&mut state, 3);
        assert_eq!(pending(&state, 0), [(1, true), (2, false), (3, false), (3, false)]);
        assert_eq!(
            pending(&state, 1),
            [(2, false), (3, false), (3, false)],
            "a journal that has the pruned row has no gap"
        );
        add_revocation(&mut state, 9);
        assert_eq!(pending(&state, 1), [(2, true), (3, false), (3, false), (9, false)]);
        assert_eq!(pending(&state, 9), []);
        assert_eq!(state.check(), Ok(()));
    }
}
