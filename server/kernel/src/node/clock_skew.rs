//! Estimates the skew between this node's clock and the clocks of the other nodes.
//!
//! SVIDs are backdated by one minute. One signed by a clock that is further ahead would not yet be valid elsewhere, so
//! a node warns about skew early and stops signing before that point.
//!
//! Signatures are dated by the node's clock, not by cluster time. Cluster time never moves backward, so a clock that
//! was once ahead would affect all later dates.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use state::State;
use types::limits::{CLOCK_SKEW_MAX, CLOCK_SKEW_WARNING, NODE_REPORT_INTERVAL};
use types::{Millis, NodeId, Reason, Refusal, Time};

use crate::common::clock;
use crate::common::clock::ClockReading;

/// How old another node's reported time can normally be: one report interval, plus another for the report's log entry
/// to be applied on this node.
const REPORT_AGE_ALLOWANCE: Millis = Millis(2 * NODE_REPORT_INTERVAL.0);
/// A node that has not reported for this long is considered offline, and its clock is ignored. A report's age counts as
/// skew, so with a longer limit the first node to report after a restart of all nodes would raise the alarm.
const PEER_REPORT_AGE_MAX: Millis = Millis(CLOCK_SKEW_WARNING.0 + NODE_REPORT_INTERVAL.0);
/// Clocks are compared only if this node's own last report is at most this old. An older report means that nothing is
/// being committed or that our clock just jumped. In both cases, the other nodes' reports would look old too.
const OWN_REPORT_AGE_MAX: Millis = Millis(2 * REPORT_AGE_ALLOWANCE.0);
/// Minimum number of clocks for a median. With only two, there is no way to tell which is right.
const CLOCKS_MIN: usize = 3;

/// Tracks this node's clock skew.
///
/// Stores the offset in milliseconds between the cluster's median clock and our boot clock. The boot clock never jumps,
/// so a jump of the wall clock shows up as skew immediately.
#[derive(Debug)]
pub struct ClockMonitor(AtomicI64);

/// The stored offset before the first comparison.
const UNKNOWN: i64 = i64::MIN;

impl Default for ClockMonitor {
    fn default() -> Self {
        Self(AtomicI64::new(UNKNOWN))
    }
}

impl ClockMonitor {
    /// Updates the estimate from the latest node reports. Returns the skew in milliseconds if it exceeds the alarm
    /// threshold. A node that has lost contact keeps its previous estimate.
    pub fn update(&self, state: &State, node: NodeId, now: Time) -> Option<i64> {
        let recent =
            |id: &NodeId| state.report(*id).filter(|report| state.time().since(report.at) < PEER_REPORT_AGE_MAX);
        let voters = state.voters();
        let others = voters.iter().filter(|id| **id != node).filter_map(recent).map(|report| report.clock).collect();
        self.compare(state.report(node).map(|report| report.clock), others, state.time(), now)
    }

    fn compare(&self, own: Option<Time>, others: Vec<Time>, cluster_time: Time, now: Time) -> Option<i64> {
        // A node that just started has not reported its clock yet. If there are too few clocks for a median, it need
        // not wait for its own report.
        let skip_own_report = self.is_unknown() && others.len() + 1 < CLOCKS_MIN;
        if !skip_own_report && own.is_none_or(|own| now.since(own) > OWN_REPORT_AGE_MAX) {
            return None;
        }
        let skew_ms = skew_ms(now, others, cluster_time);
        self.set_skew(skew_ms);
        (skew_ms.unsigned_abs() > CLOCK_SKEW_WARNING.0).then_some(skew_ms)
    }

    fn set_skew(&self, skew_ms: i64) {
        self.0.store(wall_minus_boot_ms().saturating_sub(skew_ms), Ordering::Relaxed);
    }

    fn is_unknown(&self) -> bool {
        self.0.load(Ordering::Relaxed) == UNKNOWN
    }

    /// Returns how many milliseconds this node's clock is ahead of the cluster's median clock. Negative if it is
    /// behind.
    pub(crate) fn skew_ms(&self) -> i64 {
        if self.is_unknown() {
            return 0;
        }
        wall_minus_boot_ms().saturating_sub(self.0.load(Ordering::Relaxed))
    }

    /// Returns the current time corrected for skew. New authorities are dated with it, so that their schedule stays
    /// valid after a wrong clock is corrected.
    pub fn corrected_now(&self) -> Time {
        let (now, skew_ms) = (clock::now(), self.skew_ms());
        let magnitude = Millis(skew_ms.unsigned_abs());
        if skew_ms > 0 { now.before(magnitude) } else { now.after(magnitude) }
    }

    /// Returns the time to use in certificates and tokens that this node signs.
    ///
    /// # Errors
    /// Returns [`Reason::NoAuthority`] if the skew is too large or still unknown. Another node may be able to sign.
    pub fn signing_time(&self) -> Result<Time, Refusal> {
        if self.is_unknown() {
            let text = "this node has just started and has not yet compared its clock with the other nodes: try again in a moment";
            return Err(Refusal::new(Reason::NoAuthority, text));
        }
        let skew_ms = self.skew_ms();
        if skew_ms.unsigned_abs() <= CLOCK_SKEW_MAX.0 {
            return Ok(clock::now());
        }
        let (seconds, direction) = (skew_ms.unsigned_abs() / 1_000, if skew_ms > 0 { "ahead of" } else { "behind" });
        let text = format!(
            "this node cannot sign because its clock is {seconds} s {direction} cluster time: correct the clock, or reset \
             cluster time with `chancery cluster reset-time`"
        );
        Err(Refusal::new(Reason::NoAuthority, text))
    }
}

