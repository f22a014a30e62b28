//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

pub use types::limits::*;

// Policies.

/// Maximum size of the name and value of an assumed context attribute.
pub const ASSUMED_ATTRIBUTE_BYTES_MAX: usize = 4_096;

// Policy statements.

/// Maximum number of statements in the policies of the cluster, and in those of each namespace.
pub const POLICY_STATEMENTS_MAX: usize = 2_000;
/// Maximum nesting of brackets in a statement, and maximum number of `if` expressions in it.
pub const POLICY_NESTING_MAX: usize = 24;
/// Maximum total size of the `like` patterns of the cluster, and of those of each namespace. A pattern counts from its
/// first wildcard or escape, because matching takes time proportional to that size times the length of the text.
pub const POLICY_PATTERN_BYTES_MAX: usize = 4_096;
/// Maximum work to validate the policies of the cluster or of a namespace. A statement costs its number of tokens for
/// each combination of principal type, action and resource type that it applies to.
pub const POLICY_VALIDATION_WORK_MAX: usize = 10_000_000;
/// Maximum number of errors or warnings that one validation reports.
pub const POLICY_DIAGNOSTICS_MAX: usize = 20;
/// Approximate size of each of an authorizer's two caches.
pub const POLICY_CACHE_BYTES_MAX: usize = 512 * 1_024;
