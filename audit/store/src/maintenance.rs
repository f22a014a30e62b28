//! Background work on the store: compresses closed segments, deletes pruned ones, notices deleted files, and measures
//! what uses the space. The retention controller decides when each step runs.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use audit::{Chunk, Frontier, LogName, Tenant};
use types::{PathPrefixes, Time};

use crate::compressed::{COMPRESSION_LEVEL, SegmentBuilder};
use crate::files::{LogFiles, Segment, blocks, create_dir_durably, remove_if_present};
use crate::log::{Log, decode};
use crate::query::LeafFields;
use crate::summary::Summary;
use crate::{AuditStore, AuditUnavailable, ReadError, Shared};

/// Number of blocks that [`AuditStore::bytes_by_tenant`] reads.
const SAMPLE_BLOCKS: u64 = 64;

/// A closed segment, as a candidate for pruning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentInfo {
    /// The tree after the segment's last record.
    pub end: Frontier,
    /// The time of its last record.
    pub last_record: Time,
    /// The disk space between the previous candidate and `end`, in bytes.
    pub bytes: u64,
}

impl AuditStore {
    /// Compresses and indexes all closed segments.
    ///
    /// # Errors
    /// Returns the last error. The segments that failed stay as they are, and the others are still compressed.
    pub async fn compress_closed(&self) -> io::Result<()> {
        let compress_all = |shared: &Shared| {
            let mut result = Ok(());
            for log in shared.all_logs() {
                result = shared.compress_log(&log.files).and(result);
            }
            Ok(result)
        };
        self.run_blocking(compress_all).await.map_err(io::Error::other)?
    }

    /// Closes the current segment of each log whose file was deleted, whose records are all pruned, or whose first
    /// record is dated outside `recent`. A record from the future would otherwise keep its segment open.
    ///
    /// A deleted file is still open, so compressing it afterward saves its records.
    pub async fn close_segments(&self, recent: Option<Range<Time>>) -> Result<(), AuditUnavailable> {
        let is_due = move |log: &Arc<Log>| {
            let Some(segment) = log.files.segment_at_or_before(u64::MAX) else { return false };
            if !segment.path().exists() {
                tracing::error!(file = %segment.path().display(), "an open audit log file was deleted; rewriting it");
                return true;
            }
            let Range { start, end } = segment.range();
            let is_outside =
                |recent: &Range<Time>| record_time(&log.files, start).is_some_and(|at| !recent.contains(&at));
            start < end && (end <= log.files.pruned() || recent.as_ref().is_some_and(is_outside))
        };
        let due = self.run_blocking(move |shared| Ok(shared.all_logs().into_iter().filter(is_due).collect::<Vec<_>>()));
        for log in due.await.unwrap_or_default() {
            log.rotate(Frontier::new()).await?;
        }
        Ok(())
    }

    /// Saves the records of the files that were deleted while they were open. They would be lost when the store closes.
    ///
    /// # Errors
    /// Fails if a segment cannot be closed or compressed.
    pub async fn save_deleted_files(&self) -> io::Result<()> {
        let closed = self.close_segments(None).await.map_err(io::Error::other);
        let is_deleted = |segment: &Segment| matches!(segment, Segment::Raw(_)) && !segment.path().exists();
        let save = move |shared: &Shared| {
            let mut result = closed;
            for log in shared.all_logs() {
                for segment in log.files.closed_segments().into_iter().filter(is_deleted) {
                    result = shared.compress(&log.files, &segment).and(result);
                }
            }
            Ok(result)
        };
        self.run_blocking(save).await.map_err(io::Error::other)?
    }

    /// Forgets compressed segments whose files were deleted, so that their records are reported as missing and fetched
    /// from another node.
    pub async fn forget_deleted_files(&self) -> Result<(), ReadError> {
        self.run_blocking(|shared| {
            let _guard = shared.lock_for_maintenance()?;
            for log in shared.all_logs() {
                for segment in log.files.closed_segments() {
                    if matches!(segment, Segment::Compressed(_))
                        && segment.path().try_exists().is_ok_and(|exists| !exists)
                    {
                        tracing::error!(file = %segment.path().display(), "an audit log file was deleted");
                        log.files.remove(&segment).map_err(ReadError::io(segment.path()))?;
                    }
                }
            }
            Ok(())
        })
        .await
    }

