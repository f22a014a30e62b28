//! The segment files of one log, and a reader that finds records in them.
//!
//! A segment is divided into blocks at every multiple of [`AUDIT_BLOCK_RECORDS`]. A block is the unit of reading and
//! compression, and comes with the Merkle frontier before its first record.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use audit::{Chunk, Frontier, LogName};
use parking_lot::RwLock;

use crate::compressed::{CompressedSegment, SegmentReader};
use crate::error::ReadError;
use crate::limits::AUDIT_BLOCK_RECORDS;
use crate::raw::RawSegment;

/// The segments of one log.
pub(super) struct LogFiles {
    pub(super) log: LogName,
    pub(super) dir: PathBuf,
    /// Segments in log order, possibly with gaps between them. The last one is being written.
    segments: RwLock<Vec<Segment>>,
    /// Index of the first record that is not pruned. The oldest segment may still contain earlier records.
    pruned: AtomicU64,
}

/// One segment file.
#[derive(Clone)]
pub(super) enum Segment {
    Raw(Arc<RawSegment>),
    Compressed(Arc<CompressedSegment>),
}

/// Reads blocks of one log. Keeps the last compressed segment open between reads.
pub(super) struct LogReader<'a> {
    pub(super) files: &'a LogFiles,
    open: Option<(Arc<CompressedSegment>, SegmentReader)>,
}

impl Segment {
    /// Returns the indexes of the segment's durable records.
    pub(super) fn range(&self) -> Range<u64> {
        match self {
            Self::Raw(raw) => raw.first..raw.end(),
            Self::Compressed(compressed) => compressed.first..compressed.end,
        }
    }

    /// Returns the segment's size in bytes.
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Raw(raw) => raw.len(),
            Self::Compressed(compressed) => compressed.len,
        }
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Raw(raw) => &raw.path,
            Self::Compressed(compressed) => &compressed.path,
        }
    }
}

impl LogFiles {
    pub(super) fn new(log: LogName, dir: &Path, segments: Vec<Segment>) -> Self {
        Self { log, dir: dir.to_owned(), segments: RwLock::new(segments), pruned: AtomicU64::new(0) }
    }

    pub(super) fn reader(&self) -> LogReader<'_> {
        LogReader { files: self, open: None }
    }

    /// Calls `inspect` with the segments in log order. It must not block, because the writer may be waiting.
    pub(super) fn with_segments<T>(&self, inspect: impl FnOnce(&[Segment]) -> T) -> T {
        inspect(&self.segments.read())
    }

    /// Returns all segments except the one that is being written.
    pub(super) fn closed_segments(&self) -> Vec<Segment> {
        self.with_segments(|segments| segments.split_last().map(|(_, closed)| closed.to_vec()).unwrap_or_default())
    }

    /// Returns the number of consecutive uncompressed segments at the end of the log.
    pub(super) fn trailing_raw_segments(&self) -> usize {
        let segments = self.segments.read();
        segments.iter().rev().take_while(|segment| matches!(segment, Segment::Raw(_))).count()
    }

    /// Returns the last segment that starts at or before `index`.
    pub(super) fn segment_at_or_before(&self, index: u64) -> Option<Segment> {
        self.with_segments(|segments| {
            let after = segments.partition_point(|segment| segment.range().start <= index);
            segments.get(after.checked_sub(1)?).cloned()
        })
    }

    /// Returns the smallest tree size, at least `index`, whose frontier can be read from a stored segment.
    pub(super) fn next_stored_size(&self, index: u64) -> Option<u64> {
        self.with_segments(|segments| {
            let next = segments.partition_point(|segment| segment.range().end < index);
            segments.get(next).map(|segment| segment.range().start.max(index))
        })
    }

    /// Adds a segment, replacing one that starts at the same index.
    pub(super) fn insert(&self, segment: Segment) {
        let mut segments = self.segments.write();
        let position = segments.partition_point(|other| other.range().start < segment.range().start);
        match segments.get_mut(position) {
            Some(other) if other.range().start == segment.range().start => *other = segment,
            _ => segments.insert(position, segment),
        }
    }

    /// Removes a segment from the list, and deletes its file if it still exists.
    pub(super) fn remove(&self, segment: &Segment) -> std::io::Result<()> {
        remove_if_present(segment.path())?;
        self.segments.write().retain(|other| other.range().start != segment.range().start);
        Ok(())
    }

    /// Returns the size of all segments in bytes.
    pub(super) fn len(&self) -> u64 {
        self.with_segments(|segments| segments.iter().map(Segment::len).sum())
    }

    /// Returns the index of the first record that is not pruned.
    pub(super) fn pruned(&self) -> u64 {
        self.pruned.load(Ordering::Relaxed)
    }

    pub(super) fn set_pruned(&self, start: u64) {
        self.pruned.fetch_max(start, Ordering::Relaxed);
    }

    /// Returns the ranges before the last segment that are neither stored nor pruned.
    pub(super) fn missing(&self) -> Vec<Range<u64>> {
        let mut next = self.pruned();
        let mut missing = Vec::new();
        self.with_segments(|segments| {
            for range in segments.iter().map(Segment::range) {
                missing.extend(Some(next..range.start).filter(|gap| !gap.is_empty()));
                next = next.max(range.end);
            }
        });
        missing
    }

    /// Returns the error for a record that no segment contains.
    pub(super) fn not_stored(&self, index: u64) -> ReadError {
        let log = self.log;
        let pruned = self.pruned();
        if index < pruned {
            return ReadError::Pruned { log, start: pruned };
        }
        let gap = self.missing().into_iter().find(|gap| gap.contains(&index));
        let Range { start, end } = gap.unwrap_or(index..index.saturating_add(1));
        ReadError::Missing { log, start, end }
    }
}

