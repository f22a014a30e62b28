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

use super::BackupError;
use super::log_store::LogStore;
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
    let start = Instant::now();
    while start.elapsed() < WATCH_DURATION {
        std::thread::sleep(POLL_INTERVAL);
        if let Some(&sequence) = log.list(newest.saturating_add(1))?.last() {
            return Err(BackupError::StillRunning(format!("it has just written `{}`", log.locate(sequence).display())));
        }
    }
    Ok(())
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
