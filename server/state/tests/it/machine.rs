//! Tests of individual state machine rules. `tests/sim` tests how they interact.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests should panic if setup fails")]

use crate::common::{
    Cluster, INIT_TIME, default_ns, init, join_token, key, node_info, node_report, proposal, refusal_reason,
    request_id, root,
};
use kms::{Algorithm, RotationCause};
use state::{
    Command, CredentialError, Entry, IdempotencyKey, JoinKind, KeyCommand, NodeCommand, NodeReport, OperatorCommand,
    Proposal, Reply, RoleCommand, State,
};
use types::{
    Binding, KeyId, Millis, NamespaceName, NodeId, OperatorName, Principal, Reason, Refusal, Role, Scope, SpkiHash,
    Time, TokenId,
};

fn create_key(name: &str, period: Option<Millis>) -> Command {
    Command::Key(KeyCommand::Create {
        namespace: default_ns(),
        name: key(name),
        id: KeyId([name.as_bytes()[0]; 16]),
        algorithm: Algorithm::Aes256Gcm,
        settings: kms::KeySettings::with_rotation_period(period),
        material: kms::WrappedMaterial::symmetric(vec![9; 81]),
    })
}

fn rotate(name: &str, expect_last: u32, cause: RotationCause) -> Command {
    Command::Key(KeyCommand::AddVersion {
        namespace: default_ns(),
        name: key(name),
        expected_last_version: expect_last,
        cause,
        material: kms::WrappedMaterial::symmetric(vec![8; 81]),
    })
}

fn report(cluster: &mut Cluster, node: u64, clock: Time, audit_size: u64) -> Result<Reply, Refusal> {
    let report = NodeReport {
        audit_size,
        audit_root: [u8::try_from(audit_size).expect("small"); 32],
        ..node_report(NodeId(node), clock)
    };
    cluster.send_report(report).reply
}

fn join(cluster: &mut Cluster, number: u8) -> Result<Reply, Refusal> {
    let expires = cluster.state.time().after(Millis::from_hours(1));
    cluster.execute(join_token(number, JoinKind::Node, expires)).expect("create join token");
    redeem(cluster, number, number)
}

fn redeem(cluster: &mut Cluster, number: u8, secret: u8) -> Result<Reply, Refusal> {
    redeem_as(cluster, number, number, secret)
}

/// Redeems join token `number` for a node whose key is derived from `key`.
fn redeem_as(cluster: &mut Cluster, key: u8, number: u8, secret: u8) -> Result<Reply, Refusal> {
    let info = node_info(SpkiHash([0xa0 | key; 32]));
    let command = Command::Node(NodeCommand::RedeemToken {
        token: TokenId([number; 16]),
        secret_hash: [secret; 32],
        info,
        learner: false,
    });
    cluster.propose(proposal(Principal::JoinToken, command)).reply
}

#[test]
fn cluster_is_initialized_first_and_once() {
    let mut state = State::new();
    let early = state.apply(&Entry { index: 1, proposal: proposal(root(), create_key("a", None)) });
    assert_eq!((refusal_reason(early.reply), early.record), (Some(Reason::NotInitialized), None));
    let mut cluster = Cluster::initialized();
    assert_eq!(
        refusal_reason(cluster.propose(proposal(Principal::LocalAdmin, init())).reply),
        Some(Reason::AlreadyInitialized)
    );
    assert_eq!(cluster.state.principal_by_spki(&SpkiHash([5; 32]), types::Moment::start(INIT_TIME)), Ok(root()));
}

#[test]
fn log_index_is_applied_once() {
    let mut cluster = Cluster::initialized();
    let before = cluster.state.hash();
    let repeated =
        cluster.state.apply(&Entry { index: cluster.index, proposal: proposal(root(), create_key("a", None)) });
    assert_eq!((refusal_reason(repeated.reply), cluster.state.hash()), (Some(Reason::Internal), before));
}

