//! Snapshot files. They consist of encrypted records, are written off the apply task, and are verified before the log
//! is purged.
//!
//! - `file` defines the format.
//! - `store` manages the directory and keeps the two newest snapshots.
//! - `incoming` stores a snapshot that is being received.
//! - `summary` computes the totals that sender and receiver compare.
//!
//! The [`crate::Machine`] defines a snapshot's contents, and the maintenance task decides when to take one.

mod file;
mod incoming;
mod store;
mod summary;

pub(crate) use file::{SnapshotCipher, SnapshotReader, SnapshotWriter, is_corruption};
pub(crate) use incoming::IncomingSnapshot;
pub(crate) use store::{RETAINED_SNAPSHOTS, SnapshotFile, SnapshotStore};
pub(crate) use summary::{ChunkSummary, ChunkSummaryBuilder, checksum};
