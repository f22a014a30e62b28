//! Tests of root key transfer between nodes. The key is only sent while peer unseal is on, and only to a voter that
//! reported recently or has an unseal grant from an admin.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::limits::{PEER_UNSEAL_COOLDOWN, PEER_UNSEAL_GRANT_TTL, PEER_UNSEAL_WINDOW};
use state::{
    Command, JoinKind, KeyTransfer, NodeCommand, NodeInfo, NodeReport, OperatorCommand, Outcome, PeerUnsealCommand,
    Proposal, Reply, RoleCommand, Uptime,
};
use types::{Binding, Millis, Moment, NodeId, OperatorName, Principal, Reason, Role, Scope, SpkiHash, Time, TokenId};

use crate::common::{Cluster, INIT_TIME, join_token, node_report, proposal};

const LEADER: NodeId = NodeId(1);

/// Returns a cluster with voters 1 to 3 and learner 4. All nodes have reported.
fn cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    for number in 2..=4 {
        let id = TokenId([number; 16]);
        let secret_hash = [number; 32];
        let expires = INIT_TIME.after(Millis::from_hours(1));
        cluster.execute(join_token(number, JoinKind::Node, expires)).expect("created");
        let info = NodeInfo {
            spki: SpkiHash([100 + number; 32]),
            peer_address: format!("10.0.0.{number}:7444"),
            api_address: format!("10.0.0.{number}:7443"),
            seals: [state::SealKind::File].into(),
        };
        let redeem = Command::Node(NodeCommand::RedeemToken { token: id, secret_hash, info, learner: number == 4 });
        cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("admitted");
    }
    report(&mut cluster, &[1, 2, 3, 4], INIT_TIME);
    cluster
}

fn report(cluster: &mut Cluster, nodes: &[u64], clock: Time) {
    for node in nodes.iter().map(|node| NodeId(*node)) {
        cluster.send_report(clock_report(node, clock)).reply.expect("should be present");
    }
}

fn clock_report(node: NodeId, clock: Time) -> NodeReport {
    NodeReport { audit_root: crypto::hash::sha256(b""), api_address: "a:1".to_owned(), ..node_report(node, clock) }
}

/// Lets the cluster run while node 2 does not report.
fn advance_time(cluster: &mut Cluster, duration: Millis) {
    let start = cluster.state.time();
    let process = cluster.index;
    for elapsed in [Millis::ZERO, duration] {
        let command = Command::Node(NodeCommand::Report(clock_report(LEADER, start.after(elapsed))));
        let uptime = Some(Uptime { process, elapsed });
        cluster.propose(Proposal { uptime, ..proposal(Principal::Node(LEADER), command) }).reply.expect("reports");
    }
    report(cluster, &[3, 4], start.after(duration));
}

fn set_peer_unseal(cluster: &mut Cluster, on: bool) {
    cluster.execute(PeerUnsealCommand::SetEnabled { enabled: on }).expect("switched");
}

fn transfer_to(node: u64, address_verified: bool) -> KeyTransfer {
    KeyTransfer { node: NodeId(node), leader: LEADER, address: "10.0.0.2".to_owned(), address_verified }
}

fn transfer_key(cluster: &mut Cluster, node: u64, from_known_address: bool) -> Outcome {
    let transfer = transfer_to(node, from_known_address);
    let expected = cluster.state.check_key_transfer(&transfer, cluster.state.now()).map(|()| Reply::Done);
    let command = Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(transfer));
    let outcome = cluster.propose(proposal(Principal::Node(LEADER), command));
    assert_eq!(outcome.reply, expected, "precheck should match the result of apply");
    outcome
}

/// Creates an unseal grant for node 2 as the first operator.
fn grant_unseal(cluster: &mut Cluster) {
    cluster.execute(PeerUnsealCommand::Approve { node: NodeId(2) }).expect("approved");
}

fn refusal_reason(outcome: &Outcome) -> Option<Reason> {
    outcome.reply.as_ref().err().map(|refusal| refusal.reason)
}

