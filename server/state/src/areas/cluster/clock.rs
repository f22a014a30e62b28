//! Cluster time, against which all deadlines are checked. It is the time that most voters' steady clocks have reached,
//! and it moves backward only in a reset (`docs/spec/state.md` §5).

use types::{Millis, NodeId, Reason, Refusal, Revision, Time};

use super::rewind::rewind;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::keys::destruction;
use crate::limits::{
    CLOCK_AGREEMENT_PERIOD, CLOCK_AGREEMENT_TOLERANCE, CLOCK_JUMP_DOUBT_PERIOD, CLOCK_JUMP_MAX, CLOCK_SKEW_MAX,
    CLOCK_STEP_INTERVAL_MIN,
};
use crate::model::{ClockDisagreement, ClockJump, ClockOffset, PendingClockJump, Reply, Report, SealProof};
use crate::store::State;
use crate::store::rewind::Correction;

/// How many earlier jumps are remembered when cluster time jumps again.
const EARLIER_JUMPS_MAX: usize = 31;

impl State {
    /// Returns the log entry that last set cluster time to the wall clocks. Steady clocks start again from there.
    #[must_use]
    pub fn time_epoch(&self) -> Revision {
        self.progress().time_epoch.unwrap_or(Revision::NONE)
    }

    /// Returns how far a majority of the voters' wall clocks is from cluster time, or `None` if no majority differs.
    #[must_use]
    pub fn clock_offset(&self) -> Option<ClockOffset> {
        self.progress().clock_disagreement.map(|disagreement| disagreement.offset)
    }

    /// Returns what cluster time would be without a recent, unconfirmed jump. Anything that is deleted because it has
    /// expired must have expired by this time, because a reset may still undo the jump.
    #[must_use]
    pub fn earliest_time(&self) -> Time {
        self.time().before(self.doubtful_length())
    }

    /// Returns `time` less the recent jumps before it, even confirmed ones. The difference of two results therefore
    /// includes neither a long stop nor a wrong clock.
    #[must_use]
    pub fn without_recent_jumps(&self, time: Time) -> Time {
        recent_jumps(self).fold(time, |result, jump| result.before(time.since(jump.from).min(jump.length())))
    }

    /// Returns cluster time, or the time of a majority of wall clocks if that is later. A credential must not have
    /// expired by this time, because the monotonic clocks may have been paused.
    #[must_use]
    pub fn latest_time(&self) -> Time {
        self.clock_offset().map_or(self.time(), |offset| offset.wall_at(self.time()).max(self.time()))
    }

    /// Whether cluster time includes the last stop. It does not if most voters started with clocks far behind it.
    #[must_use]
    pub fn is_time_known(&self) -> bool {
        let uncertain = self.reports().filter(|(_, report)| report.steady.is_some_and(|steady| steady.is_lower_bound));
        let count = uncertain.filter(|(id, _)| self.node(*id).is_some_and(|node| node.is_voter)).count();
        // Every request gets here, so the usual case does not list the voters.
        count == 0 || count * 2 <= self.voter_reports().len()
    }

    /// Checks that the cluster can tell whether a short-lived credential or grant has expired.
    ///
    /// # Errors
    /// Returns `NodeNotReady` unless [`Self::is_time_known`].
    pub fn check_time_is_known(&self) -> Result<(), Refusal> {
        if self.is_time_known() {
            return Ok(());
        }
        let message = "cannot tell whether a credential, role binding or approval has expired, because most nodes' \
                       clocks were far behind cluster time when they started: correct the clocks, and if this lasts, \
                       run `chancery cluster reset-time` with an admin's enrolled key (without an admin: on a node's \
                       host, with `--data-dir DIR`)";
        refuse(Reason::NodeNotReady, message)
    }

    /// Whether the leader should propose [`FollowClocks`](crate::ClusterCommand::FollowClocks): a majority of wall
    /// clocks has made a small step forward, or has undone one, and has stayed there.
    #[must_use]
    pub fn due_time_step(&self) -> bool {
        let Some(ClockDisagreement { offset, since }) = self.progress().clock_disagreement else { return false };
        let jump_within = |period| self.progress().last_jump.filter(|last| self.time().since(last.to) < period);
        let is_allowed = match offset {
            ClockOffset::Ahead(size) => size <= CLOCK_JUMP_MAX && jump_within(CLOCK_STEP_INTERVAL_MIN).is_none(),
            ClockOffset::Behind(size) => jump_within(CLOCK_JUMP_DOUBT_PERIOD)
                .is_some_and(|step| step.length() <= CLOCK_JUMP_MAX && step.covers(size)),
        };
        is_allowed && self.time().since(since) >= CLOCK_AGREEMENT_PERIOD
    }

