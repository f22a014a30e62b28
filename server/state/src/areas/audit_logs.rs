//! The committed head of each audit log, and its pruned, archived, delivered and lost ranges (`docs/spec/state.md`).

use std::collections::BTreeMap;

use audit::{Frontier, Gap, GapCause, Head, LogName};
use types::{Action, NodeId, Reason, Refusal, ResourceKind};

use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::keys::activity;
use crate::limits::{AUDIT_LOST_RANGES_MAX, AUDIT_SINK_IDLE_MAX, AUDIT_SINK_NAME_BYTES_MAX, AUDIT_SINKS_MAX};
use crate::model::{AuditCommand, AuditLog, AuditSink, CloseCause, ClosedLog, LostRange, PruneCause, Reply};
use crate::store::State;

/// These commands are how a nearly full disk is freed, so none of them counts as growing the state.
pub(crate) fn describe(command: &AuditCommand) -> Description<'_> {
    let action = match command {
        AuditCommand::Prune { .. } => Action::PruneAuditLog,
        AuditCommand::Archived { .. } => Action::ReportArchived,
        AuditCommand::Delivered { .. } => Action::ReportDelivered,
        AuditCommand::Unsynced { node, .. } => {
            return Description::new(Action::ReportUnsynced, Target::node(*node), Actor::Node(*node), Impact::NONE);
        }
        AuditCommand::Lost { node, .. } => {
            let target = Target::node(*node);
            return Description::new(Action::AcceptGap, target, Actor::Caller, Impact::NONE);
        }
    };
    Description::new(action, Target::cluster(), Actor::AnyNode, Impact::NONE)
}

/// Applies a command. An accepted one gets an audit record only if its handler adds details.
pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AuditCommand) -> HandlerResult {
    match command {
        AuditCommand::Prune { log, start, cause } => prune(ctx, *log, start, *cause),
        AuditCommand::Archived { log, start, end } => record_archived(ctx, *log, *start, *end),
        AuditCommand::Delivered { sink, cursors } => record_delivered(ctx, sink, cursors),
        AuditCommand::Lost { node, ranges } => record_lost(ctx, LogName::Node(*node), ranges),
        AuditCommand::Unsynced { node, index } => record_unsynced(ctx, LogName::Node(*node), *index),
    }
}

impl State {
    /// Returns the frontier (right edge) of the cluster audit log's Merkle tree.
    #[must_use]
    pub fn audit_frontier(&self) -> &Frontier {
        &self.progress().audit
    }

    /// Returns the head of the cluster audit log.
    #[must_use]
    pub fn cluster_audit_head(&self) -> Head {
        self.audit_frontier().head(LogName::Cluster)
    }

    /// Returns the committed head of a log, or `None` if the log is unknown or its node has not reported yet.
    #[must_use]
    pub fn audit_head(&self, log: LogName) -> Option<Head> {
        let LogName::Node(node) = log else { return Some(self.cluster_audit_head()) };
        match self.report(node) {
            Some(report) => Some(Head { log, size: report.audit_size, root: audit::Hash(report.audit_root) }),
            None => self.audit_log_table().get(&log)?.closed.map(|closed| closed.head),
        }
    }

    /// Returns the committed heads of the cluster log, of each node's log, and of each closed log, in that order.
    #[must_use]
    pub fn audit_heads(&self) -> Vec<Head> {
        let live = self.reports().filter_map(|(node, _)| self.audit_head(LogName::Node(node)));
        let closed = self.audit_log_table().iter().filter_map(|(_, row)| row.closed.map(|closed| closed.head));
        std::iter::once(self.cluster_audit_head()).chain(live).chain(closed).collect()
    }

    /// Returns the head before each lost range that follows retained records, ordered by log and size.
    #[must_use]
    pub fn audit_heads_before_lost(&self) -> Vec<Head> {
        let mut heads = Vec::new();
        for (log, row) in self.audit_log_table().iter() {
            let size = self.audit_head(*log).map_or(0, |head| head.size);
            let ranges = row.lost.iter().filter(|lost| row.pruned.size() < lost.before.size && lost.end <= size);
            heads.extend(ranges.map(|lost| lost.before));
        }
        heads
    }

