//! Handles cluster-wide admin commands: setting the lease duration, and confirming or resetting cluster time.

use types::limits::{CLOCK_JUMP_MAX, NODE_LEASE_MAX, NODE_LEASE_MIN};
use types::{Millis, Reason, Revision, Time};

use crate::clock;
use crate::command::Reply;
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::{ClockJump, PendingClockJump, Settings};

/// Sets the duration of future leases. Existing leases are unaffected, so a longer previous duration is kept until the
/// leader knows that all such leases have expired (docs/spec/lease.md §4).
pub(crate) fn set_lease(ctx: &mut ApplyContext<'_>, duration: Millis) -> HandlerResult {
    if duration < NODE_LEASE_MIN || duration > NODE_LEASE_MAX {
        return refuse(
            Reason::InvalidArgument,
            format!(
                "the lease duration must be between {} and {} seconds",
                NODE_LEASE_MIN.0 / 1_000,
                NODE_LEASE_MAX.0 / 1_000
            ),
        );
    }
    let old = ctx.state.settings();
    let longest = old.previous_lease.map_or(old.lease, |before| before.max(old.lease));
    let previous_lease = Some(longest).filter(|longest| *longest > duration);
    ctx.state.put_settings(Settings { lease: duration, previous_lease, revision: ctx.revision });
    ctx.audit_count("lease_ms", duration.0);
    ctx.audit_count("lease_ms_before", old.lease.0);
    Ok(Reply::Done)
}

/// Clears the previous, longer lease duration. The leader proposes this once its lease table holds no longer lease.
/// `revision` identifies the settings that it checked.
pub(crate) fn settle_lease(ctx: &mut ApplyContext<'_>, revision: Revision) -> HandlerResult {
    let old = ctx.state.settings();
    if old.revision != revision || old.previous_lease.is_none() {
        return refuse(Reason::NotDue, "the lease duration was already settled or has changed");
    }
    ctx.state.put_settings(Settings { previous_lease: None, revision: ctx.revision, ..old });
    ctx.audit_text("settled", "all longer leases have expired");
    Ok(Reply::Done)
}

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
    let median = clock::lower_median(ctx.state.reports().map(|(_, report)| report.clock).collect());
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