    /// Checks that a reset is unlikely to be a mistake. Clocks that are behind by more than cluster time has recently
    /// jumped are probably wrong, and a reset to them would shorten every credential for good.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if no recent jump explains the difference.
    pub fn check_reset_is_plausible(&self) -> Result<(), Refusal> {
        let Some(offset @ ClockOffset::Behind(size)) = self.clock_offset() else { return Ok(()) };
        let mut jumps = self.progress().last_jump.into_iter().chain(self.unconfirmed_clock_jump());
        let explains = |jump: ClockJump| jump.covers(size) && self.time().since(jump.to) < CLOCK_JUMP_DOUBT_PERIOD;
        if size <= CLOCK_JUMP_MAX || jumps.any(explains) {
            return Ok(());
        }
        let message = format!(
            "most nodes' clocks show {}, which is {offset}, but cluster time has not jumped that far: correct the \
             clocks, or pass --force if they are right, which makes credentials expire that much earlier",
            offset.wall_at(self.time())
        );
        refuse(Reason::PreconditionFailed, message)
    }

    /// Returns the last report of each voter that has sent one.
    pub(crate) fn voter_reports(&self) -> Vec<&Report> {
        self.nodes().filter(|(_, node)| node.is_voter).filter_map(|(id, _)| self.report(id)).collect()
    }

    /// Returns how much of cluster time comes from unconfirmed jumps. Wrong clocks do not go unnoticed for long, so a
    /// jump stops counting after a while.
    fn doubtful_length(&self) -> Millis {
        let recent = self.unconfirmed_clock_jump().filter(|jump| self.time().since(jump.to) < CLOCK_JUMP_DOUBT_PERIOD);
        recent.map_or(Millis::ZERO, ClockJump::length)
    }
}

/// Stores a node's report, and advances cluster time to the lower median of the voters' clocks if that is later.
///
/// With an even number of voters, using the lower median means that half of them can delay cluster time but cannot
/// advance it. `report.at` and `report.last_seen` are raised to the new cluster time.
pub(crate) fn record_report(state: &mut State, node: NodeId, report: Report) {
    let steady = report.steady.filter(|steady| steady.epoch == state.time_epoch());
    let report = Report { steady, ..report };
    state.put_report(node, report.clone());
    let before = state.time();
    let reports = state.voter_reports();
    let mut clocks: Vec<Time> = reports.iter().map(|report| report.time()).collect();
    clocks.sort_unstable();
    let now = clocks.get(clocks.len().saturating_sub(1) / 2).map_or(before, |median| before.max(*median));
    // Steady clocks can show that the time has really passed, as it does while the nodes wait for a quorum.
    let has_passed = |report: &&&Report| report.steady.is_some_and(|steady| steady.time >= now);
    let is_jump = now.since(before) > CLOCK_JUMP_MAX && reports.iter().filter(has_passed).count() * 2 <= reports.len();
    state.progress_mut().pending_jump = pending_jump(state, &clocks, now, is_jump);
    if is_jump {
        record_jump(state, now);
    }
    state.progress_mut().time = now;
    state.put_report(node, Report { at: now, last_seen: report.last_seen.max(now), ..report });
    state.progress_mut().clock_disagreement = disagreement(state);
}

/// Confirms that the wall clocks are right: adopts them if they are ahead, and ends the doubt about earlier jumps.
/// `expected` is the time that the admin saw.
pub(crate) fn confirm_time(ctx: &mut ApplyContext<'_>, expected: Time) -> HandlerResult {
    match (ctx.state.clock_offset(), ctx.state.unconfirmed_clock_jump()) {
        (Some(offset @ ClockOffset::Ahead(_)), _) => {
            let to = offset.wall_at(ctx.now);
            if to.since(expected).max(expected.since(to)) > CLOCK_AGREEMENT_PERIOD {
                let message = format!("the clocks show {to}, not {expected}: check `cluster status` again");
                return refuse(Reason::PreconditionFailed, message);
            }
            set_time(ctx, to);
        }
        (Some(offset), _) => {
            let message = format!("most nodes' clocks are {offset}: correct them, or run `cluster reset-time`");
            return refuse(Reason::PreconditionFailed, message);
        }
        (None, None) => return refuse(Reason::PreconditionFailed, "there is no unconfirmed clock jump"),
        (None, Some(ClockJump { from, to })) => {
            if to != expected {
                let message = format!("cluster time jumped to {to}, not to {expected}: check `cluster status` again");
                return refuse(Reason::PreconditionFailed, message);
            }
            ctx.bump_global_revision();
            ctx.audit_text("from", &from.to_rfc3339());
            ctx.audit_text("to", &to.to_rfc3339());
        }
    }
    let progress = ctx.state.progress_mut();
    progress.pending_jump = None;
    progress.unconfirmed_jump = None;
    Ok(Reply::Done)
}

