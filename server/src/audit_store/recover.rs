//! Crash recovery for a log: finds its end, truncates a torn write, and rejects any other damage.

use std::path::Path;

use audit::{Head, LogName};

use super::disk::{Disk, LogFile};
use super::error::OpenError;
use super::files::{LogFiles, Segment, segment_path};
use super::frame::{Header, Tail, proves_durable};

/// A recovered log, ready for appending.
pub(super) struct RecoveredLog {
    pub(super) files: LogFiles,
    pub(super) tail: Tail,
    /// The last segment file. `len` is its length.
    pub(super) file: Box<dyn LogFile>,
    pub(super) len: u64,
    /// Number of bytes of a torn write that were truncated.
    pub(super) truncated_bytes: u64,
}

/// Opens or creates a log, which must contain all the records that the head `committed` covers. Only the cluster log
/// may be shorter.
pub(super) fn recover(disk: &dyn Disk, dir: &Path, committed: &Head) -> Result<RecoveredLog, OpenError> {
    let log = committed.log;
    let files = LogFiles::list(dir, log)?;
    let segments = files.segments();
    let Some(last) = segments.last() else {
        let tail = Tail::default();
        check_committed_head(committed, &tail, dir)?;
        let (file, len) = create_segment(disk, dir, log, &tail).map_err(OpenError::io(dir))?;
        files.push(0);
        return Ok(RecoveredLog { files, tail, file, len, truncated_bytes: 0 });
    };
    if let Some(first) = segments.first().filter(|segment| segment.first != 0) {
        let reason = "earlier segment files are missing";
        return Err(OpenError::Damaged { log, index: 0, file: first.path.clone(), reason });
    }
    // Skip closed segments that end before the committed head. The next segment's header summarizes them, and `verify`
    // checks them in full. For the cluster log, which may be shorter than its committed head, skip all closed segments.
    let trusted_size = if is_only_copy(log) { committed.size } else { committed.size.max(last.first) };
    let from = segments.partition_point(|segment| segment.first <= trusted_size).saturating_sub(1);
    let mut scan = Scanner { committed, dir, tail: None };
    let mut end = SegmentEnd { valid_bytes: 0, torn_bytes: 0 };
    for segment in segments.iter().skip(from) {
        end = scan.scan_segment(segment, segment.first == last.first)?;
    }
    let tail = scan.tail.unwrap_or_default();
    check_committed_head(committed, &tail, dir)?;
    let file = disk.open(&last.path, end.valid_bytes).map_err(OpenError::io(&last.path))?;
    Ok(RecoveredLog { files, tail, file, len: end.valid_bytes, truncated_bytes: end.torn_bytes })
}

/// Creates a segment file. It gets its final name only once its header is durable.
pub(super) fn create_segment(
    disk: &dyn Disk,
    dir: &Path,
    log: LogName,
    tail: &Tail,
) -> std::io::Result<(Box<dyn LogFile>, u64)> {
    let path = segment_path(dir, tail.frontier.size());
    let temporary = path.with_extension("tmp");
    let header = Header { log, tail: tail.clone() }.to_bytes();
    let mut file = disk.create(&temporary)?;
    file.append(&header)?;
    file.sync()?;
    disk.publish(&temporary, &path)?;
    Ok((file, header.len() as u64))
}

/// The length of a segment's valid prefix, and the length of the torn write after it.
struct SegmentEnd {
    valid_bytes: u64,
    torn_bytes: u64,
}

struct Scanner<'a> {
    committed: &'a Head,
    dir: &'a Path,
    /// The tail after the segments scanned so far, or `None` before the first one.
    tail: Option<Tail>,
}

impl Scanner<'_> {
    fn scan_segment(&mut self, segment: &Segment, is_last: bool) -> Result<SegmentEnd, OpenError> {
        let bytes = std::fs::read(&segment.path).map_err(OpenError::io(&segment.path))?;
        let log = self.committed.log;
        let damaged = |index, reason| OpenError::Damaged { log, index, file: segment.path.clone(), reason };
        let header = Header::read(&bytes).filter(|(header, _)| header.log == log);
        let Some((header, mut offset)) = header else {
            return Err(damaged(segment.first, "invalid segment header"));
        };
        if header.tail.frontier.size() != segment.first || self.tail.as_ref().is_some_and(|tail| *tail != header.tail) {
            return Err(damaged(segment.first, "the segment does not continue the previous one"));
        }
        let mut tail = header.tail;
        self.check_head_if_reached(&tail)?;
        while let Some(frame) = bytes.get(offset..).and_then(|rest| tail.read_frame(rest)) {
            offset += frame.len;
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
            if size < self.committed.size && is_only_copy(log) {
                return Err(damaged(size, "invalid record within the committed head"));
            }
            if proves_durable(&tail.chain, rest, size) {
                return Err(damaged(size, "invalid record, although a later record shows that it was durable"));
            }
        }
        self.tail = Some(tail);
        Ok(SegmentEnd { valid_bytes: offset as u64, torn_bytes: torn_len as u64 })
    }

    fn check_head_if_reached(&self, tail: &Tail) -> Result<(), OpenError> {
        if tail.frontier.size() == self.committed.size {
            check_committed_head(self.committed, tail, self.dir)
        } else {
            Ok(())
        }
    }
}

/// Returns true if this node has the only reliable copy of the log, which is the case for its own log. The cluster log
/// may lag behind the replicated state, because its leaves can be replayed or fetched from any node.
const fn is_only_copy(log: LogName) -> bool {
    matches!(log, LogName::Node(_))
}

/// Checks that a node's log is at least as long as its committed head, and that the root hashes match if the sizes are
/// equal.
fn check_committed_head(committed: &Head, tail: &Tail, dir: &Path) -> Result<(), OpenError> {
    let Head { log, size, root } = *committed;
    let local = tail.frontier.size();
    if local < size && is_only_copy(log) {
        return Err(OpenError::Truncated { log, dir: dir.to_owned(), local, committed: size });
    }
    if local == size && tail.frontier.root() != root {
        return Err(OpenError::HeadMismatch { log, committed: size });
    }
    Ok(())
}
