//! Tests disk failures, the batching of syncs, and deferred syncs.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::*;
use crate::Durability::Written;
use crate::disk::{LogFile, SyncFn};
use crate::frame::{CHAIN_BYTES, FRAME_HEADER_BYTES};
use crate::syncer::UNSYNCED_BYTES_MAX;

/// Wraps the real disk to count syncs, inject failures and block syncs.
#[derive(Default)]
struct FaultyDisk {
    syncs: Arc<AtomicU64>,
    plan: Arc<FaultPlan>,
}

#[derive(Default)]
struct FaultPlan {
    /// Number of upcoming syncs that fail.
    sync_failures: AtomicU64,
    /// Number of upcoming writes that fail after half of their bytes.
    write_failures: AtomicU64,
    /// Number of upcoming truncations that fail.
    truncate_failures: AtomicU64,
    /// Number of upcoming file creations that fail.
    create_failures: AtomicU64,
    /// Syncs block while this is true.
    blocked: Mutex<bool>,
    released: Condvar,
    /// Number of syncs that have started.
    syncs_started: AtomicU64,
}

struct FaultyFile {
    file: Box<dyn LogFile>,
    syncs: Arc<AtomicU64>,
    plan: Arc<FaultPlan>,
}

/// Consumes one pending failure. Returns false if none is left.
fn take_failure(remaining: &AtomicU64) -> bool {
    remaining.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |remaining| remaining.checked_sub(1)).is_ok()
}

impl FaultPlan {
    fn block_syncs(&self) {
        *self.blocked.lock() = true;
    }

    fn unblock_syncs(&self) {
        *self.blocked.lock() = false;
        self.released.notify_all();
    }
}

impl Disk for FaultyDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        if take_failure(&self.plan.create_failures) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = RealDisk.create(path)?;
        Ok(Box::new(FaultyFile { file, syncs: self.syncs.clone(), plan: self.plan.clone() }))
    }

    fn open(&self, path: &Path, len: u64) -> io::Result<Box<dyn LogFile>> {
        let file = RealDisk.open(path, len)?;
        Ok(Box::new(FaultyFile { file, syncs: self.syncs.clone(), plan: self.plan.clone() }))
    }

    fn publish(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.publish(from, to)
    }
}

impl LogFile for FaultyFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if take_failure(&self.plan.write_failures) {
            self.file.append(&bytes[..bytes.len() / 2])?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.append(bytes)
    }

    fn sync_fn(&self) -> SyncFn {
        let sync = self.file.sync_fn();
        let syncs = self.syncs.clone();
        let plan = self.plan.clone();
        Arc::new(move || {
            plan.syncs_started.fetch_add(1, Ordering::SeqCst);
            plan.released.wait_while(&mut plan.blocked.lock(), |blocked| *blocked);
            syncs.fetch_add(1, Ordering::SeqCst);
            if take_failure(&plan.sync_failures) {
                return Err(io::Error::other("injected"));
            }
            sync()
        })
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        if take_failure(&self.plan.truncate_failures) {
            return Err(io::Error::other("injected"));
        }
        self.file.truncate(len)
    }
}

