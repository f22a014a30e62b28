//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum number of counts that `GetBudgetUsage` returns.
pub const BUDGET_USAGE_ROWS_MAX: usize = 100;

// Detection and response.

/// Maximum number of compliance reports that a node generates at a time.
pub const COMPLIANCE_REPORTS_MAX: usize = 4;
/// Maximum number of compliance reports that a node generates at a time for one caller.
pub const COMPLIANCE_REPORTS_PER_CALLER_MAX: usize = 2;
/// A compliance report is abandoned if the client reads nothing for this long.
pub const COMPLIANCE_REPORT_IDLE_TIMEOUT: Millis = Millis::from_secs(60);
