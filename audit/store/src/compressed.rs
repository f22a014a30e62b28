//! A compressed segment file: one zstd frame per block, followed by a table of the blocks (docs/spec/audit.md §5).

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use audit::{Chunk, Frontier, LogName};
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::ReadError;
use crate::limits::{AUDIT_BLOCK_RECORDS, AUDIT_LEAF_BYTES_MAX};

/// The fastest zstd level. Every node compresses every record, and higher levels gain little on blocks this small.
pub(super) const COMPRESSION_LEVEL: i32 = 1;
/// Starts a zstd skippable frame (RFC 8878 §3.1.2), so that `zstdcat` ignores the table.
const SKIPPABLE_MAGIC: u32 = 0x184d_2a50;
const FOOTER_MAGIC: &[u8; 8] = b"CHYAUZ01";
/// The footer holds the table's length and CRC-32, and the magic.
const FOOTER_BYTES: usize = 4 + 4 + FOOTER_MAGIC.len();
const BLOCK_BYTES_MAX: usize = AUDIT_BLOCK_RECORDS as usize * (AUDIT_LEAF_BYTES_MAX + 1);

/// A compressed segment with the records `first..end`. Its file is opened only while it is read.
pub(super) struct CompressedSegment {
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) path: PathBuf,
    /// File size in bytes.
    pub(super) len: u64,
}

/// An entry of the block table.
#[derive(Serialize, Deserialize)]
struct BlockEntry {
    start: Frontier,
    offset: u64,
    compressed_len: usize,
    len: usize,
}

/// An open compressed segment.
pub(super) struct SegmentReader {
    log: LogName,
    path: PathBuf,
    file: File,
    blocks: Vec<BlockEntry>,
    end: u64,
}

/// Builds a compressed segment in memory, block by block.
pub(super) struct SegmentBuilder {
    compressor: zstd::bulk::Compressor<'static>,
    bytes: Vec<u8>,
    blocks: Vec<BlockEntry>,
    end: u64,
}

impl CompressedSegment {
    /// Parses a file name of the form `{first}-{end}.zst`. The file is not read.
    pub(super) fn from_path(path: &Path, len: u64) -> Option<Self> {
        let (first, end) = path.file_name()?.to_str()?.strip_suffix(".zst")?.split_once('-')?;
        let first = first.parse().ok()?;
        let end = end.parse().ok()?;
        (first < end).then(|| Self { first, end, path: path.to_owned(), len })
    }

    /// Opens the file and reads its block table.
    pub(super) fn open(&self, log: LogName) -> Result<SegmentReader, ReadError> {
        let file = File::open(&self.path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ReadError::Missing { log, start: self.first, end: self.end },
            _ => ReadError::io(&self.path)(error),
        })?;
        let blocks = read_table(&file, self.len)
            .filter(|blocks| blocks.first().is_some_and(|block| block.start.size() == self.first))
            .ok_or(ReadError::Damaged { log, index: self.first, reason: "invalid block table" })?;
        Ok(SegmentReader { log, path: self.path.clone(), file, blocks, end: self.end })
    }
}

impl SegmentReader {
    /// Reads the block that contains position `index`, up to record `until`.
    pub(super) fn block(&self, index: u64, until: u64) -> Result<Chunk, ReadError> {
        let damaged = |reason| ReadError::Damaged { log: self.log, index, reason };
        let next = self.blocks.partition_point(|block| block.start.size() <= index);
        let block = next.checked_sub(1).and_then(|position| self.blocks.get(position));
        let block = block.ok_or_else(|| damaged("invalid block table"))?;
        let mut chunk = Chunk { start: block.start.clone(), leaves: Vec::new() };
        if chunk.end() >= until {
            return Ok(chunk);
        }
        let mut compressed = vec![0; block.compressed_len];
        self.file.read_exact_at(&mut compressed, block.offset).map_err(ReadError::io(&self.path))?;
        let bytes = zstd::bulk::decompress(&compressed, block.len).map_err(|_| damaged("invalid compressed block"))?;
        let lines = bytes.strip_suffix(b"\n").unwrap_or_default().split(|byte| *byte == b'\n');
        chunk.leaves = lines.map(<[u8]>::to_vec).collect();
        if chunk.end() != self.blocks.get(next).map_or(self.end, |next| next.start.size()) {
            return Err(damaged("the block has the wrong number of records"));
        }
        chunk.leaves.truncate(usize::try_from(until - block.start.size()).unwrap_or(usize::MAX));
        Ok(chunk)
    }
}

