//! Turns a replay's alerts into findings and responses, and prints them.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::input::values::short_name;
use cli_common::output::{Show, Table, counted};
use detect::{Event, Outcome, ReplayOutput};
use serde::Serialize;
use state::rows::{Finding, Response, ResponseState};
use state::{FindingId, ResponseSimulator, SimulatedCluster};
use types::detection::{Alert, Severity, Window};
use types::{RuleName, Time, WindowName};

use crate::security::response::format_steps;

/// What no replay can know. docs/operate/response.md explains each.
const ASSUMPTIONS: [&str; 3] = [
    "no person resolved a finding or undid a response",
    "a stopped caller kept making the calls in the history",
    "every agent was enrolled, and a break-glass admin could undo every response",
];

/// The results of a replay so far.
#[derive(Debug)]
pub(super) struct Collector {
    simulator: ResponseSimulator,
    /// The only rule that counts. Some rules cannot be disabled.
    only: Option<RuleName>,
    events: u64,
    /// The successful calls, batch items and requests that each response would have denied.
    calls: BTreeMap<FindingId, u64>,
    /// The times of the first and the last event.
    pub(super) period: Option<(Time, Time)>,
}

/// The output of `security replay`.
#[derive(Serialize)]
pub(in crate::security) struct ReplayView {
    findings: Vec<FindingView>,
    event_count: u64,
    first_event_time: Option<String>,
    last_event_time: Option<String>,
    assumptions: Vec<&'static str>,
}

#[derive(Serialize)]
struct FindingView {
    /// Counts from 1, and is unrelated to the IDs in a cluster.
    number: FindingId,
    rule: String,
    summary: String,
    severity: Severity,
    subject: String,
    credential: String,
    drill: bool,
    first_event_time: String,
    last_event_time: String,
    /// The audit records of its evidence.
    records: Vec<String>,
    response: Option<ResponseView>,
}

/// A response, with the field names of the API.
#[derive(Serialize)]
struct ResponseView {
    /// `contained` or `skipped`.
    state: &'static str,
    steps: Vec<String>,
    agents: Vec<String>,
    reason: String,
    create_time: String,
    expire_time: String,
    /// Whether a credential stays revoked after `expire_time`.
    permanent: bool,
    calls: u64,
}

impl Collector {
    pub(super) fn new(cluster: SimulatedCluster, only: Option<RuleName>) -> Self {
        Self { simulator: ResponseSimulator::new(cluster), only, events: 0, calls: BTreeMap::new(), period: None }
    }

    pub(super) fn into_view(self) -> ReplayView {
        let findings = self.simulator.findings().map(|(id, finding, response)| {
            let calls = self.calls.get(&id).copied().unwrap_or(0);
            FindingView::new(id, finding, response.map(|response| ResponseView::new(response, calls)))
        });
        ReplayView {
            findings: findings.collect(),
            event_count: self.events,
            first_event_time: self.period.map(|(first, _)| first.to_rfc3339()),
            last_event_time: self.period.map(|(_, last)| last.to_rfc3339()),
            assumptions: ASSUMPTIONS.to_vec(),
        }
    }
}

impl ReplayOutput for Collector {
    fn event(&mut self, event: &Event, now: Time) {
        self.period = Some((self.period.map_or(event.at, |(first, _)| first.min(event.at)), now));
        self.events += 1;
        self.simulator.advance(now);
        if event.outcome == Outcome::Allow {
            for id in self.simulator.responses_to_call(&event.subject, &event.credential) {
                let calls = self.calls.entry(id).or_default();
                *calls = calls.saturating_add(event.count);
            }
        }
    }

    fn alert(&mut self, alert: Alert, now: Time) {
        if self.only.as_ref().is_none_or(|rule| *rule == alert.rule) {
            self.simulator.report(&alert, now);
        }
    }

    fn window(&mut self, name: &WindowName, window: &Window) {
        self.simulator.set_window(name.clone(), window.clone());
    }
}

impl FindingView {
    fn new(number: FindingId, row: &Finding, response: Option<ResponseView>) -> Self {
        Self {
            number,
            rule: format!("rules/{}", row.rule),
            summary: row.summary.clone(),
            severity: row.severity,
            subject: row.subject.clone(),
            credential: row.credential.clone(),
            drill: row.is_drill(),
            first_event_time: row.first_event.to_rfc3339(),
            last_event_time: row.last_event.to_rfc3339(),
            records: row.evidence.iter().map(|item| item.record.clone()).collect(),
            response,
        }
    }

    fn rule_text(&self) -> String {
        format!("{}{}", short_name(&self.rule), if self.drill { " (drill)" } else { "" })
    }
}

