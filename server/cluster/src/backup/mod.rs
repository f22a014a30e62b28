//! Backups: the cluster's state at one log index, encrypted to keys that are held outside the cluster
//! (docs/spec/backup.md).
//!
//! `write` and `read` implement the file format, `verify` checks the contents, and `store` manages the backup
//! directory; `destination` chooses between that and a bucket.
//!
//! The backup log (docs/spec/continuous-backup.md) has the entries since a backup. `segment` is its format, `log_store`
//! holds its objects, and `log_end` compares the newest with a node's state. `log_ownership` decides what the node
//! then does, and `last_run` tells whether it may be a clone. `self_test` tests the destination.
//!
//! `inventory` sorts the backups in a destination, `verifier` checks the newest and its log, and `retention` chooses
//! what to delete.
//!
//! For a restore, `source` chooses the backup, `replay` applies the log, `comparison` lists what a surviving node and
//! the destination each lack, `liveness` checks that the old cluster has stopped, and `generation` starts the next
//! cluster generation. Nothing here needs a running node: `prepared_backup` takes a backup, and `lifecycle::restore`
//! restores one. `copy` makes the restored state that of another cluster.

pub(crate) mod comparison;
pub(crate) mod copy;
pub(crate) mod destination;
mod drill;
mod error;
pub mod fuzzing;
pub(crate) mod generation;
pub(crate) mod inventory;
pub(crate) mod last_run;
pub(crate) mod liveness;
pub(crate) mod log_end;
pub(crate) mod log_ownership;
pub(crate) mod log_store;
pub mod manifest;
pub(crate) mod probe;
mod read;
pub(crate) mod replay;
pub(crate) mod retention;
mod section;
pub(crate) mod segment;
pub(crate) mod self_test;
pub(crate) mod source;
pub(crate) mod store;
#[doc(hidden)]
pub mod synthetic_log;
pub(crate) mod verifier;
pub(crate) mod verify;
pub(crate) mod write;

#[cfg(test)]
mod tests;

pub use copy::CopyReport;
use crypto::LockedSecret;
pub use destination::{download, list};
pub use drill::{DrillOptions, DrillReport, drill};
pub use error::BackupError;
pub use manifest::Manifest;
pub use read::{InspectedBackup, inspect};
pub use replay::{MissingChange, RejectedObject, ReplayReport};
pub use state::PendingReview;
pub use state::rows::QuarantineReason;
pub use store::StoredBackup;
pub use verify::{VerifiedBackup, verify};

/// The first bytes of every backup. The last of them is the format version.
const MAGIC: [u8; 8] = *b"CHYBKUP\x01";
/// The last bytes of every backup.
const END_MAGIC: [u8; 8] = *b"CHYBEND\x01";
/// Maximum length of the manifest.
const MANIFEST_BYTES_MAX: u32 = 1 << 16;
/// Size of the signature field. A DER-encoded P-256 signature has at most 72 bytes.
const SIGNATURE_BYTES_MAX: usize = 80;
/// Length of the trailer: two hashes, the body length, the signature with its length, and the end marker.
const TRAILER_BYTES: usize = 32 + 32 + 8 + 1 + SIGNATURE_BYTES_MAX + 8;

/// Maximum length of each list in a [`ReplayReport`].
const REPORT_ITEMS_MAX: usize = 1_000;

/// A root key and the epoch by which wrapped namespace keys refer to it.
pub(crate) struct RootKey {
    pub(crate) epoch: u32,
    pub(crate) key: LockedSecret,
}

/// Returns the message that the cluster key signs.
fn signed_message(hashes: &[u8]) -> Vec<u8> {
    [b"chancery backup v1", hashes].concat()
}
