//! Checks that the history of one key is linearizable: each call must appear to take effect at one instant between its
//! start and its end, on a single copy of the key.
//!
//! The search uses the Wing and Gong algorithm with Lowe's cache (`todc-utils`). A write with an unknown outcome stays
//! pending until the end of the history and is always a legal step. Ordering it last is equivalent to it never having
//! happened.

use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

use crate::history::{Call, Operation, Outcome};

/// Maximum number of calls in one history. The search can take time exponential in the length.
pub const OPERATIONS_MAX: usize = 1_000;

/// The reason that a history failed the check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CheckError {
    /// No ordering of the calls explains the responses.
    NotLinearizable,
    /// The history has this many calls, which is too many to check.
    TooLong(usize),
}

/// Checks the history of one key. Encryptions and decryptions are ignored, because nodes serve them under a lease and
/// they are not linearizable.
///
/// # Errors
/// Returns a [`CheckError`] if the history is not linearizable or is too long.
pub fn check(operations: &[Operation]) -> Result<(), CheckError> {
    let relevant: Vec<&Operation> = operations.iter().filter(|operation| operation.is_linearizable()).collect();
    if relevant.len() > OPERATIONS_MAX {
        return Err(CheckError::TooLong(relevant.len()));
    }
    if relevant.is_empty() || WGLChecker::<KeySpec>::is_linearizable(History::from_actions(actions(&relevant))) {
        return Ok(());
    }
    Err(CheckError::NotLinearizable)
}

/// Returns the call and response events in time order.
///
/// Each operation is its own process, so that a pending operation does not block its client's next one. At equal
/// timestamps calls sort first, so operations that touch count as concurrent.
fn actions(operations: &[&Operation]) -> Vec<(usize, Action<Step>)> {
    let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * operations.len());
    for (index, operation) in operations.iter().enumerate() {
        let is_pending = operation.is_write() && operation.outcome == Outcome::Unknown;
        events.push((operation.start, false, index));
        events.push((if is_pending { u64::MAX } else { operation.end }, true, index));
    }
    events.sort_unstable();
    let step = |index: usize| operations.get(index).map(|operation| Step(operation.call, operation.outcome));
    let events = events.into_iter().filter_map(|(_, response, index)| Some((response, index, step(index)?)));
    events
        .map(|(response, index, step)| (index, if response { Action::Response(step) } else { Action::Call(step) }))
        .collect()
}

/// Sequential specification of a key.
struct KeySpec;

/// A call and its outcome.
#[derive(Clone, Copy, Debug)]
struct Step(Call, Outcome);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct KeyState {
    /// Newest version, or zero if the key does not exist.
    version: u32,
    enabled: bool,
}

impl Specification for KeySpec {
    type State = KeyState;
    type Operation = Step;

    fn init() -> KeyState {
        KeyState { version: 0, enabled: true }
    }

