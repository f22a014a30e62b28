//! Advances running time, and keeps wall time with the majority of the voters' clocks (`docs/spec/time.md`).

use types::{Millis, NodeId, Time};

use crate::model::{Report, Uptime};
use crate::store::State;

/// Clocks that are ahead of wall time by at most this much are not followed, so that deadlines keep their dates.
const IGNORED_AHEAD_MAX: Millis = Millis::from_secs(1);
/// The same for clocks that are behind. It is larger, because a clock appears behind by the delay of its report.
const IGNORED_BEHIND_MAX: Millis = Millis::from_secs(5);
/// A voter that has not reported for longer has no vote.
const REPORT_AGE_MAX: Millis = Millis::from_secs(30);

/// Advances both times by what the leader's process has counted since its previous entry.
pub(crate) fn advance(state: &mut State, uptime: Uptime) {
    let progress = state.progress_mut();
    if let Some(last) = progress.leader_uptime.filter(|last| last.process == uptime.process) {
        // Concurrent proposals can reach the log in either order.
        let Some(elapsed) = uptime.elapsed.0.checked_sub(last.elapsed.0) else { return };
        progress.time = progress.time.after(Millis(elapsed));
    }
    progress.leader_uptime = Some(uptime);
}

/// Sets wall time to the time on which a majority of the voters agrees, if there is one.
pub(crate) fn follow_majority(state: &mut State) {
    let wall = state.time();
    let ignored = wall.before(IGNORED_BEHIND_MAX)..=wall.after(IGNORED_AHEAD_MAX);
    if let Some(time) = majority_time(state).filter(|time| !ignored.contains(time)) {
        for mut authority in state.authorities().cloned().collect::<Vec<_>>() {
            authority.mark_signing(state.now());
            state.put_authority(authority);
        }
        state.progress_mut().time.wall = time;
    }
}

/// Returns whether a node has stopped reporting, or reports a wrong clock. Such a node signs nothing.
pub(crate) fn is_unavailable(state: &State, node: NodeId) -> bool {
    state.report(node).is_some_and(|report| vote(state, report).is_none_or(|clock| !clock.agrees_with(state.time())))
}

/// Returns the median of the clocks that have a vote, if most of them agree with it.
fn majority_time(state: &State) -> Option<Time> {
    let voters = state.nodes().filter(|(_, node)| node.is_voter);
    let mut clocks: Vec<Time> = voters.filter_map(|(id, _)| vote(state, state.report(id)?)).collect();
    clocks.sort_unstable();
    let median = *clocks.get(clocks.len().saturating_sub(1) / 2)?;
    let agreeing = clocks.iter().filter(|clock| clock.agrees_with(median)).count();
    (agreeing * 2 > clocks.len()).then_some(median)
}

/// Returns what the clock of a report shows now, unless the report is too old or the clock is not set.
fn vote(state: &State, report: &Report) -> Option<Time> {
    let age = state.now().running.since(report.at.running);
    (age <= REPORT_AGE_MAX && !report.is_clock_unset).then(|| report.clock.after(age))
}
