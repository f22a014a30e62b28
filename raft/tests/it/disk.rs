//! Single-node storage tests: snapshots, purges, corruption, torn tails, another node's directory, and encryption at
//! rest.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "test helpers")]

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::{
    KnownKeys, LineMachine, TIMEOUT, TestCipher, TestNode, lines, list_files, propose_lines, wait_until,
    wait_until_leader,
};
use raft::{FileKind, Machine as _, OpenError, RaftHandle, RecordAuthError, RecordCipher};

/// Counts how often a snapshot record with the line `round 0` is decrypted.
struct CountingCipher(Arc<dyn RecordCipher>, AtomicU64);

impl RecordCipher for CountingCipher {
    fn encrypt(&self, kind: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        self.0.encrypt(kind, aad, plaintext)
    }

    fn decrypt(&self, kind: FileKind, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let plaintext = self.0.decrypt(kind, aad, ciphertext)?;
        if kind == FileKind::Snapshot && plaintext.windows(7).any(|window| window == b"round 0") {
            self.1.fetch_add(1, Ordering::Relaxed);
        }
        Ok(plaintext)
    }
}

async fn reopen(node: &TestNode) -> Result<RaftHandle<LineMachine>, OpenError> {
    node.try_open(&KnownKeys::from_nodes([node])).await
}

/// Writes lines and three snapshots, of which two are kept, then shuts down. Returns the lines.
async fn populate_with_snapshots(node: &TestNode) -> Vec<String> {
    let handle = node.start_single_node().await;
    for round in 0..3 {
        propose_lines(&handle, &format!("round {round}"), 10).await;
        handle.trigger_snapshot(TIMEOUT).await.unwrap();
    }
    propose_lines(&handle, "tail", 5).await;
    let mut status = handle.watch_status();
    let purged = status.wait_for(|status| status.purged.is_some_and(|index| index > 20));
    assert!(
        tokio::time::timeout(TIMEOUT, purged).await.is_ok(),
        "the log must be purged up to the second of three snapshots"
    );
    assert!(handle.status().purged < handle.status().snapshot, "the log must not be purged up to the newest snapshot");
    let lines = lines(&handle);
    handle.shutdown().await;
    lines
}

