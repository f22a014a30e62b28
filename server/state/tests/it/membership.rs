//! Tests of cluster membership: joining, promoting, replacing and removing nodes.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, forced_removal, join_token, node_info, node_report, proposal, refusal_reason};
use state::limits::VOTERS_MAX;
use state::{ClusterCommand, Command, CredentialError, JoinKind, NodeCommand, NodeReport, Reply};
use types::{Millis, NodeId, Principal, Reason, Refusal, SpkiHash, TokenId};

fn node_spki(number: u8) -> SpkiHash {
    SpkiHash([0xa0 | number; 32])
}

fn create_token(cluster: &mut Cluster, number: u8, kind: JoinKind) -> Result<Reply, Refusal> {
    let expires = INIT_TIME.after(Millis::from_hours(1));
    cluster.execute(join_token(number, kind, expires))
}

fn redeem(cluster: &mut Cluster, number: u8, learner: bool) -> Result<Reply, Refusal> {
    let info = node_info(node_spki(number));
    let command = Command::Node(NodeCommand::RedeemToken {
        token: TokenId([number; 16]),
        secret_hash: [number; 32],
        info,
        learner,
    });
    cluster.propose(proposal(Principal::JoinToken, command)).reply
}

pub(crate) fn join(cluster: &mut Cluster, number: u8, learner: bool) -> NodeId {
    create_token(cluster, number, JoinKind::Node).expect("create join token");
    match redeem(cluster, number, learner) {
        Ok(Reply::Node(node)) => node,
        other => unreachable!("{other:?}"),
    }
}

fn report(cluster: &mut Cluster, node: NodeId, audit_size: u64) {
    let report = NodeReport { audit_size, api_address: "a:2".to_owned(), ..node_report(node, INIT_TIME) };
    cluster.send_report(report).reply.expect("report is accepted");
}

fn remove(cluster: &mut Cluster, node: NodeId, audit_closed: Option<u64>, forced: bool) -> Result<Reply, Refusal> {
    cluster.execute(NodeCommand::Remove {
        node,
        final_audit_size: audit_closed,
        copied_head: None,
        forced,
        compromised: false,
    })
}

#[test]
fn removed_node_key_and_id_are_never_reused() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    report(&mut cluster, two, 7);
    let before = cluster.state.global_revision();
    let trust = cluster.state.trust_sequence();
    assert_eq!(remove(&mut cluster, two, Some(7), false), Ok(Reply::Done));
    assert!(cluster.state.node(two).is_none() && cluster.state.report(two).is_none());
    assert!(cluster.state.global_revision() > before && cluster.state.trust_sequence() > trust);
    assert_eq!(
        cluster.state.principal_by_spki(&node_spki(2), types::Moment::start(INIT_TIME)),
        Err(CredentialError::Revoked)
    );
    assert!(cluster.state.is_spki_revoked(&node_spki(2)));
    cluster.state.check().expect("consistent");

    // The removed key is refused even with a new token. A different key gets a new node ID.
    create_token(&mut cluster, 2, JoinKind::Node).expect("create join token");
    assert_eq!(refusal_reason(redeem(&mut cluster, 2, false)), Some(Reason::PreconditionFailed));
    assert_eq!(join(&mut cluster, 3, false), NodeId(3));
    assert_eq!(refusal_reason(remove(&mut cluster, two, Some(7), false)), Some(Reason::NotFound));
    let late =
        NodeReport { audit_size: 8, audit_root: [1; 32], api_address: "a:2".to_owned(), ..node_report(two, INIT_TIME) };
    let late = cluster.send_report(late);
    assert_eq!(refusal_reason(late.reply), Some(Reason::NotFound));
}

#[test]
fn removal_needs_committed_audit_log_or_force() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    report(&mut cluster, two, 7);
    for audit_closed in [None, Some(8)] {
        let refusal =
            remove(&mut cluster, two, audit_closed, false).expect_err("end of the audit log is not committed");
        assert_eq!(refusal.reason, Reason::PreconditionFailed);
        assert!(refusal.message.contains("only its first 7 records are committed"), "{}", refusal.message);
    }
    let command = Command::Node(forced_removal(two));
    let outcome = cluster.execute_as(crate::common::root(), command);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let leaf = String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).into_owned();
    assert!(leaf.contains("unknown after audit_size"), "{leaf}");
}

#[test]
fn last_voter_cannot_be_removed() {
    let mut cluster = Cluster::initialized();
    report(&mut cluster, NodeId(1), 0);
    join(&mut cluster, 2, true);
    let refusal = remove(&mut cluster, NodeId(1), Some(0), true).expect_err("last voter cannot be removed");
    assert_eq!(refusal.reason, Reason::PreconditionFailed);
    assert!(refusal.message.contains("last voter"), "{}", refusal.message);
}

