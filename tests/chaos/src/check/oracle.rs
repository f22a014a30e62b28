//! Cheap per-response checks for phantom versions, stale reads, lost writes and use of a disabled key.
//!
//! Each violation identifies the offending response, which the search in [`super::register`] cannot do.

use std::collections::BTreeSet;
use std::fmt;

use crate::history::{Call, Nanos, Operation, Outcome};

/// A consistency violation and the response that shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The guarantee that was violated.
    pub kind: ViolationKind,
    /// Human-readable details.
    pub message: String,
}

/// The kinds of consistency violation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ViolationKind {
    /// A response contained a version that no request could have created yet.
    Phantom,
    /// The same version was acknowledged to two requests.
    DuplicateVersion,
    /// A response was older than an earlier read by the same client.
    MonotonicRead,
    /// A response was older than an earlier write by the same client.
    ReadYourWrite,
    /// A response was older than one that another client received before the call started.
    Stale,
    /// An acknowledged version is missing at the end of the run.
    Lost,
    /// A key was used after its disabling was acknowledged.
    UsedWhileDisabled,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.message)
    }
}

/// Checks every response in the history of one key.
#[must_use]
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let mut violations = find_phantom_versions(operations);
    violations.extend(find_duplicate_versions(operations));
    violations.extend(find_stale_responses(operations));
    violations.extend(find_uses_while_disabled(operations));
    violations
}

/// Checks the versions that one node lists at the end of the run against the acknowledged writes.
#[must_use]
pub fn check_versions(operations: &[Operation], node: usize, versions: &BTreeSet<u32>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let version_count = versions.len();
    let acknowledged = operations.iter().filter(|operation| operation.is_write()).filter_map(Operation::version);
    for version in acknowledged.filter(|version| !versions.contains(version)) {
        violations
            .push(violation(ViolationKind::Lost, format!("node {node} is missing acknowledged version {version}")));
    }
    let newest = versions.last().copied().unwrap_or(0);
    if usize::try_from(newest).is_ok_and(|newest| newest != version_count) {
        violations.push(violation(
            ViolationKind::Lost,
            format!("node {node} lists {version_count} versions, but the newest is {newest}"),
        ));
    }
    let max_versions = count_creates(operations, Nanos::MAX) + count_rotations(operations, Nanos::MAX);
    if version_count > max_versions {
        violations.push(violation(
            ViolationKind::Phantom,
            format!("node {node} lists {version_count} versions, but at most {max_versions} were requested"),
        ));
    }
    violations
}

fn violation(kind: ViolationKind, message: String) -> Violation {
    Violation { kind, message }
}

fn count_creates(operations: &[Operation], before: Nanos) -> usize {
    count_calls(operations, Call::Create, before).min(1)
}

fn count_rotations(operations: &[Operation], before: Nanos) -> usize {
    count_calls(operations, Call::Rotate, before)
}

fn count_calls(operations: &[Operation], call: Call, before: Nanos) -> usize {
    let is_counted =
        |operation: &&Operation| operation.call == call && operation.may_have_happened() && operation.start < before;
    operations.iter().filter(is_counted).count()
}

fn find_phantom_versions(operations: &[Operation]) -> Vec<Violation> {
    let phantom = |operation: &Operation| {
        let version = operation.version()?;
        let max_versions = count_creates(operations, operation.end) * (1 + count_rotations(operations, operation.end));
        let returned = usize::try_from(version).ok()?;
        let text =
            || format!("{operation:?} returned version {version}, but at most {max_versions} had been requested");
        (returned == 0 || returned > max_versions).then(|| violation(ViolationKind::Phantom, text()))
    };
    operations.iter().filter_map(phantom).collect()
}

fn find_duplicate_versions(operations: &[Operation]) -> Vec<Violation> {
    let mut seen = BTreeSet::new();
    // A creation adds version 1. Its response is the current key, which another client may already have rotated.
    let written = operations.iter().filter(|operation| operation.is_write()).filter_map(|operation| {
        operation.version().map(|version| if operation.call == Call::Create { 1 } else { version })
    });
    written
        .filter(|version| !seen.insert(*version))
        .map(|version| {
            violation(ViolationKind::DuplicateVersion, format!("version {version} was acknowledged to two requests"))
        })
        .collect()
}

/// Compares each linearizable response with the newest version returned before its call started.
fn find_stale_responses(operations: &[Operation]) -> Vec<Violation> {
    let mut by_start: Vec<&Operation> = operations.iter().filter(|o| o.is_linearizable()).collect();
    by_start.sort_by_key(|operation| operation.start);
    let mut earlier: Vec<&Operation> = by_start.iter().copied().filter(|o| o.version().is_some()).collect();
    earlier.sort_by_key(|operation| operation.end);
    let mut violations = Vec::new();
    let mut newest = None::<&Operation>;
    let mut next = 0;
    for operation in by_start {
        while let Some(completed) = earlier.get(next).filter(|earlier| earlier.end < operation.start) {
            if newest.is_none_or(|newest| newest.version() < completed.version()) {
                newest = Some(completed);
            }
            next += 1;
        }
        let Some(newest) = newest else { continue };
        let is_stale = match operation.outcome {
            Outcome::NotFound => true,
            Outcome::Done { .. } if operation.call == Call::Rotate => operation.version() <= newest.version(),
            Outcome::Done { .. } if operation.call == Call::Get => operation.version() < newest.version(),
            _ => false,
        };
        if is_stale {
            let own = earlier.iter().filter(|o| o.process == operation.process && o.end < operation.start);
            // Prefer a violation within one client's own history, because it does not depend on the timing of other
            // clients.
            let own_newer = own.filter(|own| own.version() > operation.version()).min_by_key(|own| !own.is_write());
            let kind = match own_newer.map(|own| own.is_write()) {
                Some(true) => ViolationKind::ReadYourWrite,
                Some(false) => ViolationKind::MonotonicRead,
                None => ViolationKind::Stale,
            };
            violations.push(violation(kind, format!("{operation:?} after {newest:?}")));
        }
    }
    violations
}