    /// Stops serving the records of `log` before index `start`. Returns whether a closed segment holds only such
    /// records.
    pub fn mark_pruned(&self, log: LogName, start: u64) -> bool {
        let Ok(log) = self.shared.log(log) else { return false };
        log.files.set_pruned(start);
        log.files.with_segments(|segments| matches!(segments, [oldest, _, ..] if oldest.range().end <= start))
    }

    /// Deletes the closed segments of `log` that end at or before index `end` and hold only pruned records.
    pub async fn delete_pruned(&self, log: LogName, end: u64) -> Result<(), ReadError> {
        let log = self.shared.log(log)?;
        let end = end.min(log.files.pruned());
        let is_pruned = move |segment: &Segment| segment.range().end <= end;
        self.run_blocking(move |shared| {
            let _guard = shared.lock_for_maintenance()?;
            for segment in log.files.closed_segments().into_iter().take_while(is_pruned) {
                log.files.remove(&segment).map_err(ReadError::io(segment.path()))?;
            }
            shared.index.remove_through(log.files.log, end);
            Ok(())
        })
        .await
    }

    /// Deletes the copy of another node's log. Does nothing for this node's log or the cluster log.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted. The remaining ones are opened as a copy at the next start.
    pub async fn delete_copy(&self, name: LogName) -> Result<(), ReadError> {
        if name == LogName::Cluster || name == self.node_log() {
            return Ok(());
        }
        self.run_blocking(move |shared| {
            let _guard = shared.lock_for_maintenance()?;
            let Some(log) = shared.logs.write().remove(&name) else { return Ok(()) };
            log.close();
            shared.index.remove_through(name, u64::MAX);
            // A task that still has the log must find no segment to compress.
            for segment in log.files.with_segments(<[Segment]>::to_vec) {
                log.files.remove(&segment).map_err(ReadError::io(segment.path()))?;
            }
            std::fs::remove_dir_all(&log.files.dir).map_err(ReadError::io(&log.files.dir))
        })
        .await
    }

    /// Returns at most `count` of the oldest closed segments of `log` that end at or before index `until`.
    ///
    /// A segment that cannot be read would block pruning. It is therefore skipped, and pruned together with the next.
    pub async fn oldest_segments(&self, log: LogName, count: usize, until: u64) -> Result<Vec<SegmentInfo>, ReadError> {
        self.run_blocking(move |shared| {
            let log = shared.log(log)?;
            let mut found = Vec::new();
            let mut bytes = 0;
            let mut reader = log.files.reader();
            for segment in log.files.closed_segments() {
                bytes += segment.len();
                let end = segment.range().end;
                if end > until || found.len() >= count {
                    break;
                }
                let Some(last_record) = record_time(&log.files, end.saturating_sub(1)) else { continue };
                let Ok(frontier) = reader.frontier(end) else { continue };
                found.push(SegmentInfo { end: frontier, last_record, bytes });
                bytes = 0;
            }
            Ok(found)
        })
        .await
    }

    /// Estimates the disk space that each tenant's records take. `None` stands for records that have no tenant.
    ///
    /// Reads blocks that are evenly spread over the stored bytes, and compresses each tenant's part of a block
    /// separately. Uncompressed sizes would blame a busy tenant for the space that another fills with random data.
    pub async fn bytes_by_tenant(&self, prefixes: PathPrefixes) -> Result<BTreeMap<Option<Tenant>, u64>, ReadError> {
        self.run_blocking(move |shared| {
            let logs = shared.all_logs();
            let step = (logs.iter().map(|log| log.files.len()).sum::<u64>() / SAMPLE_BLOCKS).max(1);
            let mut usage = BTreeMap::new();
            let mut offset = step / 2;
            for log in logs {
                for segment in log.files.with_segments(<[Segment]>::to_vec) {
                    let Range { start, end } = segment.range();
                    let len = segment.len();
                    while offset < len {
                        let block = log.files.reader().block(start + (end - start) * offset / len, end);
                        let sizes = compressed_size_by_tenant(log.files.log, &block.unwrap_or_default(), &prefixes);
                        let total = sizes.values().sum::<u64>().max(1);
                        for (tenant, size) in sizes {
                            *usage.entry(tenant).or_default() += step * size / total;
                        }
                        offset += step;
                    }
                    offset -= len;
                }
            }
            Ok(usage)
        })
        .await
    }
}

