//! Tests that a full idempotency table evicts from the principal with the most records, and that evicted requests are
//! never executed again.

use types::{AgentName, NodeId, Principal};

use super::*;
use crate::model::{Command, OperatorCommand};
use types::{Moment, Time};

/// The capacity in tests of which record is evicted. Filling the real table takes seconds.
const SMALL_CAPACITY: u32 = 200;

/// Builds a request ID with timestamp `at`. IDs with the same timestamp are ordered by `number`.
fn id(at: u64, number: u32) -> RequestId {
    let [_, _, time @ ..] = at.to_be_bytes();
    let [a, b, c, d] = number.to_be_bytes();
    let [t0, t1, t2, t3, t4, t5] = time;
    RequestId([t0, t1, t2, t3, t4, t5, 0x70, a, 0x80, b, c, d, 0, 0, 0, 0])
}

fn proposal(actor: &Principal, id: RequestId) -> Proposal {
    Proposal {
        actor: actor.clone(),
        at: Time(0),
        uptime: None,
        request: Some(IdempotencyKey { id, body_hash: [1; 32] }),
        preconditions: None,
        command: Command::Operator(OperatorCommand::Revoke {
            name: types::OperatorName::parse("bob").expect("valid name"),
        }),
        origin: crate::model::RequestOrigin::default(),
    }
}

fn store_success(state: &mut State, actor: &Principal, id: RequestId, index: u64) {
    store(state, &proposal(actor, id), &Ok(Reply::Done), index);
}

fn store_in_small_table(state: &mut State, actor: &Principal, id: RequestId, index: u64) {
    store_success(state, actor, id, index);
    evict_down_to(state, SMALL_CAPACITY as usize);
}

fn is_expired(state: &State, actor: &Principal, id: RequestId) -> bool {
    matches!(lookup(state, &proposal(actor, id)), Lookup::Refused(refusal) if refusal.reason == Reason::RequestIdExpired)
}

fn capacity() -> u32 {
    u32::try_from(REQUEST_IDS_MAX).expect("fits")
}

/// Returns the size of a test that is slow at full size: `long` if `LONG_TESTS` is set, as in `make nightly`.
fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}

#[test]
fn evicted_request_is_refused_not_executed_again() {
    let mut state = State::new();
    let node = Principal::Node(NodeId(1));
    for number in 1..=capacity() {
        store_success(&mut state, &node, id(7, number), u64::from(number));
    }
    assert!(matches!(lookup(&state, &proposal(&node, id(7, 1))), Lookup::Duplicate { index: 1, .. }));
    store_success(&mut state, &node, id(7, capacity() + 1), u64::from(capacity()) + 1);
    assert_eq!(state.idempotency_table().len(), REQUEST_IDS_MAX);
    for number in [0, 1] {
        assert!(is_expired(&state, &node, id(7, number)), "{number}");
    }
    assert!(matches!(lookup(&state, &proposal(&node, id(7, 2))), Lookup::Duplicate { index: 2, .. }));
    assert!(matches!(lookup(&state, &proposal(&node, id(7, capacity() + 2))), Lookup::New));
    // The check is slow on a full table.
    if short_or_long(false, true) {
        state.check().expect("indexes match the idempotency table");
    }
}

#[test]
fn busy_principal_evicts_only_its_own_records() {
    let mut state = State::new();
    let busy = Principal::Agent(AgentName::parse("hasty").expect("valid name"));
    let quiet = Principal::Node(NodeId(1));
    let kept = id(1_000, 1);
    store_in_small_table(&mut state, &quiet, kept, 9);
    // More requests than fit, from a clock that is ahead, and is then corrected.
    for number in 0..=SMALL_CAPACITY {
        let at = if number < 2 { 300_000 } else { 500 };
        store_in_small_table(&mut state, &busy, id(at, number), 10 + u64::from(number));
    }
    assert_eq!(state.idempotency_table().len(), SMALL_CAPACITY as usize);
    assert!(matches!(lookup(&state, &proposal(&quiet, kept)), Lookup::Duplicate { index: 9, .. }));
    assert!(matches!(lookup(&state, &proposal(&quiet, id(1_000, 2))), Lookup::New));
    assert!(is_expired(&state, &busy, id(300_000, 1)), "the first in the log is evicted");
    assert!(!is_expired(&state, &busy, id(1_000, 3)), "a corrected clock is not refused");
    state.check().expect("indexes match the idempotency table");
}

#[test]
fn namespace_with_many_workloads_evicts_only_its_own_records() {
    let workload = |path: String| Principal::parse(&format!("spiffe://td/ns/{path}")).expect("valid principal");
    let mut full = State::new();
    let quiet = workload("pay/api".to_owned());
    (1..=2).for_each(|number| store_in_small_table(&mut full, &quiet, id(7, number), 1));
    for number in 2..SMALL_CAPACITY {
        store_in_small_table(&mut full, &workload(format!("evil/{number}")), id(8, number), 2);
    }
    store_in_small_table(&mut full, &workload("evil/last".to_owned()), id(9, 0), 3);
    assert_eq!(full.idempotency_table().len(), SMALL_CAPACITY as usize);
    assert!(!is_expired(&full, &quiet, id(7, 1)));
}

#[test]
fn records_and_horizons_last_a_day_whatever_time_the_id_has() {
    let mut state = State::new();
    let node = Principal::Node(NodeId(1));
    let start = Time::EPOCH.after(Millis::from_days(1_000));
    let old = id(7, 0);
    let ahead = id(2 * start.0, 0);
    state.progress_mut().time = Moment::start(start);
    store_success(&mut state, &node, ahead, 1);
    store_success(&mut state, &node, old, 2);
    raise_horizon(&mut state, node.clone(), id(8, 0));
    for (index, age, rows) in [(3, IDEMPOTENCY_RETENTION.0 - 1, (3, 1)), (4, IDEMPOTENCY_RETENTION.0, (2, 0))] {
        state.progress_mut().time = Moment::start(start).after(Millis(age));
        assert_eq!(is_expired(&state, &node, id(8, 0)), index == 3);
        store_success(&mut state, &node, id(9, index), index.into());
        assert_eq!((state.idempotency_table().len(), state.horizon_table().len()), rows);
    }
    state.check().expect("indexes match the idempotency table");
}

#[test]
fn horizon_from_wrong_clocks_does_not_outlast_them() {
    let mut state = State::new();
    let node = Principal::Node(NodeId(1));
    let right = Time(1_000);
    let wrong = Time::EPOCH.after(Millis::from_days(366));
    state.progress_mut().time.wall = wrong;
    raise_horizon(&mut state, node.clone(), id(wrong.0, 0));
    assert!(is_expired(&state, &node, id(wrong.0, 0)));
    state.progress_mut().time.wall = right;
    assert!(!is_expired(&state, &node, id(right.0, 0)));
    raise_horizon(&mut state, node.clone(), id(right.0, 0));
    assert!(is_expired(&state, &node, id(right.0, 0)) && !is_expired(&state, &node, id(right.0, 1)));
}

#[test]
fn failed_join_is_not_stored() {
    let mut state = State::new();
    let joiner = Principal::JoinToken;
    let refused = Err(Refusal::new(Reason::PermissionDenied, "no such token"));
    store(&mut state, &proposal(&joiner, id(7, 1)), &refused, 1);
    assert_eq!(state.idempotency_table().len(), 0, "invalid tokens must not evict the records of valid ones");
    store_success(&mut state, &joiner, id(7, 2), 2);
    assert!(matches!(lookup(&state, &proposal(&joiner, id(7, 2))), Lookup::Duplicate { index: 2, .. }));
}
