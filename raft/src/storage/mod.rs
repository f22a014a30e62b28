//! A node's files.
//!
//! - `log` stores the Raft log, the vote and the durable watermark.
//! - `snapshot` stores snapshots of the state.
//! - `disk_monitor` tracks free disk space.
//! - `durable` provides crash-safe file operations.

pub(crate) mod disk_monitor;
pub(crate) mod durable;
pub(crate) mod log;
pub(crate) mod snapshot;