    fn apply(Step(call, outcome): &Step, state: &KeyState) -> (bool, KeyState) {
        let exists = state.version > 0;
        let usable = state.version > 0 && state.enabled;
        let next = match call {
            Call::Create if !exists => KeyState { version: 1, enabled: true },
            Call::Rotate if usable => KeyState { version: state.version + 1, ..*state },
            Call::SetEnabled(enabled) if exists => KeyState { enabled: *enabled, ..*state },
            _ => *state,
        };
        match (call, outcome) {
            (Call::Create, Outcome::Done { .. }) => (!exists, next),
            (Call::Rotate, Outcome::Done { version, .. }) => (usable && next.version == *version, next),
            (Call::SetEnabled(_), Outcome::Done { .. }) => (exists, next),
            (Call::Get | Call::Use, Outcome::Done { version, enabled }) => {
                (exists && state.version == *version && state.enabled == *enabled, *state)
            }
            (_, Outcome::NotFound) => (!exists, *state),
            (_, Outcome::Disabled) => (exists && !state.enabled, *state),
            (_, Outcome::AlreadyExists) => (exists, *state),
            (_, Outcome::Unknown) => (true, next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(began: u64, ended: u64, call: Call, outcome: Outcome) -> Operation {
        Operation { process: 0, start: began, end: ended, call, outcome }
    }

    fn done(version: u32) -> Outcome {
        Outcome::Done { version, enabled: true }
    }

    /// Returns a history in which a key is created and then rotated by two concurrent clients.
    fn valid_history() -> Vec<Operation> {
        vec![
            op(0, 10, Call::Create, done(1)),
            op(20, 40, Call::Rotate, done(3)),
            op(25, 35, Call::Rotate, done(2)),
            op(30, 50, Call::Get, done(2)),
            op(60, 70, Call::Get, done(3)),
        ]
    }

    #[test]
    fn accepts_concurrent_rotations_in_either_order() {
        assert_eq!(check(&valid_history()), Ok(()));
        assert_eq!(check(&[]), Ok(()));
    }

    /// Each case is a response that a cluster with the named defect would return.
    #[test]
    fn rejects_non_linearizable_histories() {
        let broken: [(&str, Operation); 6] = [
            ("stale read", op(80, 90, Call::Get, done(2))),
            ("lost write", op(80, 90, Call::Rotate, done(3))),
            ("phantom version", op(80, 90, Call::Get, done(4))),
            ("missing key", op(80, 90, Call::Get, Outcome::NotFound)),
            ("spurious refusal", op(80, 90, Call::Rotate, Outcome::Disabled)),
            ("duplicate creation", op(80, 90, Call::Create, done(1))),
        ];
        for (description, operation) in broken {
            let mut history = valid_history();
            history.push(operation);
            assert_eq!(check(&history), Err(CheckError::NotLinearizable), "{description}");
        }
        let mut double = valid_history();
        double[1].outcome = done(2);
        assert_eq!(check(&double), Err(CheckError::NotLinearizable), "duplicate version");
    }

    #[test]
    fn unknown_write_may_or_may_not_apply() {
        for seen in [1, 2] {
            let history = [
                op(0, 10, Call::Create, done(1)),
                op(20, 30, Call::Rotate, Outcome::Unknown),
                op(40, 50, Call::Get, done(seen)),
            ];
            assert_eq!(check(&history), Ok(()), "{seen}");
        }
        // The write may take effect late, but only once, and not before it was sent.
        let late = [
            op(0, 10, Call::Create, done(1)),
            op(20, 30, Call::Rotate, Outcome::Unknown),
            op(40, 50, Call::Get, done(1)),
            op(60, 70, Call::Get, done(2)),
        ];
        assert_eq!(check(&late), Ok(()));
        let mut regressed = late.to_vec();
        regressed.push(op(80, 90, Call::Get, done(1)));
        assert_eq!(check(&regressed), Err(CheckError::NotLinearizable));
        let early = [late[0].clone(), op(12, 15, Call::Get, done(2)), late[1].clone()];
        assert_eq!(check(&early), Err(CheckError::NotLinearizable));
    }

    #[test]
    fn rejects_rotation_of_disabled_key() {
        let mut history = vec![
            op(0, 10, Call::Create, done(1)),
            op(20, 30, Call::SetEnabled(false), done(0)),
            op(40, 50, Call::Rotate, Outcome::Disabled),
            op(60, 70, Call::Get, Outcome::Done { version: 1, enabled: false }),
        ];
        assert_eq!(check(&history), Ok(()));
        history.push(op(80, 90, Call::Rotate, done(2)));
        assert_eq!(check(&history), Err(CheckError::NotLinearizable));
        history[4].start = 25;
        assert_eq!(check(&history), Err(CheckError::NotLinearizable), "the concurrent read saw version 1");
    }

    #[test]
    fn rejects_history_too_long_to_check() {
        let long: Vec<_> = (0..1_001).map(|n| op(2 * n, 2 * n + 1, Call::Get, Outcome::NotFound)).collect();
        assert_eq!(check(&long), Err(CheckError::TooLong(1_001)));
        assert_eq!(check(&long[..1_000]), Ok(()));
    }
}
