//! The objects of one cluster's backup log, in a directory or in a bucket. All operations block.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kernel::common::bucket::Bucket;
use state::rows::SegmentHead;
use types::ClusterId;

use super::BackupError;
use super::destination::Destination;
use super::read::open_nonblocking;
use super::segment::{Header, SEGMENT_BYTES_MAX, peek_header};
use super::self_test::SelfTest;

/// The end of every segment's name.
const SUFFIX: &str = ".chylog";
/// The start of the name of a file that is being written.
const PARTIAL_PREFIX: &str = ".partial-";
/// The age at which such a file counts as left by a crash.
const PARTIAL_AGE_MAX: Duration = Duration::from_hours(1);
/// Number of headers that are read at once.
const HEADER_BATCH: usize = 16;
/// This much of a segment's start includes its header.
const HEADER_READ_BYTES: u64 = 8 << 10;
/// How much of the head is read back before each segment. Every change that waits for the segment waits for this too.
const HEAD_READ_BYTES: u64 = 64 << 10;

/// The directory or the prefix of a bucket with a cluster's segments.
pub(crate) struct LogStore {
    /// The directory, or the URL of the prefix.
    path: PathBuf,
    bucket: Option<Bucket>,
    pub(crate) self_test: SelfTest,
}

impl LogStore {
    /// Opens the log of `cluster` in a destination. This reads and creates nothing.
    pub(crate) fn open(destination: &Destination, cluster: ClusterId) -> Self {
        let relative = format!("log/{}", cluster.to_hex());
        let path = destination.path().join(&relative);
        let bucket = match destination {
            Destination::Bucket { bucket, .. } => Some(bucket.below(&relative)),
            Destination::Directory(_) => None,
        };
        Self { self_test: SelfTest::new(&path, bucket.as_ref()), path, bucket }
    }

    /// Returns the path or URL of a segment.
    pub(crate) fn locate(&self, sequence: u64) -> PathBuf {
        self.path.join(object_name(sequence))
    }

    /// Returns the sequence numbers from `first` on, in order. Objects with other names are ignored.
    pub(crate) fn list(&self, first: u64) -> Result<Vec<u64>, BackupError> {
        let names = match &self.bucket {
            Some(bucket) => bucket.list(SUFFIX, first.checked_sub(1).map(object_name).as_deref()),
            None => file_names(&self.path),
        };
        let parse =
            |name: &String| name.strip_suffix(SUFFIX)?.parse().ok().filter(|number| object_name(*number) == *name);
        let names = names.map_err(BackupError::io(&self.path))?;
        let mut sequences: Vec<u64> = names.iter().filter_map(parse).filter(|sequence| *sequence >= first).collect();
        sequences.sort_unstable();
        Ok(sequences)
    }

    /// Reads the objects that exist among `sequences`. One that is too large to be a segment is cut short.
    pub(crate) fn read(&self, sequences: &[u64]) -> Result<Vec<(u64, Vec<u8>)>, BackupError> {
        self.read_starts(sequences, SEGMENT_BYTES_MAX)
    }

    /// Returns whether the destination still has the segment `head`. Of a large segment, only the header is compared.
    /// The verifier reads the rest.
    pub(crate) fn has_head(&self, head: SegmentHead) -> Result<bool, BackupError> {
        let Some((_, start)) = self.read_starts(&[head.sequence], HEAD_READ_BYTES)?.pop() else { return Ok(false) };
        if (start.len() as u64) < HEAD_READ_BYTES {
            return Ok(crypto::hash::sha256(&start) == head.segment.sha256);
        }
        let entries = peek_header(&start).and_then(|header| header.entries);
        Ok(entries.is_some_and(|range| range.cut_id == head.segment.cut_id))
    }

    /// Reads the unverified headers of the first few objects from `first` on. A damaged object has none. The log is
    /// listed only if there is no object near `first`.
    pub(crate) fn read_headers_from(&self, first: u64) -> Result<Vec<(u64, Option<Header>)>, BackupError> {
        let near: Vec<u64> = (first..=u64::MAX).take(HEADER_BATCH).collect();
        let mut starts = self.read_starts(&near, HEADER_READ_BYTES)?;
        if starts.is_empty() {
            let mut listed = self.list(first)?;
            listed.truncate(HEADER_BATCH);
            starts = self.read_starts(&listed, HEADER_READ_BYTES)?;
        }
        Ok(starts.into_iter().map(|(sequence, start)| (sequence, peek_header(&start))).collect())
    }

    /// Reads up to `limit` bytes of the objects that exist among `sequences`.
    fn read_starts(&self, sequences: &[u64], limit: u64) -> Result<Vec<(u64, Vec<u8>)>, BackupError> {
        let results: Vec<io::Result<Vec<u8>>> = match &self.bucket {
            Some(bucket) => {
                let names: Vec<String> = sequences.iter().copied().map(object_name).collect();
                let objects = bucket.read_each(&names, limit).map_err(BackupError::io(&self.path))?;
                objects.into_iter().map(|object| object.map(|object| object.bytes.into())).collect()
            }
            None => sequences.iter().map(|sequence| read_file(&self.locate(*sequence), limit)).collect(),
        };
        let mut objects = Vec::new();
        for (&sequence, result) in sequences.iter().zip(results) {
            match result {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => objects.push((sequence, result.map_err(BackupError::io(&self.locate(sequence)))?)),
            }
        }
        Ok(objects)
    }

