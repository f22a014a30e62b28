//! Detects replicas whose states differ at the same log index.
//!
//! Every node report carries the sender's [`StateHash`] at its latest checkpoint. Each replica compares it with the
//! hash that it had at that index. The results differ between replicas, so they are kept outside the replicated state.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use types::{NodeId, Time};

use crate::model::StateHash;
use crate::store::State;

/// Number of recent entries whose hashes are kept. A report about an older entry is not compared.
const HISTORY_ENTRIES: usize = 16_384;

/// Time between checkpoints. Nodes report once a second, so every node reports each checkpoint more than once.
const CHECKPOINT_INTERVAL_MS: u64 = 3_000;

/// The result of comparing a node's latest reported hash with ours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// The hashes are equal.
    Equal,
    /// The hashes differ.
    Different {
        /// The first log index at which the two hashes were seen to differ.
        since: u64,
    },
}

/// Compares this replica's recent hashes with those that nodes report.
#[derive(Debug, Default)]
pub struct HashMonitor {
    history: VecDeque<StateHash>,
    comparisons: BTreeMap<NodeId, Comparison>,
    /// The latest reported hash of each node that differs from this replica.
    mismatches: BTreeMap<NodeId, StateHash>,
    /// The number of the current checkpoint interval, and the hash after its first entry.
    checkpoint: Option<(u64, StateHash)>,
}

impl HashMonitor {
    /// Records the hash of `state`. Call it after every entry.
    pub fn record(&mut self, state: &State) {
        if self.history.len() == HISTORY_ENTRIES {
            self.history.pop_front();
        }
        self.history.push_back(state.replica_hash());
        self.comparisons.retain(|node, _| state.node(*node).is_some());
        self.mismatches.retain(|node, _| state.node(*node).is_some());
    }

    /// Makes the last recorded entry the checkpoint if its timestamp, `proposed_at`, is in a new interval. Timestamps
    /// come from the log, so replicas choose the same entries even if their states differ.
    pub fn update_checkpoint(&mut self, proposed_at: Time) {
        let interval = proposed_at.0 / CHECKPOINT_INTERVAL_MS;
        if self.checkpoint.is_none_or(|(current, _)| current != interval) {
            self.checkpoint = self.history.back().map(|hash| (interval, *hash));
        }
    }

    /// Returns the hash to report. Nodes report the same index, so their hashes can be compared with each other.
    #[must_use]
    pub fn checkpoint(&self) -> Option<StateHash> {
        self.checkpoint.map(|(_, hash)| hash)
    }

    /// Compares the hash that `node` reported with ours. Returns true if this is a new mismatch.
    pub fn compare(&mut self, node: NodeId, reported: StateHash) -> bool {
        let position = self.history.binary_search_by_key(&reported.index, |own| own.index);
        let Some(own) = position.ok().and_then(|position| self.history.get(position)) else { return false };
        let comparison = self.comparisons.entry(node).or_insert(Comparison::Equal);
        if *own == reported {
            *comparison = Comparison::Equal;
            self.mismatches.remove(&node);
            return false;
        }
        self.mismatches.insert(node, reported);
        if *comparison == Comparison::Equal {
            *comparison = Comparison::Different { since: reported.index };
            return true;
        }
        false
    }

    /// Returns the latest comparison with each node.
    #[must_use]
    pub const fn comparisons(&self) -> &BTreeMap<NodeId, Comparison> {
        &self.comparisons
    }

    /// Returns whether a majority of the voters agree with each other and differ from this replica.
    ///
    /// Their latest reports must carry the same hash for the same index, and that index must be in `indexes`. Reports
    /// from `own_node` do not count. The leader has no special weight, so a divergent leader cannot stop its followers.
    #[must_use]
    pub fn is_outvoted(&self, own_node: NodeId, state: &State, indexes: RangeInclusive<u64>) -> bool {
        let voters = state.voters();
        let hashes: Vec<StateHash> = voters
            .iter()
            .filter(|node| **node != own_node)
            .filter_map(|node| self.mismatches.get(node).copied())
            .filter(|hash| indexes.contains(&hash.index))
            .collect();
        hashes.iter().any(|hash| hashes.iter().filter(|other| *other == hash).count() > voters.len() / 2)
    }
}
