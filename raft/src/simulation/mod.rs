//! Simulated system interfaces for builds with `--cfg chancery_sim` (tests/sim-raft): turmoil's network and file
//! system, a log disk that loses unsynced writes, and seeded randomness.
//!
//! Production builds do not include this module. It replaces only `system.rs` and `log/wal.rs`. The simulation runs the
//! production code for openraft, the log store, the watermark, snapshots, the applier and the peer port.

mod cipher;
pub mod disk;
pub mod rng;
pub(crate) mod system;
pub(crate) mod wal;

pub use cipher::checksum_cipher;
pub use disk::{Bug, Disk, Event, Quorums, inject_bug};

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
