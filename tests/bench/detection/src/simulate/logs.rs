//! Delivers records as the leader receives them: from several logs, late, with skewed clocks, and with traffic counted
//! by the agents.

use std::collections::BTreeMap;
use std::rc::Rc;

use access::traffic::{Summarizer, TICK, Tally};
use detect::Event;
use types::action::ActionKind;
use types::{Action, Time};

use super::fleet::{HOSTS, Host};
use crate::random::mix;
use crate::records::{Caller, Flow, MINUTE, Record, SECOND};

/// Each log's name, the offset of its clock, and the delay of its copy, both in milliseconds.
const LOGS: [(&str, i64, u64); 4] = [("cluster", 0, 0), ("node-1", 0, 0), ("node-2", 400, 300), ("node-3", -700, 650)];

/// The records that have not reached the detector yet.
#[derive(Default)]
pub(super) struct Logs {
    /// Each record with its arrival time and its position in [`LOGS`].
    pending: Vec<(u64, usize, Box<Event>)>,
    /// The counts of the agents' next reports, by time and host.
    reports: BTreeMap<(u64, usize), BTreeMap<Flow, Tally>>,
    agents: [Agent; HOSTS],
    lengths: [u64; LOGS.len()],
}

/// The allowed traffic that one agent has not reported yet.
#[derive(Default)]
struct Agent {
    /// The counts for each coming tick.
    ticks: BTreeMap<u64, BTreeMap<Flow, u64>>,
    /// By namespace.
    summarizers: BTreeMap<Rc<str>, Summarizer<Flow>>,
    /// The time of the last tick.
    ticked: u64,
    /// Until this time, the agent discards its reports.
    muted_until: u64,
    /// Whether it restarts at its next tick, and so reports everything and forgets its pairs.
    is_restarting: bool,
}

impl Logs {
    /// Writes a change to the cluster log, and any other record to the log of the node that its caller uses.
    pub(super) fn write(&mut self, Record(mut record): Record) {
        let is_change = record.outcome == detect::Outcome::Allow
            && !record.operation.starts_with("Crypto")
            && !record.has("peer")
            && Action::parse(&record.operation).is_some_and(|action| action.kind() == ActionKind::Mutate);
        let connection = record.credential.bytes().fold(0, |sum, byte| sum + u64::from(byte));
        let log = if is_change { 0 } else { 1 + (connection % 3) as usize };
        let (_, skew, delay) = LOGS.get(log).copied().unwrap_or_default();
        // A node commits the head of its log once a second.
        let arrival = record.at.0.next_multiple_of(SECOND) + delay;
        record.at = Time(record.at.0.saturating_add_signed(skew));
        self.pending.push((arrival, log, Box::new(record)));
    }

    /// Counts requests at a host's agent, which reports denials within a second of `online`, and evaluates allowed
    /// traffic at its next tick.
    pub(super) fn count(&mut self, at: u64, online: u64, host: usize, flow: Flow, count: u64) {
        if flow.is_denied {
            let due = next_due(at.max(online), host, SECOND);
            self.reports.entry((due, host)).or_default().entry(flow).or_default().add(count.into());
        } else if let Some(agent) = self.agents.get_mut(host) {
            let due = next_due(at.max(agent.ticked + 1), host, TICK.0);
            *agent.ticks.entry(due).or_default().entry(flow).or_default() += count;
        }
    }

    pub(super) fn restart_agent(&mut self, host: usize) {
        if let Some(agent) = self.agents.get_mut(host) {
            agent.is_restarting = true;
        }
    }

    /// Removes and returns the records that arrive before `end`, each with its arrival time, in that order. Call it
    /// once a minute.
    pub(super) fn deliver(&mut self, end: u64, hosts: [Host; HOSTS]) -> impl Iterator<Item = (u64, Event)> {
        for (host, (agent, state)) in self.agents.iter_mut().zip(hosts).enumerate() {
            for at in (next_due(end - MINUTE, host, TICK.0)..end).step_by(TICK.0 as usize) {
                for (flow, tally) in agent.tick(at) {
                    let report = self.reports.entry((at.max(state.offline_until), host)).or_default();
                    report.entry(flow).or_default().add(tally);
                }
            }
            // An attack that began in this minute affects the next one.
            agent.muted_until = state.muted_until;
        }
        let later = self.reports.split_off(&(end, 0));
        for ((at, host), flows) in std::mem::replace(&mut self.reports, later) {
            let agent = Caller::agent(host);
            for (flow, tally) in &flows {
                self.write(agent.summarize(at, flow, tally));
            }
            self.write(agent.call(at, Action::ReportTraffic, &agent.principal).with("records", flows.len()));
        }
        self.pending.sort_by_cached_key(|(arrival, log, record)| (*arrival, *log, record.at));
        let due = self.pending.partition_point(|(arrival, ..)| *arrival < end);
        let lengths = &mut self.lengths;
        let number = move |(arrival, log, mut record): (u64, usize, Box<Event>)| {
            if let (Some((name, ..)), Some(length)) = (LOGS.get(log), lengths.get_mut(log)) {
                record.id = format!("{name}/{length}");
                *length += 1;
            }
            (arrival, *record)
        };
        self.pending.drain(..due).map(number)
    }
}

impl Agent {
    /// Returns what the agent reports at the tick at `at`.
    fn tick(&mut self, at: u64) -> Vec<(Flow, Tally)> {
        let mut flows = self.ticks.remove(&at).unwrap_or_default();
        let mut due = Vec::new();
        for Flow { destination, certificate, .. } in flows.keys() {
            let create = || Summarizer::new(mix(at ^ certificate));
            self.summarizers.entry(Rc::clone(&destination.namespace)).or_insert_with(create);
        }
        let may_hold = !std::mem::take(&mut self.is_restarting);
        self.summarizers.retain(|namespace, summarizer| {
            let own = flows.extract_if(.., |flow, _| flow.destination.namespace == *namespace).collect();
            due.extend(summarizer.tick(Time(at), own, may_hold));
            may_hold && !summarizer.is_empty()
        });
        self.ticked = at;
        if at < self.muted_until { Vec::new() } else { due }
    }
}

/// Returns the first time from `at` on at which a host does what it does once per `interval`.
fn next_due(at: u64, host: usize, interval: u64) -> u64 {
    let phase = mix(host as u64 + 1) % interval;
    (at - phase).next_multiple_of(interval) + phase
}
