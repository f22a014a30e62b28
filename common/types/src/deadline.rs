//! Moments and deadlines, which are measured in both wall time and running time (`docs/spec/time.md`).
//!
//! None of the three types can be compared with a [`Time`] or with each other. Ask the deadline whether it has passed.

use serde::{Deserialize, Serialize};

use crate::time::{Millis, Time};

/// A reading of the cluster's running time, in milliseconds. The counter starts at the wall time of `init`, never goes
/// back, and stands still while the cluster is down.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct RunningTime(pub u64);

/// The present, or a past event from which a deadline is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "(Time, RunningTime)", into = "(Time, RunningTime)")]
pub struct Moment {
    /// What the clocks showed, which may have been wrong.
    pub wall: Time,
    /// How long the cluster had run.
    pub running: RunningTime,
}

/// A deadline that passes as soon as either wall time or running time reaches it. Use it for the end of a credential,
/// grant or approval, and for work that is due, such as a rotation.
///
/// A wrong clock can make it pass, and the correction takes that back. Before deleting anything, ask
/// [`Self::has_passed_for_good`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EarlierDeadline(Time, RunningTime);

/// A deadline that passes once both wall time and running time have reached it. Use it for what cannot be undone, such
/// as a deletion, and for the end of a restriction.
///
/// Wall time delays it by at most its period again. Otherwise one that was set while the clocks were a year ahead would
/// last for that year. The third field is that limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LaterDeadline(Time, RunningTime, RunningTime);

impl RunningTime {
    /// Adds a duration, saturating.
    #[must_use]
    pub const fn after(self, duration: Millis) -> Self {
        Self(self.0.saturating_add(duration.0))
    }

    /// Returns how long the cluster has run since `earlier`, or zero if `earlier` is later. At least this much time has
    /// really passed.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl Moment {
    /// Returns the first moment of a cluster that is initialized at `wall`.
    #[must_use]
    pub const fn start(wall: Time) -> Self {
        Self { wall, running: RunningTime(wall.0) }
    }

    /// Returns the moment after the cluster has run for `duration`, if no clock is changed.
    #[must_use]
    pub const fn after(self, duration: Millis) -> Self {
        Self { wall: self.wall.after(duration), running: self.running.after(duration) }
    }

    /// Returns a moment at which an [`EarlierDeadline`] has passed only if it has passed for good. Use it where an expiry
    /// would lift a restriction.
    #[must_use]
    pub const fn without_wall_time(self) -> Self {
        Self { wall: Time::EPOCH, ..self }
    }

    /// Returns the deadline that passes at most `period` after this moment.
    #[must_use]
    pub const fn at_most(self, period: Millis) -> EarlierDeadline {
        EarlierDeadline(self.wall.after(period), self.running.after(period))
    }

    /// Returns the deadline that passes at least `period` after this moment.
    #[must_use]
    pub const fn at_least(self, period: Millis) -> LaterDeadline {
        let end = self.after(period);
        LaterDeadline(end.wall, end.running, end.running.after(period))
    }

    /// Returns the deadline for a date that is chosen at this moment. [`Time::NEVER`] gives
    /// [`EarlierDeadline::NEVER`].
    #[must_use]
    pub const fn until(self, date: Time) -> EarlierDeadline {
        if date.0 == Time::NEVER.0 {
            return EarlierDeadline::NEVER;
        }
        let running = self.running.after(date.since(self.wall)).0.saturating_sub(self.wall.since(date).0);
        EarlierDeadline(date, RunningTime(running))
    }

    /// Returns the moment of a past event of which only the date is known. A later date gives this moment.
    #[must_use]
    pub fn back_to(self, date: Time) -> Self {
        let wall = date.min(self.wall);
        Self { wall, running: self.until(wall).running() }
    }

    /// Returns the date of this past event. If the clocks have been set back since, the result moves back too, so it is
    /// never after `now`.
    #[must_use]
    pub fn time(self, now: Self) -> Time {
        self.wall.min(now.wall_at(self.running))
    }

    /// Returns the wall time that corresponds to `running`, if the cluster neither stops nor has its clocks changed.
    const fn wall_at(self, running: RunningTime) -> Time {
        if running.0 == u64::MAX {
            return Time::NEVER;
        }
        self.wall.after(running.since(self.running)).before(self.running.since(running))
    }
}

impl EarlierDeadline {
    /// The deadline that never passes.
    pub const NEVER: Self = Self(Time::NEVER, RunningTime(u64::MAX));

    /// Returns whether the deadline has passed at `now`.
    #[must_use]
    pub fn has_passed(self, now: Moment) -> bool {
        now.wall >= self.0 || now.running >= self.1
    }

    /// Returns whether the deadline has passed, and no change of the clocks can take that back.
    #[must_use]
    pub fn has_passed_for_good(self, now: Moment) -> bool {
        now.running >= self.1
    }