#[test]
fn retried_rotation_creates_one_version() {
    let mut cluster = Cluster::initialized();
    cluster.execute(create_key("a", None)).expect("create key");
    let id = request_id(INIT_TIME, 1);
    let first = cluster.execute_with_id(id, 1, rotate("a", 1, RotationCause::Operator));
    assert_eq!(first, Ok(Reply::Version(2)));
    assert_eq!(cluster.execute_with_id(id, 1, rotate("a", 2, RotationCause::Operator)), first);
    assert_eq!(
        refusal_reason(cluster.execute_with_id(id, 2, rotate("a", 2, RotationCause::Operator))),
        Some(Reason::RequestIdReused)
    );
    assert_eq!(cluster.state.key(&default_ns(), &key("a")).map(|key| key.last_version), Some(2));
    // The idempotency table stores refusals too, so the retry is refused even though it could now succeed.
    let early = request_id(INIT_TIME, 2);
    assert_eq!(
        refusal_reason(cluster.execute_with_id(early, 1, rotate("b", 1, RotationCause::Operator))),
        Some(Reason::NotFound)
    );
    cluster.execute(create_key("b", None)).expect("create key");
    assert_eq!(
        refusal_reason(cluster.execute_with_id(early, 1, rotate("b", 1, RotationCause::Operator))),
        Some(Reason::NotFound)
    );
}

#[test]
fn failed_preconditions_leave_no_idempotency_record() {
    let mut cluster = Cluster::initialized();
    let command = create_key("a", None);
    let request = Some(IdempotencyKey { id: request_id(INIT_TIME, 1), body_hash: [1; 32] });
    let mut preconditions = cluster.state.preconditions(&command, Time::NEVER);
    preconditions.global.0 += 1;
    let stale = Proposal { request, preconditions: Some(preconditions), ..proposal(root(), command.clone()) };
    let outcome = cluster.propose(stale);
    assert_eq!((refusal_reason(outcome.reply), outcome.record), (Some(Reason::Conflict), None));
    assert_eq!(cluster.execute_with_id(request_id(INIT_TIME, 1), 1, command), Ok(Reply::Version(1)));
}

#[test]
fn every_precondition_field_is_checked() {
    let mut cluster = Cluster::initialized();
    cluster.execute(create_key("a", None)).expect("create key");
    let command = rotate("a", 1, RotationCause::Operator);
    let current = cluster.state.preconditions(&command, Time::NEVER);
    let mut outdated = [current; 4];
    outdated[0].global.0 -= 1;
    outdated[1].namespace.0 -= 1;
    outdated[2].resource.0 -= 1;
    outdated[3].valid_until = cluster.state.time();
    for preconditions in outdated {
        let stale = Proposal { preconditions: Some(preconditions), ..proposal(root(), command.clone()) };
        assert_eq!(refusal_reason(cluster.propose(stale).reply), Some(Reason::Conflict), "{preconditions:?}");
    }
    assert_eq!(
        refusal_reason(cluster.propose(proposal(root(), command.clone())).reply),
        Some(Reason::PermissionDenied)
    );
    let fresh = Proposal { preconditions: Some(current), ..proposal(root(), command) };
    assert_eq!(cluster.propose(fresh).reply, Ok(Reply::Version(2)));
}

#[test]
fn request_id_with_any_time_is_executed_once() {
    let mut cluster = Cluster::initialized();
    for (name, at) in [("past", Time::EPOCH), ("future", INIT_TIME.after(Millis::from_days(4_000)))] {
        for _ in 0..2 {
            assert_eq!(cluster.execute_with_id(request_id(at, 1), 1, create_key(name, None)), Ok(Reply::Version(1)));
        }
    }
}

#[test]
fn truncated_or_forked_audit_log_is_refused() {
    let mut cluster = Cluster::initialized();
    report(&mut cluster, 1, INIT_TIME, 5).expect("report is accepted");
    let shorter = report(&mut cluster, 1, INIT_TIME.after(Millis(9)), 4);
    assert_eq!((refusal_reason(shorter), cluster.state.time()), (Some(Reason::PreconditionFailed), INIT_TIME));
    let forked = NodeReport { audit_size: 5, audit_root: [0xff; 32], ..node_report(NodeId(1), INIT_TIME) };
    let forked = cluster.send_report(forked);
    assert_eq!(refusal_reason(forked.reply), Some(Reason::PreconditionFailed));
    assert!(forked.record.is_some(), "the attempt should be audited");
    let other = NodeReport { audit_size: 6, api_address: "a:1".into(), ..node_report(NodeId(1), INIT_TIME) };
    let other = proposal(Principal::Node(NodeId(2)), Command::Node(NodeCommand::Report(other)));
    assert_eq!(refusal_reason(cluster.propose(other).reply), Some(Reason::PermissionDenied));
}

