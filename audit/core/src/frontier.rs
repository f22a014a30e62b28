//! The right edge of a Merkle tree. At most 64 hashes suffice to append leaves and compute the root.

use serde::{Deserialize, Serialize};

use crate::{Hash, Head, LogName, leaf_hash};

/// The size of a tree and the roots of its perfect subtrees, largest first. There is one root for each set bit of the
/// size.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "Stored", into = "Stored")]
pub struct Frontier {
    size: u64,
    peaks: Vec<Hash>,
}

/// The number of subtree roots does not match the tree size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a frontier of size {size} must have {} subtree roots, but has {peaks}", size.count_ones())]
pub struct FrontierError {
    size: u64,
    peaks: usize,
}

#[derive(Clone, Serialize, Deserialize)]
struct Stored {
    size: u64,
    peaks: Vec<Hash>,
}

impl Frontier {
    /// Creates the frontier of an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a frontier from a tree size and its subtree roots, largest first.
    ///
    /// # Errors
    /// Fails unless there is one root for each set bit of `size`.
    pub fn from_peaks(size: u64, peaks: Vec<Hash>) -> Result<Self, FrontierError> {
        Stored { size, peaks }.try_into()
    }

    /// Like [`Frontier::from_peaks`], for the 32-byte roots concatenated. Returns `None` if the length is wrong.
    #[must_use]
    pub fn from_peak_bytes(size: u64, bytes: &[u8]) -> Option<Self> {
        let (peaks, []) = bytes.as_chunks() else { return None };
        Self::from_peaks(size, peaks.iter().copied().map(Hash).collect()).ok()
    }

    /// Returns the roots of the perfect subtrees, largest first.
    #[must_use]
    pub fn peaks(&self) -> &[Hash] {
        &self.peaks
    }

    /// Returns the roots of the perfect subtrees, concatenated.
    #[must_use]
    pub fn peak_bytes(&self) -> Vec<u8> {
        self.peaks.iter().flat_map(|peak| peak.0).collect()
    }

    /// Returns the number of leaves, which is also the index of the next leaf.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Appends a leaf and returns its index.
    pub fn push(&mut self, leaf: &[u8]) -> u64 {
        self.append(leaf_hash(leaf))
    }

    /// Appends a leaf hash and returns its index.
    pub fn append(&mut self, leaf: Hash) -> u64 {
        let index = self.size;
        // 2^64 leaves are unreachable in practice: at a million per second, that takes half a million years.
        self.size = self.size.saturating_add(1);
        let mut node = leaf;
        for _ in 0..index.trailing_ones() {
            let Some(left) = self.peaks.pop() else { break };
            node = Hash::node(left, node);
        }
        self.peaks.push(node);
        index
    }

    /// Returns the Merkle tree hash (RFC 6962 §2.1).
    #[must_use]
    pub fn root(&self) -> Hash {
        self.peaks.iter().rev().copied().reduce(|right, left| Hash::node(left, right)).unwrap_or_else(Hash::empty_tree)
    }

    /// Returns the current tree head, labeled with `log`.
    #[must_use]
    pub fn head(&self, log: LogName) -> Head {
        Head { log, size: self.size, root: self.root() }
    }
}

impl TryFrom<Stored> for Frontier {
    type Error = FrontierError;
    fn try_from(Stored { size, peaks }: Stored) -> Result<Self, FrontierError> {
        if u32::try_from(peaks.len()) == Ok(size.count_ones()) {
            Ok(Self { size, peaks })
        } else {
            Err(FrontierError { size, peaks: peaks.len() })
        }
    }
}

impl From<Frontier> for Stored {
    fn from(Frontier { size, peaks }: Frontier) -> Self {
        Self { size, peaks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::vectors::{ROOTS, leaves};

    #[test]
    fn rfc_6962_roots() {
        let mut frontier = Frontier::new();
        assert_eq!(frontier.root().to_string(), ROOTS[0]);
        for (i, leaf) in leaves().iter().enumerate() {
            assert_eq!(frontier.push(leaf), i as u64);
            assert_eq!(frontier.root().to_string(), ROOTS[i + 1], "after {} leaves", i + 1);
        }
    }

    #[test]
    fn round_trips_and_rejects_inconsistent_size() {
        let mut frontier = Frontier::new();
        for leaf in leaves().iter().take(7) {
            frontier.push(leaf);
        }
        let bytes = postcard::to_stdvec(&frontier).expect("encodes");
        assert_eq!(bytes.len(), 2 + 3 * 32);
        let mut read: Frontier = postcard::from_bytes(&bytes).expect("decodes");
        read.push(&leaves()[7]);
        assert_eq!(read.root().to_string(), ROOTS[8]);
        let mut wrong = bytes;
        wrong[0] = 8;
        assert!(postcard::from_bytes::<Frontier>(&wrong).is_err());
    }
}