#[test]
fn learner_gets_authority_only_after_promotion() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, true);
    assert_eq!(cluster.state.voters().into_iter().collect::<Vec<_>>(), [NodeId(1)]);
    assert!(!cluster.state.nodes_needing_authority(cluster.state.now()).contains(&two));
    assert_eq!(cluster.execute(NodeCommand::Promote { node: two }), Ok(Reply::Done));
    assert!(
        cluster.state.voters().contains(&two)
            && cluster.state.nodes_needing_authority(cluster.state.now()).contains(&two)
    );
    assert_eq!(refusal_reason(cluster.execute(NodeCommand::Promote { node: two })), Some(Reason::PreconditionFailed));
    assert_eq!(refusal_reason(cluster.execute(NodeCommand::Promote { node: NodeId(9) })), Some(Reason::NotFound));
}

#[test]
fn voter_count_is_limited() {
    let mut cluster = Cluster::initialized();
    for number in 2..=u8::try_from(VOTERS_MAX).expect("small") {
        join(&mut cluster, number, false);
    }
    let next = u8::try_from(VOTERS_MAX + 1).expect("small");
    create_token(&mut cluster, next, JoinKind::Node).expect("create join token");
    assert_eq!(refusal_reason(redeem(&mut cluster, next, false)), Some(Reason::LimitExceeded));
    let Ok(Reply::Node(learner)) = redeem(&mut cluster, next, true) else {
        unreachable!("voter limit should not apply to learners")
    };
    assert_eq!(refusal_reason(cluster.execute(NodeCommand::Promote { node: learner })), Some(Reason::LimitExceeded));

    // Only the first replacement of a current voter may exceed the limit.
    for (number, old) in [(10, learner), (11, NodeId(2)), (12, NodeId(2))] {
        create_token(&mut cluster, number, JoinKind::Replacement(old)).expect("create join token");
    }
    assert_eq!(refusal_reason(redeem(&mut cluster, 10, false)), Some(Reason::LimitExceeded));
    redeem(&mut cluster, 11, false).expect("replaces a voter");
    assert_eq!(refusal_reason(redeem(&mut cluster, 12, false)), Some(Reason::LimitExceeded));
    remove(&mut cluster, NodeId(2), None, true).expect("removed");
    assert_eq!(refusal_reason(redeem(&mut cluster, 12, false)), Some(Reason::LimitExceeded));
}

#[test]
fn node_can_only_remove_replaced_node() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    let remove_as_node = |node| {
        let command = Command::Node(forced_removal(node));
        proposal(Principal::Node(NodeId(1)), command)
    };
    assert_eq!(refusal_reason(cluster.propose(remove_as_node(two)).reply), Some(Reason::PermissionDenied));
    assert_eq!(refusal_reason(create_token(&mut cluster, 3, JoinKind::Replacement(NodeId(9)))), Some(Reason::NotFound));
    create_token(&mut cluster, 3, JoinKind::Replacement(two)).expect("create join token");
    assert_eq!(
        refusal_reason(redeem(&mut cluster, 3, true)),
        Some(Reason::InvalidArgument),
        "a replacement must join as a voter"
    );
    let Ok(Reply::Node(three)) = redeem(&mut cluster, 3, false) else { unreachable!("admitted") };
    assert_eq!(cluster.state.node(three).and_then(|row| row.replaces), Some(two));
    assert_eq!(cluster.propose(remove_as_node(two)).reply, Ok(Reply::Done));
    assert_eq!(cluster.state.node(three).map(|row| row.replaces), Some(None));
    cluster.state.check().expect("consistent");
}

#[test]
fn removed_node_is_tracked_until_departure_settles() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    report(&mut cluster, two, 0);
    assert!(remove(&mut cluster, two, None, true).is_ok());
    assert_eq!(cluster.state.removed_nodes().map(|(node, _)| node).collect::<Vec<_>>(), [two]);
    let settle = || proposal(Principal::Node(NodeId(1)), Command::Node(NodeCommand::SettleDeparture { node: two }));
    assert_eq!(
        refusal_reason(cluster.execute(NodeCommand::SettleDeparture { node: two })),
        Some(Reason::PermissionDenied)
    );
    assert_eq!(cluster.propose(settle()).reply, Ok(Reply::Done));
    assert_eq!(cluster.state.removed_nodes().count(), 0);
    assert_eq!(refusal_reason(cluster.propose(settle()).reply), Some(Reason::NotDue));
    cluster.state.check().expect("consistent");
}

#[test]
fn new_cluster_starts_at_the_version_of_its_first_node() {
    let Command::Cluster(ClusterCommand::Init(new)) = crate::common::init() else { unreachable!() };
    let mut cluster = Cluster { state: state::State::new(), index: 0 };
    let init = ClusterCommand::Init(state::NewCluster { version: 2, ..new });
    cluster.propose(proposal(Principal::LocalAdmin, init.into())).reply.expect("initializes");
    assert_eq!(cluster.state.version(), 2);
    cluster.state.check().expect("consistent");
}