    /// Returns a log's pruned and archived ranges, and whether it is closed.
    #[must_use]
    pub fn audit_log(&self, log: LogName) -> AuditLog {
        self.audit_log_table().get(&log).cloned().unwrap_or_default()
    }

    /// Returns the largest number of records that may be pruned from a log, including those already pruned.
    ///
    /// The cluster log must be archived first. In a node's log, the key uses must be counted first, unless it is
    /// closed.
    #[must_use]
    pub fn audit_prunable(&self, log: LogName) -> u64 {
        let row = self.audit_log(log);
        match (log, row.closed) {
            (LogName::Cluster, _) => row.archive_end,
            (LogName::Node(_), Some(closed)) => closed.head.size,
            (LogName::Node(node), None) => self.next_uncounted_record(node),
        }
    }

    /// Returns the ranges of records that no node is expected to have, ordered by log and index.
    #[must_use]
    pub fn audit_gaps(&self) -> Vec<Gap> {
        self.audit_log_table().iter().flat_map(|(log, row)| gaps(*log, row)).collect()
    }

    /// Returns the index of the next record to deliver to a sink, per log. A log that is absent starts at 0.
    #[must_use]
    pub fn sink_cursors(&self, sink: &str) -> BTreeMap<LogName, u64> {
        self.audit_sink_table().get(&sink.to_owned()).map(|row| row.cursors.clone()).unwrap_or_default()
    }
}

/// Closes the log of a node that is about to be removed from the node table. `copied` is the head of the leader's
/// copy.
pub(crate) fn close(ctx: &mut ApplyContext<'_>, node: NodeId, copied: Head, cause: CloseCause) -> ClosedLog {
    let log = LogName::Node(node);
    let row = ctx.state.audit_log(log);
    let head = including_pruned(copied, &row);
    let report = ctx.state.report(node);
    let committed_size = report.map_or(0, |report| report.audit_size).max(head.size);
    let admitted = ctx.state.node(node).map_or(ctx.now, |row| row.admitted);
    let last_seen = report.map_or(admitted, |report| report.at).time(ctx.now);
    let closed = ClosedLog { head, committed_size, last_seen, cause };
    ctx.state.put_audit_log(log, AuditLog { closed: Some(closed), ..row });
    note_size(ctx, log);
    closed
}

/// Notes the committed size of a log if it has grown, so that retention can tell how old its records are.
pub(crate) fn note_size(ctx: &mut ApplyContext<'_>, log: LogName) {
    let row = ctx.state.audit_log_table().get(&log);
    let size = match (log, row.and_then(|row| row.closed)) {
        (LogName::Cluster, _) => ctx.state.audit_frontier().size(),
        (LogName::Node(_), Some(closed)) => closed.head.size,
        (LogName::Node(node), None) => ctx.state.report(node).map_or(0, |report| report.audit_size),
    };
    if size > row.and_then(|row| row.sizes.last()).map_or(0, |(_, size)| *size) {
        let mut row = ctx.state.audit_log(log);
        row.push_size(size, ctx.now.running);
        ctx.state.put_audit_log(log, row);
    }
}

/// Closes all nodes' logs at the start of a new generation, whose only node has them up to the heads in `copies`. Logs
/// that were already closed are shortened to those heads.
///
/// Each generation has its own directory in the archive, so archiving starts again at the first unpruned record. Sink
/// cursors need no change: they are rolled back with the rest of the state.
pub(crate) fn close_all(ctx: &mut ApplyContext<'_>, copies: &[Head], cause: CloseCause) {
    let copy_of = |log| copies.iter().find(|head| head.log == log).copied().unwrap_or_else(|| Head::empty(log));
    let rows: Vec<_> = ctx.state.audit_log_table().iter().map(|(log, row)| (*log, row.clone())).collect();
    for (log, mut row) in rows {
        row.archive_start = row.pruned.size();
        row.archive_end = row.pruned.size();
        let head = including_pruned(copy_of(log), &row);
        if let Some(closed) = row.closed.filter(|closed| head.size < closed.head.size) {
            let cause = if cause == CloseCause::Restored { cause } else { closed.cause };
            row.closed = Some(ClosedLog { head, cause, ..closed });
        }
        ctx.state.put_audit_log(log, row);
    }
    let nodes: Vec<NodeId> = ctx.state.nodes().map(|(node, _)| node).collect();
    for node in nodes {
        let copy = copy_of(LogName::Node(node));
        // Prefer the committed root, so that verification detects a copy that was edited.
        let head = ctx.state.audit_head(copy.log).filter(|committed| committed.size == copy.size).unwrap_or(copy);
        close(ctx, node, head, cause);
    }
}