#[test]
fn key_transfer_requires_peer_unseal_enabled() {
    let mut cluster = cluster();
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::PreconditionFailed));
    set_peer_unseal(&mut cluster, true);
    let outcome = transfer_key(&mut cluster, 2, true);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let record = String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).into_owned();
    for part in ["10.0.0.2", "nodes/2", "\"node\"", "transferred_by", "TransferRootKey"] {
        assert!(record.contains(part), "{part} is not in {record}");
    }
    grant_unseal(&mut cluster);
    set_peer_unseal(&mut cluster, false);
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::PreconditionFailed));
    set_peer_unseal(&mut cluster, true);
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 2, false)),
        Some(Reason::PermissionDenied),
        "turning peer unseal off should remove the grant"
    );
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn only_other_voters_receive_root_key() {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 4, true)),
        Some(Reason::PermissionDenied),
        "recipient is a learner"
    );
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 1, true)),
        Some(Reason::PermissionDenied),
        "recipient is the sender"
    );
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 9, true)), Some(Reason::NotFound));
    let from_other_node =
        KeyTransfer { node: NodeId(2), leader: NodeId(3), address: "10.0.0.2".to_owned(), address_verified: true };
    let forged = cluster.propose(proposal(
        Principal::Node(LEADER),
        Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(from_other_node)),
    ));
    assert_eq!(refusal_reason(&forged), Some(Reason::PermissionDenied), "a node cannot record another node's transfer");
}

#[test]
fn offline_or_moved_node_needs_single_use_grant() {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 2, false)),
        Some(Reason::PermissionDenied),
        "request from an unknown address"
    );
    advance_time(&mut cluster, Millis(PEER_UNSEAL_WINDOW.0 - 1));
    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done), "offline for just under an hour");
    advance_time(&mut cluster, Millis(1));
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 2, true)),
        Some(Reason::PermissionDenied),
        "offline for exactly an hour"
    );
    advance_time(&mut cluster, PEER_UNSEAL_COOLDOWN);
    grant_unseal(&mut cluster);
    assert_eq!(transfer_key(&mut cluster, 2, false).reply, Ok(Reply::Done));
    advance_time(&mut cluster, PEER_UNSEAL_COOLDOWN);
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 2, true)),
        Some(Reason::PermissionDenied),
        "grant is single-use"
    );
    grant_unseal(&mut cluster);
    advance_time(&mut cluster, Millis::from_hours(1));
    assert_eq!(
        refusal_reason(&transfer_key(&mut cluster, 2, true)),
        Some(Reason::PermissionDenied),
        "grant expires after an hour"
    );
}

#[test]
fn downtime_ends_the_window_and_a_grant_even_before_wall_time_follows() {
    for (has_grant, period) in [(false, PEER_UNSEAL_WINDOW), (true, PEER_UNSEAL_GRANT_TTL)] {
        let mut cluster = cluster();
        set_peer_unseal(&mut cluster, true);
        if has_grant {
            grant_unseal(&mut cluster);
        }
        let is_allowed = |stop: Millis| {
            let now = Moment { wall: INIT_TIME.after(stop), ..cluster.state.now() };
            cluster.state.check_key_transfer(&transfer_to(2, !has_grant), now).is_ok()
        };
        assert_eq!([Millis(period.0 - 1), period].map(is_allowed), [true, false]);
        report(&mut cluster, &[1, 3], INIT_TIME.after(period));
        assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, !has_grant)), Some(Reason::PermissionDenied));
        report(&mut cluster, &[1, 3], INIT_TIME);
        assert_eq!(transfer_key(&mut cluster, 2, !has_grant).reply, Ok(Reply::Done), "the clocks were wrong");
    }
}

#[test]
fn limits_that_start_while_clocks_are_ahead_end_by_running_time() {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    report(&mut cluster, &[1, 2, 3], INIT_TIME.after(Millis::from_days(300)));
    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done));
    report(&mut cluster, &[1, 3], INIT_TIME);
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::LimitExceeded));
    advance_time(&mut cluster, PEER_UNSEAL_COOLDOWN);
    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done));
    advance_time(&mut cluster, PEER_UNSEAL_WINDOW);
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::PermissionDenied));
}

#[test]
fn key_transfers_are_rate_limited_per_node() {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done));
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::LimitExceeded));
    assert_eq!(transfer_key(&mut cluster, 3, true).reply, Ok(Reply::Done), "rate limit is per node");
    advance_time(&mut cluster, Millis(PEER_UNSEAL_COOLDOWN.0 - 1));
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, true)), Some(Reason::LimitExceeded));
    advance_time(&mut cluster, Millis(1));
    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done));
}

fn helper() -> OperatorName {
    OperatorName::parse("helper").expect("valid name")
}