/// Finds key uses that started after the key's disabling was acknowledged, unless an enable call could have taken
/// effect in between.
fn find_uses_while_disabled(operations: &[Operation]) -> Vec<Violation> {
    let calls = |call: Call| operations.iter().filter(move |o| o.call == call && o.may_have_happened());
    let mut violations = Vec::new();
    for disabled in calls(Call::SetEnabled(false)).filter(|o| o.outcome != Outcome::Unknown) {
        for used in calls(Call::Use).filter(|used| used.start > disabled.end) {
            let enabled = calls(Call::SetEnabled(true)).any(|enabled| {
                let is_pending = enabled.outcome == Outcome::Unknown;
                enabled.start < used.end && (is_pending || enabled.end > disabled.start)
            });
            if !enabled {
                violations.push(violation(ViolationKind::UsedWhileDisabled, format!("{used:?} after {disabled:?}")));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done_op(process: u32, began: u64, ended: u64, call: Call, version: u32) -> Operation {
        let enabled = true;
        Operation { process, start: began, end: ended, call, outcome: Outcome::Done { version, enabled } }
    }

    fn valid_history() -> Vec<Operation> {
        vec![
            done_op(1, 0, 10, Call::Create, 1),
            done_op(1, 20, 40, Call::Rotate, 2),
            done_op(2, 30, 35, Call::Get, 1),
            done_op(2, 50, 60, Call::Get, 2),
            done_op(3, 55, 65, Call::Use, 1),
        ]
    }

    #[track_caller]
    fn assert_violations(kinds: &[ViolationKind], operations: &[Operation]) {
        let violations = check(operations);
        assert_eq!(violations.iter().map(|violation| violation.kind).collect::<Vec<_>>(), kinds, "{violations:?}");
    }

    #[test]
    fn valid_history_has_no_violations() {
        assert_violations(&[], &valid_history());
        assert_eq!(check_versions(&valid_history(), 1, &BTreeSet::from([1, 2])), []);
    }

    #[test]
    fn classifies_each_violation_kind() {
        let cases: [(&[ViolationKind], Operation); 7] = [
            (&[ViolationKind::Phantom], done_op(3, 70, 80, Call::Get, 3)),
            (&[ViolationKind::Phantom], done_op(3, 70, 80, Call::Use, 3)),
            (&[ViolationKind::MonotonicRead], done_op(2, 70, 80, Call::Get, 1)),
            (&[ViolationKind::ReadYourWrite], done_op(1, 45, 48, Call::Get, 1)),
            (&[ViolationKind::Stale], done_op(4, 70, 80, Call::Get, 1)),
            (&[ViolationKind::DuplicateVersion, ViolationKind::Stale], done_op(4, 70, 80, Call::Rotate, 2)),
            (&[ViolationKind::Stale], Operation { outcome: Outcome::NotFound, ..done_op(4, 70, 80, Call::Rotate, 0) }),
        ];
        for (kinds, operation) in cases {
            let mut history = valid_history();
            history.push(operation);
            assert_violations(kinds, &history);
        }
    }

    #[test]
    fn slow_creation_may_return_a_rotated_key() {
        let mut history = vec![done_op(1, 0, 50, Call::Create, 2), done_op(2, 20, 40, Call::Rotate, 2)];
        assert_violations(&[], &history);
        history.push(done_op(3, 0, 60, Call::Create, 1));
        assert_violations(&[ViolationKind::DuplicateVersion], &history);
    }

    #[test]
    fn unknown_rotation_explains_at_most_one_version() {
        let mut history = valid_history();
        history.push(Operation { outcome: Outcome::Unknown, ..done_op(5, 61, 62, Call::Rotate, 0) });
        history.push(done_op(4, 70, 80, Call::Get, 3));
        assert_violations(&[], &history);
        history.push(done_op(4, 90, 95, Call::Get, 4));
        assert_violations(&[ViolationKind::Phantom], &history);
    }

    #[test]
    fn nodes_must_list_all_acknowledged_versions() {
        let lost = check_versions(&valid_history(), 3, &BTreeSet::from([1]));
        assert_eq!(lost.iter().map(|f| f.kind).collect::<Vec<_>>(), [ViolationKind::Lost], "{lost:?}");
        let gap = check_versions(&valid_history(), 3, &BTreeSet::from([2]));
        assert_eq!(gap.len(), 2, "expected violations for version 1 and for the gap: {gap:?}");
        let extra = check_versions(&valid_history(), 3, &BTreeSet::from([1, 2, 3]));
        assert_eq!(extra.iter().map(|f| f.kind).collect::<Vec<_>>(), [ViolationKind::Phantom], "{extra:?}");
    }

    #[test]
    fn detects_use_after_disable_unless_reenabled() {
        let mut history = valid_history();
        history.push(done_op(1, 70, 80, Call::SetEnabled(false), 0));
        history.push(done_op(3, 75, 90, Call::Use, 2));
        assert_violations(&[], &history);
        history.push(done_op(3, 85, 95, Call::Use, 2));
        assert_violations(&[ViolationKind::UsedWhileDisabled], &history);
        let unknown = Operation { outcome: Outcome::Unknown, ..done_op(1, 71, 72, Call::SetEnabled(true), 0) };
        history.push(unknown);
        assert_violations(&[], &history);
    }
}
