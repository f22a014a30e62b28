//! Tests recovery from crashes, disk corruption and tampering, by truncating and corrupting the log at every byte.

use std::io;

use super::*;
use crate::disk::{LogFile, SyncFn};
use crate::limits::AUDIT_SEGMENT_BYTES_MAX;

/// A real disk that skips syncs. Recovery does not depend on them, and thousands of syncs would be slow.
struct NoSyncDisk;

struct NoSyncFile(std::fs::File);

impl Disk for NoSyncDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(NoSyncFile(std::fs::File::create(path)?)))
    }

    fn open(&self, path: &Path, len: u64) -> io::Result<Box<dyn LogFile>> {
        let mut file = NoSyncFile(std::fs::OpenOptions::new().append(true).open(path)?);
        file.truncate(len)?;
        Ok(Box::new(file))
    }

    fn publish(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }
}

impl LogFile for NoSyncFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        io::Write::write_all(&mut self.0, bytes)
    }

    fn sync_fn(&self) -> SyncFn {
        Arc::new(|| Ok(()))
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

/// A log of ten records in one segment, with its heads after five and ten records.
struct SampleLog {
    bytes: Vec<u8>,
    head_at_five: Head,
    head_at_ten: Head,
    /// The offset of each record's frame.
    starts: Vec<usize>,
}

async fn sample_log() -> SampleLog {
    let dir = tempfile::tempdir().expect("temp dir");
    // This disk does not preallocate, so the file length equals the bytes written.
    let store = open_on(Arc::new(NoSyncDisk), dir.path(), &[], AUDIT_SEGMENT_BYTES_MAX).expect("opens");
    let mut starts = Vec::new();
    let mut heads = Vec::new();
    for n in 0..10 {
        starts.push(std::fs::metadata(&files(dir.path())[0]).expect("file exists").len() as usize);
        fill(&store, n, 1).await;
        heads.push(store.head(LOG).expect("should be present"));
    }
    drop(store);
    let bytes = std::fs::read(&files(dir.path())[0]).expect("reads");
    SampleLog { bytes, head_at_five: heads[4], head_at_ten: heads[9], starts }
}

/// Recovers a log whose only segment contains `bytes`. The index is not involved.
fn open_bytes(dir: &Path, bytes: &[u8], committed: &Head) -> Result<(Head, u64), OpenError> {
    let path = crate::raw::RawSegment::path(dir, 0);
    std::fs::create_dir_all(dir).expect("creates directory");
    // Recreate the file, because some file systems sync a file that is truncated and rewritten.
    let _ = std::fs::remove_file(&path);
    std::fs::write(&path, bytes).expect("writes");
    let recovered = crate::recover::recover(&NoSyncDisk, dir, committed)?;
    assert_eq!(std::fs::metadata(&path).expect("file exists").len(), recovered.active.segment.len());
    Ok((recovered.tail.frontier.head(LOG), recovered.truncated_bytes))
}

#[tokio::test]
async fn truncation_keeps_complete_records_or_fails() {
    let SampleLog { bytes, head_at_five, starts, .. } = sample_log().await;
    let dir = tempfile::tempdir().expect("temp dir");
    for cut in 0..=bytes.len() {
        let complete = starts.iter().skip(1).chain([&bytes.len()]).filter(|end| **end <= cut).count() as u64;
        match open_bytes(dir.path(), &bytes[..cut], &head_at_five) {
            Ok((head, cut_bytes)) => {
                assert!(complete >= 5, "truncated at {cut}");
                assert_eq!(head.size, complete, "truncated at {cut}");
                let end = starts.get(complete as usize).copied().unwrap_or(bytes.len());
                // Trailing zeros count as preallocated space.
                let torn = bytes[end..cut].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                assert_eq!(cut_bytes as usize, torn);
            }
            Err(OpenError::Truncated { local, committed: 5, .. }) => {
                assert!(local == complete && complete < 5, "truncated at {cut}")
            }
            Err(OpenError::Damaged { index, .. }) => assert!(index == complete && complete < 5, "truncated at {cut}"),
            Err(other) => panic!("truncated at {cut}: {other}"),
        }
    }
}

#[tokio::test]
async fn corruption_is_fatal_unless_possibly_torn_write() {
    let SampleLog { bytes, head_at_five, head_at_ten, starts } = sample_log().await;
    let dir = tempfile::tempdir().expect("temp dir");
    let last = starts[9];
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x04;
        let record = starts.iter().filter(|start| **start <= at).count().saturating_sub(1) as u64;
        match open_bytes(dir.path(), &flipped, &head_at_five) {
            // Nothing proves that the last record was durable: no committed head covers it and no later frame exists.
            Ok((head, _)) => assert!(at >= last && head.size == 9, "byte {at}"),
            Err(OpenError::Damaged { index, .. }) => assert!(at < last && index == record, "byte {at}"),
            Err(other) => panic!("byte {at}: {other}"),
        }
        assert!(open_bytes(dir.path(), &flipped, &head_at_ten).is_err(), "byte {at}: all records were committed");
    }
}

#[tokio::test]
async fn trims_trailing_zeros_and_rejects_lost_log() {
    let SampleLog { bytes, head_at_ten, .. } = sample_log().await;
    let dir = tempfile::tempdir().expect("temp dir");
    let padded = [&bytes[..], &[0; 4_096]].concat();
    assert_eq!(
        open_bytes(dir.path(), &padded, &head_at_ten).expect("opens"),
        (head_at_ten, 0),
        "preallocated space is not a torn write"
    );
    let empty = tempfile::tempdir().expect("temp dir");
    let error = open(empty.path(), &[head_at_ten]).expect_err("the directory is empty");
    assert!(matches!(error, OpenError::Truncated { local: 0, committed: 10, .. }), "{error}");
    assert!(error.to_string().contains("chancery cluster replace"), "{error}");
}

