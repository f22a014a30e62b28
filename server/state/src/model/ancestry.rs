//! Which segments of the backup log a history descends from (`docs/spec/continuous-backup.md` §5).
//!
//! Copies of a cluster share its ID, its keys and its sequence numbers, so none of these identifies a history. A writer
//! does: each process generates a random ID, and the cuts of one process all lie on one history.

use serde::{Deserialize, Serialize};

/// Maximum number of writers in an [`Ancestry`]. Every segment's header lists them.
const WRITERS_MAX: usize = 32;

/// The random ID of an unsealed node that cuts segments, or of a restore that creates a generation marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriterId(pub u64);

/// A segment or a generation marker, on one particular history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPosition {
    /// The process that cut it.
    pub writer: WriterId,
    /// Its sequence number.
    pub sequence: u64,
    /// Log index of the last entry that the history has from that point.
    pub index: u64,
}

/// The last position of each recent writer of a history, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ancestry(Vec<LogPosition>);

/// What the state knows about the objects in its backup destination.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogHistory {
    /// The cuts and markers that the state has.
    pub ancestry: Ancestry,
    /// The objects before this sequence number hold changes that a restore left out, so retention must keep them.
    pub first_own_sequence: u64,
    /// See [`State::generation_id`](crate::State::generation_id).
    pub generation_id: Option<u64>,
}

/// The object with which a restore or a recovery took over the backup log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GenerationMarker {
    /// The random ID of the new generation.
    pub writer: WriterId,
    /// The marker's sequence number.
    pub sequence: u64,
    /// SHA-256 of the object.
    pub sha256: [u8; 32],
    /// Whether the log before it may have changes that the new generation lacks.
    pub abandons_changes: bool,
}

impl WriterId {
    /// Returns the writer of a cut, which is the first half of its ID.
    #[must_use]
    pub const fn of_cut(cut_id: [u8; 16]) -> Self {
        Self((u128::from_be_bytes(cut_id) >> 64) as u64)
    }

    /// Returns the ID for a cut by this writer. `nonce` must be random.
    #[must_use]
    pub fn cut_id(self, nonce: u64) -> [u8; 16] {
        ((u128::from(self.0) << 64) | u128::from(nonce)).to_be_bytes()
    }
}

impl Ancestry {
    /// Returns the newest position, if there is any.
    #[must_use]
    pub fn last(&self) -> Option<LogPosition> {
        self.0.last().copied()
    }

    /// Whether the history has the object at `position`. False if its writer is too old to be listed.
    #[must_use]
    pub fn contains(&self, position: LogPosition) -> bool {
        self.last_of(position.writer).is_some_and(|last| last.sequence >= position.sequence)
    }

    /// Whether the writer of the entry at `index` would still be listed, so that [`Self::contains`] is conclusive.
    #[must_use]
    pub fn reaches_back_to(&self, index: u64) -> bool {
        self.0.first().is_some_and(|oldest| self.0.len() < WRITERS_MAX || oldest.index <= index)
    }

    /// Whether a writer of `earlier` has cut more segments in this history.
    #[must_use]
    pub fn has_later_cuts_than(&self, earlier: &Self) -> bool {
        self.0.iter().any(|own| earlier.last_of(own.writer).is_some_and(|other| other.sequence < own.sequence))
    }

    /// Whether this history has the entries of `other` up to `index`.
    #[must_use]
    pub fn shares_entries(&self, other: &Self, index: u64) -> bool {
        self.0.iter().any(|own| own.index >= index && other.last_of(own.writer).is_some())
    }

    /// Whether this history has all the entries from which the generation with `marker` started in `other`.
    #[must_use]
    pub fn has_origin_of(&self, other: &Self, marker: WriterId) -> bool {
        let origin = other.0.iter().copied().take_while(|position| position.writer != marker).last();
        origin.is_some_and(|origin| {
            self.contains(origin) && self.last_of(origin.writer).is_some_and(|last| last.index >= origin.index)
        })
    }

    /// Returns this history, continued to `position`.
    #[must_use]
    pub fn followed_by(mut self, position: LogPosition) -> Self {
        self.0.retain(|earlier| earlier.writer != position.writer);
        if self.0.len() >= WRITERS_MAX {
            self.0.remove(0);
        }
        self.0.push(position);
        self
    }

    /// Returns the history of a generation that starts at `marker`. The recovered state can have entries after its last
    /// cut, so that position is extended to the marker's index.
    #[must_use]
    pub fn branched_at(mut self, marker: LogPosition) -> Self {
        if let Some(last) = self.0.last_mut() {
            last.index = marker.index;
        }
        self.followed_by(marker)
    }

    fn last_of(&self, writer: WriterId) -> Option<LogPosition> {
        self.0.iter().copied().find(|position| position.writer == writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(writer: u64, sequence: u64) -> LogPosition {
        LogPosition { writer: WriterId(writer), sequence, index: sequence * 10 }
    }

    fn history(cuts: &[(u64, u64)]) -> Ancestry {
        let positions = cuts.iter().map(|&(writer, sequence)| position(writer, sequence));
        positions.fold(Ancestry::default(), Ancestry::followed_by)
    }

    #[test]
    fn cut_id_names_its_writer() {
        let writer = WriterId(u64::MAX - 1);
        assert_eq!(WriterId::of_cut(writer.cut_id(7)), writer);
        assert_ne!(writer.cut_id(7), writer.cut_id(8));
    }

    #[test]
    fn copies_share_only_the_cuts_before_they_parted() {
        let original = history(&[(1, 1), (1, 2), (1, 3)]);
        let copy = history(&[(1, 1), (1, 2), (2, 3), (2, 4)]);
        assert!(original.contains(position(1, 2)) && copy.contains(position(1, 2)));
        assert!(!copy.contains(position(1, 3)) && !original.contains(position(2, 3)));
        assert!(original.has_later_cuts_than(&copy) && !copy.has_later_cuts_than(&original));
        assert!(copy.shares_entries(&original, 20) && !copy.shares_entries(&original, 21));
    }

    #[test]
    fn promotion_has_the_entries_after_its_last_cut() {
        let original = history(&[(1, 2)]);
        let promoted = original.clone().branched_at(LogPosition { writer: WriterId(2), sequence: 3, index: 25 });
        assert!(promoted.shares_entries(&original, 25) && !promoted.shares_entries(&original, 26));
        assert!(!promoted.contains(position(1, 3)));
        assert!(!original.has_origin_of(&promoted, WriterId(2)));
        assert!(history(&[(1, 3)]).has_origin_of(&promoted, WriterId(2)));
    }

    #[test]
    fn oldest_writers_are_forgotten() {
        let cuts: Vec<(u64, u64)> = (1..=40).map(|number| (number, number)).collect();
        let long = history(&cuts);
        assert!(long.contains(position(9, 9)) && long.reaches_back_to(90));
        assert!(!long.contains(position(8, 8)) && !long.reaches_back_to(80));
        assert!(history(&[(1, 5)]).reaches_back_to(0) && !Ancestry::default().reaches_back_to(0));
    }
}
