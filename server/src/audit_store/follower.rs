//! Reads a log page by page as it grows.

use audit::{Head, Record};
use tokio::sync::watch;
use types::limits::PAGE_SIZE_MAX;

use super::{AuditStore, ReadError};

/// A position in one log.
#[derive(Debug)]
pub(crate) struct Follower {
    head: watch::Receiver<Head>,
    next: u64,
}

impl Follower {
    /// Starts at the current end of the log. `head` comes from [`AuditStore::subscribe`].
    pub(crate) fn new(head: watch::Receiver<Head>) -> Self {
        let next = head.borrow().size;
        Self { head, next }
    }

    /// Returns the index of the next record to read.
    pub(crate) const fn position(&self) -> u64 {
        self.next
    }

    /// Waits until there is an unread record. Returns false if the log is closed first.
    pub(crate) async fn wait(&mut self) -> bool {
        let next = self.next;
        self.head.wait_for(|head| head.size > next).await.is_ok()
    }

    /// Returns the next page of unread records, which may be empty.
    ///
    /// # Errors
    /// Fails like [`AuditStore::records`].
    pub(crate) async fn next_page(&mut self, store: &AuditStore) -> Result<Vec<Record>, ReadError> {
        let log = self.head.borrow().log;
        let records = store.records(log, self.next, PAGE_SIZE_MAX).await?;
        self.next += records.len() as u64;
        Ok(records)
    }
}
