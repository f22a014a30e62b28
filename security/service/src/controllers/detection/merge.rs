//! Reads the committed records of all audit logs, orders them by time, and tracks how far they are complete.

use std::collections::{BTreeMap, VecDeque};

use audit::{Gap, LogName};
use audit_store::{AuditStore, ReadError};
use state::State;
use state::rows::CloseCause;
use types::{Millis, Time};

use super::leaf;
use crate::limits::AUDIT_BLOCK_RECORDS;

/// Leaf bytes per read. This bounds the size of a batch, and so the time between two checks of the state.
const READ_BYTES: usize = 256 * 1_024;
/// How many records of each log a detector without a checkpoint evaluates.
const HISTORY_RECORDS: u64 = 100_000;
/// How long to wait for a silent node or an unreadable log before its records count as a gap.
const HOLD_MAX: Millis = Millis::from_secs(15);
/// How long a silent node's last records are awaited before they count as lost.
const RETURN_WAIT: Millis = Millis::from_hours(1);
/// Delay before a failed read is repeated.
const RETRY_DELAY: Millis = Millis::from_secs(1);
/// How long damaged or missing records are awaited before they are skipped. Another node may still supply them.
const SKIP_DELAY: Millis = Millis::from_secs(60);
/// How far a slow clock can hold back the time up to which its node's log is complete.
const SKEW_MAX: Millis = Millis::from_secs(5);

/// The positions in all logs, and the records that were read ahead.
#[derive(Debug)]
pub(super) struct Merger {
    logs: BTreeMap<LogName, Log>,
    /// When this node became the leader. Nodes cannot report while there is no leader.
    pub(super) started: Time,
    /// The number of records that were pruned, lost or unreadable.
    pub(super) skipped: u64,
    /// Events before this time may be missing.
    pub(super) gap_end: Time,
    /// Whether [`Self::complete_until`] left out a silent node that may still return with its records.
    pub(super) is_awaiting_log: bool,
}

/// The position in one log.
#[derive(Debug, Default)]
struct Log {
    /// The index of the next record to evaluate.
    next: u64,
    /// The records from `next` on, with their times.
    buffer: VecDeque<(Time, Vec<u8>)>,
    /// Whether records after the buffer can be read at once. The other logs then wait when the buffer runs out.
    has_more: bool,
    /// Since when committed records could not be read, and the earliest time for another attempt.
    stuck: Option<(Time, Time)>,
    /// All records before this time have been evaluated.
    complete: Time,
    committed: Committed,
}

/// What the state says about a log.
#[derive(Clone, Copy, Debug, Default)]
struct Committed {
    size: u64,
    /// All of the log's records before this time are committed.
    until: Time,
    /// When its node last reported.
    last_seen: Time,
    /// When that node's lease ends at the latest. It can use no key and issue nothing afterward.
    lease_end: Time,
    /// Whether the log gets no more records.
    is_closed: bool,
}

impl Merger {
    /// Continues at `cursors`. A log without a cursor is new, and starts at 0.
    pub(super) fn resume(cursors: impl IntoIterator<Item = (LogName, u64)>, now: Time) -> Self {
        let logs = cursors.into_iter().map(|(name, next)| (name, Log { next, ..Log::default() })).collect();
        Self { logs, started: now, skipped: 0, gap_end: Time::EPOCH, is_awaiting_log: false }
    }

    /// Starts with the recent records of each log.
    pub(super) fn start_recent(state: &State, now: Time) -> Self {
        let cursors = state.audit_heads().into_iter().map(|head| {
            (head.log, head.size.saturating_sub(HISTORY_RECORDS).max(state.audit_log(head.log).pruned.size()))
        });
        let mut merger = Self::resume(cursors, now);
        if merger.logs.values().any(|log| log.next > 0) {
            merger.gap_end = now;
        }
        merger
    }

    /// Returns the index of the next record to evaluate, per log.
    pub(super) fn cursors(&self) -> BTreeMap<LogName, u64> {
        self.logs.iter().map(|(name, log)| (*name, log.next)).collect()
    }

    /// Reads from each log whose buffer is empty, up to its head in `state`.
    pub(super) async fn fill(&mut self, store: &AuditStore, state: &State, now: Time) {
        let heads = state.audit_heads();
        let gaps = state.audit_gaps();
        self.logs.retain(|name, _| heads.iter().any(|head| head.log == *name));
        for head in heads {
            let log = self.logs.entry(head.log).or_default();
            log.committed = Committed::of(state, head.log, head.size, now);
            // The gap that a power cut leaves has no length, so nothing is skipped for it below.
            let unsynced = state.audit_log(head.log).last_unsynced(log.next).unwrap_or(Time::EPOCH);
            self.gap_end = self.gap_end.max(unsynced.min(now));
            if !log.buffer.is_empty() {
                continue;
            }
            let before = log.next;
            log.skip_gaps(head.log, &gaps);
            log.read(store, head.log, now).await;
            if log.next > before {
                tracing::warn!(log = %head.log, start = before, end = log.next, "the detector skipped audit records");
                self.skipped += log.next - before;
                self.gap_end = self.gap_end.max(now.min(log.committed.lease_end));
            }
        }
    }

