//! The `traffic-spike` rule: far more requests in a minute on one edge than it usually has.
//!
//! A summary states its edge's busiest minute, so its count is not used. The counts of other records are added up.

use serde::{Deserialize, Serialize};
use types::detection::{Alert, Severity};
use types::limits::{EVIDENCE_TEXT_BYTES_MAX, TRAFFIC_SUMMARY_INTERVAL};
use types::{Millis, Time};

use super::rate::{Floors, ForestSlot, Rate};
use super::report::{Rule, shorten};
use super::{Context, HOUR, MINUTE, later};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "traffic-spike",
    title: "Traffic spike",
    description: "A service sends another one far more requests in a minute than it usually does.",
    technique: "T1499",
    severity: Severity::High,
    steps: &[],
};

const FLOORS: Floors = Floors { sustained: 120, unusual: 300, extreme: 600, minutes: 0 };
/// The records of a backlog arrive within this time. The agent's next report comes 10 seconds later.
const BACKLOG_DURATION: Millis = Millis::from_secs(8);

/// The requests per minute on one edge, as one agent reports them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RequestRate {
    last_report: Time,
    /// The requests in the minute of that report.
    requests: u64,
    /// Whether that report is left out of the total.
    is_backlog: bool,
    /// The end and the length of the latest pause of more than a minute between reports.
    pause: (Time, Millis),
    /// The plateau in the last summary.
    plateau: u64,
}

impl RequestRate {
    pub(super) fn new(at: Time) -> Self {
        Self { last_report: at, requests: 0, is_backlog: false, pause: Default::default(), plateau: 0 }
    }

    pub(super) const fn last_report(&self) -> Time {
        self.last_report
    }

    /// Counts a report, and returns the requests that it adds to the minute.
    pub(super) fn add(&mut self, event: &Event) -> u64 {
        let latest = later(self.last_report, event.at);
        if latest.0 / MINUTE.0 != self.last_report.0 / MINUTE.0 {
            self.requests = 0;
        }
        let added = if let Some(rates) = event.edge_rates() {
            self.plateau = rates.plateau;
            rates.peak.saturating_sub(self.requests)
        } else {
            self.count_per_minute(event)
        };
        self.requests = self.requests.saturating_add(added);
        self.last_report = latest;
        self.is_backlog = is_backlog(event);
        added
    }

    /// Returns the requests in the minute of `at`, and the plateau. An agent that has not reported in this minute would
    /// have done so after a sharp change, so its last plateau stands in for the requests until its next summary is due.
    fn estimate(&self, at: Time) -> (u64, u64) {
        if self.is_backlog {
            return (0, 0);
        }
        let is_current = at.since(self.last_report) <= Millis(TRAFFIC_SUMMARY_INTERVAL.0 + MINUTE.0);
        let plateau = if is_current { self.plateau } else { 0 };
        let has_reported = self.last_report.0 / MINUTE.0 >= at.0 / MINUTE.0;
        (if has_reported { self.requests } else { plateau }, plateau)
    }

    /// Returns the event's count. After a pause, returns its average per minute of the pause instead, because an agent
    /// that could not reach the cluster reports everything at once.
    fn count_per_minute(&mut self, event: &Event) -> u64 {
        let pause = event.at.since(self.last_report);
        if pause > MINUTE {
            self.pause = (event.at, pause);
        }
        let (end, length) = self.pause;
        if length > MINUTE && event.at.0.abs_diff(end.0) <= BACKLOG_DURATION.0 {
            event.count.saturating_mul(MINUTE.0).div_ceil(length.0)
        } else {
            event.count
        }
    }
}

/// Evaluates a report that adds `added` requests to the `rate` from one caller to one service at all agents together.
/// That baseline is kept when the service moves or scales. `edges` has the caller's edge to the service at each agent.
pub(super) fn observe<'a>(
    rate: &mut Rate,
    event: &Event,
    added: u64,
    edges: impl Iterator<Item = &'a RequestRate>,
    mut slot: ForestSlot<'_>,
    context: &mut Context<'_>,
) {
    if is_backlog(event) {
        return;
    }
    // A report from long before the first one has a wrong time, and must not become the baseline.
    let is_learning = event.at.0.abs_diff(rate.started().0) < context.config.learning_period.0;
    rate.roll(event.at, context, &mut slot);
    let mut requests = rate.value().saturating_add(added);
    if event.edge_rates().is_some() {
        let mut sum = 0_u64;
        let mut plateaus = 0_u64;
        for (estimate, plateau) in edges.map(|edge| edge.estimate(event.at)) {
            sum = sum.saturating_add(estimate);
            plateaus = plateaus.saturating_add(plateau);
        }
        requests = rate.value().max(sum);
        rate.set_plateau(plateaus);
    }
    if is_learning {
        return rate.learn(requests);
    }
    let Some(excess) = rate.check(requests, FLOORS, &mut slot) else { return };
    let service = shorten(&event.resource, EVIDENCE_TEXT_BYTES_MAX);
    let usual = excess.describe_usual("requests");
    let text = format!("sent {requests} requests to {service} within a minute; {usual}");
    context.alerts.extend(RULE.alert(event, &text).map(|alert| Alert {
        severity: if excess.is_extreme { Severity::High } else { Severity::Medium },
        first_event: excess.since.min(event.at),
        chart: Some(rate.chart("requests", excess, event.at)),
        ..alert
    }));
}

/// Returns whether a summary covers a long outage, whose busiest minute belongs to another time of day.
fn is_backlog(event: &Event) -> bool {
    event.at.since(event.start()) > HOUR
}
