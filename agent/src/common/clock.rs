//! The wall clock of the host, which the agent uses to check certificate validity.

use std::time::{SystemTime, UNIX_EPOCH};

use types::Time;

/// Returns the current time. A clock set before 1970 yields the epoch, at which no certificate is valid.
pub(crate) fn now() -> Time {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
