//! Opens the audit store, and chooses the sizes that depend on the disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use audit::{Head, LogName};
use parking_lot::{Mutex, RwLock};
use types::NodeId;

use crate::disk::RealDisk;
use crate::group_commit::GROUP_WAIT_MAX;
use crate::index::Index;
use crate::limits::{AUDIT_RESERVE_BYTES, AUDIT_SEGMENT_BYTES_MAX};
use crate::log::Log;
use crate::reserve::Reserve;
use crate::syncer::Observer;
use crate::writer::WriterOptions;
use crate::{AuditStore, OpenError, Shared, files};

/// The default budget of the logs, as a percentage of the file system's size.
const BUDGET_PERCENT_DEFAULT: u64 = 40;
/// The default reserve is at most the file system's size divided by this.
const RESERVE_DIVISOR: u64 = 16;
/// The segment size is at most the budget divided by this, so that uncompressed segments take little of the budget.
const SEGMENT_DIVISOR: u64 = 64;
const UNSYNCED_AGE_MAX: Duration = Duration::from_millis(100);

/// An audit store in which this node's own log is not open yet.
///
/// Opening that log needs its committed head, which is known only after Raft has restored the state. The other logs
/// need no committed head, because Raft replay and the other nodes supply any records missing at their end. They can
/// therefore be opened while Raft is still restoring the state.
pub struct PartialAuditStore {
    dir: PathBuf,
    own: LogName,
    options: Arc<WriterOptions>,
    reserve: Arc<Reserve>,
    budget_bytes: u64,
    cluster: Log,
    copies: Vec<Log>,
}

/// The disk space of an audit store. A size that is `None` is chosen to fit the disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSizes {
    /// The size of the reserve, a file that is released when the disk is full.
    pub reserve_bytes: Option<u64>,
    /// The most that all logs together should take.
    pub budget_bytes: Option<u64>,
}

impl AuditStore {
    /// Opens or creates the store in `dir`. Blocks while the uncompressed segments are read.
    ///
    /// `committed` holds the latest heads committed to Raft. This node's log must contain all the records that its
    /// committed head covers. `reserve_bytes` of disk space are reserved for records in case the disk fills up; `None`
    /// selects a size that fits the disk.
    ///
    /// # Errors
    /// Fails if this node's log is shorter than its committed head, or if it or the cluster log differs from its head,
    /// is damaged, or cannot be read or written.
    pub fn open(dir: &Path, node: NodeId, committed: &[Head], reserve_bytes: Option<u64>) -> Result<Self, OpenError> {
        Self::open_with(dir, node, committed, reserve_bytes, |_| {})
    }

    /// Like [`AuditStore::open`], with adjusted writer options.
    pub(super) fn open_with(
        dir: &Path,
        node: NodeId,
        committed: &[Head],
        reserve_bytes: Option<u64>,
        configure: impl FnOnce(&mut WriterOptions),
    ) -> Result<Self, OpenError> {
        let cluster_head = latest_head(committed, LogName::Cluster);
        let sizes = DiskSizes { reserve_bytes, budget_bytes: None };
        PartialAuditStore::begin_with(dir, node, &cluster_head, sizes, configure)?.finish(committed, None)
    }
}

impl PartialAuditStore {
    /// Opens or creates the cluster log in `dir`, and opens the copies of other nodes' logs.
    ///
    /// # Errors
    /// Fails if the cluster log is damaged, or a log cannot be read or written.
    pub fn begin(dir: &Path, node: NodeId, sizes: DiskSizes) -> Result<Self, OpenError> {
        Self::begin_with(dir, node, &Head::empty(LogName::Cluster), sizes, |_| {})
    }

