//! How a node measures running time, and compares its clock with the cluster's wall time (docs/spec/time.md).

use state::Uptime;
use types::{Millis, Moment, Reason, Refusal, Time};

use crate::common::clock::{self, ClockReading};
use crate::node::unsealed::UnsealedNode;

/// The most that one proposal adds to running time. A leader proposes at least once a second, so a longer gap is
/// downtime, or a fault of its monotonic clock, which must not end every deadline in the cluster.
const UPTIME_STEP_MAX: Millis = Millis::from_secs(20);

/// What a node remembers of its monotonic clock. Each `Millis` is a reading of [`since_boot`].
#[derive(Debug)]
pub(crate) struct NodeClock {
    uptime: Uptime,
    last_proposal: Millis,
    /// The time of the applied state, and when this node first saw it.
    last_seen: (Moment, Millis),
}

impl NodeClock {
    pub(crate) fn new() -> Self {
        let uptime = Uptime { process: u64::from_be_bytes(crypto::entropy::array()), elapsed: Millis::ZERO };
        let boot = since_boot();
        Self { uptime, last_proposal: boot, last_seen: (Moment::default(), boot) }
    }

    fn next_uptime(&mut self, boot: Millis) -> Uptime {
        let step = boot.0.saturating_sub(self.last_proposal.0).min(UPTIME_STEP_MAX.0);
        self.last_proposal = boot;
        self.uptime.elapsed = Millis(self.uptime.elapsed.0.saturating_add(step));
        self.uptime
    }

    /// Returns the wall time of `applied`, plus the time for which no later entry has arrived.
    fn wall_time(&mut self, applied: Moment, boot: Millis) -> Time {
        if self.last_seen.0 != applied {
            self.last_seen = (applied, boot);
        }
        applied.wall.after(Millis(boot.0.saturating_sub(self.last_seen.1.0)))
    }
}

/// This machine's clock, and the cluster's wall time at the same instant.
struct Comparison {
    own: Time,
    cluster: Time,
}

impl UnsealedNode {
    /// Returns the time for audit records and files: this machine's clock, or the cluster's wall time if that clock is
    /// wrong.
    pub fn now(&self) -> Time {
        self.correct_time(clock::wall())
    }

    /// Returns this machine's clock, for the dates in what this node signs.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if the clock is not set, or differs from the cluster's wall time. The node
    /// cannot tell which of the two is wrong. Clients then try another node.
    pub fn checked_time(&self) -> Result<Time, Refusal> {
        let Comparison { own, cluster } = self.compare_clocks();
        let problem = if clock::is_unset(own) {
            format!("which is before this binary was built ({}): synchronize it with NTP", clock::BUILD_TIME)
        } else if !own.agrees_with(cluster) {
            format!("but the cluster's time is {cluster}: if this lasts, synchronize the nodes' clocks with NTP")
        } else {
            return Ok(own);
        };
        Err(Refusal::new(Reason::NodeNotReady, format!("this node's clock shows {own}, {problem}")))
    }

    /// Checks that this node may use keys and sign: its clock is right, and it holds a lease.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if it may not. Clients then try another node.
    pub fn check_serving(&self) -> Result<(), Refusal> {
        self.checked_time()?;
        self.lease.check(ClockReading::now())
    }

    /// Returns the reading for a proposal that this node is about to make.
    pub(crate) fn uptime(&self) -> Uptime {
        self.clock.lock().next_uptime(since_boot())
    }

    /// Returns how many milliseconds this node's clock is ahead of the cluster's wall time. Negative if it is behind.
    pub(crate) fn clock_skew_ms(&self) -> i64 {
        let Comparison { own, cluster } = self.compare_clocks();
        own.0.cast_signed().saturating_sub(cluster.0.cast_signed())
    }

    /// Replaces a recent reading of this machine's clock with the cluster's wall time, if that clock is wrong.
    pub(super) fn correct_time(&self, reading: Time) -> Time {
        let Comparison { own, cluster } = self.compare_clocks();
        if own.agrees_with(cluster) { reading } else { cluster }
    }

    fn compare_clocks(&self) -> Comparison {
        let state = self.state();
        let own = clock::wall();
        let cluster = self.clock.lock().wall_time(state.now(), since_boot());
        Comparison { own, cluster: if state.is_initialized() { cluster } else { own } }
    }
}

/// Returns the time since this machine booted, including suspend.
fn since_boot() -> Millis {
    Millis::from_std(ClockReading::now().boot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_of_the_monotonic_clock_counts_as_one_step() {
        let mut clock = NodeClock::new();
        let start = clock.last_proposal;
        let mut elapsed_at = |offset: u64| clock.next_uptime(Millis(start.0 + offset)).elapsed;
        let year = Millis::from_days(365).0;
        assert_eq!(elapsed_at(700), Millis(700));
        assert_eq!(elapsed_at(year), Millis(20_700));
        assert_eq!(elapsed_at(year + 300), Millis(21_000));
    }

    #[test]
    fn wall_time_advances_while_no_entry_arrives() {
        let mut clock = NodeClock::new();
        let applied = Moment::start(Time(9_000));
        assert_eq!(clock.wall_time(applied, Millis(100)), Time(9_000));
        assert_eq!(clock.wall_time(applied, Millis(600)), Time(9_500));
        assert_eq!(clock.wall_time(Moment { wall: Time(50), ..applied }, Millis(700)), Time(50));
    }
}
