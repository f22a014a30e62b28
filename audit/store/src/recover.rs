//! Crash recovery for a log: finds its end, truncates a torn write, and rejects any other damage.
//!
//! Only uncompressed segments are read, so the time does not depend on the size of the history.

use std::path::Path;
use std::sync::Arc;

use audit::{Head, LogName};

use crate::compressed::CompressedSegment;
use crate::disk::{Disk, LogFile};
use crate::error::OpenError;
use crate::files::{LogFiles, Segment, create_dir_durably};
use crate::frame::{Header, Tail, proves_durable};
use crate::raw::{Layout, RawSegment};

/// A recovered log, ready for appending.
pub(super) struct RecoveredLog {
    pub(super) files: LogFiles,
    pub(super) tail: Tail,
    pub(super) active: ActiveSegment,
    /// Number of bytes of a torn write that were truncated.
    pub(super) truncated_bytes: u64,
}

/// The segment that is being written.
pub(super) struct ActiveSegment {
    pub(super) segment: Arc<RawSegment>,
    pub(super) file: Box<dyn LogFile>,
}

/// Opens or creates a log. A node's log must contain all the records that `committed` covers. The cluster log may be
/// shorter, because Raft replay and the other nodes supply its records.
pub(super) fn recover(disk: &dyn Disk, dir: &Path, committed: &Head) -> Result<RecoveredLog, OpenError> {
    let log = committed.log;
    let (compressed, raw) = list(dir).map_err(OpenError::io(dir))?;
    let mut segments: Vec<_> = compressed.into_iter().map(|segment| Segment::Compressed(Arc::new(segment))).collect();
    let mut scanner = Scanner { committed, dir, tail: Tail::default(), torn_bytes: 0 };
    for first in &raw {
        let layout = scanner.scan(*first, Some(first) == raw.last())?;
        segments.push(Segment::Raw(Arc::new(RawSegment::open(dir, *first, layout).map_err(OpenError::io(dir))?)));
    }
    segments.sort_by_key(|segment| segment.range().start);
    let Scanner { mut tail, torn_bytes, .. } = scanner;
    let last = segments.last().cloned();
    let files = LogFiles::new(log, dir, segments);
    if let Some(Segment::Compressed(last)) = &last {
        // The segment that was being written has been deleted.
        let reason = "the newest segment cannot be read";
        let damaged = |_| OpenError::Damaged { log, index: last.first, file: last.path.clone(), reason };
        tail = Tail { frontier: files.reader().frontier(last.end).map_err(damaged)?, ..Tail::default() };
    }
    check_committed_head(committed, &tail, dir)?;
    let active = match last {
        Some(Segment::Raw(segment)) => {
            let file = disk.open(&segment.path, segment.len()).map_err(OpenError::io(&segment.path))?;
            ActiveSegment { segment, file }
        }
        _ => create_segment(disk, &files, &tail).map_err(OpenError::io(dir))?,
    };
    Ok(RecoveredLog { files, tail, active, truncated_bytes: torn_bytes })
}

/// Creates a segment that continues `tail`, and adds it to `files`. The file gets its final name only once its header
/// is durable.
pub(super) fn create_segment(disk: &dyn Disk, files: &LogFiles, tail: &Tail) -> std::io::Result<ActiveSegment> {
    let first = tail.frontier.size();
    let path = RawSegment::path(&files.dir, first);
    let temporary = path.with_extension("tmp");
    let header = Header { log: files.log, tail: tail.clone() }.to_bytes();
    create_dir_durably(&files.dir)?;
    let mut file = disk.create(&temporary)?;
    file.append(&header)?;
    file.sync_fn()()?;
    disk.publish(&temporary, &path)?;
    let segment = Arc::new(RawSegment::open(&files.dir, first, Layout::new(tail, header.len() as u64))?);
    files.insert(Segment::Raw(Arc::clone(&segment)));
    Ok(ActiveSegment { segment, file })
}

