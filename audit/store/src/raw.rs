//! An uncompressed segment file: the one that is being written, or a closed one that waits to be compressed.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use audit::{Chunk, LogName};
use parking_lot::RwLock;

use crate::error::ReadError;
use crate::frame;
use crate::frame::Tail;
use crate::limits::AUDIT_BLOCK_RECORDS;

/// An uncompressed segment. The file stays open, so its records remain readable if it is deleted.
pub(super) struct RawSegment {
    pub(super) first: u64,
    pub(super) path: PathBuf,
    file: File,
    layout: RwLock<Layout>,
}

/// The position of a segment's durable records in its file.
#[derive(Default)]
pub(super) struct Layout {
    /// The start of each block, in order.
    pub(super) blocks: Vec<BlockStart>,
    /// Index after the last record.
    pub(super) end: u64,
    /// File offset after the last record.
    pub(super) len: u64,
}

/// The file offset of a block's first record, and the log's tail before that record.
#[derive(Clone)]
pub(super) struct BlockStart {
    offset: u64,
    tail: Tail,
}

impl Layout {
    /// Returns the layout of a segment that has only a header of `len` bytes.
    pub(super) fn new(tail: &Tail, len: u64) -> Self {
        Self { blocks: vec![BlockStart { offset: len, tail: tail.clone() }], end: tail.frontier.size(), len }
    }

    /// Adds a record that ends at file offset `len` and leaves the log at `tail`.
    pub(super) fn push(&mut self, tail: &Tail, len: u64) {
        self.end = tail.frontier.size();
        self.len = len;
        if self.end.is_multiple_of(AUDIT_BLOCK_RECORDS) {
            self.blocks.push(BlockStart { offset: len, tail: tail.clone() });
        }
    }
}

impl RawSegment {
    /// Returns the path of the segment whose first record has index `first`.
    pub(super) fn path(dir: &Path, first: u64) -> PathBuf {
        dir.join(format!("{first:020}.log"))
    }

    pub(super) fn open(dir: &Path, first: u64, layout: Layout) -> std::io::Result<Self> {
        let path = Self::path(dir, first);
        Ok(Self { first, file: File::open(&path)?, path, layout: RwLock::new(layout) })
    }

    /// Returns the index after the last durable record.
    pub(super) fn end(&self) -> u64 {
        self.layout.read().end
    }

    /// Returns the number of durable bytes.
    pub(super) fn len(&self) -> u64 {
        self.layout.read().len
    }

    /// Makes records readable once they are durable.
    pub(super) fn extend(&self, added: Layout) {
        let mut layout = self.layout.write();
        layout.blocks.extend(added.blocks);
        layout.end = added.end;
        layout.len = added.len;
    }

    /// Reads the block that contains position `index`, up to record `until`. Verifies each frame's chain hash.
    pub(super) fn block(&self, log: LogName, index: u64, until: u64) -> Result<Chunk, ReadError> {
        let damaged = |index, reason| ReadError::Damaged { log, index, reason };
        let (BlockStart { offset, tail }, end_offset) = {
            let layout = self.layout.read();
            let next = layout.blocks.partition_point(|block| block.tail.frontier.size() <= index);
            let block = next.checked_sub(1).and_then(|position| layout.blocks.get(position));
            let block = block.ok_or_else(|| damaged(index, "the segment starts after the record"))?;
            (block.clone(), layout.blocks.get(next).map_or(layout.len, |next| next.offset))
        };
        let mut chunk = Chunk { start: tail.frontier, leaves: Vec::new() };
        let mut chain = tail.chain;
        if chunk.end() >= until {
            return Ok(chunk);
        }
        let mut bytes = vec![0; usize::try_from(end_offset - offset).unwrap_or_default()];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => damaged(index, "the file is truncated"),
            _ => ReadError::io(&self.path)(error),
        })?;
        let mut rest = bytes.as_slice();
        while !rest.is_empty() && chunk.end() < until {
            let frame = frame::read(&chain, rest).ok_or_else(|| damaged(chunk.end(), "chain hash mismatch"))?;
            chunk.leaves.push(frame.leaf.to_vec());
            chain = frame.chain;
            rest = rest.get(frame.len..).unwrap_or_default();
        }
        Ok(chunk)
    }
}