/// Sets cluster time to the time of a majority of the voters' wall clocks.
pub(crate) fn reset_time(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let Some(offset) = ctx.state.clock_offset() else {
        let message = "cluster time already agrees with most nodes' clocks: if it is wrong, correct the clocks first";
        return refuse(Reason::PreconditionFailed, message);
    };
    set_time(ctx, offset.wall_at(ctx.now));
    Ok(Reply::Done)
}

/// Resets cluster time for the holder of a node's seal.
pub(crate) fn recover_time(ctx: &mut ApplyContext<'_>, seal_proof: &SealProof) -> HandlerResult {
    let SealProof { node, slot, kind, description } = seal_proof;
    ctx.audit_text("seal", &format!("seal {slot} of nodes/{}: {description}", node.0));
    ctx.state.check_seal_approved(*node, *kind)?;
    reset_time(ctx)
}

/// Follows a small step of the wall clocks.
pub(crate) fn follow_clocks(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    if !ctx.state.due_time_step() {
        return refuse(Reason::NotDue, "the clocks have made no step that can be followed without an admin");
    }
    reset_time(ctx)
}

/// Sets cluster time, and repairs the rows that a later time has dated. This starts a new epoch for the steady clocks,
/// and invalidates all pending authorization decisions.
pub(crate) fn set_time(ctx: &mut ApplyContext<'_>, to: Time) {
    let from = ctx.now;
    let repair = if to >= from {
        record_jump(ctx.state, to);
        None
    } else {
        Some(undo_jump(ctx.state, to))
    };
    let progress = ctx.state.progress_mut();
    progress.time = to;
    progress.time_epoch = Some(ctx.revision);
    progress.clock_disagreement = None;
    ctx.now = to;
    ctx.leader_time = to;
    let reports: Vec<_> = ctx.state.reports().map(|(node, report)| (node, report.clone())).collect();
    for (node, report) in reports {
        let by = from.since(to);
        let at = report.at.before(by).min(to);
        let last_seen = report.last_seen.before(by).min(to);
        ctx.state.put_report(node, Report { clock: report.clock.min(to), steady: None, at, last_seen, ..report });
    }
    ctx.bump_global_revision();
    ctx.audit_text("from", &from.to_rfc3339());
    ctx.audit_text("to", &to.to_rfc3339());
    if let Some(repair) = repair {
        rewind(ctx, &repair);
    }
}

/// Records that cluster time is about to jump forward to `to`. Recent unconfirmed jumps add up.
fn record_jump(state: &mut State, to: Time) {
    let jump = ClockJump { from: state.time(), to };
    let doubtful = state.doubtful_length();
    // The clocks may be wrong, and no admin could cancel a destruction meanwhile, so a jump does not count as waiting.
    destruction::reschedule_all(state, |scheduled, _| scheduled.due = scheduled.due.after(jump.length()));
    let earlier = recent_jumps(state).take(EARLIER_JUMPS_MAX);
    let jumps = std::iter::once(jump).chain(earlier).collect();
    let progress = state.progress_mut();
    progress.last_jump = Some(jump);
    if jump.length() > CLOCK_JUMP_MAX {
        progress.unconfirmed_jump = Some(ClockJump { from: jump.from.before(doubtful), to });
        progress.recent_jumps = jumps;
    }
}

/// Returns the jumps since which the cluster has run for less than `CLOCK_JUMP_DOUBT_PERIOD`, newest first.
fn recent_jumps(state: &State) -> impl Iterator<Item = ClockJump> {
    let mut time = state.time();
    state.progress().recent_jumps.iter().copied().take_while(move |jump| {
        let age = time.since(jump.to);
        time = time.before(jump.length());
        age < CLOCK_JUMP_DOUBT_PERIOD
    })
}