#[test]
fn node_join_is_retryable_until_first_report() {
    let mut cluster = Cluster::initialized();
    assert_eq!(join(&mut cluster, 2), Ok(Reply::Node(NodeId(2))));
    assert_eq!(redeem(&mut cluster, 2, 2), Ok(Reply::Node(NodeId(2))));
    assert_eq!(cluster.state.nodes().count(), 2);
    let now = cluster.state.time();
    report(&mut cluster, 2, now, 0).expect("report is accepted");
    assert_eq!(refusal_reason(redeem(&mut cluster, 2, 2)), Some(Reason::TokenRejected));
}

#[test]
fn join_tokens_are_single_use_and_fail_uniformly() {
    let mut cluster = Cluster::initialized();
    let unknown = redeem(&mut cluster, 2, 2).expect_err("token does not exist");
    assert_eq!(join(&mut cluster, 2), Ok(Reply::Node(NodeId(2))));
    assert_eq!(redeem_as(&mut cluster, 9, 2, 2), Err(unknown.clone()), "spent");
    let hour = Millis::from_hours(1);
    let expires = INIT_TIME.after(hour);
    cluster.execute(join_token(3, JoinKind::Node, expires)).expect("create join token");
    assert_eq!(redeem(&mut cluster, 3, 9), Err(unknown.clone()), "wrong secret");
    assert_eq!(redeem(&mut cluster, 3, 3), Ok(Reply::Node(NodeId(3))), "a failed attempt should not consume the token");
    cluster.execute(join_token(4, JoinKind::Node, expires)).expect("create join token");
    report(&mut cluster, 1, INIT_TIME.after(hour), 0).expect("report is accepted");
    assert_eq!(redeem(&mut cluster, 4, 4), Err(unknown), "expired");
}

#[test]
fn last_admin_cannot_be_removed() {
    let mut cluster = Cluster::initialized();
    let name = OperatorName::parse("root").expect("valid name");
    let binding = |principal| Binding { principal, role: Role::Admin, scope: Scope::Cluster };
    assert_eq!(
        refusal_reason(cluster.execute(OperatorCommand::Revoke { name: name.clone() })),
        Some(Reason::PreconditionFailed)
    );
    assert_eq!(refusal_reason(cluster.execute(RoleCommand::Revoke(binding(root())))), Some(Reason::PreconditionFailed));
    let second = OperatorName::parse("second").expect("valid name");
    let expires = INIT_TIME.after(Millis::from_days(1));
    cluster
        .execute(OperatorCommand::Enroll { name: second.clone(), spki: SpkiHash([9; 32]), expires })
        .expect("enrolled");
    cluster.execute(RoleCommand::Grant(binding(Principal::Operator(second)))).expect("granted");
    cluster.execute(OperatorCommand::Revoke { name: name.clone() }).expect("another admin exists");
    assert_eq!(
        cluster.state.principal_by_spki(&SpkiHash([5; 32]), types::Moment::start(INIT_TIME)),
        Err(CredentialError::Revoked)
    );
    // The old key stays revoked when the name is enrolled with a new key, and the roles are not restored.
    let command = Command::Operator(OperatorCommand::Enroll { name: name.clone(), spki: SpkiHash([5; 32]), expires });
    assert_eq!(refusal_reason(cluster.execute(command)), Some(Reason::PreconditionFailed));
    cluster
        .execute(OperatorCommand::Enroll { name, spki: SpkiHash([10; 32]), expires })
        .expect("enroll with a new key");
    assert_eq!(
        cluster.state.principal_by_spki(&SpkiHash([5; 32]), types::Moment::start(INIT_TIME)),
        Err(CredentialError::Revoked)
    );
    assert_eq!(cluster.state.bindings_of(&root()).count(), 0);
    let at_expiry = cluster.state.principal_by_spki(&SpkiHash([10; 32]), types::Moment::start(expires));
    assert_eq!(at_expiry, Err(CredentialError::Expired));
}

