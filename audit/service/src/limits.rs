//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

pub use types::limits::*;

/// Maximum number of audit searches that a node runs at once, each for a different tenant. Others wait.
pub const AUDIT_SEARCHES_MAX: u32 = 4;
/// Maximum number of concurrent audit tail streams per node.
pub const AUDIT_TAILS_MAX: usize = 128;
/// Maximum number of concurrent audit tail streams per caller on a node.
pub const AUDIT_TAILS_PER_CALLER_MAX: usize = 8;
/// Maximum length of an audit tail cursor, which grows by a few bytes with each log.
pub const AUDIT_CURSOR_BYTES_MAX: usize = 65_536;