    /// Reads the newest object. `expected` is a sequence number that probably exists, which shortens the listing.
    pub(crate) fn read_newest(&self, expected: u64) -> Result<Option<(u64, Vec<u8>)>, BackupError> {
        let newest = match self.list(expected)?.pop() {
            None if expected > 0 => self.list(0)?.pop(),
            newest => newest,
        };
        Ok(self.read(newest.as_slice())?.pop())
    }

    /// Reads the newest object, which comes last in the result, and the two that follow the segment `head`.
    pub(crate) fn read_end(&self, head: u64) -> Result<Vec<(u64, Vec<u8>)>, BackupError> {
        let Some(newest) = self.read_newest(head)? else { return Ok(Vec::new()) };
        let following: Vec<u64> = (head.saturating_add(1)..newest.0).take(2).collect();
        Ok(self.read(&following)?.into_iter().chain([newest]).collect())
    }

    /// Stores a segment durably. Returns false, and changes nothing, if its name is taken. Fails unless the
    /// destination has shown in the self-test that it would refuse such a name.
    pub(crate) fn create(&self, sequence: u64, bytes: Vec<u8>) -> Result<bool, BackupError> {
        self.self_test.require()?;
        let path = self.locate(sequence);
        let created = match &self.bucket {
            Some(bucket) => bucket.create(&object_name(sequence), bytes),
            None => create_file(&self.path, &path, &bytes),
        };
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true).map_err(BackupError::io(&path)),
        }
    }

    /// Deletes a segment.
    pub(crate) fn delete(&self, sequence: u64) -> Result<(), BackupError> {
        let path = self.locate(sequence);
        let deleted = match &self.bucket {
            Some(bucket) => bucket.delete(&object_name(sequence)),
            None => fs::remove_file(&path),
        };
        deleted.map_err(BackupError::io(&path))
    }

    /// Removes the files that a crash left half written.
    pub(crate) fn remove_partial_files(&self) -> Result<(), BackupError> {
        if self.bucket.is_none() {
            remove_abandoned_files(&self.path).map_err(BackupError::io(&self.path))?;
        }
        Ok(())
    }
}

fn object_name(sequence: u64) -> String {
    format!("{sequence:020}{SUFFIX}")
}

/// Lists a directory. One that has not been created yet is empty.
pub(super) fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

fn remove_abandoned_files(dir: &Path) -> io::Result<()> {
    for path in file_names(dir)?.iter().filter(|name| name.starts_with(PARTIAL_PREFIX)).map(|name| dir.join(name)) {
        if is_abandoned(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Whether a partial file is so old that no process can be writing it.
pub(super) fn is_abandoned(path: &Path) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > PARTIAL_AGE_MAX))
}

/// Reads a segment. Anything other than a regular file, such as a symbolic link, reads as empty, which is invalid.
pub(super) fn read_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if fs::symlink_metadata(path)?.is_file() {
        open_nonblocking(path)?.take(limit).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Creates a file that appears only when it is complete, and never replaces another.
pub(super) fn create_file(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    if !dir.is_dir() {
        fs::create_dir_all(dir).map_err(io::Error::other)?;
        // These are `log` and the destination.
        dir.ancestors().skip(1).take(2).try_for_each(|parent| File::open(parent)?.sync_all())?;
    }
    let mut file = tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(dir)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use crypto::sign::P256Signer;
    use state::{Ancestry, StoredSegment};
    use types::{Generation, Time};

    use super::*;
    use crate::backup::segment::{self, EntryRange};

    #[test]
    fn large_head_is_recognized_by_its_start() {
        let cluster = ClusterId([4; 16]);
        let signer = P256Signer::generate();
        let encode = |cut_id: [u8; 16], body: &[u8]| {
            let header = Header {
                cluster_id: cluster.0,
                generation: Generation::FIRST,
                sequence: 1,
                cluster_spki: signer.spki_der(),
                previous_sha256: [0; 32],
                time_ms: Time::EPOCH,
                entries: Some(EntryRange { start_index: 0, end_index: 1, cut_id, keys_sha256: [8; 32] }),
                ancestry: Ancestry::default(),
                follows: None,
            };
            segment::sign(&header, body, &signer).expect("signs")
        };
        let small = encode([1; 16], b"entries");
        let body = vec![0; 100_000];
        let large = encode([1; 16], &body);
        for (case, written, stored, expected) in [
            ("small", &small, Some(small.clone()), true),
            ("small and changed", &small, Some(encode([1; 16], b"changed")), false),
            ("large", &large, Some(large.clone()), true),
            ("large, with an end that is not read", &large, Some(large[..70_000].to_vec()), true),
            ("large and cut short", &large, Some(large[..1_000].to_vec()), false),
            ("large and replaced", &large, Some(encode([2; 16], &body)), false),
            ("missing", &large, None, false),
        ] {
            let destination = Destination::Bucket { bucket: Bucket::in_memory(), url: "s3://a".into() };
            let log = LogStore::open(&destination, cluster);
            if let Some(bytes) = stored {
                assert!(log.create(1, bytes).expect("creates"));
            }
            let segment =
                StoredSegment { cut_id: [1; 16], sha256: crypto::hash::sha256(written), keys_sha256: [8; 32] };
            assert_eq!(
                log.has_head(SegmentHead { sequence: 1, index: 1, segment }).expect("reads"),
                expected,
                "{case}"
            );
        }
    }
}
