//! Tests of clock jumps, which stay pending until the clocks agree or an admin resets cluster time, and of the node
//! lease duration.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, join_token, node_report, proposal, refusal_reason, request_id};
use state::{
    AuthorityCommand, ClusterCommand, Command, JoinKind, KeyCommand, NamespaceCommand, NodeCommand, NodeInfo,
    NodeReport, Reply,
};
use types::{KeyId, KeyName, Millis, NamespaceName, NodeId, Principal, Reason, Revision, SpkiHash, Time, TokenId};

const HOUR: Millis = Millis::from_hours(1);
const MINUTE: Millis = Millis::from_secs(60);

/// Returns a cluster of three nodes that have all reported.
pub(crate) fn three_node_cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    for node in 2..=3 {
        let id = TokenId([node; 16]);
        let hash = [node; 32];
        let expires = INIT_TIME.after(HOUR);
        cluster.execute(join_token(node, JoinKind::Node, expires)).expect("create join token");
        let info = NodeInfo {
            spki: SpkiHash([0x40 + node; 32]),
            peer_address: format!("127.0.0.{node}:7444"),
            api_address: format!("127.0.0.{node}:7443"),
            seals: [state::SealKind::File].into(),
        };
        let redeem = Command::Node(NodeCommand::RedeemToken { token: id, secret_hash: hash, info, learner: false });
        let admitted = cluster.propose(proposal(Principal::JoinToken, redeem)).reply;
        assert_eq!(admitted, Ok(Reply::Node(NodeId(u64::from(node)))));
    }
    report_all_clocks(&mut cluster, INIT_TIME);
    cluster
}

fn report_clock(cluster: &mut Cluster, node: u64, clock: Time) {
    let report = NodeReport { api_address: format!("127.0.0.{node}:7443"), ..node_report(NodeId(node), clock) };
    cluster.send_report(report).reply.expect("report is accepted");
}

fn report_all_clocks(cluster: &mut Cluster, clock: Time) {
    (1..=3).for_each(|node| report_clock(cluster, node, clock));
}

fn name() -> (NamespaceName, KeyName) {
    (NamespaceName::parse("default").expect("valid name"), KeyName::parse("orders").expect("valid name"))
}

fn create_key(cluster: &mut Cluster) {
    let (namespace, name) = name();
    let algorithm = kms::Algorithm::Aes256Gcm;
    let rotation_period = Some(Millis(2 * HOUR.0));
    let material = kms::WrappedMaterial::symmetric(vec![1; 64]);
    let command = Command::Key(KeyCommand::Create {
        namespace,
        name,
        id: KeyId([9; 16]),
        algorithm,
        settings: kms::KeySettings::with_rotation_period(rotation_period),
        material,
    });
    cluster.execute(command).expect("create key");
}

fn rotate(cluster: &mut Cluster) -> Result<Reply, Reason> {
    let (namespace, name) = name();
    let expect_last = cluster.state.key(&namespace, &name).expect("key exists").last_version;
    let cause = kms::RotationCause::Schedule;
    let command = Command::Key(KeyCommand::AddVersion {
        namespace,
        name,
        expected_last_version: expect_last,
        cause,
        material: kms::WrappedMaterial::symmetric(vec![2; 64]),
    });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply.map_err(|refusal| refusal.reason)
}

/// After a cluster was off overnight, scheduled rotations wait until a majority of clocks has agreed for ten minutes.
#[test]
fn clock_jump_needs_ten_minutes_of_agreement() {
    let mut cluster = three_node_cluster();
    create_key(&mut cluster);
    let morning = INIT_TIME.after(Millis::from_hours(8));
    report_clock(&mut cluster, 1, morning);
    assert_eq!(
        (cluster.state.time(), cluster.state.pending_clock_jump()),
        (INIT_TIME, None),
        "one clock should not move cluster time"
    );
    report_clock(&mut cluster, 2, morning);
    let pending = cluster.state.pending_clock_jump().expect("jump is pending");
    assert_eq!((pending.from, pending.to, cluster.state.time()), (INIT_TIME, morning, morning));
    assert_eq!(cluster.state.rotations_due(morning).count(), 0);
    assert_eq!(rotate(&mut cluster), Err(Reason::NotDue));
    for minute in 1..10 {
        let now = morning.after(Millis(minute * MINUTE.0));
        [1, 2].into_iter().for_each(|node| report_clock(&mut cluster, node, now));
        assert!(cluster.state.pending_clock_jump().is_some(), "after {minute} min");
        assert_eq!(rotate(&mut cluster), Err(Reason::NotDue));
    }
    let now = morning.after(Millis(10 * MINUTE.0));
    [1, 2].into_iter().for_each(|node| report_clock(&mut cluster, node, now));
    assert_eq!(cluster.state.pending_clock_jump(), None);
    assert_eq!(cluster.state.rotations_due(now).count(), 1);
    assert_eq!(rotate(&mut cluster), Ok(Reply::Version(2)));
}

