//! Cluster time, against which all deadlines are checked. It is the time that most nodes' clocks have reached, and it
//! moves backward only when an admin resets it (`docs/spec/state.md` §5).

use types::limits::{CLOCK_AGREEMENT_PERIOD, CLOCK_AGREEMENT_TOLERANCE, CLOCK_JUMP_MAX};
use types::{Millis, NodeId, Time};

use crate::State;
use crate::rows::PendingClockJump;

/// Returns the cluster time after `node` reports `clock`, and the pending clock jump, if any. Cluster time advances to
/// the lower median of the nodes' latest reports, if that is later.
///
/// With an even number of nodes, the lower median lets half of them hold time back but not push it forward. Nodes that
/// have not reported yet are ignored, because they would hold time at zero.
pub(crate) fn time_after_report(state: &State, node: NodeId, clock: Time) -> (Time, Option<PendingClockJump>) {
    let others = state.report_table().iter().filter(|(id, _)| **id != node).map(|(_, report)| report.clock);
    let clocks: Vec<Time> = others.chain([clock]).collect();
    let before = state.time();
    let now = lower_median(clocks.clone()).max(before);
    (now, pending_jump(state, &clocks, before, now))
}

/// Returns the median, or the lower of the two middle values for an even count.
pub(crate) fn lower_median(mut clocks: Vec<Time>) -> Time {
    clocks.sort_unstable();
    let middle = clocks.len().saturating_sub(1) / 2;
    clocks.get(middle).copied().unwrap_or_default()
}

/// Returns the clock jump that is still pending after this report. A step larger than `CLOCK_JUMP_MAX` stays pending
/// until a majority of nodes has agreed with cluster time for `CLOCK_AGREEMENT_PERIOD`. Each report counts for at most
/// `CLOCK_AGREEMENT_TOLERANCE`, so a second jump cannot shorten the wait. A single-node cluster never has a pending
/// jump.
fn pending_jump(state: &State, clocks: &[Time], before: Time, now: Time) -> Option<PendingClockJump> {
    let node_count = state.node_table().len();
    let step = now.since(before);
    if node_count <= 1 {
        return None;
    }
    let old = state.progress().pending_jump;
    if step > CLOCK_JUMP_MAX {
        let from = old.map_or(before, |old| old.from);
        return Some(PendingClockJump { from, to: now, agreed_for: Millis::ZERO });
    }
    let old = old?;
    let agreeing =
        clocks.iter().filter(|clock| now.since(**clock).max(clock.since(now)) <= CLOCK_AGREEMENT_TOLERANCE).count();
    if agreeing * 2 <= node_count {
        return Some(PendingClockJump { agreed_for: Millis::ZERO, ..old });
    }
    let agreed_for = Millis(old.agreed_for.0.saturating_add(step.min(CLOCK_AGREEMENT_TOLERANCE).0));
    (agreed_for < CLOCK_AGREEMENT_PERIOD).then_some(PendingClockJump { agreed_for, ..old })
}