/// Returns the wall clock minus the boot clock, in milliseconds. This stays constant unless the wall clock is set.
fn wall_minus_boot_ms() -> i64 {
    let now = ClockReading::now();
    let millis = |length: Duration| i64::try_from(length.as_millis()).unwrap_or(i64::MAX);
    millis(now.wall).saturating_sub(millis(now.boot))
}

/// Returns how many milliseconds `own` is ahead of the median of all clocks. With too few clocks for a median, returns
/// a negative number if `own` is behind `cluster_time`, and zero otherwise.
fn skew_ms(own: Time, others: Vec<Time>, cluster_time: Time) -> i64 {
    let to_i64 = |length: Millis| i64::try_from(length.0).unwrap_or(i64::MAX);
    let mut clocks = others;
    clocks.push(own);
    if clocks.len() < CLOCKS_MIN {
        return -to_i64(cluster_time.since(own));
    }
    clocks.sort_unstable();
    let median = clocks.get((clocks.len() - 1) / 2).copied().unwrap_or(own);
    if own >= median {
        to_i64(Millis(own.since(median).0.saturating_sub(REPORT_AGE_ALLOWANCE.0)))
    } else {
        -to_i64(median.since(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_measured_against_median() {
        let now = Time(1_000_000);
        for (others, expected) in [
            (vec![], 0),
            (vec![Time(900_000)], 0),
            (vec![Time(999_500), Time(999_000)], 0),
            (vec![Time(960_000), Time(960_500)], 37_500),
            (vec![Time(1_040_000), Time(1_040_500)], -40_000),
            (vec![Time(999_500), Time(10_000)], 0),
            (vec![Time(999_500), Time(5_000_000)], 0),
        ] {
            assert_eq!(skew_ms(now, others.clone(), now), expected, "{others:?}");
        }
        // The cluster was initialized by a clock that was an hour ahead, or this clock was set back.
        let later = now.after(Millis::from_secs(3_600));
        assert_eq!(skew_ms(now, vec![], later), -3_600_000);
        assert_eq!(
            skew_ms(now, vec![Time(999_500), Time(999_000)], later),
            0,
            "the median of three clocks overrides cluster time"
        );
    }

    #[test]
    fn reports_from_before_a_restart_raise_no_alarm() {
        let own = Time(1_000_000);
        let others = vec![own.before(PEER_REPORT_AGE_MAX); 2];
        assert_eq!(ClockMonitor::default().compare(Some(own), others, own, own.after(NODE_REPORT_INTERVAL)), None);
    }

    /// With a long lease, a node keeps signing without a quorum. Its clock advancing past the stale reports must not
    /// count as skew.
    #[test]
    fn partitioned_node_keeps_previous_estimate() {
        let monitor = ClockMonitor::default();
        monitor.set_skew(0);
        let (now, reported) = (Time(1_000_000), |clock| vec![Time(clock), Time(clock)]);
        assert_eq!(monitor.compare(Some(now), reported(1_000_000), now, now.after(Millis::from_secs(60))), None);
        assert!(monitor.signing_time().is_ok());
        assert_eq!(monitor.compare(Some(now), reported(1_040_000), now, now), Some(-40_000));
        assert_eq!(monitor.compare(Some(now), reported(1_040_000), now, now.after(Millis::from_secs(60))), None);
        assert!(monitor.signing_time().is_err(), "the previous estimate still applies");
    }

    #[test]
    fn signing_waits_for_first_clock_comparison() {
        let (now, others) = (Time(1_000_000), || vec![Time(999_000), Time(999_500)]);
        let monitor = ClockMonitor::default();
        assert_eq!((monitor.compare(None, others(), now, now), monitor.skew_ms()), (None, 0));
        assert!(monitor.signing_time().is_err());
        monitor.compare(Some(now), others(), now, now);
        assert!(monitor.signing_time().is_ok());
        let alone = ClockMonitor::default();
        alone.compare(None, Vec::new(), now, now);
        assert!(alone.signing_time().is_ok(), "a single node has no other clock to wait for");
    }

    #[test]
    fn clock_jump_is_detected_immediately() {
        let monitor = ClockMonitor::default();
        monitor.set_skew(0);
        assert!(monitor.signing_time().is_ok());
        // Simulate the wall clock jumping forward by an hour.
        monitor.0.fetch_sub(3_600_000, Ordering::Relaxed);
        assert!(monitor.signing_time().is_err() && monitor.skew_ms() >= 3_599_000);
        monitor.set_skew(0);
        assert!(monitor.signing_time().is_ok(), "a new comparison shows that the clock is correct");
    }

    #[test]
    fn signing_stops_at_half_of_svid_backdating() {
        let monitor = ClockMonitor::default();
        for (skew_ms, signs) in [(0, true), (29_900, true), (-29_900, true), (30_100, false), (-30_100, false)] {
            monitor.set_skew(skew_ms);
            assert_eq!(monitor.signing_time().is_ok(), signs, "{skew_ms}");
            let difference = i128::from(clock::now().0) - i128::from(monitor.corrected_now().0) - i128::from(skew_ms);
            assert!(difference.abs() < 1_000, "{skew_ms}: {difference} ms");
        }
    }
}
