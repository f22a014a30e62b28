//! Detects replicas whose states differ at the same log index.
//!
//! Every node report carries the sender's [`StateHash`]. Each replica compares it with the hash that it had at that
//! index. The results differ between replicas, so they are kept outside the replicated state.

use std::collections::{BTreeMap, VecDeque};

use types::NodeId;

use crate::model::StateHash;
use crate::store::State;

/// Number of recent entries whose hashes are kept. A report about an older entry is not compared.
const HISTORY_ENTRIES: usize = 16_384;

/// The result of comparing a node's latest reported hash with ours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// The hashes are equal.
    Equal,
    /// The hashes differ.
    Different {
        /// The first index at which they were seen to differ.
        since: u64,
    },
}

/// Compares this replica's recent hashes with those that nodes report.
#[derive(Debug, Default)]
pub struct HashMonitor {
    history: VecDeque<StateHash>,
    comparisons: BTreeMap<NodeId, Comparison>,
}

impl HashMonitor {
    /// Records the hash of `state`. Call it after every entry.
    pub fn record(&mut self, state: &State) {
        if self.history.len() == HISTORY_ENTRIES {
            self.history.pop_front();
        }
        self.history.push_back(state.replica_hash());
        self.comparisons.retain(|node, _| state.node(*node).is_some());
    }

    /// Compares the hash that `node` reported with ours. Returns true if this is a new mismatch.
    pub fn compare(&mut self, node: NodeId, reported: StateHash) -> bool {
        let position = self.history.binary_search_by_key(&reported.index, |own| own.index);
        let Some(own) = position.ok().and_then(|position| self.history.get(position)) else { return false };
        let comparison = self.comparisons.entry(node).or_insert(Comparison::Equal);
        if *own == reported {
            *comparison = Comparison::Equal;
        } else if *comparison == Comparison::Equal {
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

    /// Returns whether a majority of the voters, not counting `own_node`, differed from this replica at or before
    /// `index`. The leader has no special weight, so a divergent leader cannot stop its followers.
    #[must_use]
    pub fn is_outvoted(&self, own_node: NodeId, state: &State, index: u64) -> bool {
        let differs = |node: &NodeId| matches!(self.comparisons.get(node), Some(Comparison::Different { since }) if *since <= index);
        let voters = state.voters();
        voters.iter().filter(|node| **node != own_node && differs(node)).count() > voters.len() / 2
    }
}
