//! Tests compression, pruning, copies of other logs, and the repair of deleted files.

use audit::proof::{verify_consistency, verify_inclusion};
use audit::{Chunk, Detail, DetailValue, Frontier, Tenant, leaf_hash};
use types::NamespaceName;

use super::*;
use crate::Query;

const COPY: LogName = LogName::Node(NodeId(2));
/// Holds about 200 records.
const SEGMENT_BYTES: u64 = 40_000;

/// Returns the records `from..until` of [`COPY`].
fn chunk(from: u64, until: u64) -> Chunk {
    let leaves = |range: std::ops::Range<u64>| range.map(|n| event(n).into_record(COPY, n).to_leaf()).collect();
    Chunk {
        start: Chunk { start: Frontier::new(), leaves: leaves(0..from) }.end_frontier(),
        leaves: leaves(from..until),
    }
}

fn head(size: u64) -> Head {
    chunk(size, size).start.head(COPY)
}

/// Opens a store whose copy has compressed segments that end at 300, 600 and 1,100, and 1,150 records in all.
async fn compressed_store(dir: &Path) -> AuditStore {
    let store = open_small(dir, &[], SEGMENT_BYTES).expect("opens");
    for (from, until) in [(0, 300), (300, 600), (600, 1_100), (1_100, 1_150)] {
        store.insert(COPY, chunk(from, until)).await.expect("inserts");
    }
    store.compress_closed().await.expect("compresses");
    store
}

#[tokio::test]
async fn segment_is_closed_if_its_first_record_is_old_or_in_the_future() {
    for (recent, segments) in [(0..2_000, 1), (1_500..2_000, 2), (0..500, 2)] {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open(dir.path(), &[]).expect("opens");
        fill(&store, 0, 1).await;
        store.close_segments(Some(Time(recent.start)..Time(recent.end))).await.expect("closes");
        fill(&store, 1, 1).await;
        assert_eq!(files(dir.path()).len(), segments, "{recent:?}");
    }
}

#[tokio::test]
async fn compressed_segments_are_smaller_and_read_the_same() {
    let dir = tempfile::tempdir().expect("temp dir");
    drop(compressed_store(dir.path()).await);
    let store = open_small(dir.path(), &[], SEGMENT_BYTES).expect("opens the copy again");
    let leaf_bytes: usize = chunk(0, 1_150).leaves.iter().map(Vec::len).sum();
    assert!(store.log_bytes(COPY) < leaf_bytes as u64 / 5, "{} of {leaf_bytes}", store.log_bytes(COPY));
    for (from, until) in [(0, 1_150), (255, 257), (299, 301), (512, 512), (1_099, 1_150), (1_150, 1_150)] {
        assert_eq!(store.read(COPY, from, until, usize::MAX).await.expect("reads"), chunk(from, until));
    }
    assert_eq!(store.read(COPY, 7, 99, 0).await.expect("reads"), chunk(7, 8), "at least one leaf is returned");
    let file = std::fs::read(&segment_files(dir.path(), COPY)[0]).expect("reads");
    let lines = zstd::decode_all(file.as_slice()).expect("the file is a standard zstd stream");
    assert_eq!(lines.strip_suffix(b"\n"), Some(chunk(0, 300).leaves.join(&b'\n').as_slice()));
}

#[tokio::test]
async fn any_changed_byte_of_a_compressed_segment_is_harmless_or_detected() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 1).expect("opens");
    store.insert(COPY, chunk(0, 3)).await.expect("inserts");
    store.insert(COPY, chunk(3, 4)).await.expect("inserts");
    store.compress_closed().await.expect("compresses");
    let path = &segment_files(dir.path(), COPY)[0];
    let bytes = std::fs::read(path).expect("reads");
    let file = std::fs::File::options().write(true).open(path);
    let file = file.expect("opens");
    let mut detected = 0;
    for (at, byte) in (0..).zip(&bytes) {
        std::os::unix::fs::FileExt::write_all_at(&file, &[byte ^ 0x10], at).expect("damages");
        match store.read(COPY, 0, 3, usize::MAX).await {
            Ok(read) => assert_eq!(read, chunk(0, 3), "byte {at}"),
            Err(_) => detected += 1,
        }
        std::os::unix::fs::FileExt::write_all_at(&file, &[*byte], at).expect("restores");
    }
    assert!(detected + 16 > bytes.len(), "{detected} of {}", bytes.len());
}

#[tokio::test]
async fn proofs_and_search_work_after_pruning() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = compressed_store(dir.path()).await;
    // The first start is inside a segment, the second at the end of one.
    for (start, files_left) in [(333, 3), (600, 2), (1_100, 1)] {
        assert!(store.mark_pruned(COPY, start));
        store.delete_pruned(COPY, u64::MAX).await.expect("deletes");
        assert_eq!((segment_files(dir.path(), COPY).len(), store.missing(COPY)), (files_left, Vec::new()));
        let error = store.prove(COPY, start - 1, 1_150).await.expect_err("the record is pruned");
        assert!(matches!(error, ReadError::Pruned { start: first, .. } if first == start), "{error}");
        let positions = || [start, start + 1, 767, 768, 1_024, 1_101, 1_149].into_iter().filter(|n| *n >= start);
        let heads: Vec<Head> = positions().chain([1_150]).map(head).collect();
        for (old, new) in heads.iter().flat_map(|old| heads.iter().map(move |new| (old, new))) {
            if old.size < new.size {
                let proof = store.prove(COPY, old.size, new.size).await.expect("reads").expect("in range");
                assert!(verify_inclusion(leaf_hash(&proof.leaf), old.size, new, &proof.path), "{old:?} {new:?}");
                let proof = store.prove_consistency(COPY, old.size, new.size).await.expect("reads").expect("in range");
                assert!(verify_consistency(old, new, &proof), "{old:?} {new:?}");
            }
        }
        let page = store.search(Query::default(), 1_000, None).await.expect("searches");
        assert_eq!((page.records.last().map(|record| record.index), page.next), (Some(start), None));
    }
}