fn open_faulty(dir: &Path, segment_bytes: u64) -> (AuditStore, Arc<AtomicU64>, Arc<FaultPlan>) {
    let disk = FaultyDisk::default();
    let syncs = disk.syncs.clone();
    let plan = disk.plan.clone();
    (open_on(Arc::new(disk), dir, &[], segment_bytes).expect("opens"), syncs, plan)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_share_sync_and_are_acknowledged_after() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, syncs, plan) = open_faulty(dir.path(), u64::MAX);
    let before = syncs.load(Ordering::SeqCst);
    let syncs_started = plan.syncs_started.load(Ordering::SeqCst);
    plan.block_syncs();
    let acknowledged = Arc::new(AtomicU64::new(0));
    let append = |n| {
        let store = store.clone();
        let acknowledged = acknowledged.clone();
        tokio::spawn(async move {
            let position = store.append(event(n), Synced).await.expect("recorded");
            acknowledged.fetch_add(1, Ordering::SeqCst);
            position.index
        })
    };
    let mut appends = vec![append(0)];
    while plan.syncs_started.load(Ordering::SeqCst) == syncs_started {
        tokio::task::yield_now().await;
    }
    // While the first sync is blocked, a thousand more records queue up and none is acknowledged.
    appends.extend((1..=1_000).map(append));
    while store.shared.own.queued() < 1_000 {
        tokio::task::yield_now().await;
    }
    assert_eq!((acknowledged.load(Ordering::SeqCst), store.head(LOG).map(|head| head.size)), (0, Some(0)));
    plan.unblock_syncs();
    let mut indices = Vec::new();
    for append in appends {
        indices.push(append.await.expect("should finish"));
    }
    indices.sort_unstable();
    assert_eq!(indices, (0..=1_000).collect::<Vec<_>>(), "each record has a unique index");
    assert_eq!(syncs.load(Ordering::SeqCst) - before, 2, "one sync for the first, one for all the others");
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_waits_for_half_of_its_recent_callers() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = FaultyDisk::default();
    let syncs = disk.syncs.clone();
    let plan = disk.plan.clone();
    let disk = Arc::new(disk) as Arc<dyn Disk>;
    let store = AuditStore::open_with(dir.path(), NODE, &[], Some(RESERVE_BYTES), |options| {
        options.disk = disk;
        options.group_wait_max = Duration::MAX;
    });
    let store = store.expect("opens");
    let submit = async || store.shared.own.append_event(Box::new(event(0)), Synced).await.expect("queue has capacity");
    let syncs_started = plan.syncs_started.load(Ordering::SeqCst);
    plan.block_syncs();
    let mut receipts = vec![submit().await];
    while plan.syncs_started.load(Ordering::SeqCst) == syncs_started {
        tokio::task::yield_now().await;
    }
    for _ in 0..8 {
        receipts.push(submit().await);
    }
    plan.unblock_syncs();
    for receipt in receipts.drain(..) {
        receipt.recorded().await.expect("recorded");
    }
    // There were nine callers, so the writer waits for four.
    let before = syncs.load(Ordering::SeqCst);
    for _ in 0..4 {
        while !store.shared.own.is_waiting_for_group() {
            tokio::task::yield_now().await;
        }
        receipts.push(submit().await);
    }
    for receipt in receipts {
        receipt.recorded().await.expect("recorded");
    }
    assert_eq!(syncs.load(Ordering::SeqCst) - before, 1, "the next four records share one sync");
}

#[tokio::test]
async fn nothing_is_acknowledged_after_failed_sync() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, _, plan) = open_faulty(dir.path(), u64::MAX);
    fill(&store, 0, 3).await;
    assert!(!store.has_failed());
    plan.sync_failures.store(1, Ordering::SeqCst);
    let error = store.append(event(3), Synced).await.expect_err("the sync failed");
    assert!(error.reason.contains("sync failed: injected"), "{error}");
    assert!(store.has_failed());
    // The disk works again, but the failed sync may have lost data, so the log stays disabled until restart.
    for n in 3..6 {
        store.append(event(n), Synced).await.expect_err("still refused");
    }
    assert_eq!(store.head(LOG).map(|head| head.size), Some(3), "the head covers only durable records");
    assert_eq!(store.records(LOG, 0, 10).await.expect("reads").len(), 3, "only durable records are readable");
    let refusal = types::Refusal::from(error);
    assert_eq!(refusal.reason, types::Reason::AuditUnavailable);
    assert!(!refusal.message.contains("injected"));
    store
        .append_cluster(0, vec![cluster_leaf(0)])
        .await
        .expect("queued")
        .recorded()
        .await
        .expect("the cluster log is unaffected");
    let head = store.head(LOG).expect("should be present");
    drop(store);
    let store = open(dir.path(), &[head]).expect("opens after a restart");
    assert!(store.head(LOG).is_some_and(|head| head.size >= 3));
}

#[tokio::test]
async fn full_disk_fails_writes_then_recovers() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, _, plan) = open_faulty(dir.path(), u64::MAX);
    fill(&store, 0, 3).await;
    assert_eq!(store.reserve_left_bytes(), RESERVE_BYTES);
    plan.write_failures.store(1, Ordering::SeqCst);
    fill(&store, 3, 1).await;
    assert_eq!(store.reserve_left_bytes(), RESERVE_BYTES / 2, "part of the reserve was released");
    plan.write_failures.store(3, Ordering::SeqCst);
    for _ in 0..2 {
        let error = store.append(event(9), Synced).await.expect_err("disk is full");
        assert!(error.reason.contains("write failed"), "{error}");
    }
    assert_eq!(store.reserve_left_bytes(), 0, "the reserve is exhausted before a write is refused");
    fill(&store, 4, 4).await;
    let head = store.head(LOG).expect("should be present");
    assert!(verify(&store, LOG, Vec::new()).await.expect("reads").is_valid());
    drop(store);
    assert_eq!(open(dir.path(), &[head]).expect("opens").head(LOG), Some(head));
}

#[tokio::test]
async fn failed_truncation_disables_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, _, plan) = open_faulty(dir.path(), u64::MAX);
    fill(&store, 0, 3).await;
    // If the truncation fails, the reserve is not used.
    plan.write_failures.store(1, Ordering::SeqCst);
    plan.truncate_failures.store(1, Ordering::SeqCst);
    store.append(event(3), Synced).await.expect_err("write and truncation fail");
    store.append(event(3), Synced).await.expect_err("the log is disabled");
    let head = store.head(LOG).expect("should be present");
    drop(store);
    let store = open(dir.path(), &[head]).expect("the partial write is truncated at the next start");
    fill(&store, 3, 1).await;
}

