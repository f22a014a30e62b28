//! Reads the segment files of one log: lists them, locates a record, and reads records in order.
//!
//! Every frame is verified against the hash chain. The caller must limit reads to durable records.

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use audit::{LogName, leaf_hash};
use parking_lot::{Mutex, RwLock};

use super::error::{OpenError, ReadError};
use super::frame::{CHAIN_BYTES, Chain, FRAME_HEADER_BYTES, FrameHeader, Header, next_chain};

/// Number of records between cached file offsets. A read skips at most this many records.
const CHECKPOINT_INTERVAL: u64 = 256;

/// The segment files of one log.
pub(super) struct LogFiles {
    pub(super) log: LogName,
    pub(super) dir: PathBuf,
    /// Segments in log order. The last one is being written.
    segments: RwLock<Vec<Arc<Segment>>>,
}

/// One segment file.
pub(super) struct Segment {
    pub(super) first: u64,
    pub(super) path: PathBuf,
    /// File offsets of records `first + i * CHECKPOINT_INTERVAL`, filled in as the file is read.
    checkpoints: Mutex<Vec<u64>>,
}

impl Segment {
    pub(super) fn new(dir: &Path, first: u64) -> Self {
        Self { first, path: segment_path(dir, first), checkpoints: Mutex::default() }
    }
}

/// Returns the path of the segment whose first record has index `first`.
pub(super) fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}.log"))
}

/// Creates a directory and syncs its parent. Otherwise a power failure could lose the directory and the synced files in
/// it.
pub(super) fn create_dir_durably(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

impl LogFiles {
    /// Lists the segments in `dir`, creating the directory if needed. Removes temporary files left by a crash.
    pub(super) fn list(dir: &Path, log: LogName) -> Result<Self, OpenError> {
        create_dir_durably(dir).map_err(OpenError::io(dir))?;
        let mut first_indexes = Vec::new();
        for entry in std::fs::read_dir(dir).map_err(OpenError::io(dir))? {
            let path = entry.map_err(OpenError::io(dir))?.path();
            match path.extension().and_then(|e| e.to_str()) {
                Some("log") => {
                    first_indexes.extend(path.file_stem().and_then(|s| s.to_str()).and_then(|s| s.parse::<u64>().ok()))
                }
                Some("tmp") => std::fs::remove_file(&path).map_err(OpenError::io(&path))?,
                _ => {}
            }
        }
        first_indexes.sort_unstable();
        let segments = first_indexes.into_iter().map(|first| Arc::new(Segment::new(dir, first))).collect();
        Ok(Self { log, dir: dir.to_owned(), segments: RwLock::new(segments) })
    }

    /// Returns the segments in log order.
    pub(super) fn segments(&self) -> Vec<Arc<Segment>> {
        self.segments.read().clone()
    }

    /// Registers a new segment whose first record has index `first`.
    pub(super) fn push(&self, first: u64) {
        self.segments.write().push(Arc::new(Segment::new(&self.dir, first)));
    }

    /// Calls `visit` for each leaf in `from..until`, stopping early if it returns false.
    pub(super) fn read(
        &self,
        from: u64,
        until: u64,
        mut visit: impl FnMut(u64, Vec<u8>) -> bool,
    ) -> Result<(), ReadError> {
        let mut next = from;
        while next < until {
            let segments = self.segments();
            let after = segments.partition_point(|segment| segment.first <= next);
            let damaged = ReadError::Damaged { log: self.log, index: next, reason: "the segment file is missing" };
            let Some(segment) = after.checked_sub(1).and_then(|position| segments.get(position)) else {
                return Err(damaged);
            };
            let end = segments.get(after).map_or(until, |following| following.first.min(until));
            let mut reader = SegmentReader::open(self.log, segment, next)?;
            while next < end {
                if !visit(next, reader.next_leaf()?) {
                    return Ok(());
                }
                next += 1;
            }
        }
        Ok(())
    }
}

/// Reads one segment sequentially, starting at a given record.
struct SegmentReader<'a> {
    log: LogName,
    segment: &'a Segment,
    file: BufReader<File>,
    chain: Chain,
    next: u64,
    offset: u64,
}

