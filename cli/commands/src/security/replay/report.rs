//! Turns a replay's alerts into findings and responses, and prints them.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::input::values::short_name;
use cli_common::output::fields::or_dash;
use cli_common::output::{Show, Table, counted};
use detect::{Event, LineCounts, Outcome, ReplayOutput};
use serde::Serialize;
use state::rows::{Finding, Response, ResponseState};
use state::{FindingId, ResponseSimulator, SimulatedCluster};
use types::detection::{Alert, ResponseStep, Severity, Window};
use types::{Time, WindowName};

use crate::security::response::format_steps;

/// What no replay can know. docs/operate/response.md explains each.
const ASSUMPTIONS: [&str; 3] = [
    "no person resolved a finding or undid a response",
    "a contained identity kept making the calls in the history",
    "every agent was enrolled, and a break-glass admin could undo every response",
];
const FILE_ASSUMPTION: &str =
    "the cluster has the default settings, no path prefixes and no break-glass admin to protect";

/// The results of a replay so far.
#[derive(Debug)]
pub(super) struct Collector {
    simulator: ResponseSimulator,
    /// The successful calls, batch items and requests of each response's subject while it was active.
    calls: BTreeMap<FindingId, u64>,
    /// The times of the first and the last event.
    pub(super) period: Option<(Time, Time)>,
}

/// The output of `security replay`.
#[derive(Serialize)]
pub(super) struct ReplayView {
    findings: Vec<FindingView>,
    lines: LineCounts,
    first_event_time: Option<String>,
    last_event_time: Option<String>,
    assumptions: Vec<&'static str>,
}

#[derive(Serialize)]
struct FindingView {
    /// Counts from 1, and is unrelated to the IDs in a cluster.
    number: FindingId,
    rule: String,
    title: String,
    summary: String,
    severity: Severity,
    technique: String,
    subject: String,
    drill: bool,
    /// The steps that the latest evidence justifies, before the safeguards.
    steps: BTreeSet<ResponseStep>,
    first_event_time: String,
    last_event_time: String,
    evidence: Vec<EvidenceView>,
    response: Option<ResponseView>,
}

#[derive(Serialize)]
struct EvidenceView {
    time: String,
    record: String,
    description: String,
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
    calls: u64,
}

impl Collector {
    pub(super) fn new(cluster: SimulatedCluster) -> Self {
        Self { simulator: ResponseSimulator::new(cluster), calls: BTreeMap::new(), period: None }
    }

    pub(super) fn into_view(self, lines: LineCounts, is_file: bool) -> ReplayView {
        let findings = self.simulator.findings().map(|(id, finding, response)| {
            let calls = self.calls.get(&id).copied().unwrap_or(0);
            FindingView::new(id, finding, response.map(|response| ResponseView::new(response, calls)))
        });
        ReplayView {
            findings: findings.collect(),
            lines,
            first_event_time: self.period.map(|(first, _)| first.to_rfc3339()),
            last_event_time: self.period.map(|(_, last)| last.to_rfc3339()),
            assumptions: ASSUMPTIONS.into_iter().chain(is_file.then_some(FILE_ASSUMPTION)).collect(),
        }
    }
}

impl ReplayOutput for Collector {
    fn event(&mut self, event: &Event, now: Time) {
        self.period = Some((self.period.map_or(event.at, |(first, _)| first.min(event.at)), now));
        self.simulator.advance(now);
        if event.outcome == Outcome::Allow {
            for id in self.simulator.active_responses(&event.subject) {
                let calls = self.calls.entry(id).or_default();
                *calls = calls.saturating_add(event.count);
            }
        }
    }

    fn alert(&mut self, alert: Alert, now: Time) {
        self.simulator.report(&alert, now);
    }

    fn window(&mut self, name: &WindowName, window: &Window) {
        self.simulator.set_window(name.clone(), window.clone());
    }
}

impl FindingView {
    fn new(number: FindingId, row: &Finding, response: Option<ResponseView>) -> Self {
        let evidence = row.evidence.iter().map(|item| EvidenceView {
            time: item.at.to_rfc3339(),
            record: item.record.clone(),
            description: item.description.clone(),
        });
        Self {
            number,
            rule: format!("rules/{}", row.rule),
            title: row.title.clone(),
            summary: row.summary.clone(),
            severity: row.severity,
            technique: row.technique.clone(),
            subject: row.subject.clone(),
            drill: row.is_drill(),
            steps: row.sources.values().flat_map(|report| &report.steps).copied().collect(),
            first_event_time: row.first_event.to_rfc3339(),
            last_event_time: row.last_event.to_rfc3339(),
            evidence: evidence.collect(),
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
            create_time: row.created.to_rfc3339(),
            expire_time: row.expires.to_rfc3339(),
            calls,
        }
    }
}

