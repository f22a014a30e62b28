//! Controls for builds with the `simulation` feature (tests/sim-raft): the simulated log disks, seeded randomness and
//! injected bugs.
//!
//! Such a build replaces only `system/real.rs` and `storage/log/wal.rs`, each with the `simulated` module next to it. It
//! runs the production code for openraft, the log store, the watermark, snapshots, the applier and the peer port.

pub use crate::storage::log::simulated::cipher::checksum_cipher;
pub use crate::storage::log::simulated::disk::{Disk, Event, Quorums};
pub use crate::system::simulated::bug::{Bug, inject_bug};
pub use crate::system::simulated::rng;

use crate::error::ChangeError;
use crate::handle::RaftHandle;
use crate::machine::Machine;

/// Injects a bug: purges the log up to the newest snapshot, which leaves no older snapshot to fall back on.
///
/// # Errors
/// Fails if Raft has stopped.
pub async fn purge_to_newest_snapshot<M: Machine>(handle: &RaftHandle<M>) -> Result<(), ChangeError> {
    let Some(newest) = handle.status().snapshot else { return Ok(()) };
    handle.raft().trigger().purge_log(newest).await.map_err(|error| ChangeError::Fatal(error.to_string()))
}
