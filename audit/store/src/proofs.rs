//! Inclusion and consistency proofs (docs/spec/audit.md §3).
//!
//! Subtree roots are taken from the frontiers that are stored with each block. A proof therefore reads only a few
//! blocks, and needs no pruned record.

use std::cell::RefCell;

use audit::proof::{self, SubtreeHashes};
use audit::{Hash, leaf_hash};

use crate::error::ReadError;
use crate::files::LogReader;
use crate::log::Log;

/// A proof that a record is included in a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InclusionProof {
    /// The encoded record that was hashed.
    pub leaf: Vec<u8>,
    /// The Merkle audit path, from the leaf's sibling up to the root.
    pub path: Vec<Hash>,
}

impl Log {
    /// Returns an inclusion proof for record `index` in the tree of the first `size` records. Returns `None` if `index`
    /// is not below `size`, or if fewer than `size` records are durable.
    pub(super) fn prove(&self, index: u64, size: u64) -> Result<Option<InclusionProof>, ReadError> {
        if index >= size || size > self.size() {
            return Ok(None);
        }
        let leaf = self.read(index, index + 1, 0)?.leaves.pop();
        let path = self.with_tree(|tree| proof::inclusion_proof(tree, index, size))?;
        Ok(leaf.zip(path).map(|(leaf, path)| InclusionProof { leaf, path }))
    }

    /// Returns a proof that the tree of `new` records extends the tree of `old` records. Returns `None` if `old`
    /// exceeds `new`, or if fewer than `new` records are durable.
    pub(super) fn prove_consistency(&self, old: u64, new: u64) -> Result<Option<Vec<Hash>>, ReadError> {
        if new > self.size() {
            return Ok(None);
        }
        self.with_tree(|tree| proof::consistency_proof(tree, old, new))
    }

    fn with_tree<T>(&self, build: impl FnOnce(&StoredTree<'_>) -> T) -> Result<T, ReadError> {
        let tree = StoredTree { reader: RefCell::new(self.files.reader()), error: RefCell::default() };
        let proof = build(&tree);
        tree.error.into_inner().map_or(Ok(proof), Err)
    }
}

/// The Merkle tree of a stored log.
struct StoredTree<'a> {
    reader: RefCell<LogReader<'a>>,
    /// Why a subtree root was not available.
    error: RefCell<Option<ReadError>>,
}

impl SubtreeHashes for StoredTree<'_> {
    fn subtree_root(&self, level: u32, index: u64) -> Option<Hash> {
        subtree_root(&mut self.reader.borrow_mut(), level, index).map_err(|error| self.error.replace(Some(error))).ok()
    }
}

/// Returns the root of the `1 << level` leaves that start at `index << level`.
fn subtree_root(reader: &mut LogReader<'_>, level: u32, index: u64) -> Result<Hash, ReadError> {
    let start = index << level;
    let end = (index + 1) << level;
    let root = if index.is_multiple_of(2) {
        // A left child is part of every frontier from its own end until its right sibling is complete.
        let size = reader.files.next_stored_size(end).filter(|size| size >> level == index + 1);
        let frontier = size.map(|size| reader.frontier(size)).transpose()?;
        frontier.and_then(|frontier| frontier.peaks().get(index.count_ones() as usize).copied())
    } else if let Some(level) = level.checked_sub(1) {
        Some(Hash::node(subtree_root(reader, level, 2 * index)?, subtree_root(reader, level, 2 * index + 1)?))
    } else {
        reader.block(start, end)?.leaves.last().map(|leaf| leaf_hash(leaf))
    };
    root.ok_or_else(|| reader.files.not_stored(end))
}