#[test]
fn one_hour_or_single_node_is_no_jump() {
    let mut cluster = three_node_cluster();
    report_all_clocks(&mut cluster, INIT_TIME.after(HOUR));
    assert_eq!(cluster.state.pending_clock_jump(), None);
    let mut single_node = Cluster::initialized();
    create_key(&mut single_node);
    report_clock(&mut single_node, 1, INIT_TIME.after(Millis::from_days(7)));
    assert_eq!(single_node.state.pending_clock_jump(), None);
    assert_eq!(rotate(&mut single_node), Ok(Reply::Version(2)));
}

/// Each node report adds only a limited time to the agreement period, so a second clock jump cannot complete that
/// period.
#[test]
fn second_jump_does_not_count_as_agreement() {
    let mut cluster = three_node_cluster();
    let far_ahead = INIT_TIME.after(Millis::from_days(2));
    report_all_clocks(&mut cluster, far_ahead);
    let jump = far_ahead.after(Millis(59 * MINUTE.0));
    report_all_clocks(&mut cluster, jump);
    let pending = cluster.state.pending_clock_jump().expect("jump is pending");
    assert!(pending.agreed_for <= MINUTE, "{pending:?}");
    assert_eq!(pending.from, INIT_TIME);
    // Two of the three clocks are corrected, so a majority no longer agrees with cluster time.
    [1, 2].into_iter().for_each(|node| report_clock(&mut cluster, node, INIT_TIME.after(MINUTE)));
    assert_eq!(cluster.state.pending_clock_jump().map(|pending| pending.agreed_for), Some(Millis::ZERO));
    assert_eq!(cluster.state.time(), jump, "cluster time should not go back without a reset");
}

#[test]
fn time_reset_rewinds_and_invalidates_preconditions() {
    let mut cluster = three_node_cluster();
    assert_eq!(
        refusal_reason(cluster.execute(ClusterCommand::ResetTime)),
        Some(Reason::PreconditionFailed),
        "cluster time is not ahead"
    );
    let far_ahead = INIT_TIME.after(Millis::from_days(2));
    report_all_clocks(&mut cluster, far_ahead);
    let correct_time = INIT_TIME.after(MINUTE);
    report_all_clocks(&mut cluster, correct_time);
    let before = cluster.state.global_revision();
    // The request ID has the true time, so it appears two days old in cluster time. The reset must still be accepted.
    assert_eq!(
        cluster.execute_with_id(request_id(correct_time, 1), 1, Command::Cluster(ClusterCommand::ResetTime)),
        Ok(Reply::Done)
    );
    assert_eq!((cluster.state.time(), cluster.state.pending_clock_jump()), (correct_time, None));
    assert!(cluster.state.global_revision() > before);
    report_all_clocks(&mut cluster, correct_time.after(MINUTE));
    assert_eq!(cluster.state.time(), correct_time.after(MINUTE));
}

#[test]
fn idempotency_records_survive_a_clock_jump_and_its_reset() {
    let mut cluster = three_node_cluster();
    let command = Command::Namespace(NamespaceCommand::Update { name: name().0, settings: default_settings() });
    let far_ahead = INIT_TIME.after(Millis::from_days(200));
    let correct = INIT_TIME.after(MINUTE);
    let ids = [request_id(INIT_TIME, 1), request_id(far_ahead, 2), request_id(correct, 3)];
    cluster.execute_with_id(ids[0], 1, command.clone()).expect("execute request");
    report_all_clocks(&mut cluster, far_ahead);
    cluster.execute_with_id(ids[1], 1, command.clone()).expect("execute request");
    report_all_clocks(&mut cluster, correct);
    cluster.execute(ClusterCommand::ResetTime).expect("reset time");
    cluster.execute_with_id(ids[2], 1, command).expect("new requests are executed");
    for id in ids {
        let record = cluster.state.idempotency_record(&crate::common::root(), id).expect("is kept");
        assert!(record.stored <= Some(correct), "{record:?}");
    }
}

fn default_settings() -> state::NamespaceSettings {
    state::NamespaceSettings::default()
}

