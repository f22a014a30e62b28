//! The `traffic-spike` rule: far more requests in a minute on one edge than it usually has.

use serde::{Deserialize, Serialize};
use types::detection::{ResponseStep, Severity};
use types::limits::EVIDENCE_TEXT_BYTES_MAX;
use types::{Millis, Time};

use super::rate::{Excess, Floors, ForestSlot, Rate};
use super::report::{Observation, Rule, shorten};
use super::{Context, MINUTE, later};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "traffic-spike",
    title: "Traffic spike",
    description: "A service sends another one far more requests in a minute than it usually does.",
    technique: "T1499",
    severity: Severity::High,
    steps: &[ResponseStep::Isolate],
    interval: MINUTE,
};

const TOTAL_FLOORS: Floors = Floors { sustained: 120, unusual: 300, extreme: 600 };
const EDGE_FLOORS: Floors = Floors { sustained: u64::MAX, unusual: 600, extreme: 600 };
/// The records of a backlog arrive within this time. The agent's next report comes 10 seconds later.
const BACKLOG_DURATION: Millis = Millis::from_secs(8);

/// The requests per minute from one caller to one service, at all agents together. This baseline is kept when the
/// service moves or scales. Its alerts have no steps, because any of the service's agents can distort it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TotalRate {
    rate: Rate,
    /// The most requests that one agent has reported for the minute in progress.
    largest_share: u64,
}

/// The requests per minute on one edge, as one agent reports them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RequestRate {
    rate: Rate,
    last_report: Time,
    /// The end and the length of the latest pause of more than a minute between reports.
    pause: (Time, Millis),
}

impl TotalRate {
    pub(super) fn new(at: Time) -> Self {
        Self { rate: Rate::new(at), largest_share: 0 }
    }

    /// Adds the requests that [`RequestRate::observe`] returned for `edge`.
    pub(super) fn observe(
        &mut self,
        event: &Event,
        added: u64,
        edge: &RequestRate,
        mut slot: ForestSlot<'_>,
        context: &mut Context<'_>,
    ) {
        if self.rate.roll(event.at, context, Some(&mut slot)) {
            self.largest_share = 0;
        }
        let (requests, share) = (self.rate.value().saturating_add(added), edge.rate.value());
        self.largest_share = self.largest_share.max(share);
        if event.at.since(self.rate.started()) < context.config.learning_period {
            return self.rate.learn(requests);
        }
        // An agent must not appear to confirm what another one has made up.
        let excess = self.rate.check(requests, TOTAL_FLOORS, Some(&mut slot));
        if let Some(excess) = excess.filter(|_| share >= self.largest_share / 2) {
            report(event, requests, excess, &[], context);
        }
    }

    pub(super) const fn active_for(&self) -> Millis {
        Millis(self.rate.opened().0.saturating_sub(self.rate.started().0))
    }
}

impl RequestRate {
    pub(super) fn new(at: Time) -> Self {
        Self { rate: Rate::new(at), last_report: at, pause: Default::default() }
    }

    pub(super) const fn last_report(&self) -> Time {
        self.last_report
    }

    /// Evaluates a report, and returns the number of requests that it adds to the minute.
    pub(super) fn observe(&mut self, event: &Event, context: &mut Context<'_>) -> u64 {
        self.rate.roll(event.at, context, None);
        let added = self.count_per_minute(event);
        let requests = self.rate.value().saturating_add(added);
        if event.at.since(self.rate.started()) < context.config.learning_period {
            self.rate.learn(requests);
        } else if let Some(excess) = self.rate.check(requests, EDGE_FLOORS, None).filter(|excess| excess.is_extreme) {
            report(event, requests, excess, RULE.steps, context);
        }
        added
    }

    /// Returns the event's count. After a pause, returns its average per minute of the pause instead, because an agent
    /// that could not reach the cluster reports everything at once.
    fn count_per_minute(&mut self, event: &Event) -> u64 {
        let pause = event.at.since(self.last_report);
        if pause > MINUTE {
            self.pause = (event.at, pause);
        }
        self.last_report = later(self.last_report, event.at);
        let (end, length) = self.pause;
        if length > MINUTE && event.at.0.abs_diff(end.0) <= BACKLOG_DURATION.0 {
            event.count.saturating_mul(MINUTE.0).div_ceil(length.0)
        } else {
            event.count
        }
    }
}

fn report(event: &Event, requests: u64, excess: Excess, steps: &'static [ResponseStep], context: &mut Context<'_>) {
    let observation = Observation {
        subject: &event.subject,
        source: &event.source,
        severity: if excess.is_extreme { Severity::High } else { Severity::Medium },
        steps,
        first_event: excess.since,
        last_event: event.at,
    };
    RULE.report(context, observation, || {
        let (service, usual) = (shorten(&event.resource, EVIDENCE_TEXT_BYTES_MAX), excess.describe_usual("requests"));
        (format!("sent {requests} requests to {service} within a minute; {usual}"), vec![event.to_evidence()])
    });
}
