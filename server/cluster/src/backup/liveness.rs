//! Finds out whether the cluster that writes a backup log is running, by watching the log and by asking the nodes
//! (docs/spec/continuous-backup.md §6). No date is compared with the local clock, which may be wrong. Everything here
//! blocks.

use std::time::{Duration, Instant};

use chancery_client::Address;
use crypto::sign::P256Signer;
use kernel::common::clock;
use state::State;
use tokio::runtime::Handle;
use transport::tls::Identity;

use super::log_store::LogStore;
use super::segment::Segment;
use super::source::Source;
use super::{BackupError, DrillOptions, InspectedBackup};
use crate::trust_document::fetch_trust_statement;

/// A leader writes a segment at least this often.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A log that does not grow for this long has no leader. It allows for an election between two heartbeats.
pub(crate) const WATCH_DURATION: Duration = Duration::from_secs(20);
/// Interval between two listings of a watched log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the nodes to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Watches `log`, whose newest object is `newest`, and fails as soon as it grows.
pub(crate) fn check_log_is_idle(log: &LogStore, newest: u64) -> Result<(), BackupError> {
    tracing::info!("watching the backup log for {WATCH_DURATION:?}, to check that no cluster writes to it");
    let Some(sequence) = wait_for_object(log, newest, Instant::now() + WATCH_DURATION)? else { return Ok(()) };
    Err(BackupError::StillRunning(format!("it has just written `{}`", log.locate(sequence).display())))
}

/// Fails if the cluster of `state` responds at one of the API addresses. It may be serving although it cannot reach the
/// destination.
pub(crate) fn check_no_node_responds<'a>(
    state: &State,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Result<(), BackupError> {
    let cluster = state.require_cluster()?;
    let identity = Identity::self_signed(&P256Signer::generate(), "chancery restore", clock::wall());
    let identity = identity.map_err(|error| BackupError::Failed(error.to_string()))?;
    let queries = addresses.into_iter().map(|address| {
        let identity = &identity;
        async move {
            let endpoints = vec![Address::parse(address).ok()?];
            fetch_trust_statement(identity, cluster, endpoints, RESPONSE_TIMEOUT).await.map(|_| address)
        }
    });
    let responses = Handle::current().block_on(futures::future::join_all(queries));
    match responses.into_iter().flatten().next() {
        Some(address) => Err(BackupError::StillRunning(format!("its node at {address} responds"))),
        None => Ok(()),
    }
}

/// Waits for the cluster that signed `backup` to add a segment to the log that a drill has read. Returns false if it
/// adds none within `timeout`. Blocks.
///
/// # Errors
/// Fails if the destination cannot be read.
pub fn wait_for_segment(
    options: &DrillOptions,
    backup: &InspectedBackup,
    timeout: Duration,
) -> Result<bool, BackupError> {
    let Some(cluster) = backup.manifest.cluster() else { return Ok(false) };
    let source = Source::open(options.source.as_deref(), options.config.as_ref())?;
    let log = LogStore::open(source.destination(), cluster);
    let first = backup.manifest.log_sequence;
    let mut last = log.list(first)?.pop().unwrap_or(first);
    let deadline = Instant::now() + timeout;
    while let Some(newest) = wait_for_object(&log, last, deadline)? {
        let is_from_cluster = |(sequence, bytes): &(u64, Vec<u8>)| {
            Segment::parse(bytes, cluster, *sequence)
                .is_ok_and(|segment| segment.signer == backup.cluster_key_hash && segment.header.entries.is_some())
        };
        if log.read(&[newest])?.iter().any(is_from_cluster) {
            return Ok(true);
        }
        last = newest;
    }
    Ok(false)
}

/// Waits until `log` has an object after `last`, and returns the newest. Returns `None` if it has none by `deadline`.
fn wait_for_object(log: &LogStore, last: u64, deadline: Instant) -> Result<Option<u64>, BackupError> {
    while Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
        if let Some(newest) = log.list(last.saturating_add(1))?.pop() {
            return Ok(Some(newest));
        }
    }
    Ok(None)
}
