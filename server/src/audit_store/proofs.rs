//! Inclusion proofs for audit records (docs/spec/audit.md §3). The root hashes of complete blocks are cached, so the
//! first proof reads the whole log and later proofs read only the new blocks.

use audit::proof::{self, SubtreeHashes};
use audit::{Hash, leaf_hash};
use parking_lot::Mutex;
use types::limits::AUDIT_INDEX_BLOCK;

use super::error::ReadError;
use super::log::Log;

/// Height of a block, which is a perfect subtree.
const BLOCK_LEVEL: u32 = AUDIT_INDEX_BLOCK.trailing_zeros();

/// A proof that a record is included in a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InclusionProof {
    /// The encoded record that was hashed.
    pub leaf: Vec<u8>,
    /// The Merkle audit path, from the leaf's sibling up to the root.
    pub path: Vec<Hash>,
}

/// Cached root hashes of a log's complete blocks, computed on demand.
#[derive(Debug, Default)]
pub(super) struct BlockRoots(Mutex<Vec<Hash>>);

/// The hashes needed for one proof: the roots of complete blocks, and the leaves of the record's block and the final
/// partial block.
struct ProofTree<'a> {
    blocks: &'a [Hash],
    leaves: [(u64, Vec<Hash>); 2],
}

impl SubtreeHashes for ProofTree<'_> {
    fn subtree_root(&self, level: u32, index: u64) -> Option<Hash> {
        if let Some(block_level) = level.checked_sub(BLOCK_LEVEL) {
            return self.blocks.subtree_root(block_level, index);
        }
        let block = index >> (BLOCK_LEVEL - level);
        let (_, leaves) = self.leaves.iter().find(|(number, _)| *number == block)?;
        leaves.as_slice().subtree_root(level, index - (block << (BLOCK_LEVEL - level)))
    }
}

impl Log {
    /// Returns an inclusion proof for record `index` in the tree of the first `size` records. Returns `None` if `index`
    /// is not below `size`, or if fewer than `size` records are durable.
    pub(super) fn prove(&self, index: u64, size: u64) -> Result<Option<InclusionProof>, ReadError> {
        if index >= size || size > self.head().size {
            return Ok(None);
        }
        // Concurrent callers wait here and then reuse the cached roots.
        let mut blocks = self.blocks.0.lock();
        self.extend_block_roots(&mut blocks, size / AUDIT_INDEX_BLOCK)?;
        let block_of = |number: u64| number / AUDIT_INDEX_BLOCK;
        let leaves = |block: u64| Ok::<_, ReadError>((block, self.leaf_hashes(block, size)?));
        let tree = ProofTree { blocks: &blocks, leaves: [leaves(block_of(index))?, leaves(block_of(size))?] };
        let mut leaf = Vec::new();
        self.read(index, index + 1, |_, bytes| {
            leaf = bytes;
            false
        })?;
        Ok(proof::inclusion_proof(&tree, index, size).map(|path| InclusionProof { leaf, path }))
    }

    fn extend_block_roots(&self, blocks: &mut Vec<Hash>, block_count: u64) -> Result<(), ReadError> {
        let mut leaves = Vec::new();
        let from = blocks.len() as u64 * AUDIT_INDEX_BLOCK;
        self.read(from, block_count * AUDIT_INDEX_BLOCK, |_, leaf| {
            leaves.push(leaf_hash(&leaf));
            if leaves.len() as u64 == AUDIT_INDEX_BLOCK {
                blocks.extend(leaves.as_slice().subtree_root(BLOCK_LEVEL, 0));
                leaves.clear();
            }
            true
        })
    }

    /// Returns the leaf hashes of `block`, limited to the first `size` leaves of the log.
    fn leaf_hashes(&self, block: u64, size: u64) -> Result<Vec<Hash>, ReadError> {
        let (first, mut hashes) = (block * AUDIT_INDEX_BLOCK, Vec::new());
        self.read(first, size.min(first + AUDIT_INDEX_BLOCK), |_, leaf| {
            hashes.push(leaf_hash(&leaf));
            true
        })?;
        Ok(hashes)
    }
}