/// Returns the compressed segments in `dir`, and the first indexes of the uncompressed ones in ascending order. Creates
/// the directory if needed, and removes the files that a crash left behind.
fn list(dir: &Path) -> std::io::Result<(Vec<CompressedSegment>, Vec<u64>)> {
    create_dir_durably(dir)?;
    let mut compressed = Vec::new();
    let mut raw = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("log") => raw.extend(path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok())),
            Some("zst") => compressed.extend(CompressedSegment::from_path(&path, entry.metadata()?.len())),
            Some("tmp") => std::fs::remove_file(&path)?,
            _ => {}
        }
    }
    raw.sort_unstable();
    for segment in &compressed {
        if let Ok(position) = raw.binary_search(&segment.first) {
            std::fs::remove_file(RawSegment::path(dir, raw.remove(position)))?;
        }
    }
    Ok((compressed, raw))
}

/// Verifies uncompressed segments in order.
struct Scanner<'a> {
    committed: &'a Head,
    dir: &'a Path,
    /// The tail after the segments scanned so far.
    tail: Tail,
    /// Length of the torn write at the end of the last segment.
    torn_bytes: u64,
}

impl Scanner<'_> {
    fn scan(&mut self, first: u64, is_last: bool) -> Result<Layout, OpenError> {
        let log = self.committed.log;
        let path = RawSegment::path(self.dir, first);
        let bytes = std::fs::read(&path).map_err(OpenError::io(&path))?;
        let damaged = |index, reason| OpenError::Damaged { log, index, file: path.clone(), reason };
        let header = Header::read(&bytes).filter(|(header, _)| header.log == log);
        let Some((Header { mut tail, .. }, mut offset)) = header else {
            return Err(damaged(first, "invalid segment header"));
        };
        // A gap before the segment is allowed: the records are compressed, pruned, or fetched from another node.
        let follows_gap = self.tail.frontier.size() < first;
        if tail.frontier.size() != first || !(follows_gap || self.tail.frontier == tail.frontier) {
            return Err(damaged(first, "the segment does not continue the previous one"));
        }
        let mut layout = Layout::new(&tail, offset as u64);
        self.check_head_if_reached(&tail)?;
        while let Some(frame) = bytes.get(offset..).and_then(|rest| tail.read_frame(rest)) {
            offset += frame.len;
            layout.push(&tail, offset as u64);
            self.check_head_if_reached(&tail)?;
        }
        let rest = bytes.get(offset..).unwrap_or_default();
        let size = tail.frontier.size();
        // Trailing zeros are preallocated space. If they had replaced a record, the next segment or the committed head
        // would reveal that.
        let torn_len = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if torn_len > 0 {
            if !is_last {
                return Err(damaged(size, "invalid record before a later segment"));
            }
            if size < self.committed.size && log != LogName::Cluster {
                return Err(damaged(size, "invalid record within the committed head"));
            }
            if proves_durable(&tail.chain, rest, size) {
                return Err(damaged(size, "invalid record, although a later record shows that it was durable"));
            }
        }
        self.tail = tail;
        self.torn_bytes = torn_len as u64;
        Ok(layout)
    }

    fn check_head_if_reached(&self, tail: &Tail) -> Result<(), OpenError> {
        if tail.frontier.size() == self.committed.size {
            check_committed_head(self.committed, tail, self.dir)
        } else {
            Ok(())
        }
    }
}

/// Checks that a node's log is at least as long as its committed head, and that the root hashes match if the sizes are
/// equal.
fn check_committed_head(committed: &Head, tail: &Tail, dir: &Path) -> Result<(), OpenError> {
    let Head { log, size, root } = *committed;
    let local = tail.frontier.size();
    if local < size && log != LogName::Cluster {
        return Err(OpenError::Truncated { log, dir: dir.to_owned(), local, committed: size });
    }
    if local == size && tail.frontier.root() != root {
        return Err(OpenError::HeadMismatch { log, committed: size });
    }
    Ok(())
}
