//! Tests of the log store: sync failures are permanent, truncation lowers the watermark, and reads are limited in size.

use std::io;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use types::{ClusterId, NodeId};

use crate::config::{BATCH_BYTES, Config};
use crate::storage::log;
use crate::storage::log::LogStore;
use crate::testkit::PlaintextCipher;
use crate::type_config::{Entry, EntryPayload, Payload, Vote, log_id};

fn config(dir: &tempfile::TempDir) -> Config {
    Config::new(ClusterId([1; 16]), NodeId(1), dir.path())
}

fn open(dir: &tempfile::TempDir) -> LogStore {
    log::open(&config(dir), Arc::new(PlaintextCipher)).unwrap()
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(Payload(vec![7; bytes])) }
}

#[tokio::test]
async fn writes_are_rejected_after_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.blocking_append([entry(1, 0, 1)]).await.unwrap();
    log.mark_failed(&io::Error::other("the disk is gone"));
    let appended = log.append([entry(1, 1, 1)], IOFlushed::noop()).await;
    assert!(appended.unwrap_err().to_string().contains("the disk is gone"));
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(log.save_committed(Some(log_id(1, 0))).await.is_err());
    assert!(log.truncate_after(None).await.is_err());
    assert!(log.purge(log_id(1, 0)).await.is_err());
    assert_eq!(log.try_get_log_entries(0..9).await.unwrap().len(), 1, "earlier entries must remain readable");
}

#[tokio::test]
async fn truncation_lowers_watermark() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.blocking_append((0..10).map(|index| entry(1, index, 1))).await.unwrap();
    log.advance_watermark().unwrap();
    log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    log.truncate_after(Some(log_id(1, 8))).await.unwrap();
    log.advance_watermark().unwrap();
    drop(log);

    let mut log = open(&dir);
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(1, 4)), "the second truncation was past the end and must have no effect");
    log.blocking_append([entry(2, 5, 1)]).await.unwrap();
    assert_eq!(log.try_get_log_entries(4..9).await.unwrap().len(), 2);
}

#[tokio::test]
async fn lost_vote_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.save_vote(&Vote::new(3, 2)).await.unwrap();
    drop(log);
    std::fs::remove_dir_all(config(&dir).log_dir()).unwrap();
    let error = log::open(&config(&dir), Arc::new(PlaintextCipher)).err().unwrap().to_string();
    assert!(error.contains("its vote is none"), "{error}");
}

#[tokio::test]
async fn replication_batches_are_limited_by_size() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.blocking_append((0..8).map(|index| entry(1, index, BATCH_BYTES / 3))).await.unwrap();
    let batch = log.limited_get_log_entries(0, 8).await.unwrap();
    assert_eq!(batch.len(), 3, "three entries plus overhead reach the batch limit");
    let all: Vec<_> = futures::StreamExt::collect(log.entries_stream(0..8).await).await;
    assert_eq!(all.len(), 8);
    assert!(all.iter().all(Result::is_ok));
    assert!(log.limited_get_log_entries(8, 8).await.unwrap().is_empty());
}
