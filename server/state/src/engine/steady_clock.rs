//! A node's steady clock: cluster time, carried forward by the machine's monotonic clock (`docs/spec/state.md` §5).
//!
//! It is not part of the replicated state. Each node keeps one in memory, and reports its readings.

use types::limits::CLOCK_SKEW_MAX;
use types::{Millis, NodeId, Revision, Time};

use crate::model::{ClockOffset, ClockSample, ClockStatus, SteadyTime};
use crate::store::State;

/// The steady clock follows the wall clock by at most one millisecond in this many. That absorbs small steps, but a
/// wall clock that runs fast cannot take cluster time with it.
const SLEW_DIVISOR: u64 = 1_000;
/// Longest interval between two reports that shows cluster time to be current.
const COMPARISON_INTERVAL_MAX: Millis = Millis::from_secs(10);

/// A clock that follows cluster time, whatever the wall clock shows.
#[derive(Clone, Copy, Debug, Default)]
pub struct SteadyClock {
    /// `None` until the node has an initialized state.
    anchor: Option<Anchor>,
    epoch: Revision,
    is_synchronized: bool,
    /// The entry of this node's last report, and the monotonic clock when it was sent.
    last_report: Option<(Revision, Millis)>,
}

/// The steady clock's time at one reading of the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    time: Time,
    boot: Millis,
}

impl SteadyClock {
    /// Follows the node's applied state, which may be stale, and the wall clock.
    pub fn observe(&mut self, state: &State, sample: ClockSample) {
        if !state.is_initialized() || state.time_epoch() < self.epoch {
            return;
        }
        if state.time_epoch() > self.epoch {
            *self = Self { epoch: state.time_epoch(), ..Self::default() };
        }
        // Cluster time is a lower bound, however old the state is.
        if self.anchor.is_none() || self.steady(sample) < state.time() {
            self.anchor = Some(Anchor { time: state.time(), boot: sample.boot });
        }
        match ClockOffset::between(sample.wall, self.steady(sample)) {
            None if self.is_synchronized => self.slew(sample),
            None => {
                self.anchor = Some(Anchor { time: sample.wall.max(state.time()), boot: sample.boot });
                self.is_synchronized = true;
            }
            Some(ClockOffset::Behind(_)) => self.is_synchronized = true,
            // Either the cluster was stopped, or the wall clock is wrong. The other nodes' reports will tell.
            Some(ClockOffset::Ahead(_)) => {}
        }
    }

    /// Compares this clock with cluster time, once `state` contains the report that `node` sent at `sent`. Does nothing
    /// before then, or for a report that was already compared.
    pub fn compare(&mut self, state: &State, node: NodeId, sent: ClockSample) {
        let Some(own) = state.report(node).filter(|own| own.clock == sent.wall) else { return };
        if state.time_epoch() != self.epoch || self.last_report.is_some_and(|(entry, _)| entry == own.revision) {
            return;
        }
        let Some((previous, previous_boot)) = self.last_report.replace((own.revision, sent.boot)) else { return };
        let is_recent = sent.boot.0.saturating_sub(previous_boot.0) <= COMPARISON_INTERVAL_MAX.0;
        let reports = state.voter_reports();
        let current = reports.iter().filter(|report| report.steady.is_some() && report.revision > previous).count();
        if is_recent && current * 2 > reports.len() {
            self.is_synchronized = true;
            if self.steady(sent) > state.time().after(CLOCK_SKEW_MAX) {
                self.anchor = Some(Anchor { time: state.time(), boot: sent.boot });
            }
        }
    }

    /// Returns the time by which the node dates and schedules. It is the wall clock, unless that is wrong.
    #[must_use]
    pub fn now(&self, sample: ClockSample) -> Time {
        let steady = self.steady(sample);
        if ClockOffset::between(sample.wall, steady).is_none() { sample.wall } else { steady }
    }

    /// Returns the reading for a node report, or `None` if the clock is not synchronized.
    #[must_use]
    pub fn report(&self, sample: ClockSample) -> Option<SteadyTime> {
        self.is_synchronized.then(|| SteadyTime { time: self.steady(sample), epoch: self.epoch })
    }

    /// Returns how the wall clock compares with cluster time.
    #[must_use]
    pub fn status(&self, state: &State, sample: ClockSample) -> ClockStatus {
        let is_shared = |own: ClockOffset| state.clock_offset().is_some_and(|majority| majority.has_direction_of(own));
        match ClockOffset::between(sample.wall, self.steady(sample)) {
            None => ClockStatus::Correct,
            Some(_) if !self.is_synchronized => ClockStatus::Unsynchronized,
            Some(own) if is_shared(own) => ClockStatus::Majority(own),
            Some(own) => ClockStatus::Minority(own),
        }
    }

    /// Returns the steady clock's own reading, or the wall clock before there is any cluster time.
    #[must_use]
    pub fn steady(&self, sample: ClockSample) -> Time {
        let Some(Anchor { time, boot }) = self.anchor else { return sample.wall };
        Time(time.0.saturating_add(sample.boot.0).saturating_sub(boot.0))
    }

    fn slew(&mut self, sample: ClockSample) {
        let Some(anchor) = self.anchor else { return };
        let allowed = Millis(sample.boot.0.saturating_sub(anchor.boot.0) / SLEW_DIVISOR);
        if allowed > Millis::ZERO {
            let steady = self.steady(sample);
            let time = sample.wall.clamp(steady.before(allowed), steady.after(allowed));
            self.anchor = Some(Anchor { time, boot: sample.boot });
        }
    }
}