#[tokio::test]
async fn preallocates_and_trims_segment_space() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 2_000).expect("opens");
    fill(&store, 0, 1).await;
    let len = |file: &Path| std::fs::metadata(file).expect("file exists").len();
    let preallocated_len = len(&files(dir.path())[0]);
    fill(&store, 1, 1).await;
    assert_eq!(len(&files(dir.path())[0]), preallocated_len, "a record that fits does not grow the file");
    let after_crash = std::fs::read(&files(dir.path())[0]).expect("reads");
    fill(&store, 2, 20).await;
    let head = store.head(LOG).expect("should be present");
    drop(store);
    assert!(files(dir.path()).iter().all(|file| len(file) < 4_000), "closed segments have no preallocated space");
    open_small(dir.path(), &[head], 2_000).expect("opens");

    // Recover the file as a killed node leaves it, and again with a stray bit that was never acknowledged.
    let crash_dir = tempfile::tempdir().expect("temp dir");
    let first = Head { size: 1, root: audit::leaf_hash(&event(0).into_record(LOG, 0).to_leaf()), log: LOG };
    let (recovered, cut_bytes) = open_bytes(crash_dir.path(), &after_crash, &first).expect("opens");
    assert_eq!((recovered.size, cut_bytes), (2, 0));
    let mut bytes = after_crash;
    *bytes.last_mut().expect("not empty") = 1;
    let (recovered, cut_bytes) = open_bytes(crash_dir.path(), &bytes, &first).expect("opens");
    assert!(recovered.size == 2 && cut_bytes > 200_000, "{cut_bytes}");
}

#[tokio::test]
async fn reports_missing_segments_and_rejects_a_short_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 2_000).expect("opens");
    fill(&store, 0, 40).await;
    let head = store.head(LOG).expect("should be present");
    drop(store);
    let all = files(dir.path());
    assert!(all.len() >= 4);
    let saved: Vec<Vec<u8>> = all.iter().map(|file| std::fs::read(file).expect("reads")).collect();
    let early = Head { size: 1, root: audit::leaf_hash(&event(0).into_record(LOG, 0).to_leaf()), log: LOG };

    for missing in [0, 1] {
        std::fs::remove_file(&all[missing]).expect("removes");
        let store = open_small(dir.path(), &[head], 2_000).expect("opens without an old segment");
        let [gap] = store.missing(LOG).try_into().expect("one gap");
        let error = store.records(LOG, gap.start, 1).await.expect_err("the records are missing");
        assert!(matches!(error, ReadError::Missing { start, end, .. } if gap == (start..end)), "{error}");
        std::fs::write(&all[missing], &saved[missing]).expect("restores");
    }
    // The newest segment may be empty, so remove two.
    all.iter().rev().take(2).for_each(|file| std::fs::remove_file(file).expect("removes"));
    assert!(matches!(open_small(dir.path(), &[head], 2_000), Err(OpenError::Truncated { .. })));
    all.iter().zip(&saved).for_each(|(file, bytes)| std::fs::write(file, bytes).expect("restores"));
    // Truncate the last record of a closed segment. It cannot be a torn write, because a later segment exists.
    std::fs::write(&all[1], &saved[1][..saved[1].len() - 1]).expect("cuts");
    assert!(matches!(open_small(dir.path(), &[early], 2_000), Err(OpenError::Damaged { .. })));
    std::fs::write(&all[1], &saved[1]).expect("restores");
    // Simulate a power failure while a segment was being created.
    std::fs::write(all[0].with_extension("tmp"), b"half a header").expect("writes");
    let store = open_small(dir.path(), &[head], 2_000).expect("opens");
    assert!(!all[0].with_extension("tmp").exists());
    fill(&store, 40, 1).await;
}

/// Regression test: startup time used to grow with the size of the history.
#[tokio::test]
async fn startup_reads_no_compressed_segment() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 2_000).expect("opens");
    let leaf = |n: u64| event(n).into_record(LogName::Cluster, n).to_leaf();
    for n in 0..40 {
        store
            .append_cluster(n, vec![leaf(n)])
            .await
            .expect("append_cluster should succeed")
            .recorded()
            .await
            .expect("recorded");
    }
    store.compress_closed().await.expect("compresses");
    drop(store);
    let all = segment_files(dir.path(), LogName::Cluster);
    assert!(all.len() >= 4);
    std::fs::write(&all[1], b"edited").expect("writes");
    let store = open_small(dir.path(), &[], 2_000).expect("opens");
    store
        .append_cluster(40, vec![leaf(40)])
        .await
        .expect("append_cluster should succeed")
        .recorded()
        .await
        .expect("append succeeds");
    assert!(verify(&store, LogName::Cluster, Vec::new()).await.is_err(), "verify reads all segments");
}

#[tokio::test]
async fn read_and_verify_detect_live_tampering() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open(dir.path(), &[]).expect("opens");
    fill(&store, 0, 10).await;
    let path = &files(dir.path())[0];
    let bytes = std::fs::read(path).expect("reads");
    let mut tampered = bytes.clone();
    let at = tampered.windows(12).position(|window| window == b"\"at_ms\":1004").expect("record 4");
    tampered[at + 11] = b'5';
    std::fs::write(path, &tampered).expect("edits");
    for error in [
        verify(&store, LOG, Vec::new()).await.expect_err("found"),
        store.records(LOG, 4, 1).await.map(drop).expect_err("found"),
    ] {
        assert!(error.to_string().contains("damaged at record 4"), "{error}");
    }
    assert_eq!(store.records(LOG, 0, 4).await.expect("reads").len(), 4);
}
