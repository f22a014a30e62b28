//! Delivers records as the leader receives them: from several logs, late, with skewed clocks, and with traffic counted
//! by the agents.

use std::collections::BTreeMap;

use detect::AuditFields;
use types::action::ActionKind;
use types::{Action, Time};

use crate::random::mix;
use crate::records::{Caller, Flow, Record, SECOND};

/// The longest time by which a record's timestamp precedes its arrival.
pub(super) const LAG_MAX: u64 = 3 * SECOND;
/// Each log's name, the offset of its clock, and the delay of its copy, both in milliseconds.
const LOGS: [(&str, i64, u64); 4] = [("cluster", 0, 0), ("node-1", 0, 0), ("node-2", 400, 300), ("node-3", -700, 650)];

/// The records that have not reached the detector yet.
#[derive(Default)]
pub(super) struct Logs {
    /// Each record with its arrival time and its position in [`LOGS`].
    pending: Vec<(u64, usize, Box<AuditFields>)>,
    /// The counts of the agents' next reports, by time and host.
    reports: BTreeMap<(u64, usize), BTreeMap<Flow, u64>>,
    lengths: [u64; LOGS.len()],
}

impl Logs {
    /// Writes a change to the cluster log, and any other record to the log of the node that its caller uses.
    pub(super) fn write(&mut self, Record(mut record): Record) {
        let is_change = record.outcome == detect::Outcome::Allow
            && !record.action.starts_with("Crypto")
            && !record.details.contains_key("peer")
            && Action::parse(&record.action).is_some_and(|action| action.kind() == ActionKind::Mutate);
        let connection = record.credential.bytes().fold(0, |sum, byte| sum + u64::from(byte));
        let log = if is_change { 0 } else { 1 + (connection % 3) as usize };
        let (_, skew, delay) = LOGS.get(log).copied().unwrap_or_default();
        // A node commits the head of its log once a second.
        let arrival = record.at.0.next_multiple_of(SECOND) + delay;
        record.at = Time(record.at.0.saturating_add_signed(skew));
        self.pending.push((arrival, log, Box::new(record)));
    }

    /// Counts requests in the next report of a host's agent: within a second for denials, and otherwise within ten.
    pub(super) fn count(&mut self, at: u64, host: usize, flow: Flow, count: u64) {
        let interval = if flow.is_denied { SECOND } else { 10 * SECOND };
        let phase = mix(host as u64 + 1) % interval;
        let due = (at - phase).next_multiple_of(interval) + phase;
        *self.reports.entry((due, host)).or_default().entry(flow).or_default() += count;
    }

    /// Removes and returns the records that arrive before `end`, each with its arrival time, in that order.
    pub(super) fn deliver(&mut self, end: u64) -> impl Iterator<Item = (u64, AuditFields)> {
        let later = self.reports.split_off(&(end, 0));
        for ((at, host), flows) in std::mem::replace(&mut self.reports, later) {
            let agent = Caller::agent(host);
            for (flow, count) in &flows {
                self.write(agent.report(at, flow, *count));
            }
            self.write(agent.call(at, Action::ReportTraffic, &agent.principal).with("records", flows.len()));
        }
        self.pending.sort_by_cached_key(|(arrival, log, record)| (*arrival, *log, record.at));
        let due = self.pending.partition_point(|(arrival, ..)| *arrival < end);
        let lengths = &mut self.lengths;
        let number = move |(arrival, log, mut record): (u64, usize, Box<AuditFields>)| {
            if let (Some((name, ..)), Some(length)) = (LOGS.get(log), lengths.get_mut(log)) {
                record.id = format!("{name}/{length}");
                *length += 1;
            }
            (arrival, *record)
        };
        self.pending.drain(..due).map(number)
    }
}
