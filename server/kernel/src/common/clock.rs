//! Reads the node's clocks.

use std::time::Duration;

use state::State;
use types::{Millis, Moment, Time};

use crate::limits::CLOCK_SKEW_MAX;

/// When this binary was built.
pub(crate) const BUILD_TIME: Time = match u64::from_str_radix(env!("CHANCERY_BUILD_SECONDS"), 10) {
    Ok(seconds) => Time::EPOCH.after(Millis::from_secs(seconds)),
    Err(_) => Time::EPOCH,
};

/// Returns the moment at which a request is checked, and from which its deadlines are counted: that of `state`, brought
/// up to this machine's clock. Credentials therefore keep expiring while the state is stale.
#[must_use]
pub fn now(state: &State) -> Moment {
    let applied = state.now();
    let lead = wall().since(applied.wall);
    // A larger lead may come from a wrong clock, which must not make a deadline pass for good.
    Moment { wall: applied.wall.after(lead), running: applied.running.after(lead.min(CLOCK_SKEW_MAX)) }
}

/// Returns whether a clock is before the date of the build. A day's margin allows for a wrong time zone on either
/// machine.
#[must_use]
pub fn is_unset(wall: Time) -> bool {
    wall < BUILD_TIME.before(Millis::from_days(1))
}

/// Returns this machine's wall clock time, in milliseconds since the Unix epoch. It can be wrong by any amount, so date
/// and schedule with the node's `now` instead.
#[must_use]
pub fn wall() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the time of a past instant by the wall clock as it is set now.
#[must_use]
pub(crate) fn wall_at(instant: std::time::Instant) -> Time {
    wall().before(Millis::from_std(instant.elapsed()))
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
