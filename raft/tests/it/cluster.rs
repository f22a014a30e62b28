//! Multi-node tests in one process: replication, failover, restart, joining by snapshot, leadership transfer and
//! removal.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "test helpers")]

use std::time::Duration;

use crate::common::proxy::Proxy;
use crate::common::{
    KnownKeys, LineMachine, TIMEOUT, TestNode, lines, propose_lines, set_candidate, start_three_voters, wait_until,
    wait_until_leader,
};
use raft::{ChangeError, Member, ProposeError, RaftHandle, Role};
use types::NodeId;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_keeps_acknowledged_entries() {
    let (nodes, known_keys, handles) = start_three_voters().await;
    propose_lines(&handles[0], "first", 20).await;

    // A follower refuses proposals and names the leader, but can serve linearizable reads.
    let error = handles[1].propose(b"no".to_vec(), TIMEOUT).await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader { leader: Some(NodeId(1)) });
    handles[1].read_index(TIMEOUT).await.unwrap();
    assert_eq!(lines(&handles[1]).len(), 20);

    handles[0].shutdown().await;
    set_candidate(&handles, NodeId(2));
    let leader = &handles[1];
    wait_until_leader(leader).await;
    let reply = leader.propose(b"second".to_vec(), TIMEOUT).await.unwrap().reply;
    assert_eq!(reply, b"21", "the reply must belong to this entry");

    // The old leader restarts from its disk and catches up.
    let restarted = nodes[0].open(&known_keys).await;
    restarted.set_elections_enabled(false);
    restarted.read_index(TIMEOUT).await.unwrap();
    assert_eq!(lines(&restarted), lines(leader));
    assert_eq!(restarted.status().role, Role::Follower);
    for handle in [&restarted, &handles[1], &handles[2]] {
        handle.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_restart_replays_log() {
    let (nodes, known_keys, handles) = start_three_voters().await;
    propose_lines(&handles[0], "line", 30).await;
    let before = lines(&handles[0]);
    let term = handles[0].status().term;
    for handle in &handles {
        handle.shutdown().await;
    }
    assert_eq!(handles[0].status().role, Role::Stopped);
    assert!(matches!(handles[0].propose(b"late".to_vec(), TIMEOUT).await, Err(ProposeError::Fatal(_))));
    drop(handles);

    let mut restarted = Vec::new();
    for node in &nodes {
        restarted.push(node.open(&known_keys).await);
    }
    set_candidate(&restarted, NodeId(1));
    wait_until_leader(&restarted[0]).await;
    assert!(restarted[0].status().term > term, "a restarted leader must be elected again");
    for handle in &restarted {
        handle.read_index(TIMEOUT).await.unwrap();
        assert_eq!(lines(handle), before);
        assert_eq!(handle.membership().voters.len(), 3);
    }
    for handle in &restarted {
        handle.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_joins_by_snapshot() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = crate::common::KnownKeys::from_nodes(&nodes);
    let leader = nodes[0].open(&known_keys).await;
    leader.initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    crate::common::wait_until_leader(&leader).await;
    // Create a snapshot of several chunks, and get the start of the log purged.
    let long_line = "x".repeat(200_000);
    for round in 0..2 {
        propose_lines(&leader, &format!("{round} {long_line}"), 6).await;
        leader.trigger_snapshot(TIMEOUT).await.unwrap();
    }
    let mut status = leader.watch_status();
    let purged = status.wait_for(|status| status.purged.is_some());
    assert!(tokio::time::timeout(TIMEOUT, purged).await.is_ok(), "the log was not purged");

    let learner = nodes[1].open(&known_keys).await;
    learner.set_elections_enabled(false);
    leader.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    let index = leader.status().last_log.unwrap();
    learner.await_applied(index, TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);
    let mut status = learner.watch_status();
    let installed = status.wait_for(|status| status.snapshot.is_some());
    assert!(tokio::time::timeout(TIMEOUT, installed).await.is_ok(), "the learner did not install a snapshot");
    assert!(!learner.membership().is_voter(NodeId(2)));

    leader.promote(NodeId(2), TIMEOUT).await.unwrap();
    assert!(leader.membership().is_voter(NodeId(2)));
    propose_lines(&leader, "after", 3).await;
    learner.read_index(TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);

    // The learner can restart from the snapshot that it stored.
    learner.shutdown().await;
    drop(learner);
    let learner = nodes[1].open(&known_keys).await;
    learner.set_elections_enabled(false);
    learner.read_index(TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_leadership_and_removes_nodes() {
    let (_nodes, _known_keys, handles) = start_three_voters().await;
    propose_lines(&handles[0], "line", 3).await;
    let unknown = handles[0].transfer_leader(NodeId(9), TIMEOUT).await;
    assert!(matches!(unknown, Err(ChangeError::Refused(_))), "{unknown:?}");

    // A transfer is ignored by a node that lacks entries.
    handles[2].read_index(TIMEOUT).await.unwrap();
    set_candidate(&handles, NodeId(3));
    handles[0].transfer_leader(NodeId(3), TIMEOUT).await.unwrap();
    let leader = &handles[2];
    wait_until_leader(leader).await;
    // Transferring leadership to the current leader is a no-op.
    leader.transfer_leader(NodeId(3), TIMEOUT).await.unwrap();
    leader.propose(b"moved".to_vec(), TIMEOUT).await.unwrap();
    let remove_self = leader.remove(NodeId(3), TIMEOUT).await;
    assert!(matches!(remove_self, Err(ChangeError::Refused(_))), "{remove_self:?}");
    let from_old_leader = handles[0].remove(NodeId(2), TIMEOUT).await;
    assert_eq!(from_old_leader, Err(ChangeError::NotLeader { leader: Some(NodeId(3)) }));

    leader.remove(NodeId(1), TIMEOUT).await.unwrap();
    assert_eq!(leader.membership().all.keys().copied().collect::<Vec<_>>(), [NodeId(2), NodeId(3)]);
    // The quorum is now two of two. With one node down, proposals and reads time out.
    handles[1].shutdown().await;
    let without_quorum = leader.propose(b"alone".to_vec(), std::time::Duration::from_millis(300)).await;
    assert_eq!(without_quorum, Err(ProposeError::NoQuorum));
    assert!(leader.read_index(std::time::Duration::from_millis(300)).await.is_err());
    for handle in &handles {
        handle.shutdown().await;
    }
}

/// Starts a leader and a caught-up learner that the leader reaches through a proxy.
async fn leader_and_learner(nodes: &[TestNode; 2]) -> (RaftHandle<LineMachine>, RaftHandle<LineMachine>, Proxy) {
    let known_keys = KnownKeys::from_nodes(nodes);
    let leader = nodes[0].open(&known_keys).await;
    let learner = nodes[1].open(&known_keys).await;
    learner.set_elections_enabled(false);
    leader.initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    let proxy = Proxy::start(nodes[1].listener.local_addr().unwrap()).await;
    let member = Member { address: proxy.address.to_string(), ..nodes[1].member() };
    leader.add_learner(NodeId(2), member, TIMEOUT).await.unwrap();
    propose_lines(&leader, "line", 3).await;
    learner.await_applied(leader.state().applied, TIMEOUT).await.unwrap();
    (leader, learner, proxy)
}

async fn wait_for_responsiveness(leader: &RaftHandle<LineMachine>, expected: bool) {
    wait_until("the learner's responsiveness changes", || leader.is_responsive(NodeId(2)) == expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_voter_change_can_be_finished() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let (leader, learner, proxy) = leader_and_learner(&nodes).await;
    wait_for_responsiveness(&leader, true).await;
    proxy.cut_after(0);
    let promoted = leader.promote(NodeId(2), Duration::from_millis(700)).await;
    assert_eq!(promoted, Err(ChangeError::NoQuorum));
    wait_until("the joint configuration is in the log", || leader.membership().is_joint).await;

    proxy.heal();
    leader.propose(b"committed, and the first step with it".to_vec(), TIMEOUT).await.unwrap();
    assert!(leader.membership().is_joint, "joint consensus must not end automatically");
    let stable_voters = || [1, 2].map(|id| leader.membership().is_stable_voter(NodeId(id)));
    assert_eq!(stable_voters(), [true, false]);
    leader.finish_membership_change(TIMEOUT).await.unwrap();
    assert!(!leader.membership().is_joint);
    assert_eq!(leader.membership().voters.iter().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
    assert_eq!(stable_voters(), [true, true]);
    leader.finish_membership_change(TIMEOUT).await.expect("finishing again is a no-op");
    for node in [&leader, &learner] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_learner_is_not_promoted() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let (leader, learner, proxy) = leader_and_learner(&nodes).await;
    wait_for_responsiveness(&leader, true).await;
    proxy.cut_after(0);
    wait_for_responsiveness(&leader, false).await;
    let promoted = leader.promote(NodeId(2), Duration::from_millis(300)).await;
    assert_eq!(promoted, Err(ChangeError::NoQuorum));
    assert!(!leader.membership().is_joint);
    leader.propose(b"its quorum is still itself".to_vec(), TIMEOUT).await.unwrap();

    proxy.heal();
    leader.promote(NodeId(2), TIMEOUT).await.unwrap();
    assert!(leader.membership().is_voter(NodeId(2)));
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_being_removed_cannot_finish_change() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await, TestNode::new(3).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let mut handles = Vec::new();
    for node in &nodes {
        handles.push(node.open(&known_keys).await);
    }
    set_candidate(&handles, NodeId(1));
    let proxy = Proxy::start(nodes[2].listener.local_addr().unwrap()).await;
    let third = Member { address: proxy.address.to_string(), ..nodes[2].member() };
    handles[0].initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handles[0]).await;
    for (id, member) in [(NodeId(2), nodes[1].member()), (NodeId(3), third)] {
        handles[0].add_learner(id, member, TIMEOUT).await.unwrap();
        handles[0].promote(id, TIMEOUT).await.unwrap();
    }
    // Remove node 2 while node 3 is unreachable, so that the joint configuration cannot be committed.
    proxy.cut_after(0);
    let is_joint = || handles[..2].iter().all(|handle| handle.membership().is_joint);
    tokio::select! {
        removed = handles[0].remove(NodeId(2), TIMEOUT) => panic!("the removal ended without node 3: {removed:?}"),
        () = wait_until("the joint configuration is in the log", is_joint) => {}
    }
    proxy.heal();
    // A transfer is ignored by a node that lacks entries.
    handles[1].read_index(TIMEOUT).await.unwrap();
    set_candidate(&handles, NodeId(2));
    handles[0].transfer_leader(NodeId(2), TIMEOUT).await.unwrap();
    wait_until_leader(&handles[1]).await;
    let finished = handles[1].finish_membership_change(TIMEOUT).await;
    assert!(matches!(finished, Err(ChangeError::Refused(_))), "{finished:?}");

    handles[0].read_index(TIMEOUT).await.unwrap();
    set_candidate(&handles, NodeId(1));
    handles[1].transfer_leader(NodeId(1), TIMEOUT).await.unwrap();
    wait_until_leader(&handles[0]).await;
    handles[0].finish_membership_change(TIMEOUT).await.unwrap();
    assert_eq!(handles[0].membership().voters.iter().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    for handle in &handles {
        handle.shutdown().await;
    }
}