#[test]
fn longer_previous_lease_applies_until_settled() {
    let mut cluster = three_node_cluster();
    let lease = |cluster: &Cluster| (cluster.state.settings().lease, cluster.state.longest_lease());
    let default_lease = types::limits::NODE_LEASE_DEFAULT;
    let day = Millis::from_hours(24);
    assert_eq!(lease(&cluster), (default_lease, default_lease));
    for length in [Millis(4_999), Millis(day.0 + 1)] {
        assert_eq!(
            refusal_reason(cluster.execute(ClusterCommand::SetLease { duration: length })),
            Some(Reason::InvalidArgument)
        );
    }
    cluster.execute(ClusterCommand::SetLease { duration: day }).expect("set lease");
    assert_eq!(lease(&cluster), (day, day));
    let early = Command::Cluster(ClusterCommand::SettleLease { revision: cluster.state.settings().revision });
    let early = cluster.propose(proposal(Principal::Node(NodeId(1)), early)).reply;
    assert_eq!(refusal_reason(early), Some(Reason::NotDue), "no longer lease is outstanding");
    cluster.execute(ClusterCommand::SetLease { duration: HOUR }).expect("set lease");
    let before = cluster.state.settings().revision;
    cluster.execute(ClusterCommand::SetLease { duration: default_lease }).expect("set lease");
    assert_eq!(lease(&cluster), (default_lease, day), "longest lease that may still be outstanding");
    let settle = |cluster: &mut Cluster, revision: Revision| {
        cluster
            .propose(proposal(Principal::Node(NodeId(1)), Command::Cluster(ClusterCommand::SettleLease { revision })))
            .reply
    };
    assert_eq!(
        refusal_reason(settle(&mut cluster, before)),
        Some(Reason::NotDue),
        "lease was changed again since that revision"
    );
    let now = cluster.state.settings().revision;
    settle(&mut cluster, now).expect("settle lease");
    assert_eq!(lease(&cluster), (default_lease, default_lease));
    let by_operator = cluster.execute(ClusterCommand::SettleLease { revision: now });
    assert_eq!(refusal_reason(by_operator), Some(Reason::PermissionDenied));
}

/// Regression test: during a pending clock jump, an obsolete standby authority blocked its node from publishing a new
/// one. A cluster that had been off for a month issued nothing for ten minutes (`chaos run --only away`).
#[test]
fn obsolete_standby_is_replaced_during_clock_jump() {
    let mut cluster = three_node_cluster();
    publish_authority(&mut cluster, 1, INIT_TIME).expect("publish authority");
    assert_eq!(
        publish_authority(&mut cluster, 2, INIT_TIME),
        Err(Reason::PreconditionFailed),
        "a standby authority already exists"
    );
    let month = INIT_TIME.after(Millis::from_days(30));
    report_all_clocks(&mut cluster, month);
    assert!(cluster.state.pending_clock_jump().is_some(), "a month should count as a clock jump");
    assert!(cluster.state.nodes_needing_authority(month).contains(&NodeId(1)));
    publish_authority(&mut cluster, 3, month).expect("replace the obsolete authority");
    assert_eq!(
        publish_authority(&mut cluster, 4, month),
        Err(Reason::PreconditionFailed),
        "a standby authority exists again"
    );
    let steps = cluster.state.authority_steps_due(month);
    assert!(matches!(steps.as_slice(), [(_, ca::Step::Activate)]), "{steps:?}");
    cluster.state.check().expect("consistent");
}

#[test]
fn confirmed_jump_does_not_age_backups() {
    let mut cluster = three_node_cluster();
    let before = cluster.state.time();
    let to = before.after(Millis::from_days(365));
    report_all_clocks(&mut cluster, to);
    cluster.execute(ClusterCommand::ConfirmTime { to }).expect("confirms");
    assert_eq!(cluster.state.earliest_time(), to);
    for (time, expected) in [
        (before.before(HOUR), before.before(HOUR)),
        (to.before(MINUTE), before),
        (to, before),
        (to.after(HOUR), before.after(HOUR)),
    ] {
        assert_eq!(cluster.state.without_recent_jumps(time), expected, "{time}");
    }
}

pub(crate) fn publish_authority(cluster: &mut Cluster, serial: u8, generated: Time) -> Result<Reply, Reason> {
    let domain = cluster.state.trust_domain().expect("cluster is initialized").clone();
    let signer = crypto::sign::P256Signer::generate();
    let serial = ca::Serial::from_random([serial; 32]);
    let certificate =
        ca::generate_authority(NodeId(1), &domain, &signer, serial, generated).expect("generate certificate");
    let command = Command::Authority(AuthorityCommand::Publish {
        node: NodeId(1),
        certificate: certificate.into_der(),
        jwt_key: crypto::sign::P256Signer::generate().public_point(),
        generated,
        not_after: generated.after(types::limits::AUTHORITY_LIFETIME),
    });
    let request = proposal(Principal::Node(NodeId(1)), command);
    cluster.propose(request).reply.map_err(|refusal| refusal.reason)
}
