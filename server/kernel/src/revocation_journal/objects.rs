//! A revocation journal in S3 (docs/spec/revocation-journal.md §2). Each append creates one object, named after the
//! number of its first line. `If-None-Match` takes the place of the file lock: of two nodes that append at the same
//! position, one fails and reads the other's lines. The objects' concatenation is an ordinary journal file.

use std::io;
use std::path::Path;

use audit::{JournalCompaction, JournalError};
use config::S3Location;

use super::{JournalWriteError, VerifiedTail};
use crate::common::bucket::{Bucket, ObjectStart};

/// The end of every object's name.
const SUFFIX: &str = ".journal";
/// A writer that is further behind than this many objects verifies only the journal's last line.
const CATCH_UP_OBJECTS_MAX: usize = 16;
/// Number of objects that are held in memory at once.
const BATCH_OBJECTS: usize = 256;
/// Maximum size of an object that is read.
const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The objects of a journal, and the last one that this node has verified.
#[derive(Debug)]
pub(super) struct JournalObjects {
    location: S3Location,
    /// Opened on first use, so that a failure is reported and retried like any other.
    bucket: Option<Bucket>,
    /// The first line of the last verified object.
    last: Option<u64>,
}

/// Reads a whole journal from a file or an `s3://bucket/prefix` URL. Blocks.
///
/// # Errors
/// Fails if the file or an object cannot be read, or the prefix has no journal.
pub fn read_journal(source: &Path) -> io::Result<Vec<u8>> {
    match S3Location::from_argument(source).map_err(io::Error::other)? {
        Some(location) => concatenate(&Bucket::open(&location)?),
        None => std::fs::read(source),
    }
}

impl JournalObjects {
    pub(super) const fn new(location: S3Location) -> Self {
        Self { location, bucket: None, last: None }
    }

    /// Returns the same journal with no object verified yet.
    pub(super) fn unverified(&self) -> Self {
        Self { location: self.location.clone(), bucket: self.bucket.clone(), last: None }
    }

    #[cfg(test)]
    pub(super) fn with_bucket(bucket: Bucket) -> Self {
        let location = S3Location {
            bucket: "test".to_owned(),
            prefix: String::new(),
            endpoint: None,
            region: None,
            ca_file: None,
        };
        Self { location, bucket: Some(bucket), last: None }
    }

    /// Advances `verified` to the end of the journal. `cluster_key` is the current key's SubjectPublicKeyInfo.
    ///
    /// `verified` must be as the previous call, or the previous [`Self::create`], left it, even if that call failed.
    pub(super) fn catch_up(
        &mut self,
        verified: &mut VerifiedTail,
        cluster_key: &[u8],
    ) -> Result<(), JournalWriteError> {
        let path = std::path::PathBuf::from(self.location.to_string());
        let io_error = |source| JournalWriteError::Io { path: path.clone(), source };
        let corrupt = |source| JournalWriteError::invalid(&path, source);
        let bucket = self.bucket().map_err(io_error)?;
        // The listing includes the last verified object, to check that it is still there.
        let after = self.last.and_then(|last| last.checked_sub(1)).map(object_name);
        let mut lines = list(&bucket, after.as_deref()).map_err(io_error)?;
        if self.last.is_some_and(|last| !lines.contains(&last)) {
            return Err(JournalWriteError::Truncated { path: path.clone() });
        }
        let next_line = verified.reader.end().next_line;
        lines.retain(|line| *line >= next_line);
        if lines.first().is_some_and(|first| *first != next_line) {
            return Err(corrupt(JournalError::BrokenChain(next_line)));
        }
        if let Some(&last) = lines.last().filter(|_| lines.len() > CATCH_UP_OBJECTS_MAX) {
            let object = read(&bucket, &[last]).map_err(io_error)?.concat();
            // If an earlier cluster key signed the last line, all objects are read instead.
            let resumed =
                VerifiedTail::resume(&object, 0, cluster_key).filter(|tail| tail.reader.end().next_line > last);
            if let Some(resumed) = resumed {
                (*verified, self.last) = (resumed, Some(last));
                return Ok(());
            }
        }
        for batch in lines.chunks(BATCH_OBJECTS) {
            for (&line, object) in batch.iter().zip(read(&bucket, batch).map_err(io_error)?) {
                let mut next = verified.clone();
                // An interrupted compaction leaves objects whose lines the first object has replaced.
                if line < next.reader.end().next_line {
                    continue;
                }
                if line != next.reader.end().next_line {
                    return Err(corrupt(JournalError::BrokenChain(next.reader.end().next_line)));
                }
                // An object is written atomically, so it never has a torn tail.
                if next.advance(&object).map_err(corrupt)? > 0 {
                    return Err(corrupt(JournalError::Malformed(next.reader.end().next_line)));
                }
                (*verified, self.last) = (next, Some(line));
            }
        }
        Ok(())
    }

