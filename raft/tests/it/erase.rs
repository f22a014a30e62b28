//! Erasure tests: erased data must not remain in any of the node's files, even with concurrent writes.
#![expect(clippy::unwrap_used, reason = "a failure should stop the test")]

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use crate::common::{KnownKeys, TIMEOUT, TestNode, list_files};
use raft::{
    ChangeError, Config, DiskThresholds, FileKind, Machine, Members, RaftHandle, RecordAuthError, RecordCipher, Role,
};

/// Data that must not appear in any file after erasure.
const SECRET: &[u8] = b"wrapped-bytes-of-a-destroyed-version";

/// A cipher that does not encrypt, so that the files can be searched.
struct PlaintextCipher;

impl RecordCipher for PlaintextCipher {
    fn encrypt(&self, _: FileKind, _: &[u8], plaintext: &[u8]) -> Vec<u8> {
        plaintext.to_vec()
    }

    fn decrypt(&self, _: FileKind, _: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        Ok(ciphertext.to_vec())
    }
}

/// A state machine that stores only the number of payloads and the last one.
#[derive(Default)]
struct LastPayloadMachine(Arc<(u64, Vec<u8>)>);

impl Machine for LastPayloadMachine {
    type Snapshot = Arc<(u64, Vec<u8>)>;

    fn apply(&mut self, _: u64, payload: &[u8]) -> Vec<u8> {
        self.0 = Arc::new((self.0.0 + 1, payload.to_vec()));
        Vec::new()
    }

    fn on_membership_applied(&mut self, _: u64, _: &Members) {}

    fn snapshot(&self) -> Self::Snapshot {
        Arc::clone(&self.0)
    }

    fn write_snapshot(last: &Self::Snapshot, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        out(&last.0.to_be_bytes())?;
        out(&last.1)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        let mut last = Vec::new();
        input.read_exact(&mut count)?;
        input.read_to_end(&mut last)?;
        self.0 = Arc::new((u64::from_be_bytes(count), last));
        Ok(())
    }
}

async fn open(node: &TestNode) -> RaftHandle<LastPayloadMachine> {
    open_with(node, node.config()).await
}

async fn open_with(node: &TestNode, config: Config) -> RaftHandle<LastPayloadMachine> {
    let peer_config = node.peer_config(&KnownKeys::from_nodes([node]));
    RaftHandle::open(config, LastPayloadMachine::default(), Arc::new(PlaintextCipher), peer_config).await.unwrap()
}

async fn propose(handle: &RaftHandle<LastPayloadMachine>, payload: &[u8]) -> u64 {
    handle.propose(payload.to_vec(), TIMEOUT).await.unwrap().index
}

