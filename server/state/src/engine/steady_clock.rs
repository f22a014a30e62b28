//! A node's steady clock: cluster time, carried forward by the machine's monotonic clock (`docs/spec/state.md` §5).
//!
//! It is not part of the replicated state. Each node keeps one in memory, and reports its readings.

use types::{Millis, NodeId, Revision, Time};

use crate::limits::{CLOCK_SKEW_MAX, SIGNING_BEHIND_MAX};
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
    /// See [`SteadyTime::is_lower_bound`].
    is_lower_bound: bool,
    /// Whether the state still has a lower bound from this node. Restarting another one now could make time unknown.
    has_reported_lower_bound: bool,
    /// The entry of this node's last report, and the monotonic clock when it was sent.
    last_report: Option<(Revision, Millis)>,
    /// How far this clock was ahead of cluster time at the last comparison. At most `CLOCK_SKEW_MAX`.
    lead: Millis,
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
            // A node that was running when cluster time was set has no downtime to measure, so it stays synchronized.
            let knew_time = self.last_report.is_some() && self.is_synchronized && !self.is_lower_bound;
            // A correct wall clock is more precise than the log entry, and synchronizes the node below.
            let is_wall_wrong = ClockOffset::between(sample.wall, state.time()).is_some();
            *self = Self { epoch: state.time_epoch(), is_synchronized: knew_time && is_wall_wrong, ..Self::default() };
        }
        // Cluster time is a lower bound, however old the state is.
        if self.anchor.is_none() || self.steady(sample) < state.time() {
            self.anchor = Some(Anchor { time: state.time(), boot: sample.boot });
        }
        let offset = self.wall_offset(sample);
        self.is_lower_bound &= offset.is_some();
        match offset {
            None if self.is_synchronized => self.slew(sample),
            None => {
                self.anchor = Some(Anchor { time: sample.wall.max(state.time()), boot: sample.boot });
                self.is_synchronized = true;
            }
            Some(ClockOffset::Behind(size)) => {
                self.is_lower_bound |= !self.is_synchronized && size > SIGNING_BEHIND_MAX;
                self.is_synchronized = true;
            }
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
        self.has_reported_lower_bound = own.steady.is_some_and(|steady| steady.is_lower_bound);
        let Some((previous, previous_boot)) = self.last_report.replace((own.revision, sent.boot)) else { return };
        let is_recent = sent.boot.0.saturating_sub(previous_boot.0) <= COMPARISON_INTERVAL_MAX.0;
        let reports = state.voter_reports();
        let current = reports.iter().filter(|report| report.revision > previous).filter_map(|report| report.steady);
        if is_recent && current.clone().count() * 2 > reports.len() {
            let is_ahead = self.steady(sent) > state.time().after(CLOCK_SKEW_MAX);
            let is_measured = current.filter(|steady| !steady.is_lower_bound).count() * 2 > reports.len();
            // A clock that takes its time from the other nodes is no more certain than they are.
            self.is_lower_bound = !is_measured && (self.is_lower_bound || is_ahead || !self.is_synchronized);
            self.is_synchronized = true;
            if is_ahead {
                self.anchor = Some(Anchor { time: state.time(), boot: sent.boot });
            }
            self.lead = self.steady(sent).since(state.time());
        }
    }

    /// Returns the time by which the node dates and schedules. It is the wall clock, unless that is wrong.
    #[must_use]
    pub fn now(&self, sample: ClockSample) -> Time {
        if self.wall_offset(sample).is_none() { sample.wall } else { self.steady(sample) }
    }

    /// Returns the reading for a node report, or `None` if the clock is not synchronized.
    #[must_use]
    pub fn report(&self, sample: ClockSample) -> Option<SteadyTime> {
        let Self { epoch, is_lower_bound, .. } = *self;
        self.is_synchronized.then(|| SteadyTime { time: self.steady(sample), epoch, is_lower_bound })
    }

    /// Returns how the wall clock compares with cluster time.
    #[must_use]
    pub fn status(&self, state: &State, sample: ClockSample) -> ClockStatus {
        let is_shared = |own: ClockOffset| state.clock_offset().is_some_and(|majority| majority.has_direction_of(own));
        let is_uncertain = self.is_lower_bound || self.has_reported_lower_bound;
        match self.wall_offset(sample) {
            None => ClockStatus::Correct,
            Some(_) if !self.is_synchronized => ClockStatus::Unsynchronized,
            // The state may be from before the stop.
            Some(own) if is_shared(own) && is_uncertain && state.is_time_known() => ClockStatus::Unsynchronized,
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

    /// Returns how far the wall clock is from this clock, or `None` if it agrees with this clock or with cluster time.
    /// The two differ if the node started with a wall clock that was slightly ahead.
    fn wall_offset(&self, sample: ClockSample) -> Option<ClockOffset> {
        let steady = self.steady(sample);
        let differs_from_cluster = ClockOffset::between(sample.wall, steady.before(self.lead)).is_some();
        ClockOffset::between(sample.wall, steady).filter(|_| differs_from_cluster)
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