    /// Stores `text`, whose first line has the number `line`. Fails with [`io::ErrorKind::AlreadyExists`] if another
    /// node has appended in the meantime.
    pub(super) fn create(&mut self, line: u64, text: &str) -> io::Result<()> {
        if !text.is_empty() {
            self.bucket()?.create(&object_name(line), text.as_bytes().to_vec())?;
            self.last = Some(line);
        }
        Ok(())
    }

    fn bucket(&mut self) -> io::Result<Bucket> {
        let bucket = self.bucket.take().map_or_else(|| Bucket::open(&self.location), Ok)?;
        Ok(self.bucket.insert(bucket).clone())
    }
}

/// Returns all objects in order. A verifier detects a missing one as a broken chain.
pub(super) fn concatenate(bucket: &Bucket) -> io::Result<Vec<u8>> {
    let mut lines = list(bucket, None)?;
    let Some(&first) = lines.first() else {
        return Err(io::Error::new(io::ErrorKind::NotFound, "no journal objects: pass the `journal.url` of the nodes"));
    };
    let mut journal = read(bucket, &[first])?.concat();
    let next_line = audit::verify_journal(&journal, None).map_or(0, |journal| journal.end.next_line);
    lines.retain(|line| *line > first && *line >= next_line);
    for batch in lines.chunks(BATCH_OBJECTS) {
        journal.extend(read(bucket, batch)?.concat());
    }
    Ok(journal)
}

/// Replaces the first object with the head of a compaction, and then deletes the objects that the head stands for.
pub(super) fn replace_start(bucket: &Bucket, plan: &JournalCompaction) -> io::Result<()> {
    let mut lines = list(bucket, None)?;
    lines.retain(|line| (1..plan.next_line).contains(line));
    let last = read(bucket, &[lines.last().copied().unwrap_or(0)])?.concat();
    let mark = plan.head.split_inclusive(|byte| *byte == b'\n').next_back().unwrap_or_default();
    if plan.removed_bytes() > 0 {
        if !last.ends_with(mark) {
            return Err(io::Error::other("an object has lines after a mark: Chancery did not write it"));
        }
        bucket.replace(&object_name(0), plan.head.clone())?;
    }
    lines.into_iter().try_for_each(|line| bucket.delete(&object_name(line)))
}

/// Returns the name of the object that starts with a line, such as `00000000000000000042.journal`.
pub(super) fn object_name(line: u64) -> String {
    format!("{line:020}{SUFFIX}")
}

/// Returns the first line of each object, in order. Objects with other names are ignored.
fn list(bucket: &Bucket, after: Option<&str>) -> io::Result<Vec<u64>> {
    let parse = |name: &String| name.strip_suffix(SUFFIX)?.parse().ok().filter(|line| object_name(*line) == *name);
    Ok(bucket.list(SUFFIX, after)?.iter().filter_map(parse).collect())
}

fn read(bucket: &Bucket, lines: &[u64]) -> io::Result<Vec<Vec<u8>>> {
    let names: Vec<String> = lines.iter().copied().map(object_name).collect();
    let mut objects = Vec::new();
    for (name, object) in names.iter().zip(bucket.read_each(&names, OBJECT_BYTES_MAX)?) {
        let ObjectStart { bytes, size } = object?;
        if bytes.is_empty() || size != bytes.len() as u64 {
            return Err(io::Error::other(format!("`{name}` is empty or too large: Chancery did not write it")));
        }
        objects.push(bytes.to_vec());
    }
    Ok(objects)
}