/// Records that cluster time is about to move back to `to`, and returns which rows need repair.
fn undo_jump(state: &mut State, to: Time) -> Correction {
    let by = state.time().since(to);
    let mut jumps = recent_jumps(state).collect::<Vec<_>>();
    let admins = state.operator_table().iter().filter(|(name, _)| state.is_admin(name));
    let admins = admins.map(|(_, row)| row.spki).collect();
    let progress = state.progress_mut();
    let cause = progress.last_jump.into_iter().chain(progress.unconfirmed_jump).find(|jump| jump.covers(by));
    // What is left of a step still delays the next one. Otherwise clocks could gain time by alternating.
    progress.last_jump = progress.last_jump.map(|jump| {
        let to = jump.to.before(by);
        ClockJump { from: jump.from.min(to), to }
    });
    // Part of the jump remains if the clocks are still wrong, or if the cluster was also stopped.
    let remaining = progress.unconfirmed_jump.map(|jump| ClockJump { to: jump.to.before(by), ..jump });
    let remaining = remaining.filter(|jump| jump.length() > CLOCK_JUMP_MAX);
    progress.unconfirmed_jump = remaining;
    progress.pending_jump = progress.pending_jump.and(remaining).map(|ClockJump { from, to }| PendingClockJump {
        from,
        to,
        agreed_for: Millis::ZERO,
    });
    let since = cause.map_or(to.after(Millis(1)), |jump| jump.to);
    let suspects = if by > CLOCK_JUMP_MAX { jumps.clone() } else { Vec::new() };
    let correction = Correction { now: to, since, by, suspects, admins };
    // The earliest jumps take the blame, so that no later reset shortens a credential for the same jump.
    let mut left = by.0;
    for jump in jumps.iter_mut().rev() {
        let length = jump.length().0;
        let end = correction.event(jump.to);
        *jump = ClockJump { from: end.before(Millis(length.saturating_sub(left))), to: end };
        left = left.saturating_sub(length);
    }
    progress.recent_jumps = jumps;
    correction
}

/// Returns how a majority of the voters' wall clocks differs from cluster time. A voter that is offline has no say.
fn disagreement(state: &State) -> Option<ClockDisagreement> {
    let reports = state.voter_reports();
    let mut offsets: Vec<ClockOffset> = reports
        .iter()
        .filter(|report| state.time().since(report.at) <= CLOCK_SKEW_MAX)
        .filter_map(|report| ClockOffset::between(report.clock, report.steady.map_or(report.at, |steady| steady.time)))
        .collect();
    offsets.sort_unstable_by_key(|offset| std::cmp::Reverse(offset.size()));
    let majority_offset = |direction: &ClockOffset| {
        offsets.iter().copied().filter(|offset| offset.has_direction_of(*direction)).nth(reports.len() / 2)
    };
    let offset = offsets.iter().find_map(majority_offset)?;
    let ongoing = state.progress().clock_disagreement.filter(|old| old.offset.has_direction_of(offset));
    Some(ClockDisagreement { offset, since: ongoing.map_or(state.time(), |old| old.since) })
}

/// Returns the clock jump that is still pending once cluster time is `now`. A single voter never has one.
///
/// A jump stays pending until a majority of `clocks` has agreed with cluster time for `CLOCK_AGREEMENT_PERIOD`. Each
/// report adds at most `CLOCK_AGREEMENT_TOLERANCE` to the agreed time, so a second jump cannot shorten the wait.
fn pending_jump(state: &State, clocks: &[Time], now: Time, is_jump: bool) -> Option<PendingClockJump> {
    let before = state.time();
    let old = state.progress().pending_jump;
    let voters = state.voters().len();
    if voters <= 1 {
        return None;
    }
    if is_jump {
        return Some(PendingClockJump { from: old.map_or(before, |old| old.from), to: now, agreed_for: Millis::ZERO });
    }
    let old = old?;
    let agreeing =
        clocks.iter().filter(|clock| now.since(**clock).max(clock.since(now)) <= CLOCK_AGREEMENT_TOLERANCE).count();
    if agreeing * 2 <= voters || state.clock_offset().is_some() {
        return Some(PendingClockJump { agreed_for: Millis::ZERO, ..old });
    }
    let agreed_for = Millis(old.agreed_for.0.saturating_add(now.since(before).min(CLOCK_AGREEMENT_TOLERANCE).0));
    (agreed_for < CLOCK_AGREEMENT_PERIOD).then_some(PendingClockJump { agreed_for, ..old })
}
