//! The node's wall clock. Only this module and the lease read the system time.

use types::Time;

/// Returns this machine's wall clock time, in milliseconds since the Unix epoch.
#[must_use]
pub(crate) fn now() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
