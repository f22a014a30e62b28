//! Builds the search index in the background from the durable records, one block at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use audit::{LogName, Record};
use types::limits::AUDIT_INDEX_BLOCK;

use super::error::ReadError;
use super::index::Index;
use super::log::Log;
use super::summary::Summary;

/// How long the indexer waits for a message before it checks the logs anyway.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A message to the indexer thread.
pub(super) enum IndexerMessage {
    /// Wakes the thread because a log has grown by a block or the store is closing.
    Wake,
    /// Delivers the summary of a completed block.
    Summary(LogName, u64, Summary),
}

/// Summaries received from the writers, by log and block.
type ReceivedSummaries = BTreeMap<(LogName, u64), Summary>;

/// The state of the indexer thread.
pub(super) struct Indexer {
    pub(super) logs: Arc<BTreeMap<LogName, Log>>,
    pub(super) index: Arc<Index>,
    pub(super) stop: Arc<AtomicBool>,
}

impl Indexer {
    /// Indexes the logs until `stop` is set.
    pub(super) fn run(self, messages: &Receiver<IndexerMessage>) {
        self.index.start();
        let mut received = ReceivedSummaries::new();
        while !self.stop.load(Ordering::Relaxed) {
            for (name, log) in self.logs.iter() {
                if let Err(error) = self.catch_up(*name, log, &mut received) {
                    // Readers of the log get this error themselves; the indexer only logs it.
                    tracing::error!(log = %name, %error, "cannot read the audit log to build its search index");
                }
            }
            // Any remaining summaries were not needed.
            received.clear();
            let first = match messages.recv_timeout(POLL_INTERVAL) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            for message in first.into_iter().chain(messages.try_iter()) {
                if let IndexerMessage::Summary(log, block, summary) = message {
                    received.insert((log, block), summary);
                }
            }
        }
    }

    /// Verifies the stored summaries of a log and creates the missing ones.
    fn catch_up(&self, name: LogName, log: &Log, received: &mut ReceivedSummaries) -> Result<(), ReadError> {
        while !self.stop.load(Ordering::Relaxed) {
            // Read this on every iteration, because a reset restarts the index at block 0.
            let block = self.index.verified_blocks(name);
            if block >= log.head().size / AUDIT_INDEX_BLOCK {
                break;
            }
            let end = (block + 1) * AUDIT_INDEX_BLOCK;
            match self.index.get_unverified(name, block) {
                Some(summary)
                    if read_records(log, end - 1, end)?.last().is_some_and(|last| summary.ends_with(last)) =>
                {
                    self.index.mark_verified(name, block);
                }
                Some(_) => self.index.reset(&format!("the summary of block {block} does not match log {name}")),
                None => {
                    let summary = match received.remove(&(name, block)) {
                        Some(summary) => summary,
                        None => Summary::from_records(&read_records(log, end - AUDIT_INDEX_BLOCK, end)?),
                    };
                    if !self.index.put(name, block, &summary) {
                        break;
                    }
                    self.index.mark_verified(name, block);
                }
            }
        }
        Ok(())
    }
}

fn read_records(log: &Log, from: u64, until: u64) -> Result<Vec<Record>, ReadError> {
    let mut records = Vec::new();
    log.records(from, until, |record| {
        records.push(record);
        true
    })?;
    Ok(records)
}
