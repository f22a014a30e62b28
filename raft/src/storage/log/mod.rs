//! The Raft log: encrypted payloads in raft-log's write-ahead files, with one fdatasync per batch.
//!
//! - `open` checks that the log on disk is intact.
//! - `wal` opens raft-log's files. `simulated` replaces it in the simulation.
//! - `store` implements openraft's storage traits.
//! - `watermark` records how far the log has been synced.
//! - `record` defines the on-disk encoding.

#[cfg(test)]
mod corruption_tests;
pub(crate) mod fuzzing;
mod open;
mod record;
#[cfg(feature = "simulation")]
pub(crate) mod simulated;
mod store;
#[cfg(test)]
mod tests;
#[cfg(not(feature = "simulation"))]
mod wal;
mod watermark;

#[cfg(feature = "simulation")]
use simulated as wal;

pub(crate) use open::open;
pub(crate) use store::{ClosedLogFile, LogStore, WeakLogStore};