impl ResponseView {
    fn new(row: &Response, calls: u64) -> Self {
        Self {
            state: if matches!(row.state, ResponseState::Skipped { .. }) { "skipped" } else { "contained" },
            steps: row.steps.iter().map(ToString::to_string).collect(),
            agents: row.local_sources().map(|source| source.to_string()).collect(),
            reason: row.state.reason().to_owned(),
            create_time: row.created.wall.to_rfc3339(),
            expire_time: row.expires.time(row.created).to_rfc3339(),
            permanent: row.has_lasting_revocation(),
            calls,
        }
    }
}

impl Show for ReplayView {
    fn text(&self) -> String {
        let mut findings = Table::new(["FINDING", "FIRST EVENT", "SEVERITY", "RULE", "SUMMARY"]);
        let mut contained = Table::new(["FINDING", "SUBJECT", "RULE", "FROM", "UNTIL", "CALLS", "STEPS"]);
        let mut skipped = Table::new(["FINDING", "SUBJECT", "RULE", "TIME", "SAFEGUARD"]);
        let mut subjects = BTreeSet::new();
        let mut has_skipped = false;
        for finding in &self.findings {
            let number = finding.number.to_string();
            let subject = finding.subject.clone();
            let rule = finding.rule_text();
            findings.row([
                number.clone(),
                finding.first_event_time.clone(),
                finding.severity.to_string(),
                rule.clone(),
                finding.summary.clone(),
            ]);
            let Some(response) = &finding.response else { continue };
            let from = response.create_time.clone();
            if response.state == "skipped" {
                has_skipped = true;
                skipped.row([number, subject, rule, from, response.reason.clone()]);
            } else {
                subjects.insert(&finding.subject);
                let steps = format_steps(&response.steps, &response.agents, &finding.credential);
                let until = if response.permanent { "no end".to_owned() } else { response.expire_time.clone() };
                contained.row([number, subject, rule, from, until, response.calls.to_string(), steps]);
            }
        }
        let verdict = match subjects.len() {
            0 => "Enforcement would have stopped no caller.".to_owned(),
            count => {
                format!("Enforcement would have stopped {}:\n{}", counted(count as u64, "caller"), contained.text())
            }
        };
        let period = self.first_event_time.as_ref().zip(self.last_event_time.as_ref());
        let period = period.map(|(first, last)| format!(" from {first} to {last}")).unwrap_or_default();
        let found = counted(self.findings.len() as u64, "finding");
        let events = counted(self.event_count, "event");
        let parts = [
            (!self.findings.is_empty()).then(|| findings.text()),
            Some(format!("{found} in {events}{period}")),
            Some(verdict),
            has_skipped.then(|| format!("A safeguard would have prevented these responses:\n{}", skipped.text())),
            Some(format!("The replay assumes that:\n  - {}", self.assumptions.join("\n  - "))),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use detect::{Config, Replay};
    use types::{Millis, OperatorName};

    use super::*;

    #[test]
    fn report_shows_each_containment_and_each_safeguard() {
        let canary = "namespaces/pay/keys/backup";
        let job = "spiffe://td/ns/pay/job";
        let config = Config { canaries: [(canary.to_owned(), types::Time::EPOCH)].into(), ..Config::default() };
        let break_glass_admins = [OperatorName::parse("root").unwrap()].into();
        let collector = Collector::new(SimulatedCluster { break_glass_admins, ..SimulatedCluster::default() }, None);
        let (mut replay, _) = Replay::new(config, BTreeMap::new(), collector);
        let cards = "namespaces/pay/keys/cards";
        for (minute, subject, key) in [
            (0, job, canary),
            (5, "operators/root", canary),
            (30, job, cards),
            (59, job, canary),
            (61, job, cards),
            (120, job, canary),
        ] {
            let at = Time(1_800_000_000_000).after(Millis::from_secs(60 * minute));
            replay.push(&Event::call(at, subject, "CryptoService.Encrypt", key));
        }
        let view = replay.finish().into_view();
        let responses = view.findings.iter().filter_map(|finding| finding.response.as_ref());
        let responses: Vec<_> = responses.map(|response| (response.state, response.calls)).collect();
        assert_eq!(responses, [("contained", 2), ("skipped", 0), ("contained", 0)]);
        for line in [
            "3 findings in 6 events from 2027-01-15T08:00:00Z to 2027-01-15T10:00:00Z",
            "Enforcement would have stopped 1 caller:",
            "1        spiffe://td/ns/pay/job  canary-key  2027-01-15T08:00:00Z  2027-01-15T09:00:00Z  2      ",
            "2        operators/root  canary-key  2027-01-15T08:05:00Z  Break-glass admins",
        ] {
            assert!(view.text().contains(line), "{}", view.text());
        }
    }
}