#[tokio::test]
async fn failed_rotation_continues_in_current_segment() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, _, plan) = open_faulty(dir.path(), 1_000);
    plan.create_failures.store(20, Ordering::SeqCst);
    fill(&store, 0, 20).await;
    assert_eq!(files(dir.path()).len(), 1);
    fill(&store, 20, 20).await;
    assert!(files(dir.path()).len() > 1, "a new segment is created once there is space");
    let head = store.head(LOG).expect("should be present");
    assert!(verify(&store, LOG, Vec::new()).await.expect("reads").is_valid());
    drop(store);
    assert_eq!(open_small(dir.path(), &[head], 1_000).expect("opens").head(LOG), Some(head));
}

/// Opens a store whose syncs are blocked, with three durable records.
async fn open_blocked(dir: &Path, unsynced_age_max: Duration) -> (AuditStore, Arc<FaultPlan>) {
    let disk = FaultyDisk::default();
    let plan = disk.plan.clone();
    let disk = Arc::new(disk) as Arc<dyn Disk>;
    let store = AuditStore::open_with(dir, NODE, &[], Some(RESERVE_BYTES), |options| {
        options.disk = disk;
        options.unsynced_age_max = unsynced_age_max;
    });
    let store = store.expect("opens");
    fill(&store, 0, 3).await;
    plan.block_syncs();
    (store, plan)
}

async fn fill_deferred(store: &AuditStore, indexes: std::ops::Range<u64>) {
    for n in indexes {
        assert_eq!(store.append(event(n), Written).await.expect("written").index, n);
    }
}

fn marker(dir: &Path) -> std::path::PathBuf {
    dir.join("node-1/unsynced")
}

/// Returns the position of record `index` in the first segment, if it has been written.
fn find_record(dir: &Path, index: u64) -> Option<usize> {
    let bytes = std::fs::read(&files(dir)[0]).expect("reads");
    let field = format!("\"index\":{index},");
    bytes.windows(field.len()).position(|window| window == field.as_bytes())
}

/// Copies the log's files, as a killed process would leave them.
fn copy_files(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("temp dir");
    std::fs::create_dir(copy.path().join("node-1")).expect("creates");
    for file in files(dir) {
        std::fs::copy(&file, copy.path().join(file.strip_prefix(dir).expect("in the directory"))).expect("copies");
    }
    copy
}

#[tokio::test]
async fn deferred_records_are_acknowledged_but_hidden_until_synced() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, plan) = open_blocked(dir.path(), Duration::MAX).await;
    fill_deferred(&store, 3..6).await;
    // A failed write must not truncate the unsynced records before it.
    plan.write_failures.store(1, Ordering::SeqCst);
    fill_deferred(&store, 6..9).await;
    let visible = (
        store.head(LOG).map(|head| head.size),
        store.records(LOG, 0, 10).await.expect("reads").len(),
        store.search(crate::Query::default(), 10, None).await.expect("searches").records.len(),
        store.prove_consistency(LOG, 3, 4).await.expect("reads"),
    );
    plan.unblock_syncs();
    assert_eq!(visible, (Some(3), 3, 3, None));
    store.subscribe(LOG).expect("exists").wait_for(|tree| tree.size() == 9).await.expect("is synced unasked");
    fill_deferred(&store, 9..10).await;
    store.sync().await.expect("syncs");
    assert!(store.sync_lag().is_zero());
    assert_eq!(verify(&store, LOG, Vec::new()).await.expect("reads").head.size, 10);
    fill_deferred(&store, 10..11).await;
    drop(store);
    let store = open(dir.path(), &[]).expect("opens");
    assert_eq!((store.head(LOG).map(|head| head.size), store.possible_loss()), (Some(11), None));
}

#[tokio::test]
async fn deferred_records_span_segments() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open_small(dir.path(), &[], 1_000).expect("opens");
    fill_deferred(&store, 0..40).await;
    fill(&store, 40, 1).await;
    let report = verify(&store, LOG, Vec::new()).await.expect("reads");
    assert!(report.is_valid() && report.head.size == 41 && files(dir.path()).len() > 4);
    drop(store);
    open_small(dir.path(), &[report.head], 1_000).expect("opens");
}

