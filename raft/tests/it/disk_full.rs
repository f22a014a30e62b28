//! Full disk tests: changes are refused before a write can fail, a leader transfers leadership, a full follower does
//! not block the cluster, and nodes recover when space is freed. The tests use small tmpfs mounts.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "test helpers")]

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::common::{
    KnownKeys, LineMachine, TIMEOUT, TestNode, lines, propose_lines, set_candidate, wait_for_any_leader,
    wait_until_leader,
};
use raft::{Config, DiskSpace, DiskThresholds, ProposeError, RaftHandle, Role};
use types::NodeId;

const MIB: u64 = 1_024 * 1_024;

/// A small tmpfs that is unmounted on drop.
struct SmallDisk {
    mount: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts a tmpfs of `mib` MiB.
    fn new(mib: u64) -> Self {
        let mount = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
            .arg(mount.path())
            .status();
        assert!(mounted.is_ok_and(|status| status.success()), "cannot mount a tmpfs; run as root");
        Self { mount }
    }

    fn path(&self) -> &Path {
        self.mount.path()
    }

    fn filler_path(&self) -> PathBuf {
        self.path().join("filler")
    }

    /// Fills the disk until about `free_bytes` remain.
    fn fill_leaving(&self, free_bytes: u64) {
        let stat = rustix::fs::statvfs(self.path()).unwrap();
        let free = stat.f_bavail * stat.f_frsize;
        let mut file = File::options().create(true).append(true).open(self.filler_path()).unwrap();
        // The write may run out of space slightly early.
        let _ = file.write_all(&vec![1; usize::try_from(free.saturating_sub(free_bytes)).unwrap()]);
    }

    fn free_space(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn config(node: &TestNode, disk: &SmallDisk) -> Config {
    Config {
        dir: disk.path().join("raft"),
        watermark_path: disk.path().join("raft.witness"),
        log_chunk_bytes: usize::try_from(2 * MIB).unwrap(),
        disk_thresholds: DiskThresholds { low: 6 * MIB, sufficient: 10 * MIB, exhausted: 3 * MIB },
        disk_check_interval: Duration::from_millis(20),
        ..node.config()
    }
}

async fn wait_for_disk_space(handle: &RaftHandle<LineMachine>, expected: DiskSpace) {
    let mut status = handle.watch_status();
    let reached = status.wait_for(|status| status.disk_space == expected);
    let reached = tokio::time::timeout(TIMEOUT, reached).await;
    assert!(reached.is_ok(), "expected {expected:?}, got {:?}", handle.status().disk_space);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn changes_are_refused_while_disk_space_is_low() {
    let disk = SmallDisk::new(32);
    let node = TestNode::new(1).await;
    let known_keys = KnownKeys::from_nodes([&node]);
    let handle = node.open_with(config(&node, &disk), &known_keys).await.unwrap();
    handle.initialize(node.member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handle).await;
    propose_lines(&handle, "before", 5).await;

    disk.fill_leaving(5 * MIB);
    wait_for_disk_space(&handle, DiskSpace::Low).await;
    let result = handle.propose(b"no".to_vec(), TIMEOUT).await;
    assert!(matches!(result, Err(ProposeError::DiskFull { .. })), "{result:?}");
    handle.propose_critical(b"vital".to_vec(), TIMEOUT).await.unwrap();
    handle.read_index(TIMEOUT).await.unwrap();
    assert_eq!(lines(&handle).len(), 6);

    // On a completely full disk, the preallocated log space still accepts a limited number of critical entries, and no
    // write fails.
    disk.fill_leaving(0);
    let mut accepted = 0;
    loop {
        match handle.propose_critical(vec![b'v'; 32 * 1_024], TIMEOUT).await {
            Ok(_) => accepted += 1,
            Err(ProposeError::DiskFull { .. }) => break,
            Err(other) => panic!("after {accepted} entries: {other}"),
        }
        assert!(accepted < 1_000, "critical entries must eventually be refused");
    }
    assert!(accepted > 5, "only {accepted} entries were accepted");
    assert_eq!((handle.status().role, handle.status().failure.clone()), (Role::Leader, None));
    handle.read_index(TIMEOUT).await.unwrap();

    disk.free_space();
    wait_for_disk_space(&handle, DiskSpace::Sufficient).await;
    propose_lines(&handle, "after", 5).await;
    let expected = lines(&handle);
    handle.shutdown().await;
    drop(handle);
    let reopened = node.open_with(config(&node, &disk), &known_keys).await.unwrap();
    wait_until_leader(&reopened).await;
    assert_eq!(lines(&reopened), expected);
    reopened.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn full_node_yields_leadership_without_blocking_cluster() {
    let disk = SmallDisk::new(32);
    let nodes = [TestNode::new(1).await, TestNode::new(2).await, TestNode::new(3).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let mut handles = vec![nodes[0].open_with(config(&nodes[0], &disk), &known_keys).await.unwrap()];
    handles[0].initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handles[0]).await;
    for node in &nodes[1..] {
        handles.push(node.open(&known_keys).await);
        set_candidate(&handles, NodeId(1));
        handles[0].add_learner(node.id, node.member(), TIMEOUT).await.unwrap();
        handles[0].promote(node.id, TIMEOUT).await.unwrap();
    }
    propose_lines(&handles[0], "before", 5).await;

    // The full node chooses its successor. If that transfer times out, the others must be able to hold an election.
    handles[1..].iter().for_each(|handle| handle.set_elections_enabled(true));
    disk.fill_leaving(5 * MIB);
    let leader = wait_for_any_leader(&handles[1..]).await;
    set_candidate(&handles, leader.status().node);
    propose_lines(leader, "by another", 5).await;
    wait_for_disk_space(&handles[0], DiskSpace::Low).await;

    // Write more than the full disk can store. The other two nodes continue, and the full node keeps running.
    disk.fill_leaving(0);
    for n in 0..40 {
        leader.propose(format!("{n} {}", "x".repeat(128 * 1_024)).into_bytes(), TIMEOUT).await.unwrap();
    }
    wait_for_disk_space(&handles[0], DiskSpace::Exhausted).await;
    assert_eq!(handles[0].status().failure, None);
    assert!(handles[0].status().last_log < leader.status().last_log, "the full node must lag behind the leader");

    disk.free_space();
    handles[0].await_applied(leader.state().applied, TIMEOUT).await.unwrap();
    assert_eq!(handles[0].state().state, leader.state().state);
    wait_for_disk_space(&handles[0], DiskSpace::Sufficient).await;
    for handle in &handles {
        handle.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn snapshot_waits_for_disk_space() {
    let disk = SmallDisk::new(32);
    let node = TestNode::new(1).await;
    let mut config = config(&node, &disk);
    config.snapshot_log_bytes_min = 512 * 1_024;
    let handle = node.open_with(config, &KnownKeys::from_nodes([&node])).await.unwrap();
    handle.initialize(node.member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handle).await;
    disk.fill_leaving(5 * MIB);
    wait_for_disk_space(&handle, DiskSpace::Low).await;
    for n in 0..8 {
        handle.propose_critical(format!("{n} {}", "y".repeat(100 * 1_024)).into_bytes(), TIMEOUT).await.unwrap();
    }
    assert_eq!(handle.status().snapshot, None, "no snapshot must be taken while space is low");
    disk.free_space();
    let mut status = handle.watch_status();
    let snapshot_taken = status.wait_for(|status| status.snapshot.is_some());
    assert!(
        tokio::time::timeout(TIMEOUT, snapshot_taken).await.is_ok(),
        "a snapshot must be taken once there is space"
    );
    handle.shutdown().await;
}