/// Returns the files under `dir` that contain the secret.
fn files_with_secret(dir: &Path) -> Vec<String> {
    let mut paths = Vec::new();
    for path in list_files(dir) {
        if path.is_dir() {
            paths.extend(files_with_secret(&path));
            continue;
        }
        let bytes = match std::fs::read(&path) {
            // A running node renames temporary files: its watermark, and a snapshot that was triggered twice.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.extension().is_some_and(|e| e == "tmp") => {
                continue;
            }
            result => result.unwrap(),
        };
        if bytes.windows(SECRET.len()).any(|window| window == SECRET) {
            paths.push(path.display().to_string());
        }
    }
    paths
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_removes_data_from_all_files() {
    let node = TestNode::new(1).await;
    let handle = open(&node).await;
    handle.initialize(node.member(), TIMEOUT).await.unwrap();
    let mut status = handle.watch_status();
    tokio::time::timeout(TIMEOUT, status.wait_for(|status| status.role == Role::Leader)).await.unwrap().unwrap();

    propose(&handle, b"before").await;
    propose(&handle, SECRET).await;
    handle.trigger_snapshot(TIMEOUT).await.unwrap();
    let upto = propose(&handle, b"the secret is gone from the state").await;
    // The secret is in the log and in a snapshot. Also put it in a quarantined snapshot.
    let log = node.log_dir();
    let snapshots = node.config().dir.join("snapshots");
    assert!(!files_with_secret(&log).is_empty() && !files_with_secret(&snapshots).is_empty());
    // A snapshot of this size is normally removed over many seconds.
    std::fs::File::options().write(true).open(&node.snapshots()[0]).unwrap().set_len(128 << 20).unwrap();
    std::fs::write(snapshots.join("1-1.damaged"), SECRET).unwrap();

    // Keep appending during the erasure. Later entries must not prevent removal of the closed file.
    let writer = {
        let handle = handle.clone();
        tokio::spawn(async move {
            for _ in 0..400 {
                propose(&handle, b"after").await;
                tokio::task::yield_now().await;
            }
        })
    };
    let ticker = {
        let handle = handle.clone();
        tokio::spawn(async move {
            let mut tick = tokio::time::interval(std::time::Duration::from_millis(100));
            while handle.propose(b"tick".to_vec(), TIMEOUT).await.is_ok() {
                tick.tick().await;
            }
        })
    };
    let erased = handle.erase(upto, TIMEOUT).await.unwrap();
    assert!(erased >= upto);
    assert_eq!(files_with_secret(node.dir.path()), Vec::<String>::new());
    assert!(handle.erase(upto, TIMEOUT).await.unwrap() >= upto, "repeating the erasure must succeed");

    writer.await.unwrap();
    ticker.abort();
    let _ = ticker.await;
    let count = handle.state().state.0;
    handle.shutdown().await;
    let reopened = open(&node).await;
    let mut views = reopened.watch_state();
    tokio::time::timeout(TIMEOUT, views.wait_for(|view| view.state.0 >= count)).await.unwrap().unwrap();
    assert_eq!(files_with_secret(node.dir.path()), Vec::<String>::new());
    reopened.shutdown().await;
}

/// Without space for another snapshot, erasure fails and neither pads the log file nor writes a snapshot. It succeeds
/// once space is available.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_fails_until_disk_has_space() {
    let node = TestNode::new(1).await;
    let full = Config {
        disk_thresholds: DiskThresholds { low: u64::MAX / 2, sufficient: u64::MAX / 2, exhausted: 0 },
        ..node.config()
    };
    let handle = open_with(&node, full).await;
    handle.initialize(node.member(), TIMEOUT).await.unwrap();
    let mut status = handle.watch_status();
    tokio::time::timeout(TIMEOUT, status.wait_for(|status| status.role == Role::Leader)).await.unwrap().unwrap();
    let propose_critical =
        async |payload: &[u8]| handle.propose_critical(payload.to_vec(), TIMEOUT).await.unwrap().index;
    propose_critical(SECRET).await;
    let upto = propose_critical(b"the secret is gone from the state").await;
    let log_size =
        || list_files(&node.log_dir()).iter().map(|path| std::fs::metadata(path).unwrap().len()).sum::<u64>();
    let before = log_size();
    for _ in 0..2 {
        let error = handle.erase(upto, TIMEOUT).await.unwrap_err();
        assert!(matches!(error, ChangeError::DiskFull { missing_bytes } if missing_bytes > 1 << 40), "{error}");
    }
    assert_eq!(log_size(), before, "the log must not grow");
    assert_eq!(handle.status().snapshot, None);
    assert!(!files_with_secret(&node.log_dir()).is_empty());
    handle.shutdown().await;

    let handle = open(&node).await;
    let ticker = {
        let handle = handle.clone();
        tokio::spawn(async move {
            let mut tick = tokio::time::interval(std::time::Duration::from_millis(50));
            loop {
                let _ = handle.propose(b"tick".to_vec(), TIMEOUT).await;
                tick.tick().await;
            }
        })
    };
    assert!(handle.erase(upto, TIMEOUT).await.unwrap() >= upto, "erasure must succeed once there is space");
    assert_eq!(files_with_secret(node.dir.path()), Vec::<String>::new());
    ticker.abort();
    let _ = ticker.await;
    handle.shutdown().await;
}
