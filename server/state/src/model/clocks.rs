//! Readings of the nodes' clocks, and how they compare with cluster time (`docs/spec/state.md` §5).

use serde::{Deserialize, Serialize};
use types::{Millis, Revision, Time};

use crate::limits::CLOCK_SKEW_MAX;

/// A simultaneous reading of a machine's two clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockSample {
    /// The wall clock, which can be set to any time.
    pub wall: Time,
    /// The monotonic clock, including time in suspend.
    pub boot: Millis,
}

/// A reading of a synchronized steady clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SteadyTime {
    /// The reading.
    pub time: Time,
    /// The value of [`State::time_epoch`](crate::State::time_epoch) that the clock follows.
    pub epoch: Revision,
    /// Whether the reading leaves out a stop that no clock has measured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lower_bound: bool,
}

/// How far a wall clock is from cluster time, if that is more than [`CLOCK_SKEW_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClockOffset {
    /// The wall clock shows a later time.
    Ahead(Millis),
    /// The wall clock shows an earlier time.
    Behind(Millis),
}

impl ClockOffset {
    /// Returns the offset of `wall` from `time`, or `None` if they agree.
    #[must_use]
    pub fn between(wall: Time, time: Time) -> Option<Self> {
        let offset = if wall > time { Self::Ahead(wall.since(time)) } else { Self::Behind(time.since(wall)) };
        (offset.size() > CLOCK_SKEW_MAX).then_some(offset)
    }

    /// Returns the distance in either direction.
    #[must_use]
    pub const fn size(self) -> Millis {
        let (Self::Ahead(size) | Self::Behind(size)) = self;
        size
    }

    /// Returns what the wall clock shows at cluster time `time`.
    #[must_use]
    pub const fn wall_at(self, time: Time) -> Time {
        match self {
            Self::Ahead(size) => time.after(size),
            Self::Behind(size) => time.before(size),
        }
    }

    /// Whether both offsets are in the same direction.
    #[must_use]
    pub const fn has_direction_of(self, other: Self) -> bool {
        matches!((self, other), (Self::Ahead(_), Self::Ahead(_)) | (Self::Behind(_), Self::Behind(_)))
    }
}

/// Formats as, for example, `2h ahead of cluster time`.
impl std::fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let direction = if matches!(self, Self::Ahead(_)) { "ahead of" } else { "behind" };
        let rounded = Millis::from_secs(self.size().0.saturating_add(500) / 1_000);
        write!(f, "{rounded} {direction} cluster time")
    }
}

/// A period in which a majority of the voters' wall clocks differs from cluster time in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockDisagreement {
    /// The largest offset that a majority has reached.
    pub offset: ClockOffset,
    /// Cluster time when the period began.
    pub since: Time,
}

/// How a node's wall clock compares with cluster time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClockStatus {
    /// They agree.
    Correct,
    /// The node has not learned yet whether its wall clock is wrong or cluster time is stale. It must not serve.
    Unsynchronized,
    /// The wall clock differs, and most others do not. The node must not serve.
    Minority(ClockOffset),
    /// The wall clock differs, and so does a majority. The node keeps serving, because no other could do better.
    Majority(ClockOffset),
}
