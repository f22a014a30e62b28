//! Tests that a full idempotency table evicts from the principal with the most records, and that evicted requests are
//! never executed again.

use types::{AgentName, NodeId, Principal, Time};

use super::*;
use crate::model::{Command, OperatorCommand};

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

fn is_expired(state: &State, actor: &Principal, id: RequestId) -> bool {
    matches!(lookup(state, &proposal(actor, id)), Lookup::Refused(refusal) if refusal.reason == Reason::RequestIdExpired)
}

fn capacity() -> u32 {
    u32::try_from(REQUEST_IDS_MAX).expect("fits")
}

#[test]
fn evicted_request_is_refused_not_executed_again() {
    let (mut state, node) = (State::new(), Principal::Node(NodeId(1)));
    for number in 1..=capacity() {
        store_success(&mut state, &node, id(7, number), u64::from(number));
    }
    assert_eq!(state.request_horizon(&node), None);
    assert!(matches!(lookup(&state, &proposal(&node, id(7, 1))), Lookup::Duplicate { index: 1, .. }));
    store_success(&mut state, &node, id(7, capacity() + 1), 0);
    assert_eq!(state.idempotency_table().len(), REQUEST_IDS_MAX);
    for number in [0, 1] {
        assert!(is_expired(&state, &node, id(7, number)), "{number}");
    }
    assert!(matches!(lookup(&state, &proposal(&node, id(7, 2))), Lookup::Duplicate { index: 2, .. }));
    assert!(matches!(lookup(&state, &proposal(&node, id(7, capacity() + 2))), Lookup::New));
    state.check().expect("indexes match the idempotency table");
}

#[test]
fn busy_principal_evicts_only_its_own_records() {
    let mut state = State::new();
    let busy = Principal::Agent(AgentName::parse("hasty").expect("valid name"));
    let quiet = Principal::Node(NodeId(1));
    let kept = id(1_000, 1);
    store_success(&mut state, &quiet, kept, 9);
    // More requests than fit, all dated in the near future.
    for number in 0..=capacity() {
        store_success(&mut state, &busy, id(300_000, number), 10);
    }
    assert_eq!(state.idempotency_table().len(), REQUEST_IDS_MAX);
    assert!(matches!(lookup(&state, &proposal(&quiet, kept)), Lookup::Duplicate { index: 9, .. }));
    assert!(matches!(lookup(&state, &proposal(&quiet, id(1_000, 2))), Lookup::New));
    assert_eq!(state.request_horizon(&quiet), None);
    assert_eq!(state.request_horizon(&busy), Some(id(300_000, 1)));
    assert!(is_expired(&state, &busy, id(1_000, 3)));
    state.check().expect("indexes match the idempotency table");
}

#[test]
fn namespace_with_many_workloads_evicts_only_its_own_records() {
    let workload = |path: String| Principal::parse(&format!("spiffe://td/ns/{path}")).expect("valid principal");
    let (mut full, quiet) = (State::new(), workload("pay/api".to_owned()));
    (1..=2).for_each(|number| store_success(&mut full, &quiet, id(7, number), 1));
    for number in 2..capacity() {
        store_success(&mut full, &workload(format!("evil/{number}")), id(8, number), 2);
    }
    store_success(&mut full, &workload("evil/last".to_owned()), id(9, 0), 3);
    assert_eq!(full.idempotency_table().len(), REQUEST_IDS_MAX);
    assert!(!is_expired(&full, &quiet, id(7, 1)));
}

#[test]
fn failed_join_is_not_stored() {
    let (mut state, joiner) = (State::new(), Principal::JoinToken);
    let refused = Err(Refusal::new(Reason::PermissionDenied, "no such token"));
    store(&mut state, &proposal(&joiner, id(7, 1)), &refused, 1);
    assert_eq!(state.idempotency_table().len(), 0, "invalid tokens must not evict the records of valid ones");
    store_success(&mut state, &joiner, id(7, 2), 2);
    assert!(matches!(lookup(&state, &proposal(&joiner, id(7, 2))), Lookup::Duplicate { index: 2, .. }));
}
