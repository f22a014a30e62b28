//! The host's clocks: the wall clock for certificate validity, and the uptime for the length of an outage.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use types::Time;

/// Returns the current time. A clock set before 1970 yields the epoch, at which no certificate is valid.
pub(crate) fn now() -> Time {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// The value of [`uptime`] when the host booted. It is not zero, so that an earlier time can be expressed.
pub(crate) const BOOT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Returns [`BOOT`] plus the time since the host booted. Unlike `Instant` it includes suspend, and unlike [`now`] it
/// cannot be set.
pub(crate) fn uptime() -> Duration {
    BOOT + Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).unwrap_or_default()
}