    /// Opens this node's own log, which must contain its latest head in `committed`. `observer` receives all later
    /// events.
    ///
    /// # Errors
    /// Fails if the log is shorter than that head, differs from it, is damaged, or cannot be read or written.
    pub fn finish(self, committed: &[Head], observer: Option<Observer>) -> Result<AuditStore, OpenError> {
        let Self { dir, own, options, reserve, budget_bytes, cluster, copies } = self;
        let own = Arc::new(Log::open(&options, Some(&reserve), &dir, &latest_head(committed, own), observer)?);
        let cluster = Arc::new(cluster);
        let logs = copies.into_iter().map(Arc::new).chain([Arc::clone(&own), Arc::clone(&cluster)]);
        let logs = RwLock::new(logs.map(|log| (log.files.log, log)).collect::<BTreeMap<_, _>>());
        let index = Index::new(&dir);
        let maintenance = Mutex::new(false);
        let possible_loss = Mutex::new(own.syncer.marker.possible_loss(own.size()));
        let shared =
            Shared { dir, options, own, cluster, logs, index, reserve, budget_bytes, maintenance, possible_loss };
        Ok(AuditStore { shared: Arc::new(shared) })
    }

    fn begin_with(
        dir: &Path,
        node: NodeId,
        cluster_head: &Head,
        DiskSizes { reserve_bytes, budget_bytes }: DiskSizes,
        configure: impl FnOnce(&mut WriterOptions),
    ) -> Result<Self, OpenError> {
        files::create_dir_durably(dir).map_err(OpenError::io(dir))?;
        let stats = rustix::fs::statvfs(dir).map_err(|error| OpenError::io(dir)(error.into()))?;
        let disk_bytes = stats.f_blocks.saturating_mul(stats.f_frsize);
        let budget_bytes = budget_bytes.unwrap_or(disk_bytes / 100 * BUDGET_PERCENT_DEFAULT);
        if budget_bytes > disk_bytes {
            tracing::warn!(
                budget_bytes,
                disk_bytes,
                "`audit.max_size` exceeds the size of the disk, which will fill up"
            );
        }
        let reserve_bytes = reserve_bytes.unwrap_or(AUDIT_RESERVE_BYTES.min(disk_bytes / RESERVE_DIVISOR));
        let path = dir.join("reserve");
        let reserve = Arc::new(Reserve::open(&path, reserve_bytes).map_err(OpenError::io(&path))?);

        let segment_bytes = AUDIT_SEGMENT_BYTES_MAX.min(budget_bytes / SEGMENT_DIVISOR);
        let group_wait_max = GROUP_WAIT_MAX;
        let unsynced_age_max = UNSYNCED_AGE_MAX;
        let mut options = WriterOptions { disk: Arc::new(RealDisk), segment_bytes, group_wait_max, unsynced_age_max };
        configure(&mut options);
        let options = Arc::new(options);
        let own = LogName::Node(node);
        let cluster = Log::open(&options, Some(&reserve), dir, cluster_head, None)?;
        let names = std::fs::read_dir(dir).map_err(OpenError::io(dir))?.flatten();
        let names = names.filter_map(|entry| LogName::parse(entry.file_name().to_str()?));
        let copies =
            names.filter(|log| ![own, LogName::Cluster].contains(log)).map(|log| open_copy(&options, dir, log));
        let copies = copies.collect::<Result<_, _>>()?;
        Ok(Self { dir: dir.to_owned(), own, options, reserve, budget_bytes, cluster, copies })
    }
}

/// Opens the copy of another node's log. A damaged segment is renamed, so that its records are fetched again.
fn open_copy(options: &Arc<WriterOptions>, dir: &Path, log: LogName) -> Result<Log, OpenError> {
    loop {
        match Log::open(options, None, dir, &Head::empty(log), None) {
            Err(OpenError::Damaged { file, index, reason, .. }) => {
                let renamed = file.with_extension("damaged");
                tracing::error!(%log, index, reason, file = %renamed.display(), "set aside a damaged audit log file");
                std::fs::rename(&file, renamed).map_err(OpenError::io(&file))?;
            }
            result => return result,
        }
    }
}

fn latest_head(committed: &[Head], log: LogName) -> Head {
    let latest = committed.iter().filter(|head| head.log == log).max_by_key(|head| head.size);
    latest.copied().unwrap_or_else(|| Head::empty(log))
}
