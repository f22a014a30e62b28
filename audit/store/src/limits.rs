//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

pub use types::limits::*;

/// Largest size at which an audit log segment is closed and a new one is started. Small disks use smaller segments.
pub const AUDIT_SEGMENT_BYTES_MAX: u64 = 16 * 1_024 * 1_024;
/// Maximum number of audit records waiting to be synced. When the queue is full, callers wait.
pub const AUDIT_QUEUE_MAX: usize = 8_192;
/// Maximum number of audit records per sync.
pub const AUDIT_BATCH_MAX: usize = 4_096;
/// Bytes after which a batch of audit records is written without waiting for more.
pub const AUDIT_BATCH_BYTES: usize = 4 * 1_024 * 1_024;
/// Maximum number of records that a search call scans. At the limit, it returns a short page with a page token.
pub const AUDIT_SEARCH_RECORDS_MAX: u64 = 524_288;
/// Disk space preallocated so that audit records can still be written when the disk is full. By default, at most a
/// sixteenth of the disk is used.
pub const AUDIT_RESERVE_BYTES: u64 = 256 * 1_024 * 1_024;
/// Size of the page cache of the audit search index, which can be rebuilt.
pub const AUDIT_INDEX_CACHE_BYTES: u64 = 32 * 1_024 * 1_024;
