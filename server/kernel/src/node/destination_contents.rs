//! Says whether the backup destination still holds destroyed key material (docs/spec/continuous-backup.md §7).
//!
//! The cluster feature reads the destination, and reports here what it found.

use std::ops::RangeInclusive;

use audit::receipt::DestinationCopies;
use parking_lot::Mutex;
use proto::kms::v1 as wire;
use state::State;
use types::{Revision, Time};

use crate::node::unsealed::UnsealedNode;
use crate::wire::time::timestamp;

/// A generation, and a log index in it.
pub type Position = (u64, u64);

/// The states of the cluster that the destination holds.
#[derive(Clone, Debug, Default)]
pub struct DestinationContents {
    /// The backups that retention deletes, earliest first, each with the wall time by which that is due.
    pub deadlines: Vec<(Position, Time)>,
    /// The segments that retention deletes have only entries after this position.
    pub log_start: Position,
    /// The states that may be in the objects that only an admin deletes.
    pub held: Vec<RangeInclusive<Position>>,
    /// Whether backups cannot be written, verified or deleted.
    pub is_failing: bool,
}

/// The result of this node's last reading of the destination.
#[derive(Default)]
struct LastContents(Mutex<Option<DestinationContents>>);

impl DestinationContents {
    fn copies(&self, created: Position, erased: Position, now: Time) -> DestinationCopies {
        if self.held.iter().any(|states| *states.start() < erased && created <= *states.end()) {
            return DestinationCopies::Held;
        }
        // An empty destination may be a share that is not mounted.
        let Some(oldest) = self.deadlines.first() else { return DestinationCopies::Unknown };
        if oldest.0 >= erased && self.log_start >= erased {
            return DestinationCopies::Deleted;
        }
        let (_, due) = *self.deadlines.iter().rfind(|(position, _)| *position < erased).unwrap_or(oldest);
        if self.is_failing || due < now { DestinationCopies::Held } else { DestinationCopies::Due(due) }
    }
}

impl UnsealedNode {
    /// Records what the destination holds, or `None` if it could not be read.
    pub fn set_destination_contents(&self, contents: Option<DestinationContents>) {
        *self.local::<LastContents>().0.lock() = contents;
    }

    /// Returns what is known about the destination's copies of key material that existed from `created` until the entry
    /// `erased`. Returns `None` if the cluster has no destination.
    #[must_use]
    pub fn destination_copies(&self, state: &State, created: Position, erased: Revision) -> Option<DestinationCopies> {
        if !state.has_destination() {
            return None;
        }
        let erased = (state.generation_of(erased).get(), erased.0);
        let contents = self.local::<LastContents>().0.lock();
        let copies = contents.as_ref().map(|contents| contents.copies(created, erased, state.time()));
        Some(copies.unwrap_or(DestinationCopies::Unknown))
    }

    /// Adds to a receipt whether the destination still holds the material, which is of unknown age.
    pub fn add_destination_copies(&self, state: &State, receipt: &mut wire::DestructionReceipt) {
        set_destination_copies(receipt, self.destination_copies(state, (0, 0), Revision(receipt.index)));
    }
}

/// Sets the fields of a receipt that describe the destination.
pub fn set_destination_copies(receipt: &mut wire::DestructionReceipt, copies: Option<DestinationCopies>) {
    let (state, due) = match copies {
        None => (wire::DestinationState::Unspecified, None),
        Some(DestinationCopies::Unknown) => (wire::DestinationState::Unknown, None),
        Some(DestinationCopies::Due(time)) => (wire::DestinationState::Due, timestamp(time)),
        Some(DestinationCopies::Held) => (wire::DestinationState::Held, None),
        Some(DestinationCopies::Deleted) => (wire::DestinationState::Deleted, None),
    };
    receipt.destination_state = state.into();
    receipt.destination_due_time = due;
}

#[cfg(test)]
mod tests {
    use DestinationCopies::{Deleted, Due, Held, Unknown};

    use super::*;

    #[test]
    fn receipt_claims_only_what_the_destination_shows() {
        let contents = DestinationContents {
            deadlines: vec![((1, 20), Time(200)), ((1, 30), Time(300))],
            log_start: (1, 18),
            ..DestinationContents::default()
        };
        let holding = |states: RangeInclusive<Position>| DestinationContents { held: vec![states], ..contents.clone() };
        let failing = DestinationContents { is_failing: true, ..contents.clone() };
        for (case, contents, erased, now, expected) in [
            ("before all objects", contents.clone(), 18, 100, Deleted),
            ("only in the log", contents.clone(), 19, 100, Due(Time(200))),
            ("in one backup", contents.clone(), 30, 100, Due(Time(200))),
            ("in all backups", contents.clone(), 31, 100, Due(Time(300))),
            ("overdue", contents.clone(), 30, 201, Held),
            ("retention fails", failing.clone(), 30, 100, Held),
            ("retention fails later", failing, 18, 100, Deleted),
            ("in an abandoned history", holding((0, 0)..=(2, 0)), 18, 100, Held),
            ("in a manual backup", holding((1, 10)..=(1, 10)), 18, 100, Held),
            ("created after a manual backup", holding((1, 9)..=(1, 9)), 18, 100, Deleted),
            ("an empty destination", DestinationContents::default(), 18, 100, Unknown),
        ] {
            assert_eq!(contents.copies((1, 10), (1, erased), Time(now)), expected, "{case}");
        }
    }
}
