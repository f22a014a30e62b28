//! The Raft log: encrypted payloads in raft-log's write-ahead files, with one fdatasync per batch.
//!
//! - `open` checks that the log on disk is intact.
//! - `wal` opens raft-log's files.
//! - `store` implements openraft's storage traits.
//! - `watermark` records how far the log has been synced.
//! - `record` defines the on-disk encoding.

pub(crate) mod fuzzing;
mod open;
mod record;
mod store;
#[cfg(test)]
mod tests;
#[cfg(not(chancery_sim))]
mod wal;
mod watermark;

#[cfg(chancery_sim)]
use crate::simulation::wal;

pub(crate) use open::open;
#[cfg(chancery_sim)]
pub(crate) use record::{EncryptedPayload, FlushCallback, LogPosition, LogTypes, StoredVote};
pub(crate) use store::{LogStore, WeakLogStore};
#[cfg(chancery_sim)]
pub(crate) use watermark::Watermark;
