//! Reads the node's clocks.

use std::time::Duration;

use state::ClockSample;
use types::{Millis, Time};

/// Returns this machine's wall clock time, in milliseconds since the Unix epoch. It can be wrong by any amount, so date
/// and schedule with the node's `now` instead.
#[must_use]
pub fn wall() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Reads both clocks, in milliseconds.
#[must_use]
pub fn sample() -> ClockSample {
    let ClockReading { boot, wall } = ClockReading::now();
    let millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    ClockSample { wall: Time(millis(wall)), boot: Millis(millis(boot)) }
}

/// Returns the time of a past instant by the wall clock as it is set now.
#[must_use]
pub(crate) fn wall_at(instant: std::time::Instant) -> Time {
    wall().before(Millis(u64::try_from(instant.elapsed().as_millis()).unwrap_or(u64::MAX)))
}

/// A simultaneous reading of the boot clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Time since boot, including suspend.
    pub boot: Duration,
    /// Time since the Unix epoch.
    pub wall: Duration,
}

impl ClockReading {
    /// Reads both clocks.
    #[must_use]
    pub fn now() -> Self {
        let boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let wall = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let boot = Duration::new(u64::try_from(boot.tv_sec).unwrap_or(0), u32::try_from(boot.tv_nsec).unwrap_or(0));
        Self { boot, wall }
    }
}
