//! A run of consecutive leaves, with the tree that precedes it.

use crate::Frontier;

/// Consecutive leaves of one log. The frontier makes them verifiable without the earlier leaves.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chunk {
    /// The tree of all earlier leaves. Its size is the index of the first leaf.
    pub start: Frontier,
    /// The leaves, in order.
    pub leaves: Vec<Vec<u8>>,
}

impl Chunk {
    /// Returns the index after the last leaf.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.start.size().saturating_add(self.leaves.len() as u64)
    }

    /// Hashes the leaves and returns the tree that ends with them.
    #[must_use]
    pub fn end_frontier(&self) -> Frontier {
        let mut frontier = self.start.clone();
        for leaf in &self.leaves {
            frontier.push(leaf);
        }
        frontier
    }
}