/// Returns `head`, or the head of the pruned records if that is not shorter.
fn including_pruned(head: Head, row: &AuditLog) -> Head {
    if head.size > row.pruned.size() { head } else { row.pruned.head(head.log) }
}

fn prune(ctx: &mut ApplyContext<'_>, log: LogName, start: &Frontier, cause: PruneCause) -> HandlerResult {
    let head = find_head(ctx.state, log)?;
    let row = ctx.state.audit_log(log);
    let first = row.pruned.size();
    let end = start.size();
    // Several nodes may propose the same range.
    if end <= first {
        return Ok(Reply::Done);
    }
    let prunable = ctx.state.audit_prunable(log);
    if end > prunable {
        let message = format!("cannot prune {end} records of {log}: only the first {prunable} may be pruned yet");
        return refuse(Reason::NotDue, message);
    }
    if end == head.size && start.root() != head.root {
        return refuse(Reason::InvalidArgument, format!("the records to prune do not match the head of {log}"));
    }
    ctx.audit_text("log", &log.to_string());
    ctx.audit_count("start", first);
    ctx.audit_count("end", end);
    ctx.audit_text("root", &hex(&start.root().0));
    ctx.audit_text("cause", cause.as_str());
    ctx.audit_count("archived", u64::from(row.archive_start <= first && end <= row.archive_end));
    ctx.state.put_audit_log(log, AuditLog { pruned: start.clone(), ..row });
    Ok(Reply::Done)
}

fn record_archived(ctx: &mut ApplyContext<'_>, log: LogName, start: u64, end: u64) -> HandlerResult {
    let committed = find_head(ctx.state, log)?.size;
    if start >= end || end > committed {
        let message = format!("{start}..{end} is not a range of the {committed} committed records of {log}");
        return refuse(Reason::InvalidArgument, message);
    }
    let row = ctx.state.audit_log(log);
    let archive_start = if start <= row.skip_lost(row.archive_end) { row.archive_start } else { start };
    let archive_end = row.archive_end.max(end);
    ctx.state.put_audit_log(log, AuditLog { archive_start, archive_end, ..row });
    Ok(Reply::Done)
}