    /// Removes the buffered records before `limit`, oldest first. Stops when a log must be read again to continue in
    /// order. A log that has nothing to read does not hold up the others.
    pub(super) fn take(&mut self, limit: Time) -> Vec<Vec<u8>> {
        let mut leaves = Vec::new();
        loop {
            let fronts = self.logs.values_mut().filter_map(|log| Some((log.buffer.front()?.0, log)));
            let Some((at, log)) = fronts.min_by_key(|(at, _)| *at).filter(|(at, _)| *at < limit) else { return leaves };
            leaves.extend(log.buffer.pop_front().map(|(_, leaf)| leaf));
            log.next += 1;
            log.complete = log.complete.max(at.min(log.committed.until));
            if log.buffer.is_empty() && log.has_more {
                return leaves;
            }
        }
    }

    /// Returns the time up to which [`Self::take`] has returned every record. A log that holds this back for too long
    /// is left out, and sets `is_awaiting_log` or extends `gap_end` instead.
    pub(super) fn complete_until(&mut self, now: Time) -> Time {
        let mut complete = now;
        self.is_awaiting_log = false;
        for log in self.logs.values_mut() {
            let Committed { size, until, last_seen, lease_end, is_closed } = log.committed;
            let is_read = log.next >= size;
            let reached =
                if is_read { until } else { log.buffer.front().map_or(Time::EPOCH, |(at, _)| until.min(*at)) };
            log.complete = log.complete.max(reached);
            let is_silent = is_read && now.since(self.started.max(last_seen)) > HOLD_MAX;
            if is_silent && !is_closed && now.since(last_seen) < RETURN_WAIT {
                self.is_awaiting_log = true;
            } else if is_silent || log.is_unreadable(now) {
                self.gap_end = self.gap_end.max(now.min(lease_end));
            } else {
                complete = complete.min(log.complete);
            }
        }
        complete
    }

    /// Returns the approximate time of the oldest record that is waiting to be evaluated.
    pub(super) fn oldest_waiting(&self) -> Option<Time> {
        let oldest = |log: &Log| log.buffer.front().map(|(at, _)| *at).or(log.has_more.then_some(log.complete));
        self.logs.values().filter_map(oldest).min()
    }

    /// Returns the logs whose committed records could not be read for a while.
    pub(super) fn unreadable(&self, now: Time) -> impl Iterator<Item = LogName> {
        self.logs.iter().filter(move |(_, log)| log.is_unreadable(now)).map(|(name, _)| *name)
    }
}

impl Log {
    fn is_unreadable(&self, now: Time) -> bool {
        self.stuck.is_some_and(|(since, _)| now.since(since) > HOLD_MAX)
    }

    /// Moves past records that no node has. `gaps` is in ascending order.
    fn skip_gaps(&mut self, name: LogName, gaps: &[Gap]) {
        for gap in gaps {
            if gap.log == name && (gap.start..gap.end).contains(&self.next) {
                self.next = gap.end;
            }
        }
    }

    /// Fills the empty buffer, or moves past records that have been unreadable for too long.
    async fn read(&mut self, store: &AuditStore, name: LogName, now: Time) {
        self.has_more = false;
        if self.next >= self.committed.size {
            self.stuck = None;
            return;
        }
        let (since, retry_at) = *self.stuck.get_or_insert((now, now));
        let end = store.head(name).map_or(0, |local| local.size).min(self.committed.size);
        // A retry time that is far ahead means that the clock has been set back.
        if self.next >= end || (now < retry_at && retry_at.since(now) <= RETRY_DELAY) {
            return;
        }
        match store.read(name, self.next, end, READ_BYTES).await {
            Ok(chunk) => {
                self.has_more = chunk.end() < end;
                self.stuck = None;
                // A time in the future would put the record after those that follow it in the other logs.
                let time = |leaf: &[u8]| leaf::time_of(leaf).unwrap_or_default().min(now);
                self.buffer.extend(chunk.leaves.into_iter().map(|leaf| (time(&leaf), leaf)));
            }
            Err(error) => {
                tracing::debug!(log = %name, index = self.next, %error, "the detector cannot read audit records");
                self.stuck = Some((since, now.after(RETRY_DELAY)));
                if now.since(since) > SKIP_DELAY {
                    self.next = match error {
                        ReadError::Missing { end: resume, .. } | ReadError::Pruned { start: resume, .. } => {
                            resume.min(end)
                        }
                        ReadError::Damaged { .. } => (self.next + 1).next_multiple_of(AUDIT_BLOCK_RECORDS).min(end),
                        _ => self.next,
                    };
                }
            }
        }
    }
}

