//! Lists what a surviving node and the backup destination each lack, by comparing their cluster audit logs. Every
//! change has a record there, and two histories have the same records until they part. Everything here blocks.

use std::collections::BTreeSet;

use audit::{Outcome, Record};
use state::State;
use types::{Action, Principal};

use super::{BackupError, MissingChange, REPORT_ITEMS_MAX};

/// Passes each record of a cluster audit log to a function, in order and with its index.
pub(crate) type RecordReader<'a> = &'a dyn Fn(&mut dyn FnMut(u64, &[u8])) -> Result<(), BackupError>;

/// The changes in a series of audit records. A repeated change to one resource counts once.
#[derive(Default)]
pub(crate) struct Changes {
    /// As many of them as a report lists.
    pub(super) first: Vec<MissingChange>,
    seen: BTreeSet<(&'static str, String)>,
}

/// Returns the changes that only `one` has, and those that only `other` has. Both logs must have every record from index
/// `start` on.
pub(crate) fn differences(
    start: u64,
    one: RecordReader<'_>,
    other: RecordReader<'_>,
) -> Result<(Changes, Changes), BackupError> {
    let mut fingerprints = Vec::new();
    one(&mut |index, leaf| fingerprints.extend((index >= start).then(|| fingerprint(leaf))))?;
    let mut fingerprints = fingerprints.into_iter();
    let mut shared_end = start;
    let mut only_other = Changes::default();
    other(&mut |index, leaf| {
        if index == shared_end && fingerprints.next() == Some(fingerprint(leaf)) {
            shared_end += 1;
        } else if index >= shared_end {
            only_other.add(leaf);
        }
    })?;
    let mut only_one = Changes::default();
    one(&mut |index, leaf| {
        if index >= shared_end {
            only_one.add(leaf);
        }
    })?;
    Ok((only_one, only_other))
}

/// Whether `other` has all that `own` has acknowledged. `has_own_changes` says whether only `own` has some changes.
pub(crate) fn may_replace(own: &State, other: &State, has_own_changes: bool) -> bool {
    // After the head, an ancestry shows only how many entries a history has. Those of a clone are different ones.
    let may_be_acknowledged = has_own_changes && own.protection().acknowledged_after_head().is_some();
    own.is_contained_in(&other.log_history().ancestry) && !may_be_acknowledged
}

/// Returns a short hash of a record, so that a long log needs little memory.
fn fingerprint(leaf: &[u8]) -> [u8; 8] {
    crypto::hash::sha256(leaf).first_chunk().copied().unwrap_or_default()
}

impl Changes {
    /// Returns the number of changes.
    pub(super) fn count(&self) -> u64 {
        self.seen.len() as u64
    }

    /// Adds a record, unless its call failed or is a node's own housekeeping.
    fn add(&mut self, leaf: &[u8]) {
        let Ok(Record { event, .. }) = Record::from_leaf(leaf) else { return };
        let adds_key_material = matches!(event.action, Action::CreateKey | Action::RotateKey);
        let is_from_node = matches!(event.principal, Principal::Node(_));
        let is_housekeeping = is_from_node && !adds_key_material && event.action != Action::StartResponse;
        if event.outcome != Outcome::Allow || is_housekeeping {
            return;
        }
        let resource = event.resource.as_str().to_owned();
        if self.seen.insert((event.action.as_str(), resource.clone())) && self.first.len() < REPORT_ITEMS_MAX {
            self.first.push(MissingChange { time: event.at, adds_key_material, action: event.action, resource });
        }
    }
}

#[cfg(test)]
mod tests {
    use audit::{Event, LogName, Text};
    use types::{NodeId, Time};

    use super::*;

    /// Returns the resources that only each log has. An uppercase letter is a record of a node's housekeeping.
    fn only_in_each(start: u64, one: &str, other: &str) -> [String; 2] {
        let read = |log: &str, on_record: &mut dyn FnMut(u64, &[u8])| {
            for (index, letter) in (0..).zip(log.chars()) {
                let principal = if letter.is_uppercase() { Principal::Node(NodeId(1)) } else { Principal::LocalAdmin };
                let mut event = Event::allowed(Time(1), principal, Action::DisableKey);
                event.resource = Text::sanitize(&letter.to_string());
                on_record(index, &event.into_record(LogName::Cluster, index).to_leaf());
            }
            Ok(())
        };
        let changes = differences(start, &|on_record| read(one, on_record), &|on_record| read(other, on_record));
        let changes: [Changes; 2] = changes.expect("compares").into();
        changes.map(|changes| changes.first.into_iter().map(|change| change.resource).collect())
    }

    #[test]
    fn logs_differ_from_their_first_different_record() {
        for (start, one, other, expected) in [
            (0, "ab", "ab", ["", ""]),
            (0, "a", "abc", ["", "bc"]),
            (0, "abc", "a", ["bc", ""]),
            (0, "abd", "acd", ["bd", "cd"]),
            (0, "aN", "abb", ["", "b"]),
            (1, "xbc", "ybd", ["c", "d"]),
        ] {
            assert_eq!(only_in_each(start, one, other), expected, "{one} and {other}");
        }
    }
}