impl LogReader<'_> {
    /// Reads the records `from..until`, which must be durable. Stops early at a gap or an error, or before the leaves
    /// exceed `max_bytes`, but returns at least one.
    pub(super) fn read(&mut self, from: u64, until: u64, max_bytes: usize) -> Result<Chunk, ReadError> {
        if from < self.files.pruned() {
            return Err(self.files.not_stored(from));
        }
        if from >= until {
            return Ok(Chunk { start: self.frontier(from)?, leaves: Vec::new() });
        }
        let Chunk { mut start, mut leaves } = self.block(from, until)?;
        let skipped = usize::try_from(from - start.size()).unwrap_or(usize::MAX).min(leaves.len());
        for leaf in leaves.drain(..skipped) {
            start.push(&leaf);
        }
        let mut chunk = Chunk { start, leaves: Vec::new() };
        let mut bytes = 0_usize;
        loop {
            for leaf in leaves {
                bytes = bytes.saturating_add(leaf.len());
                if bytes > max_bytes && !chunk.leaves.is_empty() {
                    return Ok(chunk);
                }
                chunk.leaves.push(leaf);
            }
            // An error is reported by the next read, which starts at the failing block.
            match (chunk.end() < until).then(|| self.block(chunk.end(), until)) {
                Some(Ok(block)) if block.start.size() == chunk.end() => leaves = block.leaves,
                _ => return Ok(chunk),
            }
        }
    }

    /// Reads the block that contains record `index`, up to record `until`.
    pub(super) fn block(&mut self, index: u64, until: u64) -> Result<Chunk, ReadError> {
        match self.files.segment_at_or_before(index) {
            Some(segment) if segment.range().contains(&index) => self.segment_block(&segment, index, until),
            _ => Err(self.files.not_stored(index)),
        }
    }

    /// Returns the frontier of the tree of the first `size` records.
    pub(super) fn frontier(&mut self, size: u64) -> Result<Frontier, ReadError> {
        match self.files.segment_at_or_before(size) {
            Some(segment) if size <= segment.range().end => {
                Ok(self.segment_block(&segment, size, size)?.end_frontier())
            }
            _ => Err(self.files.not_stored(size)),
        }
    }

    fn segment_block(&mut self, segment: &Segment, index: u64, until: u64) -> Result<Chunk, ReadError> {
        let compressed = match segment {
            Segment::Raw(raw) => return raw.block(self.files.log, index, until),
            Segment::Compressed(compressed) => compressed,
        };
        let reader = match self.open.take() {
            Some((open, reader)) if Arc::ptr_eq(&open, compressed) => reader,
            // The file may have been pruned since it was looked up.
            _ => compressed.open(self.files.log).map_err(|error| match error {
                ReadError::Missing { .. } if index < self.files.pruned() => self.files.not_stored(index),
                error => error,
            })?,
        };
        let block = reader.block(index, until);
        self.open = Some((Arc::clone(compressed), reader));
        block
    }
}

/// Splits a range of records into blocks.
pub(super) fn blocks(records: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let numbers = records.start / AUDIT_BLOCK_RECORDS..records.end.div_ceil(AUDIT_BLOCK_RECORDS);
    let block = move |number: u64| {
        records.start.max(number * AUDIT_BLOCK_RECORDS)..records.end.min((number + 1) * AUDIT_BLOCK_RECORDS)
    };
    numbers.map(block).filter(|block| !block.is_empty())
}

/// Creates a directory and syncs its parent. Otherwise a power failure could lose the directory and the synced files in
/// it.
pub(super) fn create_dir_durably(dir: &Path) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(dir)?;
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Deletes a file. A file that does not exist is not an error.
pub(super) fn remove_if_present(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
