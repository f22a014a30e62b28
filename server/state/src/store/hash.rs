//! The hash of the whole state, by which nodes detect that they have diverged.

use super::State;
use super::row_sum::RowSum;
use super::schema::PROGRESS;
use crate::model::{Progress, StateHash};

impl State {
    /// Returns the hash of the whole state. It is maintained incrementally, and is equal on all nodes at the same
    /// index.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.sum_except(&[], &self.progress).to_bytes()
    }

    /// Returns the hash of the state without the log index, the time, the idempotency table and the audit frontier. A refused
    /// entry leaves this hash unchanged.
    #[must_use]
    pub fn content_hash(&self) -> [u8; 32] {
        let Progress { index, time, leader_uptime, audit, .. } = Progress::default();
        let progress = Progress { index, time, leader_uptime, audit, ..self.progress.clone() };
        self.sum_except(&[self.idempotency_table.number(), self.horizon_table.number()], &progress).to_bytes()
    }

    /// Returns the hash that running nodes compare. It covers the cluster audit log and every table except the
    /// idempotency records, whose error messages may differ between builds.
    #[must_use]
    pub fn replica_hash(&self) -> StateHash {
        let sum = self.sum_except(&[self.idempotency_table.number()], &self.progress);
        StateHash { index: self.progress.index, hash: sum.to_bytes() }
    }

    /// Adds up `progress` and the sums of all tables except those with the given numbers.
    pub(super) fn sum_except(&self, excluded: &[u8], progress: &Progress) -> RowSum {
        let mut sum = RowSum::default();
        for table in self.tables().into_iter().filter(|table| !excluded.contains(&table.number())) {
            sum.merge(table.stored_sum());
        }
        sum.add(PROGRESS, &(), progress);
        sum
    }
}
