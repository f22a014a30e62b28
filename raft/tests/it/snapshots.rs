//! Snapshot transfer tests: resuming after an interruption, replacement by a newer snapshot, corruption at the sender,
//! and fetching from a peer when local snapshots are corrupt.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "test helpers")]

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::common::proxy::Proxy;
use crate::common::{
    KnownKeys, LineMachine, TIMEOUT, TestNode, lines, propose_lines, start_three_voters, wait_until, wait_until_leader,
};
use raft::{Member, Members, OpenError, RaftHandle};
use types::NodeId;

/// Size of one line.
const LINE_BYTES: usize = 512 * 1_024;
/// Number of lines in the snapshot. Two lines fill one chunk.
const LINE_COUNT: usize = 24;

/// Size of one snapshot chunk.
const CHUNK_BYTES: u64 = 1_024 * 1_024;
/// Allowance in bytes for handshakes, heartbeats and framing.
const OVERHEAD_BYTES: u64 = 256 * 1_024;

/// Starts a leader with a purged log and a snapshot of about a dozen chunks.
async fn leader_with_snapshot(node: &TestNode, known_keys: &KnownKeys) -> RaftHandle<LineMachine> {
    let leader = node.open(known_keys).await;
    leader.initialize(node.member(), TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    for round in 0..2 {
        // Use distinct lines, so that each chunk has a different checksum.
        for n in 0..LINE_COUNT / 2 {
            let line = format!("{round} {n} ").repeat(LINE_BYTES / 5);
            leader.propose(line.into_bytes(), TIMEOUT).await.unwrap();
        }
        leader.trigger_snapshot(TIMEOUT).await.unwrap();
    }
    let mut status = leader.watch_status();
    let purged = status.wait_for(|status| status.purged.is_some());
    assert!(tokio::time::timeout(TIMEOUT, purged).await.is_ok(), "the log was not purged");
    // A slow snapshot is triggered again, and may then be written twice.
    wait_until("no temporary file is left", || node.snapshots().len() == 2).await;
    leader
}

fn proxied_member(proxy: &Proxy, node: &TestNode) -> Member {
    Member { address: proxy.address.to_string(), ..node.member() }
}

fn newest_snapshot_size(node: &TestNode) -> u64 {
    fs::metadata(node.snapshots().last().unwrap()).unwrap().len()
}

fn incoming_files(node: &TestNode) -> Vec<PathBuf> {
    node.snapshots().into_iter().filter(|path| path.extension().is_some_and(|e| e == "incoming")).collect()
}

/// Returns the size in bytes of the complete chunks received so far.
fn received_bytes(node: &TestNode) -> u64 {
    incoming_files(node).first().map_or(0, |path| fs::metadata(path).unwrap().len() / CHUNK_BYTES * CHUNK_BYTES)
}

/// Adds the learner and waits until the proxy has interrupted the snapshot transfer.
async fn interrupt_transfer(leader: &RaftHandle<LineMachine>, learner: &TestNode, proxy: &Proxy, total_bytes: u64) {
    proxy.cut_after(total_bytes * 3 / 4);
    leader.add_learner(learner.id, proxied_member(proxy, learner), TIMEOUT).await.unwrap();
    wait_until("the connection is cut", || proxy.is_cut()).await;
    // Data in flow control windows and buffers may be lost when the connection drops.
    wait_until("part of the snapshot has arrived", || received_bytes(learner) >= 2 * CHUNK_BYTES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_requested_during_another_one_completes() {
    let node = TestNode::new(1).await;
    let leader = node.start_single_node().await;
    let release_file = node.dir.path().join("gate");
    leader.propose(format!("until {}", release_file.display()).into_bytes(), TIMEOUT).await.unwrap();
    let newer = async {
        leader.propose(b"newer".to_vec(), TIMEOUT).await.unwrap();
        let mut snapshot_taken = std::pin::pin!(leader.trigger_snapshot(TIMEOUT));
        // Request the second snapshot while the first is still blocked.
        assert!(futures::poll!(&mut snapshot_taken).is_pending());
        fs::write(&release_file, "").unwrap();
        snapshot_taken.await
    };
    let (first, second) = tokio::join!(leader.trigger_snapshot(TIMEOUT), newer);
    assert!(first.is_ok(), "{first:?}");
    assert_eq!(second.unwrap(), leader.status().last_log.unwrap(), "the second snapshot must include the newer entry");
    leader.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_transfer_resumes() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = leader_with_snapshot(&nodes[0], &known_keys).await;
    let total_bytes = newest_snapshot_size(&nodes[0]);
    let learner = nodes[1].open(&known_keys).await;
    let proxy = Proxy::start(nodes[1].listener.local_addr().unwrap()).await;
    interrupt_transfer(&leader, &nodes[1], &proxy, total_bytes).await;

    let before = proxy.forwarded();
    let received_bytes = received_bytes(&nodes[1]);
    proxy.heal();
    learner.await_applied(leader.status().last_log.unwrap(), TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);
    let sent = proxy.forwarded() - before;
    assert!(
        sent <= total_bytes - received_bytes + OVERHEAD_BYTES,
        "{sent} bytes were sent after the interruption, with {received_bytes} of {total_bytes} already received"
    );
    assert!(incoming_files(&nodes[1]).is_empty(), "the partial file must have been renamed");
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_snapshot_survives_receiver_restart() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = leader_with_snapshot(&nodes[0], &known_keys).await;
    let total_bytes = newest_snapshot_size(&nodes[0]);
    let learner = nodes[1].open(&known_keys).await;
    let proxy = Proxy::start(nodes[1].listener.local_addr().unwrap()).await;
    interrupt_transfer(&leader, &nodes[1], &proxy, total_bytes).await;
    learner.shutdown().await;
    drop(learner);

    // Simulate a crash with a torn tail and a flipped bit before it. The readable chunks must be kept.
    let partial = incoming_files(&nodes[1]).pop().unwrap();
    let mut bytes = fs::read(&partial).unwrap();
    let received_bytes = bytes.len() as u64 / CHUNK_BYTES * CHUNK_BYTES;
    bytes.truncate(bytes.len() - 100);
    let flipped = bytes.len() - 50;
    bytes[flipped] ^= 1;
    fs::write(&partial, &bytes).unwrap();

    let learner = nodes[1].open(&known_keys).await;
    let before = proxy.forwarded();
    proxy.heal();
    learner.await_applied(leader.status().last_log.unwrap(), TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);
    let sent = proxy.forwarded() - before;
    assert!(
        sent <= total_bytes - (received_bytes - CHUNK_BYTES) + OVERHEAD_BYTES,
        "{sent} bytes were sent after the restart, with {received_bytes} of {total_bytes} already received"
    );
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_snapshot_replaces_partial_one() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = leader_with_snapshot(&nodes[0], &known_keys).await;
    let total_bytes = newest_snapshot_size(&nodes[0]);
    let learner = nodes[1].open(&known_keys).await;
    let proxy = Proxy::start(nodes[1].listener.local_addr().unwrap()).await;
    interrupt_transfer(&leader, &nodes[1], &proxy, total_bytes).await;
    let partial = incoming_files(&nodes[1]);

    propose_lines(&leader, "newer", 3).await;
    leader.trigger_snapshot(TIMEOUT).await.unwrap();
    proxy.heal();
    learner.await_applied(leader.status().last_log.unwrap(), TIMEOUT).await.unwrap();
    assert_eq!(learner.state().state, leader.state().state);
    assert!(!partial[0].exists(), "the older partial snapshot must be removed");
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_is_not_replicated() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = leader_with_snapshot(&nodes[0], &known_keys).await;
    let newest = nodes[0].snapshots().pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&newest, bytes).unwrap();

    let learner = nodes[1].open(&known_keys).await;
    leader.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    learner.await_applied(leader.status().last_log.unwrap(), TIMEOUT).await.unwrap();
    assert_eq!(
        learner.state().state,
        leader.state().state,
        "the learner must catch up from the older snapshot and the log"
    );
    assert!(newest.with_extension("damaged").exists(), "the leader must quarantine the corrupt snapshot");
    // A replacement is written, because purging the log requires two snapshots.
    let complete =
        || nodes[0].snapshots().iter().filter(|path| path.extension().is_some_and(|e| e == "snapshot")).count();
    propose_lines(&leader, "more", 1).await;
    wait_until("there are two snapshots again", || complete() == 2).await;
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_corrupt_snapshots_fetches_from_peer() {
    let (nodes, known_keys, handles) = crate::common::start_three_voters().await;
    for round in 0..3 {
        propose_lines(&handles[0], &format!("round {round}"), 10).await;
        for handle in &handles {
            handle.await_applied(handles[0].state().applied, TIMEOUT).await.unwrap();
            handle.trigger_snapshot(TIMEOUT).await.unwrap();
        }
    }
    let mut status = handles[2].watch_status();
    let purged = status.wait_for(|status| status.purged.is_some());
    assert!(tokio::time::timeout(TIMEOUT, purged).await.is_ok(), "the log was not purged");
    handles[2].shutdown().await;
    for path in nodes[2].snapshots() {
        let mut bytes = fs::read(&path).unwrap();
        let offset = bytes.len() - 40;
        bytes[offset] ^= 1;
        fs::write(&path, bytes).unwrap();
    }
    propose_lines(&handles[0], "meanwhile", 5).await;

    // With no peers to fetch from, startup fails.
    let mut config = nodes[2].config();
    config.repair_timeout = Duration::from_millis(300);
    let error = nodes[2].open_with(config.clone(), &known_keys).await.unwrap_err();
    assert!(matches!(&error, OpenError::NoSnapshot { reason, .. } if reason.contains("no other node")), "{error}");
    assert_eq!(nodes[2].snapshots().len(), 2, "both snapshots must be quarantined, not deleted");

    config.repair_timeout = TIMEOUT;
    let known_members =
        Members { all: nodes.iter().map(|node| (node.id, node.member())).collect(), ..Members::default() };
    let repaired = nodes[2].open_with_members(config, &known_keys, known_members).await.unwrap();
    repaired.set_elections_enabled(false);
    repaired.read_index(TIMEOUT).await.unwrap();
    assert_eq!(lines(&repaired), lines(&handles[0]));

    // The repaired node is a full voter again, and forms a quorum with one other node.
    handles[1].shutdown().await;
    propose_lines(&handles[0], "with it", 3).await;
    repaired.read_index(TIMEOUT).await.unwrap();
    assert_eq!(lines(&repaired), lines(&handles[0]));
    handles[0].shutdown().await;
    repaired.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_snapshot_is_taken_without_leader() {
    let (nodes, known_keys, handles) = start_three_voters().await;
    propose_lines(&handles[0], "line", 10).await;
    for handle in &handles {
        handle.shutdown().await;
    }
    drop(handles);
    let open = async |node: &TestNode| {
        let mut config = node.config();
        config.snapshot_log_bytes_min = 1;
        node.open_with(config, &known_keys).await.unwrap()
    };
    // Restart a former follower. Its stored vote still names the previous leader.
    let follower = open(&nodes[1]).await;
    // Wait for several maintenance ticks.
    for _ in 0..10 {
        tokio::time::sleep(nodes[1].config().watermark_interval).await;
        assert_eq!(follower.status().snapshot, None);
    }

    let other = open(&nodes[2]).await;
    let mut status = follower.watch_status();
    let snapshot_taken = status.wait_for(|status| status.snapshot.is_some());
    assert!(
        tokio::time::timeout(TIMEOUT, snapshot_taken).await.is_ok(),
        "a snapshot must be taken once there is a leader"
    );
    follower.shutdown().await;
    other.shutdown().await;
}