/// Returns a cluster in which a second admin has created an unseal grant for node 2.
fn cluster_with_helper_grant() -> Cluster {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    let expires = INIT_TIME.after(Millis::from_days(30));
    cluster.execute(OperatorCommand::Enroll { name: helper(), spki: SpkiHash([55; 32]), expires }).expect("enrolled");
    cluster.execute(RoleCommand::Grant(helper_admin_binding())).expect("granted");
    let grant = Command::PeerUnseal(PeerUnsealCommand::Approve { node: NodeId(2) });
    let outcome = cluster.execute_as(Principal::Operator(helper()), grant);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    cluster
}

fn helper_admin_binding() -> Binding {
    Binding { principal: Principal::Operator(helper()), role: Role::Admin, scope: Scope::Cluster }
}

#[test]
fn grant_is_invalid_once_creator_loses_rights() {
    let mut cluster = cluster_with_helper_grant();
    let outcome = transfer_key(&mut cluster, 2, false);
    assert_eq!(outcome.reply, Ok(Reply::Done), "grant should be valid while its creator is an admin");
    assert!(String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).contains("operators/helper"));

    for remove_rights in [
        Command::Operator(OperatorCommand::Revoke { name: helper() }),
        Command::Role(RoleCommand::Revoke(helper_admin_binding())),
        Command::Operator(OperatorCommand::Enroll {
            name: helper(),
            spki: SpkiHash([55; 32]),
            expires: INIT_TIME.after(Millis(2_000)),
        }),
    ] {
        let mut cluster = cluster_with_helper_grant();
        cluster.execute(remove_rights.clone()).expect("remove the admin's rights");
        advance_time(&mut cluster, Millis(5_000));
        assert_eq!(
            refusal_reason(&transfer_key(&mut cluster, 2, false)),
            Some(Reason::PermissionDenied),
            "{remove_rights:?}"
        );
        // Making the operator an admin again, even with the same key, does not restore the grant.
        let expires = INIT_TIME.after(Millis::from_days(30));
        let spki = if matches!(remove_rights, Command::Operator(OperatorCommand::Revoke { .. })) {
            SpkiHash([56; 32])
        } else {
            SpkiHash([55; 32])
        };
        cluster.execute(OperatorCommand::Enroll { name: helper(), spki, expires }).expect("enrolled");
        let _ = cluster.execute(RoleCommand::Grant(helper_admin_binding()));
        assert_eq!(
            refusal_reason(&transfer_key(&mut cluster, 2, false)),
            Some(Reason::PermissionDenied),
            "{remove_rights:?}"
        );
    }
}

#[test]
fn grant_is_cleared_by_cancel_unseal_or_removal() {
    let mut cluster = cluster();
    set_peer_unseal(&mut cluster, true);
    let cancel = Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node: NodeId(2) });
    let refusal = cluster.execute(cancel.clone()).expect_err("grant does not exist");
    assert_eq!(refusal.reason, Reason::NotFound);
    grant_unseal(&mut cluster);
    cluster.execute(cancel.clone()).expect("cancel grant");
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, false)), Some(Reason::PermissionDenied));
    // A node that is sealed manually can cancel its own grant. Other nodes cannot.
    grant_unseal(&mut cluster);
    let cancel_as =
        |cluster: &mut Cluster, node| cluster.propose(proposal(Principal::Node(NodeId(node)), cancel.clone()));
    assert_eq!(refusal_reason(&cancel_as(&mut cluster, 3)), Some(Reason::PermissionDenied));
    assert_eq!(cancel_as(&mut cluster, 2).reply, Ok(Reply::Done));
    assert_eq!(refusal_reason(&transfer_key(&mut cluster, 2, false)), Some(Reason::PermissionDenied));

    grant_unseal(&mut cluster);
    let now = cluster.state.time();
    report(&mut cluster, &[2], now);
    assert!(
        cluster.state.peer_unseal().expect("row exists").grants.is_empty(),
        "a report shows that the node is unsealed and should remove the grant"
    );

    assert_eq!(transfer_key(&mut cluster, 2, true).reply, Ok(Reply::Done));
    grant_unseal(&mut cluster);
    cluster
        .execute(NodeCommand::Remove {
            node: NodeId(2),
            final_audit_size: Some(0),
            copied_head: None,
            forced: true,
            compromised: false,
        })
        .expect("removed");
    let row = cluster.state.peer_unseal().expect("row exists");
    assert!(row.grants.is_empty() && row.last_transfers.is_empty());
    assert_eq!(cluster.state.check(), Ok(()));
}