impl Committed {
    fn of(state: &State, log: LogName, size: u64, now: Time) -> Self {
        let report = match log {
            LogName::Node(node) => state.report(node),
            LogName::Cluster => None,
        };
        let (clock, last_seen) = match (report, state.audit_log(log).closed) {
            (Some(report), _) => (report.clock, report.at.time(state.now())),
            (None, Some(closed)) if closed.cause != CloseCause::Removed => (closed.last_seen, closed.last_seen),
            // The cluster log, and the log of a node that committed its final head, have no uncommitted tail.
            (None, _) => (now, now),
        };
        let until = clock.min(last_seen).max(last_seen.before(SKEW_MAX));
        let is_closed = state.audit_log(log).closed.is_some();
        Self { size, until, last_seen, lease_end: last_seen.after(state.longest_lease()), is_closed }
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;

    /// Returns a log whose node last reported at `reported`, with buffered records whose leaves are their times.
    fn log(times: &[u8], reported: u64, has_more: bool) -> Log {
        let size = times.len() as u64 + u64::from(has_more);
        let reported = Time(reported);
        Log {
            buffer: times.iter().map(|at| (Time(u64::from(*at)), vec![*at])).collect(),
            has_more,
            committed: Committed {
                size,
                until: reported,
                last_seen: reported,
                lease_end: reported.after(Millis(30_000)),
                is_closed: false,
            },
            ..Log::default()
        }
    }

    fn merger<const N: usize>(logs: [Log; N]) -> Merger {
        let logs = (1..).map(|node| LogName::Node(NodeId(node))).zip(logs).collect();
        Merger { logs, ..Merger::resume([], Time::EPOCH) }
    }

    #[test]
    fn backlog_is_merged_by_time_until_a_log_must_be_read() {
        let mut merger = merger([log(&[1, 4, 9], 100, false), log(&[2, 3, 5], 100, true), log(&[], 100, false)]);
        assert_eq!(merger.take(Time(3)).concat(), [1, 2]);
        assert_eq!(merger.complete_until(Time(100)), Time(3));
        assert_eq!(merger.take(Time::NEVER).concat(), [3, 4, 5]);
        assert_eq!(merger.complete_until(Time(100)), Time(5));
        assert_eq!(merger.cursors().into_values().collect::<Vec<_>>(), [2, 3, 0]);
        assert_eq!(merger.oldest_waiting(), Some(Time(5)));
    }

    #[test]
    fn silent_node_leaves_a_gap_only_if_it_does_not_return() {
        let check = |now, is_closed| {
            let mut silent = log(&[], 1_000, false);
            silent.committed.is_closed = is_closed;
            let mut merger = merger([log(&[], now - 500, false), silent]);
            (merger.complete_until(Time(now)).0, merger.is_awaiting_log, merger.gap_end.0)
        };
        assert_eq!(check(16_000, false), (1_000, false, 0));
        assert_eq!(check(17_000, false), (16_500, true, 0));
        assert_eq!(check(17_000, true), (16_500, false, 17_000));
        assert_eq!(check(3_601_000, false), (3_600_500, false, 31_000), "the gap ends with the node's lease");
    }

    #[test]
    fn unreadable_log_does_not_block_the_others() {
        let stuck = Log { stuck: Some((Time(0), Time(0))), has_more: false, ..log(&[], 20_000, true) };
        let mut merger = merger([stuck, log(&[1, 2], 20_000, false)]);
        assert_eq!(merger.take(Time::NEVER).concat(), [1, 2]);
        assert_eq!((merger.complete_until(Time(15_000)), merger.gap_end), (Time(0), Time(0)));
        assert_eq!((merger.complete_until(Time(20_000)), merger.gap_end), (Time(20_000), Time(20_000)));
        assert_eq!(merger.unreadable(Time(20_000)).collect::<Vec<_>>(), [LogName::Node(NodeId(1))]);
    }

    #[test]
    fn adjacent_gaps_are_skipped() {
        let gap = |start, end| Gap { log: LogName::Cluster, start, end, cause: audit::GapCause::Pruned };
        let mut log = Log { next: 3, ..Log::default() };
        log.skip_gaps(LogName::Cluster, &[gap(0, 5), gap(5, 9), gap(12, 20)]);
        assert_eq!(log.next, 9);
    }
}