/// Advances a sink's cursors, at most to the committed heads, and drops the cursors of sinks that are no longer used.
fn record_delivered(ctx: &mut ApplyContext<'_>, sink: &str, delivered: &BTreeMap<LogName, u64>) -> HandlerResult {
    if sink.is_empty() || sink.len() > AUDIT_SINK_NAME_BYTES_MAX {
        let message = format!("the name of an audit sink must have 1 to {AUDIT_SINK_NAME_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    let mut cursors = ctx.state.sink_cursors(sink);
    for (log, next) in delivered {
        // Not a refusal: a forced removal can shorten a log while its records are being delivered.
        let Some(head) = ctx.state.audit_head(*log) else { continue };
        // A sink is told about the lost tail of a closed log, and its cursor then moves past that tail.
        let end = ctx.state.audit_log(*log).closed.map_or(head.size, |closed| closed.committed_size.max(head.size));
        let cursor = cursors.entry(*log).or_default();
        *cursor = end.min(*next).max(*cursor);
    }
    let others = ctx.state.audit_sink_table().iter().filter(|(name, _)| name.as_str() != sink);
    let mut others: Vec<_> = others.map(|(name, row)| (row.updated, name.clone())).collect();
    others.sort_by_key(|(updated, _)| updated.running);
    for (newer, (updated, name)) in others.into_iter().rev().enumerate() {
        if newer.saturating_add(1) >= AUDIT_SINKS_MAX || updated.at_least(AUDIT_SINK_IDLE_MAX).has_passed(ctx.now) {
            ctx.state.remove_audit_sink(&name);
        }
    }
    ctx.state.put_audit_sink(sink.to_owned(), AuditSink { cursors, updated: ctx.now });
    Ok(Reply::Done)
}

fn record_lost(ctx: &mut ApplyContext<'_>, log: LogName, ranges: &[LostRange]) -> HandlerResult {
    let committed = find_head(ctx.state, log)?.size;
    if ranges.is_empty() {
        let message = format!("{log} has no new gap: a node has each of its records, so wait for them to be copied");
        return refuse(Reason::PreconditionFailed, message);
    }
    if ranges.iter().any(|range| range.before.log != log || range.before.size >= range.end || range.end > committed) {
        return refuse(Reason::InvalidArgument, format!("a lost range is not within the {committed} records of {log}"));
    }
    let row = ctx.state.audit_log(log);
    let mut lost: Vec<LostRange> = row.lost.iter().chain(ranges).copied().collect();
    lost.sort_by_key(|range| range.before.size);
    lost.dedup_by(|next, kept| {
        let touches = next.before.size <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    if lost.len() > AUDIT_LOST_RANGES_MAX {
        let message = format!("{log} would have more than {AUDIT_LOST_RANGES_MAX} gaps: replace its node");
        return refuse(Reason::LimitExceeded, message);
    }
    let listed: Vec<String> = ranges.iter().map(|range| format!("{}..{}", range.before.size, range.end)).collect();
    ctx.audit_text("log", &log.to_string());
    ctx.audit_text("lost", &listed.join(" "));
    ctx.state.put_audit_log(log, AuditLog { lost, ..row });
    Ok(Reply::Done)
}

fn record_unsynced(ctx: &mut ApplyContext<'_>, log: LogName, index: u64) -> HandlerResult {
    let mut row = ctx.state.audit_log(log);
    if row.unsynced.insert(index, ctx.now.wall).is_none() {
        if row.unsynced.len() > AUDIT_LOST_RANGES_MAX {
            row.unsynced.pop_first();
        }
        ctx.audit_text("log", &log.to_string());
        ctx.audit_count("missing_before", index);
        ctx.state.put_audit_log(log, row);
        activity::mark_incomplete(ctx);
    }
    Ok(Reply::Done)
}

fn find_head(state: &State, log: LogName) -> Result<Head, Refusal> {
    state.audit_head(log).ok_or_else(|| Refusal::not_found(ResourceKind::AuditLog, &log))
}

fn gaps(log: LogName, row: &AuditLog) -> Vec<Gap> {
    let gap = |start, end, cause| Gap { log, start, end, cause };
    let pruned = row.pruned.size();
    let archive_start = row.archive_start.min(pruned);
    let archive_end = row.archive_end.min(pruned);
    let mut gaps = vec![
        gap(0, archive_start, GapCause::Pruned),
        gap(archive_start, archive_end, GapCause::Archived),
        gap(archive_end, pruned, GapCause::Pruned),
    ];
    gaps.extend(row.lost.iter().map(|lost| gap(lost.before.size, lost.end, GapCause::Lost)));
    gaps.extend(row.unsynced.keys().map(|index| gap(*index, *index, GapCause::Unsynced)));
    if let Some(ClosedLog { head, committed_size, cause, .. }) = row.closed {
        let missing = if cause == CloseCause::Restored { GapCause::NotRestored } else { GapCause::Lost };
        gaps.push(gap(head.size, committed_size, missing));
        if cause == CloseCause::Forced {
            gaps.push(gap(committed_size, committed_size, GapCause::UnknownTail));
        }
    }
    gaps.retain(|gap| gap.start < gap.end || matches!(gap.cause, GapCause::UnknownTail | GapCause::Unsynced));
    gaps.sort_by_key(|gap| gap.start);
    gaps
}