impl Show for ReplayView {
    fn text(&self) -> String {
        let mut findings = Table::new(["FINDING", "FIRST EVENT", "SEVERITY", "RULE", "ATT&CK", "SUMMARY"]);
        let mut contained = Table::new(["FINDING", "SUBJECT", "RULE", "FROM", "UNTIL", "CALLS", "STEPS"]);
        let mut skipped = Table::new(["FINDING", "SUBJECT", "RULE", "TIME", "SAFEGUARD"]);
        let (mut subjects, mut has_skipped) = (BTreeSet::new(), false);
        for finding in &self.findings {
            let (number, subject, rule) = (finding.number.to_string(), finding.subject.clone(), finding.rule_text());
            findings.row([
                number.clone(),
                finding.first_event_time.clone(),
                finding.severity.to_string(),
                rule.clone(),
                or_dash(&finding.technique),
                finding.summary.clone(),
            ]);
            let Some(response) = &finding.response else { continue };
            let (from, until) = (response.create_time.clone(), response.expire_time.clone());
            if response.state == "skipped" {
                has_skipped = true;
                skipped.row([number, subject, rule, from, response.reason.clone()]);
            } else {
                subjects.insert(&finding.subject);
                let steps = format_steps(&response.steps, &response.agents);
                contained.row([number, subject, rule, from, until, response.calls.to_string(), steps]);
            }
        }
        let verdict = match subjects.len() {
            0 => "Enforce mode would have contained no identity.".to_owned(),
            1 => format!("Enforce mode would have contained 1 identity:\n{}", contained.text()),
            count => format!("Enforce mode would have contained {count} identities:\n{}", contained.text()),
        };
        let parts = [
            (!self.findings.is_empty()).then(|| findings.text()),
            Some(self.totals()),
            Some(verdict),
            has_skipped.then(|| format!("A safeguard would have prevented these responses:\n{}", skipped.text())),
            Some(format!("The replay assumes that:\n  - {}", self.assumptions.join("\n  - "))),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    }
}

impl ReplayView {
    fn totals(&self) -> String {
        let LineCounts { evaluated, skipped, malformed, .. } = self.lines;
        let mut text = format!("{} in {}", counted(self.findings.len() as u64, "finding"), counted(evaluated, "event"));
        if let (Some(first), Some(last)) = (&self.first_event_time, &self.last_event_time) {
            text += &format!(" from {first} to {last}");
        }
        if skipped > 0 {
            text += &format!("; {} of other classes skipped", counted(skipped, "event"));
        }
        if malformed > 0 {
            text += &format!("; {}", counted(malformed, "malformed line"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use detect::{Config, Replay};
    use expect_test::expect;
    use types::{Millis, OperatorName};

    use super::*;

    #[test]
    fn report_shows_each_containment_and_each_safeguard() {
        let (canary, job) = ("namespaces/pay/keys/backup", "spiffe://td/ns/pay/job");
        let config = Config { canaries: [canary.to_owned()].into(), ..Config::default() };
        let break_glass_admins = [OperatorName::parse("root").unwrap()].into();
        let collector = Collector::new(SimulatedCluster { break_glass_admins, ..SimulatedCluster::default() });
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
            replay.push(Event::call(at, subject, "CryptoService.Encrypt", key), 0);
        }
        let (collector, lines) = replay.finish();
        expect![[r#"
            FINDING  FIRST EVENT           SEVERITY  RULE        ATT&CK  SUMMARY
            1        2027-01-15T08:00:00Z  critical  canary-key  T1552   spiffe://td/ns/pay/job called Encrypt on the canary key namespaces/pay/keys/backup, which has no legitimate use, and the call was allowed.
            2        2027-01-15T08:05:00Z  critical  canary-key  T1552   operators/root called Encrypt on the canary key namespaces/pay/keys/backup, which has no legitimate use, and the call was allowed.
            3        2027-01-15T10:00:00Z  critical  canary-key  T1552   spiffe://td/ns/pay/job called Encrypt on the canary key namespaces/pay/keys/backup, which has no legitimate use, and the call was allowed.

            3 findings in 6 events from 2027-01-15T08:00:00Z to 2027-01-15T10:00:00Z

            Enforce mode would have contained 1 identity:
            FINDING  SUBJECT                 RULE        FROM                  UNTIL                 CALLS  STEPS
            1        spiffe://td/ns/pay/job  canary-key  2027-01-15T08:00:00Z  2027-01-15T09:00:00Z  2      raise-risk, throttle, end-logins, quarantine, isolate
            3        spiffe://td/ns/pay/job  canary-key  2027-01-15T10:00:00Z  2027-01-15T11:00:00Z  0      raise-risk, throttle, end-logins, quarantine, isolate

            A safeguard would have prevented these responses:
            FINDING  SUBJECT         RULE        TIME                  SAFEGUARD
            2        operators/root  canary-key  2027-01-15T08:05:00Z  Break-glass admins are never contained.

            The replay assumes that:
              - no person resolved a finding or undid a response
              - a contained identity kept making the calls in the history
              - every agent was enrolled, and a break-glass admin could undo every response"#]].assert_eq(&collector.into_view(lines, false).text());
    }
}