impl Shared {
    /// Stores the leaves of `chunk` up to the end of the missing range that contains its first leaf.
    pub(super) fn fill_gap(&self, files: &LogFiles, chunk: Chunk) -> io::Result<()> {
        let _guard = self.lock_for_maintenance().map_err(io::Error::other)?;
        let Some(gap) = files.missing().into_iter().find(|gap| gap.contains(&chunk.start.size())) else {
            return Ok(());
        };
        let range = chunk.start.size()..chunk.end().min(gap.end);
        let mut start = chunk.start;
        let mut leaves = chunk.leaves.into_iter();
        self.write_compressed(files, range, |block| {
            let block = Chunk { start: start.clone(), leaves: leaves.by_ref().take(block.count()).collect() };
            start = block.end_frontier();
            Ok(block)
        })
    }

    /// Compresses the closed segments of one log. Continues after an error, and returns the last one.
    pub(super) fn compress_log(&self, files: &LogFiles) -> io::Result<()> {
        let mut result = Ok(());
        for segment in files.closed_segments().iter().filter(|segment| matches!(segment, Segment::Raw(_))) {
            result = self.compress(files, segment).and(result);
        }
        result
    }

    /// Replaces a closed, uncompressed segment with a compressed one.
    fn compress(&self, files: &LogFiles, segment: &Segment) -> io::Result<()> {
        let _guard = self.lock_for_maintenance().map_err(io::Error::other)?;
        // Another task may have compressed or pruned the segment while this one waited for the lock.
        if files.segment_at_or_before(segment.range().start).is_none_or(|current| current.path() != segment.path()) {
            return Ok(());
        }
        if segment.range().is_empty() {
            return files.remove(segment);
        }
        let mut reader = files.reader();
        self.write_compressed(files, segment.range(), |block| reader.block(block.start, block.end))?;
        remove_if_present(segment.path())
    }

    fn write_compressed(
        &self,
        files: &LogFiles,
        range: Range<u64>,
        mut read_block: impl FnMut(Range<u64>) -> Result<Chunk, ReadError>,
    ) -> io::Result<()> {
        let mut builder = SegmentBuilder::new()?;
        let mut summary = Summary::default();
        for block in blocks(range) {
            let block = read_block(block).map_err(io::Error::other)?;
            builder.push(&block)?;
            summary.push(&block);
        }
        create_dir_durably(&files.dir)?;
        let segment = builder.write(&*self.options.disk, &files.dir)?;
        self.index.put(files.log, &segment, &summary);
        files.insert(Segment::Compressed(Arc::new(segment)));
        Ok(())
    }
}

/// Returns the time of a record, or `None` if it cannot be read.
fn record_time(files: &LogFiles, index: u64) -> Option<Time> {
    Some(LeafFields::scan(files.reader().block(index, index + 1).ok()?.leaves.last()?)?.at)
}

fn compressed_size_by_tenant(log: LogName, block: &Chunk, prefixes: &PathPrefixes) -> BTreeMap<Option<Tenant>, u64> {
    let mut bytes = BTreeMap::<_, Vec<u8>>::new();
    for (index, leaf) in (block.start.size()..).zip(&block.leaves) {
        let tenant = decode(log, index, leaf).ok().and_then(|record| Tenant::of(&record.event, prefixes));
        bytes.entry(tenant).or_default().extend_from_slice(leaf);
    }
    let size = |bytes: &[u8]| zstd::bulk::compress(bytes, COMPRESSION_LEVEL).map_or(0, |bytes| bytes.len() as u64);
    bytes.into_iter().map(|(tenant, bytes)| (tenant, size(&bytes))).collect()
}
