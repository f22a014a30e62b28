//! Tests of wall time, running time and the duration of node leases.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, join_token, node_report, proposal, refusal_reason, request_id, root};
use state::{
    AuthorityCommand, ClusterCommand, Command, JoinKind, NamespaceCommand, NodeCommand, NodeInfo, NodeReport, Proposal,
    Reply, Uptime,
};
use types::{Millis, Moment, NamespaceName, NodeId, Principal, Reason, Revision, SpkiHash, Time, TokenId};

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

/// Applies an entry that a leader proposed after running for `elapsed`.
fn propose_at(cluster: &mut Cluster, process: u64, elapsed: Millis) {
    let command = ClusterCommand::SettleLease { revision: Revision::NONE };
    let uptime = Some(Uptime { process, elapsed });
    cluster.propose(Proposal { uptime, ..proposal(Principal::Node(NodeId(1)), command.into()) });
}

#[test]
fn wall_time_follows_a_majority_in_either_direction() {
    let ahead = INIT_TIME.after(Millis::from_days(366));
    let behind = INIT_TIME.before(HOUR);
    let table = [
        ("one ahead", [ahead, INIT_TIME, INIT_TIME], INIT_TIME),
        ("one behind", [INIT_TIME, behind, INIT_TIME], INIT_TIME),
        ("two ahead", [ahead, INIT_TIME, ahead], ahead),
        ("two behind", [behind, behind, ahead], behind),
        ("no majority", [ahead, behind, INIT_TIME.after(HOUR)], INIT_TIME),
        ("late reports", [INIT_TIME.before(Millis(4_000)); 3], INIT_TIME),
    ];
    for (name, clocks, expected) in table {
        let mut cluster = three_node_cluster();
        let start = cluster.state.now();
        (1..).zip(clocks).for_each(|(node, clock)| report_clock(&mut cluster, node, clock));
        assert_eq!(cluster.state.now(), Moment { wall: expected, ..start }, "{name}");
        report_all_clocks(&mut cluster, INIT_TIME);
        assert_eq!(cluster.state.now(), start, "{name}, corrected");
    }
}

#[test]
fn only_a_report_that_makes_time_jump_is_audited() {
    let mut cluster = Cluster::initialized();
    for (seconds, is_audited) in [(20, false), (7_200, true), (7_201, false), (0, true)] {
        let outcome = cluster.send_report(node_report(NodeId(1), INIT_TIME.after(Millis::from_secs(seconds))));
        assert_eq!(outcome.record.is_some(), is_audited, "{seconds} s");
    }
}

#[test]
fn unset_clocks_have_no_vote() {
    let mut cluster = three_node_cluster();
    for node in [1, 2] {
        let report = NodeReport { is_clock_unset: true, ..node_report(NodeId(node), Time::EPOCH) };
        cluster.send_report(report).reply.expect("report is accepted");
    }
    assert_eq!(cluster.state.time(), INIT_TIME);
    report_clock(&mut cluster, 3, INIT_TIME.after(HOUR));
    assert_eq!(cluster.state.time(), INIT_TIME.after(HOUR));
}

#[test]
fn silent_voters_lose_their_vote() {
    let mut cluster = three_node_cluster();
    let morning = INIT_TIME.after(Millis::from_hours(8));
    report_clock(&mut cluster, 1, morning);
    assert_eq!(cluster.state.time(), INIT_TIME);
    propose_at(&mut cluster, 1, MINUTE);
    report_clock(&mut cluster, 1, morning);
    assert_eq!(cluster.state.time(), morning);
}

#[test]
fn running_time_counts_only_between_entries_of_one_leader() {
    let mut cluster = three_node_cluster();
    let start = cluster.state.now();
    // The columns are the leader's process, its uptime and the expected running time, both in minutes.
    for (process, uptime, expected) in [(1, 3, 3), (1, 2, 3), (1, 4, 4), (2, 900, 4), (2, 901, 5), (1, 60, 5)] {
        propose_at(&mut cluster, process, Millis(uptime * MINUTE.0));
        assert_eq!(cluster.state.now(), start.after(Millis(expected * MINUTE.0)), "{process} at {uptime}");
    }
}

#[test]
fn idempotency_records_last_a_day_of_running_time() {
    let mut cluster = three_node_cluster();
    let settings = state::NamespaceSettings::default();
    let command = Command::Namespace(NamespaceCommand::Update { name: NamespaceName::default_namespace(), settings });
    let far_ahead = INIT_TIME.after(Millis::from_days(200));
    let ids = [request_id(INIT_TIME, 1), request_id(far_ahead, 2), request_id(INIT_TIME, 3)];
    for id in ids {
        report_all_clocks(&mut cluster, id.time());
        cluster.execute_with_id(id, 1, command.clone()).expect("execute request");
    }
    let kept = |cluster: &Cluster| ids.map(|id| cluster.state.idempotency_record(&root(), id).is_some());
    assert_eq!(kept(&cluster), [true; 3]);
    cluster.run_for(Millis::from_hours(24));
    cluster.execute_with_id(request_id(INIT_TIME, 4), 1, command).expect("execute request");
    assert_eq!(kept(&cluster), [false; 3]);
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

/// A cluster that has been off for a month must issue at once.
#[test]
fn obsolete_standby_is_replaced_after_downtime() {
    let mut cluster = three_node_cluster();
    publish_authority(&mut cluster, 1, INIT_TIME).expect("publish authority");
    assert_eq!(
        publish_authority(&mut cluster, 2, INIT_TIME),
        Err(Reason::PreconditionFailed),
        "a standby authority already exists"
    );
    let month = INIT_TIME.after(Millis::from_days(30));
    report_all_clocks(&mut cluster, month);
    assert!(cluster.state.nodes_needing_authority(cluster.state.now()).contains(&NodeId(1)));
    publish_authority(&mut cluster, 3, month).expect("replace the obsolete authority");
    assert_eq!(
        publish_authority(&mut cluster, 4, month),
        Err(Reason::PreconditionFailed),
        "a standby authority exists again"
    );
    let steps = cluster.state.authority_steps_due(cluster.state.now());
    assert!(matches!(steps.as_slice(), [(_, ca::Step::Activate)]), "{steps:?}");
    cluster.state.check().expect("consistent");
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
