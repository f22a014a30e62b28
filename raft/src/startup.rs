//! Opens a node's log and snapshots at startup, and loads the newest valid snapshot.
//!
//! If all local snapshots are corrupt, the node fetches one from a peer. The log is never repaired: a log that has lost
//! data is rejected.

use std::sync::Arc;

use crate::apply::Applier;
use crate::cipher::{LocalNode, RecordCipher};
use crate::config::Config;
use crate::error::OpenError;
use crate::machine::Machine;
use crate::member::Members;
use crate::peer::{self, ConnectionPool};
use crate::storage::disk_monitor::DiskMonitor;
use crate::storage::log;
use crate::storage::log::LogStore;
use crate::storage::snapshot::{SnapshotCipher, SnapshotFile, SnapshotStore};
use crate::system::blocking;
use crate::type_config::LogId;

/// The storage components of a node after startup.
pub(crate) struct NodeStorage<M: Machine> {
    pub(crate) log: LogStore,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) disk_monitor: DiskMonitor,
    pub(crate) applier: Applier<M>,
}

/// Opens the log and the snapshots and loads the newest valid snapshot. Fetches one from a peer if no local snapshot
/// covers the purged entries.
pub(crate) async fn open<M: Machine>(
    config: &Config,
    machine: M,
    cipher: Arc<dyn RecordCipher>,
    pool: &ConnectionPool,
    known_members: &Members,
) -> Result<NodeStorage<M>, OpenError> {
    let settings = config.clone();
    let (mut log, snapshots, mut applier, newest) = run_blocking(move || {
        let (log, snapshots) = open_files(&settings, cipher)?;
        let mut applier = Applier::new(machine, snapshots.clone());
        // Loading authenticates every record, so a separate verification is needed only to explain a failure. A failed
        // load must be followed by another one, which only a purged log ensures.
        let unverified = log.purged().and_then(|_| snapshots.newest().ok()?);
        let newest = match unverified.filter(|file| applier.restore(file).is_ok()) {
            None => newest_verified(&settings, &snapshots)?,
            loaded => loaded,
        };
        Ok((log, snapshots, applier, newest))
    })
    .await?;
    let newest = match log.purged() {
        Some(purged) if last_log_id(newest.as_ref()) < Some(purged) => {
            Some(repair(config, &mut log, &snapshots, purged, pool, known_members).await?)
        }
        _ => newest,
    };
    let context = format!("cannot load the newest snapshot in `{}`", config.snapshot_dir().display());
    let applier = run_blocking(move || {
        newest.map_or(Ok(()), |file| applier.restore(&file)).map_err(OpenError::io(context))?;
        Ok(applier)
    })
    .await?;
    let settings = config.clone();
    let dir = config.dir.display().to_string();
    let disk_monitor = run_blocking(move || {
        DiskMonitor::open(&settings)
            .map_err(OpenError::io(format!("cannot check free space on the disk that contains `{dir}`")))
    })
    .await?;
    Ok(NodeStorage { log, snapshots, disk_monitor, applier })
}

pub(crate) fn open_files(
    config: &Config,
    cipher: Arc<dyn RecordCipher>,
) -> Result<(LogStore, SnapshotStore), OpenError> {
    let dir = config.snapshot_dir();
    let log = log::open(config, Arc::clone(&cipher))?;
    let local_node = LocalNode { cluster: config.cluster, node: config.node };
    let snapshots = SnapshotStore::open(dir.clone(), SnapshotCipher { local_node, inner: cipher })
        .map_err(OpenError::io(format!("cannot open the snapshots in `{}`", dir.display())))?;
    Ok((log, snapshots))
}

pub(crate) fn newest_verified(config: &Config, snapshots: &SnapshotStore) -> Result<Option<SnapshotFile>, OpenError> {
    let context = format!("cannot read the snapshots in `{}`", config.snapshot_dir().display());
    snapshots.newest_verified().map_err(OpenError::io(context))
}

/// Fetches a snapshot from a peer that covers the log up to `purged`.
async fn repair(
    config: &Config,
    log: &mut LogStore,
    snapshots: &SnapshotStore,
    purged: LogId,
    pool: &ConnectionPool,
    known_members: &Members,
) -> Result<SnapshotFile, OpenError> {
    let no_snapshot_error = |reason| OpenError::NoSnapshot { dir: config.snapshot_dir(), purged: purged.index, reason };
    tracing::error!(purged = purged.index, "no usable local snapshot; fetching one from another node");
    let file = peer::fetch_snapshot(pool, snapshots, known_members, purged, config.repair_timeout)
        .await
        .map_err(no_snapshot_error)?;
    if let Some(upto) = file.meta().last_log_id {
        log.truncate_conflicting(upto).await.map_err(|error| no_snapshot_error(error.to_string()))?;
    }
    Ok(file)
}

fn last_log_id(newest: Option<&SnapshotFile>) -> Option<LogId> {
    newest.and_then(|file| file.meta().last_log_id)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OpenError> + Send + 'static,
) -> Result<T, OpenError> {
    blocking(move || Ok(work())).await.map_err(|error| OpenError::Fatal(error.to_string()))?
}