    /// Returns the deadline that passes `period` after this one has passed for good, for the retention of an expired
    /// row.
    #[must_use]
    pub const fn then_at_least(self, period: Millis) -> LaterDeadline {
        LaterDeadline(self.0.after(period), self.1.after(period), self.1.after(period))
    }

    /// Returns the date of the deadline as it appears at `now`, for responses and messages.
    #[must_use]
    pub fn time(self, now: Moment) -> Time {
        self.0.min(now.wall_at(self.1))
    }

    /// Returns how long after `now` the deadline passes, or zero if it has passed.
    #[must_use]
    pub fn remaining(self, now: Moment) -> Millis {
        self.time(now).since(now.wall)
    }

    /// Returns the deadline that passes as soon as one of the two does.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        Self(self.0.min(other.0), self.1.min(other.1))
    }

    /// Returns a deadline that passes no earlier than either, for a renewal.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self(self.0.max(other.0), self.1.max(other.1))
    }

    /// Returns the date that was set, as the key of an index or for an audit record.
    #[must_use]
    pub const fn wall(self) -> Time {
        self.0
    }

    /// Returns the running time at which the deadline passes for good, as the key of an index.
    #[must_use]
    pub const fn running(self) -> RunningTime {
        self.1
    }
}

impl LaterDeadline {
    /// Returns whether the deadline has passed at `now`.
    #[must_use]
    pub fn has_passed(self, now: Moment) -> bool {
        now.running >= self.1 && (now.wall >= self.0 || now.running >= self.2)
    }

    /// Returns the date of the deadline as it appears at `now`, for responses and messages. Downtime postpones it.
    #[must_use]
    pub fn time(self, now: Moment) -> Time {
        self.0.min(now.wall_at(self.2)).max(now.wall_at(self.1))
    }

    /// Returns a deadline that passes no earlier than either.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self(self.0.max(other.0), self.1.max(other.1), self.2.max(other.2))
    }

    /// Returns the running time before which the deadline cannot pass, as the key of an index.
    #[must_use]
    pub const fn running(self) -> RunningTime {
        self.1
    }
}

impl From<(Time, RunningTime)> for Moment {
    fn from((wall, running): (Time, RunningTime)) -> Self {
        Self { wall, running }
    }
}

impl From<Moment> for (Time, RunningTime) {
    fn from(moment: Moment) -> Self {
        (moment.wall, moment.running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: Moment = Moment { wall: Time(5_000), running: RunningTime(1_000) };
    const PERIOD: Millis = Millis(100);

    /// Returns the moment at which wall time and running time have moved by these amounts since `SET`.
    fn moved(wall: i64, running: u64) -> Moment {
        Moment { wall: Time(SET.wall.0.saturating_add_signed(wall)), running: SET.running.after(Millis(running)) }
    }

    #[test]
    fn deadlines_pass_by_their_rule() {
        // The columns are the earlier deadline, whether it has passed for good, and the later deadline.
        let table = [
            ("just before", moved(99, 99), [false, false, false]),
            ("on time", moved(100, 100), [true, true, true]),
            ("clocks ahead, or downtime", moved(4_000, 99), [true, false, false]),
            ("clocks behind", moved(99, 100), [true, true, false]),
            ("set while the clocks were ahead", moved(-4_000, 199), [true, true, false]),
            ("twice the period", moved(-4_000, 200), [true, true, true]),
        ];
        let earlier = SET.at_most(PERIOD);
        let later = SET.at_least(PERIOD);
        for (name, now, expected) in table {
            let found = [earlier.has_passed(now), earlier.has_passed_for_good(now), later.has_passed(now)];
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn displayed_date_is_when_the_deadline_passes() {
        let earlier = SET.at_most(PERIOD);
        let later = SET.at_least(PERIOD);
        for now in [SET, moved(60, 10), moved(-50, 10), moved(-4_000, 10)] {
            let wait_for = |date: Time, short: u64| now.after(Millis(date.since(now.wall).0 - short));
            assert!(earlier.has_passed(wait_for(earlier.time(now), 0)), "{now:?}");
            assert!(!earlier.has_passed(wait_for(earlier.time(now), 1)), "{now:?}");
            assert!(later.has_passed(wait_for(later.time(now), 0)), "{now:?}");
            assert!(!later.has_passed(wait_for(later.time(now), 1)), "{now:?}");
        }
    }

    #[test]
    fn dates_become_deadlines() {
        assert_eq!(SET.until(Time(5_100)), SET.at_most(PERIOD));
        assert!(SET.until(Time(4_900)).has_passed_for_good(SET));
        assert_eq!(SET.until(Time::NEVER), EarlierDeadline::NEVER);
        assert_eq!(EarlierDeadline::NEVER.time(moved(-4_500, 0)), Time::NEVER);
    }

    #[test]
    fn past_event_is_never_in_the_future() {
        assert_eq!(SET.time(moved(4_000, 10)), SET.wall);
        assert_eq!(SET.time(moved(-3_990, 10)), Time(1_000));
    }
}