impl SegmentBuilder {
    pub(super) fn new() -> io::Result<Self> {
        let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(Self { compressor, bytes: Vec::new(), blocks: Vec::new(), end: 0 })
    }

    /// Adds the next block, which must not be empty.
    pub(super) fn push(&mut self, block: &Chunk) -> io::Result<()> {
        let mut lines = block.leaves.join(&b'\n');
        lines.push(b'\n');
        let compressed = self.compressor.compress(&lines)?;
        let start = block.start.clone();
        let offset = self.bytes.len() as u64;
        self.blocks.push(BlockEntry { start, offset, compressed_len: compressed.len(), len: lines.len() });
        self.bytes.extend_from_slice(&compressed);
        self.end = block.end();
        Ok(())
    }

    /// Writes the segment to `dir`. The file gets its final name only once it is durable.
    pub(super) fn write(self, disk: &dyn Disk, dir: &Path) -> io::Result<CompressedSegment> {
        let Self { mut bytes, blocks, end, .. } = self;
        let first = blocks.first().map_or(end, |block| block.start.size());
        let table = postcard::to_stdvec(&blocks).map_err(io::Error::other)?;
        let length = |len: usize| u32::try_from(len).map(u32::to_le_bytes).map_err(io::Error::other);
        bytes.extend(SKIPPABLE_MAGIC.to_le_bytes().into_iter().chain(length(table.len() + FOOTER_BYTES)?));
        bytes.extend_from_slice(&table);
        bytes.extend(length(table.len())?.into_iter().chain(crc32fast::hash(&table).to_le_bytes()));
        bytes.extend_from_slice(FOOTER_MAGIC);

        let path = dir.join(format!("{first:020}-{end:020}.zst"));
        let temporary = dir.join("compressing.tmp");
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(&bytes)?;
            file.sync_all()?;
            disk.publish(&temporary, &path)
        });
        if written.is_err() {
            let _ = std::fs::remove_file(&temporary);
        }
        written.map(|()| CompressedSegment { first, end, path, len: bytes.len() as u64 })
    }
}

/// Reads the block table at the end of a file of `len` bytes. Returns `None` if it is invalid or unreadable.
fn read_table(file: &File, len: u64) -> Option<Vec<BlockEntry>> {
    let mut footer = [0; FOOTER_BYTES];
    let footer_offset = len.checked_sub(FOOTER_BYTES as u64)?;
    file.read_exact_at(&mut footer, footer_offset).ok()?;
    let (table_len, checksum) = footer.strip_suffix(FOOTER_MAGIC)?.split_first_chunk()?;
    let table_len = u32::from_le_bytes(*table_len);
    let table_offset = footer_offset.checked_sub(table_len.into())?;
    let mut table = vec![0; usize::try_from(table_len).ok()?];
    file.read_exact_at(&mut table, table_offset).ok()?;
    if crc32fast::hash(&table).to_le_bytes() != checksum {
        return None;
    }
    let blocks: Vec<BlockEntry> = postcard::from_bytes(&table).ok()?;
    let is_bounded = |block: &BlockEntry| block.len <= BLOCK_BYTES_MAX && block.compressed_len as u64 <= len;
    blocks.iter().all(is_bounded).then_some(blocks)
}