#[tokio::test]
async fn copy_starts_at_a_frontier_and_fills_its_gap_later() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open(dir.path(), &[]).expect("opens");
    store.insert(COPY, chunk(700, 700)).await.expect("starts the log");
    store.insert(COPY, chunk(700, 710)).await.expect("appends");
    drop(store);
    let store = open(dir.path(), &[]).expect("opens");
    assert_eq!((store.head(COPY), store.missing(COPY).pop()), (Some(head(710)), Some(0..700)));
    store.insert(COPY, chunk(0, 300)).await.expect("fills a part");
    assert_eq!(store.missing(COPY).pop(), Some(300..700));
    store.insert(COPY, chunk(300, 710)).await.expect("fills the rest");
    assert_eq!(store.read(COPY, 0, 710, usize::MAX).await.expect("reads"), chunk(0, 710));
}

/// Regression test: a node kept writing to a deleted file, lost the records, and refused its next start.
#[tokio::test]
async fn deleted_files_are_saved_again_or_reported() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = compressed_store(dir.path()).await;
    fill(&store, 0, 10).await;
    std::fs::remove_dir_all(dir.path().join(LOG.to_string())).expect("deletes the open segment");
    std::fs::remove_file(&segment_files(dir.path(), COPY)[1]).expect("deletes a compressed segment");
    fill(&store, 10, 5).await;
    store.save_deleted_files().await.expect("closes and compresses the deleted segment");
    store.forget_deleted_files().await.expect("checks the files");
    assert_eq!(store.missing(COPY).pop(), Some(300..600));
    let head = store.head(LOG).expect("the log exists");
    drop(store);
    let store = open(dir.path(), &[head]).expect("opens");
    assert_eq!(verify(&store, LOG, vec![head]).await.expect("reads").head.size, 15);
}

/// Regression test: a new node or a quorum recovery wrote the whole history uncompressed.
#[tokio::test]
async fn long_copy_is_compressed_while_it_is_inserted() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 1).expect("opens");
    for index in 0..12 {
        store.insert(COPY, chunk(index, index + 1)).await.expect("inserts");
    }
    assert_eq!(store.read(COPY, 0, 12, usize::MAX).await.expect("reads"), chunk(0, 12));
    drop(store);
    let mut raw = segment_files(dir.path(), COPY);
    raw.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    assert!(raw.len() <= 4, "{raw:?}");
}

#[tokio::test]
async fn crash_after_compressing_leaves_one_segment() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], SEGMENT_BYTES).expect("opens");
    store.insert(COPY, chunk(0, 300)).await.expect("inserts");
    store.insert(COPY, chunk(300, 301)).await.expect("inserts");
    let raw = segment_files(dir.path(), COPY).remove(0);
    let bytes = std::fs::read(&raw).expect("reads");
    store.compress_closed().await.expect("compresses");
    drop(store);
    std::fs::write(&raw, bytes).expect("brings the uncompressed file back");
    let store = open(dir.path(), &[]).expect("opens");
    assert!(!raw.exists());
    assert_eq!(store.read(COPY, 0, 301, usize::MAX).await.expect("reads"), chunk(0, 301));
}

#[tokio::test]
async fn damaged_copy_does_not_prevent_startup() {
    let dir = tempfile::tempdir().expect("temp dir");
    drop(compressed_store(dir.path()).await);
    std::fs::write(segment_files(dir.path(), COPY).pop().expect("the open segment"), b"damaged").expect("writes");
    assert_eq!(open(dir.path(), &[]).expect("opens").head(COPY), Some(head(1_100)));
}

#[tokio::test]
async fn space_is_attributed_by_compressed_size() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 1).expect("opens");
    // The shop writes most of the bytes, but they compress well.
    let leaf = |n: u64| {
        let random = |salt: u8| DetailValue::Hmac(leaf_hash(&[&n.to_be_bytes()[..], &[salt]].concat()).0);
        let (namespace, detail) = match n % 8 {
            0 => (
                "flood",
                ["a", "b", "c", "d", "e"].into_iter().zip(0..).fold(Detail::new(), |d, (k, i)| d.with(k, random(i))),
            ),
            _ => ("shop", Detail::new()),
        };
        let resource = Text::sanitize(&format!("namespaces/{namespace}/keys/k"));
        Event { resource, detail, ..event(n) }.into_record(COPY, n).to_leaf()
    };
    store.insert(COPY, Chunk { start: Frontier::new(), leaves: (0..256).map(leaf).collect() }).await.expect("inserts");
    let usage = store.bytes_by_tenant(types::PathPrefixes::default()).await.expect("measures");
    let bytes = |name| usage[&Some(Tenant::Namespace(NamespaceName::parse(name).expect("valid name")))];
    assert!(bytes("flood") > 2 * bytes("shop"), "{usage:?}");
}