#[tokio::test]
async fn power_cut_is_reported_and_process_crash_is_not() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (store, plan) = open_blocked(dir.path(), Duration::MAX).await;
    fill_deferred(&store, 3..9).await;
    let crashed = copy_files(dir.path());
    let cut = copy_files(dir.path());
    let head = store.head(LOG).expect("exists");
    plan.unblock_syncs();

    // Only on ext4 and XFS can the store tell that the kernel has kept the records.
    let expected = crate::marker::cache_id(crashed.path()).is_none().then_some(9);
    let store = open(crashed.path(), &[head]).expect("opens");
    assert_eq!((store.head(LOG).map(|head| head.size), store.possible_loss()), (Some(9), expected));

    // The disk lost record 4 but kept later ones, which must not look like corruption.
    let segment = &files(cut.path())[0];
    let offset = find_record(cut.path(), 4).expect("written");
    let mut bytes = std::fs::read(segment).expect("reads");
    bytes[offset..offset + 20].fill(0);
    std::fs::write(segment, bytes).expect("writes");
    std::fs::write(marker(cut.path()), "another boot").expect("writes");
    for size in [4, 5] {
        let store = open(cut.path(), &[head]).expect("opens");
        assert_eq!(store.possible_loss(), Some(4), "the loss is remembered until it is cleared");
        fill_deferred(&store, size..size + 1).await;
        assert_eq!(store.head(LOG).map(|head| head.size), Some(size + 1), "no sync is deferred meanwhile");
    }
    open(cut.path(), &[head]).expect("opens").clear_possible_loss().await;
    assert_eq!(open(cut.path(), &[head]).expect("opens").possible_loss(), None);
}

#[tokio::test]
async fn stalled_sync_makes_calls_wait_and_its_failure_is_reported() {
    let frame_bytes = |n| (FRAME_HEADER_BYTES + event(n).into_record(LOG, n).to_leaf().len() + CHAIN_BYTES) as u64;
    let mut bytes = 0;
    let first_beyond_limit = (3..u64::MAX).find(|n| {
        bytes += frame_bytes(*n);
        bytes > UNSYNCED_BYTES_MAX
    });
    for (age_max, waiting) in [(Duration::ZERO, 4), (Duration::MAX, first_beyond_limit.expect("exists"))] {
        let dir = tempfile::tempdir().expect("temp dir");
        let (store, plan) = open_blocked(dir.path(), age_max).await;
        fill_deferred(&store, 3..waiting).await;
        let receipt = store.shared.own.append_event(Box::new(event(waiting)), Written).await.expect("queued");
        while find_record(dir.path(), waiting).is_none() {
            tokio::task::yield_now().await;
        }
        plan.sync_failures.store(1, Ordering::SeqCst);
        plan.unblock_syncs();
        receipt.recorded().await.expect_err("the record waited for the sync, which failed");
        store.append(event(0), Written).await.expect_err("the log is disabled");
        store.sync().await.expect_err("the records will never be durable");
        assert!(store.has_failed() && store.head(LOG).is_some_and(|head| head.size == 3));
        while store.sync_lag().is_zero() {
            tokio::task::yield_now().await;
        }
        drop(store);
        assert!(open(dir.path(), &[]).expect("opens").possible_loss().is_some());
    }
}

/// `make test-ignored` provides the file system.
#[tokio::test]
#[ignore = "needs a file system of 4 MiB, mounted at CHANCERY_SMALL_DISK"]
async fn real_full_disk_exhausts_reserve_then_recovers() {
    let disk = std::env::var("CHANCERY_SMALL_DISK").expect("CHANCERY_SMALL_DISK is set to the mount point");
    let dir = tempfile::tempdir_in(&disk).expect("temp dir");
    let filler = dir.path().join("filler");
    std::fs::write(&filler, vec![0; 512 * 1_024]).expect("fills");
    let store = AuditStore::open(dir.path(), NODE, &[], Some(RESERVE_BYTES)).expect("opens");
    assert_eq!(store.reserve_left_bytes(), RESERVE_BYTES);
    let long = Text::sanitize(&"x".repeat(2_000));
    let mut recorded = 0;
    while store.append(Event { resource: long.clone(), ..event(0) }, Synced).await.is_ok() {
        recorded += 1;
        assert!(recorded < 4_000, "the disk never filled up");
    }
    assert_eq!(store.reserve_left_bytes(), 0, "the reserve is exhausted before a write is refused");
    assert!(recorded * 2_000 > RESERVE_BYTES, "only {recorded} records were written");
    std::fs::remove_file(filler).expect("frees space");
    store.append(event(0), Synced).await.expect("the log recovers without a restart");
    let head = store.head(LOG).expect("should be present");
    assert_eq!(head.size, recorded + 1);
    assert!(verify(&store, LOG, Vec::new()).await.expect("reads").is_valid());
    drop(store);
    assert_eq!(open(dir.path(), &[head]).expect("opens").head(LOG), Some(head));
}
