//! The `traffic-spike` rule: far more requests in a minute on one edge than it usually has.

use serde::{Deserialize, Serialize};
use types::detection::{ResponseStep, Severity};
use types::limits::EVIDENCE_TEXT_BYTES_MAX;
use types::{Millis, Time};

use super::rate::{Floors, ForestSlot, Rate};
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

const FLOORS: Floors = Floors { unusual: 300, extreme: 600 };
/// The records of a backlog arrive within this time. The agent's next report comes 10 seconds later.
const BACKLOG_DURATION: Millis = Millis::from_secs(8);

/// The requests per minute on one edge.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RequestRate {
    rate: Rate,
    last_report: Time,
    /// The end and the length of the latest pause of more than a minute between reports.
    pause: (Time, Millis),
}

impl RequestRate {
    pub(super) fn new(at: Time) -> Self {
        Self { rate: Rate::new(at), last_report: at, pause: Default::default() }
    }

    pub(super) const fn last_report(&self) -> Time {
        self.last_report
    }

    pub(super) fn observe(
        &mut self,
        event: &Event,
        is_learning: bool,
        mut slot: ForestSlot<'_>,
        context: &mut Context<'_>,
    ) {
        self.rate.roll(event.at, context, Some(&mut slot));
        let requests = self.rate.value().saturating_add(self.count_per_minute(event));
        if is_learning {
            return self.rate.learn(requests);
        }
        let Some(excess) = self.rate.check(requests, FLOORS, Some(&mut slot)) else { return };
        let observation = Observation {
            subject: &event.subject,
            source: &event.source,
            severity: if excess.is_extreme { Severity::High } else { Severity::Medium },
            steps: if excess.is_extreme { RULE.steps } else { &[] },
            first_event: excess.since,
            last_event: event.at,
        };
        RULE.report(context, observation, || {
            let (service, usual) =
                (shorten(&event.resource, EVIDENCE_TEXT_BYTES_MAX), excess.describe_usual("requests"));
            (format!("sent {requests} requests to {service} within a minute; {usual}"), vec![event.to_evidence()])
        });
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