#[test]
fn scheduled_rotation_runs_once_when_due() {
    let mut cluster = Cluster::initialized();
    let hour = Millis::from_hours(1);
    assert_eq!(
        refusal_reason(cluster.execute(create_key("a", Some(Millis(hour.0 - 1))))),
        Some(Reason::InvalidArgument)
    );
    cluster.execute(create_key("a", Some(hour))).expect("create key");
    let tick = |cluster: &mut Cluster, expect| {
        let command = rotate("a", expect, RotationCause::Schedule);
        cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply
    };
    assert_eq!(refusal_reason(tick(&mut cluster, 1)), Some(Reason::NotDue));
    report(&mut cluster, 1, INIT_TIME.after(Millis::from_hours(5)), 0).expect("report is accepted");
    assert_eq!(cluster.state.rotations_due(cluster.state.now()).count(), 1);
    assert_eq!(tick(&mut cluster, 1), Ok(Reply::Version(2)));
    assert_eq!(refusal_reason(tick(&mut cluster, 1)), Some(Reason::NotDue), "repeated tick");
    assert_eq!(
        refusal_reason(tick(&mut cluster, 2)),
        Some(Reason::NotDue),
        "missed ticks should cause only one rotation"
    );
    assert_eq!(cluster.state.rotations_due(cluster.state.now()).count(), 0);
}

#[test]
fn lists_are_paginated_and_scoped_to_namespace() {
    let mut cluster = Cluster::initialized();
    for name in ["c", "a", "b"] {
        cluster.execute(create_key(name, None)).expect("create key");
    }
    let names = |after: Option<&str>, size| {
        let page = cluster.state.keys(&default_ns(), after.map(key).as_ref(), size);
        (
            page.items.iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>(),
            page.next.map(|name| name.to_string()),
        )
    };
    assert_eq!(names(None, 2), (vec!["a".to_owned(), "b".to_owned()], Some("b".to_owned())));
    assert_eq!(names(Some("b"), 2), (vec!["c".to_owned()], None));
    let other = NamespaceName::parse("a").expect("valid name");
    assert!(cluster.state.keys(&other, None, 9).items.is_empty());
    let (_, name, row) = cluster.state.key_by_id(&KeyId([b'b'; 16])).expect("key exists");
    assert_eq!((name.as_str(), row.last_version), ("b", 1));
}

#[test]
fn audit_record_has_the_request_origin() {
    let origin = state::RequestOrigin {
        source: "[2001:db8::1]:50412".parse().ok(),
        front_end: Some(types::FrontEnd::Http),
        credential: Some(audit::Text::sanitize("key:00ff")),
        ..state::RequestOrigin::default()
    };
    let sent = Proposal { origin: origin.clone(), ..proposal(Principal::LocalAdmin, crate::common::init()) };
    let proposal = state::codec::decode(&state::codec::encode(&sent)).expect("decodes");
    let leaf = state::State::new().apply(&state::Entry { index: 1, proposal }).record.expect("audit record");
    let event = audit::Record::from_leaf(&leaf.bytes).expect("valid leaf").event;
    assert_eq!((event.source, event.front_end, event.credential), (origin.source, origin.front_end, origin.credential));
}

#[test]
fn audit_record_has_only_the_settings_that_changed() {
    let mut cluster = Cluster::initialized();
    let mut update = |keys_max, suffix: &str| {
        let settings =
            state::NamespaceSettings { keys_max, dns_suffixes: vec![suffix.to_owned()], ..Default::default() };
        let command: Command = state::NamespaceCommand::Update { name: default_ns(), settings }.into();
        let outcome = cluster.execute_as(root(), command);
        audit::Record::from_leaf(&outcome.record.expect("audit record").bytes).expect("valid leaf").event.detail
    };
    update(Some(5), "a.example");
    let expected = audit::Detail::new().count("old_keys_max", 5);
    assert_eq!(
        update(None, "b.example"),
        expected.text("old_dns_suffixes", "a.example").text("new_dns_suffixes", "b.example")
    );
    assert_eq!(update(None, "b.example"), audit::Detail::new());
}