fn flip_bit(path: &Path, from_end: usize) {
    let mut bytes = fs::read(path).unwrap();
    let offset = bytes.len() - from_end;
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn last_wal_file(node: &TestNode) -> PathBuf {
    let chunks = list_files(&node.log_dir());
    chunks.into_iter().rfind(|path| path.extension().is_some_and(|extension| extension == "wal")).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_restore_purged_entries() {
    let node = TestNode::new(1).await;
    let before = populate_with_snapshots(&node).await;
    assert_eq!(node.snapshots().len(), 2, "two snapshots must be kept");
    let cipher = Arc::new(CountingCipher(TestCipher::with_key(node.storage_key), AtomicU64::new(0)));
    let peer_config = node.peer_config(&KnownKeys::from_nodes([&node]));
    // Take the count at the end of the restore. After that, the maintenance task may verify both snapshots at any time.
    let (sender, counts) = std::sync::mpsc::channel();
    let counter = cipher.clone();
    let machine = LineMachine::with_restore_hook(move || sender.send(counter.1.load(Ordering::Relaxed)).unwrap());
    let reopened = RaftHandle::open(node.config(), machine, cipher, peer_config).await.unwrap();
    assert_eq!(counts.try_iter().collect::<Vec<_>>(), [1], "startup must read the snapshot only once");
    wait_until_leader(&reopened).await;
    assert_eq!(lines(&reopened), before);
    propose_lines(&reopened, "more", 1).await;
    assert_eq!(lines(&reopened).len(), before.len() + 1);

    // The maintenance task finishes the removal of a large obsolete snapshot.
    OpenOptions::new().write(true).open(&node.snapshots()[0]).unwrap().set_len(12 << 20).unwrap();
    reopened.trigger_snapshot(TIMEOUT).await.unwrap();
    wait_until("only two snapshots are left", || node.snapshots().len() == 2).await;
    reopened.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_falls_back_to_older_one() {
    let node = TestNode::new(1).await;
    let before = populate_with_snapshots(&node).await;
    let snapshots = node.snapshots();
    flip_bit(&snapshots[1], 40);
    let reopened = reopen(&node).await.unwrap();
    wait_until_leader(&reopened).await;
    assert_eq!(lines(&reopened), before, "the older snapshot and the log must restore all lines");
    assert!(snapshots[1].with_extension("damaged").exists(), "the corrupt snapshot must be quarantined, not deleted");
    reopened.shutdown().await;

    // If all snapshots are corrupt, startup fails.
    for path in node.snapshots().iter().filter(|path| path.extension().is_some_and(|e| e == "snapshot")) {
        flip_bit(path, 40);
    }
    let error = reopen(&node).await.unwrap_err();
    assert!(matches!(error, OpenError::NoSnapshot { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_with_lost_entries_is_rejected() {
    let node = TestNode::new(1).await;
    let handle = node.start_single_node().await;
    propose_lines(&handle, "line", 50).await;
    handle.shutdown().await;
    drop(handle);

    // Truncate the log below the watermark.
    let path = last_wal_file(&node);
    let original = fs::read(last_wal_file(&node)).unwrap();
    fs::write(&path, &original[..original.len() * 2 / 3]).unwrap();
    let error = reopen(&node).await.unwrap_err();
    assert!(matches!(&error, OpenError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains("rejoin under a new id"), "{error}");
    assert_eq!(fs::read(&path).unwrap().len(), original.len() * 2 / 3, "a rejected log must not be modified");

    // Zero the tail instead of truncating it, as some file systems do after a crash.
    let mut zeroed = original.clone();
    zeroed[original.len() * 2 / 3..].fill(0);
    fs::write(&path, &zeroed).unwrap();
    assert!(matches!(reopen(&node).await, Err(OpenError::Corrupt { .. })));

    // Flip one bit in the middle.
    let mut flipped = original.clone();
    flipped[original.len() / 2] ^= 1;
    fs::write(&path, &flipped).unwrap();
    assert!(matches!(reopen(&node).await, Err(OpenError::Corrupt { .. })));

    // The original file still opens.
    fs::write(&path, &original).unwrap();
    let reopened = reopen(&node).await.unwrap();
    wait_until_leader(&reopened).await;
    assert_eq!(lines(&reopened).len(), 50);
    reopened.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_torn_tail_is_truncated() {
    let node = TestNode::new(1).await;
    let handle = node.start_single_node().await;
    propose_lines(&handle, "line", 10).await;
    handle.shutdown().await;
    drop(handle);

    // Append an incomplete record: the `append` type and part of a position.
    let mut log = OpenOptions::new().append(true).open(last_wal_file(&node)).unwrap();
    log.write_all(&[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0]).unwrap();
    drop(log);
    let reopened = reopen(&node).await.unwrap();
    wait_until_leader(&reopened).await;
    assert_eq!(lines(&reopened).len(), 10);
    propose_lines(&reopened, "after", 1).await;
    reopened.shutdown().await;
    drop(reopened);
    let third = reopen(&node).await.unwrap();
    wait_until_leader(&third).await;
    assert_eq!(lines(&third).len(), 11);
    third.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_foreign_directory_is_rejected() {
    let mut node = TestNode::new(1).await;
    let handle = node.start_single_node().await;
    propose_lines(&handle, "line", 3).await;
    handle.shutdown().await;
    drop(handle);
    let config = node.config();

    node.storage_key = 8;
    assert!(matches!(reopen(&node).await, Err(OpenError::Undecryptable { .. })), "wrong storage key");
    node.storage_key = 7;
    node.id = types::NodeId(2);
    assert!(matches!(reopen(&node).await, Err(OpenError::Undecryptable { .. })), "wrong node");
    node.id = types::NodeId(1);
    node.cluster = types::ClusterId([9; 16]);
    assert!(matches!(reopen(&node).await, Err(OpenError::Undecryptable { .. })), "wrong cluster");
    node.cluster = crate::common::CLUSTER;

    // Without the watermark file, the log cannot be verified.
    let watermark = fs::read(&config.watermark_path).unwrap();
    fs::remove_file(&config.watermark_path).unwrap();
    let error = reopen(&node).await.unwrap_err();
    assert!(error.to_string().contains("no watermark file"), "{error}");
    fs::write(&config.watermark_path, watermark).unwrap();

    // A voter whose log is missing has lost its votes.
    fs::remove_dir_all(&config.dir).unwrap();
    let error = reopen(&node).await.unwrap_err();
    assert!(matches!(error, OpenError::Corrupt { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_cannot_be_opened_twice() {
    let node = TestNode::new(1).await;
    let handle = node.start_single_node().await;
    let error = reopen(&node).await.unwrap_err();
    assert!(error.to_string().contains("in use"), "{error}");
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_growth_triggers_snapshot() {
    let node = TestNode::new(1).await;
    let mut config = node.config();
    config.snapshot_log_bytes_min = 64 * 1_024;
    let handle = node.open_with(config, &KnownKeys::from_nodes([&node])).await.unwrap();
    handle.initialize(node.member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handle).await;
    let mut status = handle.watch_status();
    for n in 0..20 {
        propose_lines(&handle, &format!("{n} {}", "y".repeat(8_000)), 1).await;
    }
    let snapshot_taken = status.wait_for(|status| status.snapshot.is_some());
    assert!(tokio::time::timeout(TIMEOUT, snapshot_taken).await.is_ok(), "160 kB of log must trigger a snapshot");
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_plaintext_is_written_to_disk() {
    const CANARY: &str = "canary-4c7f-in-the-mine";
    let node = TestNode::new(1).await;
    let handle = node.start_single_node().await;
    propose_lines(&handle, CANARY, 5).await;
    handle.trigger_snapshot(TIMEOUT).await.unwrap();
    propose_lines(&handle, CANARY, 5).await;
    let address = node.member().address;
    handle.shutdown().await;

    let mut dirs = vec![node.dir.path().to_path_buf()];
    let mut files_checked = 0;
    while let Some(dir) = dirs.pop() {
        for path in list_files(&dir) {
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            let bytes = fs::read(&path).unwrap();
            files_checked += usize::from(!bytes.is_empty());
            for canary in [CANARY.as_bytes(), address.as_bytes()] {
                let found = bytes.windows(canary.len()).any(|window| window == canary);
                assert!(!found, "found plaintext `{}` in {}", String::from_utf8_lossy(canary), path.display());
            }
        }
    }
    assert!(files_checked >= 3, "the log, snapshot and watermark files must all be checked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeded_node_starts_from_given_state() {
    let node = TestNode::new(7).await;
    let initial_lines: Vec<Vec<u8>> = (0..1_000).map(|n| format!("given {n}").into_bytes()).collect();
    let seed = |node: &TestNode| {
        let initial_lines = Arc::new(initial_lines.clone());
        raft::seed(&node.config(), crate::common::TestCipher::with_key(node.storage_key), node.member(), 41, |out| {
            LineMachine::write_snapshot(&initial_lines, out)
        })
    };
    seed(&node).unwrap();
    assert!(seed(&node).is_err(), "seeding must not overwrite existing files");
    for round in 0_u64..3 {
        let handle = reopen(&node).await.unwrap();
        wait_until_leader(&handle).await;
        propose_lines(&handle, &format!("round {round}"), 5).await;
        assert_eq!(lines(&handle).len() as u64, 1_000 + 5 * (round + 1));
        assert!(handle.state().applied > 41 + 5 * round, "indexes must continue from the seeded index");
        assert!(handle.membership().is_voter(node.id));
        handle.trigger_snapshot(TIMEOUT).await.unwrap();
        handle.shutdown().await;
    }
}
