//! Tests durability, failure handling and search through the audit store's interface.

mod crash;
mod faults;
mod retention;
mod search;
mod store;

use std::path::Path;
use std::sync::Arc;

use audit::verify::Verifier;
use audit::{Event, Head, LogName, Report, Text};
use types::{Action, NodeId, OperatorName, Principal, Time};

use crate::Durability::Synced;
use crate::disk::{Disk, RealDisk};
use crate::{AuditStore, OpenError, ReadError};

const NODE: NodeId = NodeId(1);
/// Two reserve chunks, so the third write to a full disk fails.
const RESERVE_BYTES: u64 = 2 * 1_024 * 1_024;
const LOG: LogName = LogName::Node(NODE);

fn operator(name: &str) -> Principal {
    Principal::Operator(OperatorName::parse(name).expect("valid name"))
}

fn event(n: u64) -> Event {
    let resource = Text::sanitize(&format!("namespaces/default/keys/key-{}", n % 7));
    Event { resource, ..Event::allowed(Time(1_000 + n), operator("root"), Action::Decrypt) }
}

fn cluster_leaf(index: u64) -> Vec<u8> {
    let rotate = Event::allowed(Time(index), operator("root"), Action::RotateKey);
    rotate.into_record(LogName::Cluster, index).to_leaf()
}

fn open(dir: &Path, committed: &[Head]) -> Result<AuditStore, OpenError> {
    AuditStore::open(dir, NODE, committed, Some(0))
}

/// Opens a store whose segments rotate after `segment_bytes` bytes.
fn open_small(dir: &Path, committed: &[Head], segment_bytes: u64) -> Result<AuditStore, OpenError> {
    open_on(Arc::new(RealDisk), dir, committed, segment_bytes)
}

fn open_on(disk: Arc<dyn Disk>, dir: &Path, committed: &[Head], segment_bytes: u64) -> Result<AuditStore, OpenError> {
    AuditStore::open_with(dir, NODE, committed, Some(RESERVE_BYTES), |options| {
        options.disk = disk;
        options.segment_bytes = segment_bytes;
    })
}

/// Reads a whole log and verifies it against its own head and `heads`.
async fn verify(store: &AuditStore, log: LogName, mut heads: Vec<Head>) -> Result<Report, ReadError> {
    let head = store.head(log).expect("the log exists");
    heads.push(head);
    let mut verifier = Verifier::new(log, &heads);
    let mut next = 0;
    while next < head.size {
        let chunk = store.read(log, next, head.size, 10_000).await?;
        chunk.leaves.iter().for_each(|leaf| verifier.push(leaf));
        next = chunk.end();
    }
    Ok(verifier.finish())
}

/// Appends `count` events sequentially, starting at index `from`.
async fn fill(store: &AuditStore, from: u64, count: u64) {
    for n in from..from + count {
        let position = store.append(event(n), Synced).await.expect("recorded");
        assert_eq!((position.log, position.index), (LOG, n));
    }
}

fn files(dir: &Path) -> Vec<std::path::PathBuf> {
    segment_files(dir, LOG)
}

fn segment_files(dir: &Path, log: LogName) -> Vec<std::path::PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(dir.join(log.to_string()))
        .expect("log directory exists")
        .map(|entry| entry.expect("dir entry").path())
        .collect();
    files.sort();
    files
}