impl<'a> SegmentReader<'a> {
    fn open(log: LogName, segment: &'a Segment, index: u64) -> Result<Self, ReadError> {
        let file = File::open(&segment.path).map_err(ReadError::io(&segment.path))?;
        let mut reader =
            Self { log, segment, file: BufReader::new(file), chain: Chain::default(), next: segment.first, offset: 0 };
        let checkpoint = {
            let checkpoints = segment.checkpoints.lock();
            let target = usize::try_from((index - segment.first) / CHECKPOINT_INTERVAL).unwrap_or(usize::MAX);
            let nearest = target.min(checkpoints.len().saturating_sub(1));
            checkpoints.get(nearest).map(|offset| (nearest, *offset))
        };
        match checkpoint {
            Some((i, offset)) if i > 0 => {
                // The preceding frame ends with the chain hash that this frame links to.
                let chain_offset =
                    offset.checked_sub(CHAIN_BYTES as u64).ok_or_else(|| reader.damaged("invalid record offset"))?;
                reader.file.seek(SeekFrom::Start(chain_offset)).map_err(ReadError::io(&segment.path))?;
                reader.chain = reader.read_array()?;
                reader.next = segment.first + i as u64 * CHECKPOINT_INTERVAL;
                reader.offset = offset;
            }
            _ => reader.skip_header()?,
        }
        while reader.next < index {
            reader.next_leaf()?;
        }
        Ok(reader)
    }

    fn skip_header(&mut self) -> Result<(), ReadError> {
        let io = ReadError::io(&self.segment.path);
        let mut bytes = Vec::new();
        self.file.by_ref().take(Header::BYTES_MAX as u64).read_to_end(&mut bytes).map_err(io)?;
        let parsed = Header::read(&bytes)
            .filter(|(header, _)| header.log == self.log && header.tail.frontier.size() == self.segment.first);
        let Some((header, len)) = parsed else { return Err(self.damaged("invalid segment header")) };
        self.file.seek(SeekFrom::Start(len as u64)).map_err(ReadError::io(&self.segment.path))?;
        self.chain = header.tail.chain;
        self.offset = len as u64;
        Ok(())
    }

    fn next_leaf(&mut self) -> Result<Vec<u8>, ReadError> {
        self.record_checkpoint();
        let head: [u8; FRAME_HEADER_BYTES] = self.read_array()?;
        let Some(FrameHeader { leaf_bytes, synced }) = FrameHeader::read(&head) else {
            return Err(self.damaged("invalid frame header"));
        };
        let mut leaf = vec![0; leaf_bytes];
        self.file.read_exact(&mut leaf).map_err(|e| self.read_error(e))?;
        let chain: Chain = self.read_array()?;
        if next_chain(&self.chain, synced, leaf_hash(&leaf)) != chain {
            return Err(self.damaged("chain hash mismatch"));
        }
        self.chain = chain;
        self.next += 1;
        self.offset += (FRAME_HEADER_BYTES + leaf_bytes + CHAIN_BYTES) as u64;
        Ok(leaf)
    }

    fn record_checkpoint(&self) {
        let index = self.next - self.segment.first;
        if index.is_multiple_of(CHECKPOINT_INTERVAL) {
            let mut checkpoints = self.segment.checkpoints.lock();
            if checkpoints.len() as u64 == index / CHECKPOINT_INTERVAL {
                checkpoints.push(self.offset);
            }
        }
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes).map_err(|e| self.read_error(e))?;
        Ok(bytes)
    }

    fn read_error(&self, error: std::io::Error) -> ReadError {
        if error.kind() == std::io::ErrorKind::UnexpectedEof {
            self.damaged("the record is truncated")
        } else {
            ReadError::io(&self.segment.path)(error)
        }
    }

    fn damaged(&self, reason: &'static str) -> ReadError {
        ReadError::Damaged { log: self.log, index: self.next, reason }
    }
}
