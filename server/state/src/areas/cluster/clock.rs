//! Cluster time, against which all deadlines are checked. It is the time that most nodes' clocks have reached, and it
//! moves backward only when an admin resets it (`docs/spec/state.md` §5).

use types::limits::{CLOCK_AGREEMENT_PERIOD, CLOCK_AGREEMENT_TOLERANCE, CLOCK_JUMP_MAX};
use types::{Millis, NodeId, Reason, Time};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::model::{ClockJump, PendingClockJump, Reply};
use crate::store::State;

/// Confirms that a clock jump was correct, for example after a week of downtime. Destructions that became due can then
/// proceed.
pub(crate) fn confirm_time(ctx: &mut ApplyContext<'_>, expected: Time) -> HandlerResult {
    let Some(ClockJump { from, to }) = ctx.state.unconfirmed_clock_jump() else {
        return refuse(Reason::PreconditionFailed, "there is no unconfirmed clock jump");
    };
    if to != expected {
        let message = format!("cluster time jumped to {to}, not to {expected}: check `cluster status` again");
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.state.progress_mut().unconfirmed_jump = None;
    ctx.bump_global_revision();
    ctx.audit_text("from", &from.to_rfc3339());
    ctx.audit_text("to", &to.to_rfc3339());
    Ok(Reply::Done)
}

/// Resets cluster time to the lower median of the nodes' clocks. This invalidates all pending authorization decisions.
/// Request IDs that were pruned under the later time stay refused.
pub(crate) fn reset_time(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let median = lower_median(ctx.state.reports().map(|(_, report)| report.clock).collect());
    if median >= ctx.now {
        return refuse(
            Reason::PreconditionFailed,
            "cluster time is not ahead of the nodes' clocks: correct the clocks first",
        );
    }
    // If too few clocks were corrected, part of the jump remains, and it still needs confirmation.
    let remaining = ctx.state.unconfirmed_clock_jump().filter(|jump| median.since(jump.from) > CLOCK_JUMP_MAX);
    let remaining = remaining.map(|jump| ClockJump { to: median, ..jump });
    let progress = ctx.state.progress_mut();
    (progress.time, progress.unconfirmed_jump) = (median, remaining);
    progress.pending_jump =
        remaining.map(|ClockJump { from, to }| PendingClockJump { from, to, agreed_for: Millis::ZERO });
    ctx.bump_global_revision();
    ctx.audit_text("from", &ctx.now.to_rfc3339());
    ctx.audit_text("to", &median.to_rfc3339());
    Ok(Reply::Done)
}

/// Returns the cluster time after `node` reports `clock`, and the pending clock jump, if any. Cluster time advances to
/// the lower median of the nodes' latest reported clocks, if that is later.
///
/// With an even number of nodes, using the lower median means that half of the nodes can delay cluster time but cannot
/// advance it. Nodes that have not reported yet are ignored, because they would keep cluster time at zero.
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

/// Returns the clock jump that is still pending after this node report. A single-node cluster never has one.
///
/// A step larger than `CLOCK_JUMP_MAX` stays pending until a majority of nodes has agreed with cluster time for
/// `CLOCK_AGREEMENT_PERIOD`. Each report adds at most `CLOCK_AGREEMENT_TOLERANCE` to the agreed time, so a second jump
/// cannot shorten the wait.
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
