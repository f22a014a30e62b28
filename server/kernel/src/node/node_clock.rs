//! The time of an unsealed node, which a wrong wall clock does not change (docs/spec/state.md §5).

use state::{ClockOffset, ClockSample, ClockStatus, State, SteadyClock, SteadyTime};
use types::{Millis, Reason, Refusal, Time};

use crate::common::clock;
use crate::limits::{CLOCK_SKEW_MAX, SIGNING_BEHIND_MAX};
use crate::node::unsealed::UnsealedNode;

impl UnsealedNode {
    /// Returns the time by which this node dates and schedules. It moves backward when cluster time is reset.
    pub fn now(&self) -> Time {
        let (clock, sample) = self.read_clock(&self.state());
        clock.now(sample)
    }

    /// Returns the time to use in certificates and tokens that this node signs. It is never in the future, whether the
    /// wall clock or cluster time is right.
    ///
    /// # Errors
    /// Returns [`Reason::NoAuthority`] if this node's clock is wrong, or if most clocks are far behind cluster time.
    pub fn signing_time(&self) -> Result<Time, Refusal> {
        let state = self.state();
        let (clock, sample) = self.read_clock(&state);
        if let Some(text) = clock_problem(clock.status(&state, sample)) {
            return Err(Refusal::new(Reason::NoAuthority, text));
        }
        match state.clock_offset() {
            Some(offset @ ClockOffset::Behind(size)) if size > SIGNING_BEHIND_MAX => {
                Err(Refusal::new(Reason::NoAuthority, format!("cannot sign: {}", majority_problem(offset))))
            }
            Some(ClockOffset::Behind(size)) => Ok(clock.steady(sample).before(size)),
            Some(ClockOffset::Ahead(_)) | None => Ok(clock.now(sample)),
        }
    }

    /// Checks that this node's wall clock is no worse than most others.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if it is. Clients then try another node.
    pub fn check_clock(&self) -> Result<(), Refusal> {
        let state = self.state();
        let (clock, sample) = self.read_clock(&state);
        clock_problem(clock.status(&state, sample)).map_or(Ok(()), |text| Err(Refusal::new(Reason::NodeNotReady, text)))
    }

    /// Returns the clocks for a node report. Pass the sample to [`Self::compare_clock`] afterward.
    pub fn clocks_to_report(&self) -> (ClockSample, Option<SteadyTime>) {
        let (clock, sample) = self.read_clock(&self.state());
        (sample, clock.report(sample))
    }

    /// Compares the steady clock with cluster time, if the report that was sent at `sent` has been applied.
    pub fn compare_clock(&self, sent: ClockSample) {
        self.clock.lock().compare(&self.state(), self.node, sent);
    }

    /// Returns how many milliseconds the wall clock is ahead of cluster time. Negative if it is behind.
    pub(crate) fn clock_skew_ms(&self) -> i64 {
        let state = self.state();
        let (clock, sample) = self.read_clock(&state);
        // The steady clock follows a wall clock that is slightly ahead, which only the node's last report shows.
        let lead = state.report(self.node).and_then(|own| Some(own.steady?.time.since(own.at)));
        let cluster_time = clock.steady(sample).before(lead.unwrap_or(Millis::ZERO).min(CLOCK_SKEW_MAX));
        sample.wall.0.cast_signed().saturating_sub(cluster_time.0.cast_signed())
    }

    /// Replaces a recent reading of the wall clock with [`Self::now`] if the wall clock is wrong.
    pub(super) fn correct_time(&self, reading: Time) -> Time {
        let (clock, sample) = self.read_clock(&self.state());
        let now = clock.now(sample);
        if now == sample.wall && reading <= now.after(CLOCK_SKEW_MAX) { reading } else { now }
    }

    /// Reads the clocks. The steady clock first follows `state`, so that a reset takes effect at once.
    fn read_clock(&self, state: &State) -> (SteadyClock, ClockSample) {
        let mut clock = self.clock.lock();
        let sample = clock::sample();
        clock.observe(state, sample);
        (*clock, sample)
    }
}

/// Says that a majority of wall clocks differs from cluster time, and what to do.
#[must_use]
pub fn majority_problem(offset: ClockOffset) -> String {
    format!(
        "most nodes' clocks are {offset}: correct them, or if they are right, run `chancery cluster reset-time` (without \
         an admin: on a node's host, with `--data-dir DIR`)"
    )
}

/// Says why a node with this status must not serve.
fn clock_problem(status: ClockStatus) -> Option<String> {
    match status {
        ClockStatus::Correct | ClockStatus::Majority(_) => None,
        ClockStatus::Unsynchronized => Some(
            "this node has not yet compared its clock with the other nodes: if this lasts, check the nodes' clocks"
                .to_owned(),
        ),
        ClockStatus::Minority(offset) => {
            Some(format!("this node's clock is {offset}: correct it, and use another node meanwhile"))
        }
    }
}
