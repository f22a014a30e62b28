//! The response header about the revocation journal, the external file that keeps a restore from undoing revocations
//! (docs/spec/revocation-journal.md §3).

/// Response header that reports whether a revocation journal recorded the change.
pub const JOURNAL_HEADER: &str = "x-chancery-journal";
/// The only value of [`JOURNAL_HEADER`]. It means that the change revoked something, but the node did not write it to
/// any revocation journal.
pub const JOURNAL_NONE: &str = "none";
