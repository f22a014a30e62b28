//! The `dormant-identity` rule: an identity calls the API after a much longer pause than it has ever made.

use serde::{Deserialize, Serialize};
use types::detection::Severity;
use types::{Millis, Time};

use super::report::Rule;
use super::{Context, later};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "dormant-identity",
    title: "Dormant identity used",
    description: "An identity calls the API after more than eight days, and more than twice its longest earlier pause.",
    technique: "T1078",
    severity: Severity::Medium,
    steps: &[],
};

/// This is longer than the pause of a weekly job.
const PAUSE_MIN: Millis = Millis::from_days(8);
/// The same for a person: two weeks of vacation, with the weekends.
const PERSON_PAUSE_MIN: Millis = Millis::from_days(18);
/// A pause counts in full only if this much of it is observed time, so that an outage does not look like a pause.
const OBSERVED_PAUSE_MIN: Millis = Millis::from_days(3);

/// When an identity was last used.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LastUse {
    at: Time,
    /// The observed time at `at`.
    observed: Millis,
    longest_pause: Millis,
}

impl LastUse {
    pub(super) const fn new(at: Time, observed: Millis) -> Self {
        Self { at, observed, longest_pause: Millis::ZERO }
    }

    pub(super) const fn at(&self) -> Time {
        self.at
    }

    /// Evaluates a call. The identity may have been used at any time before the observed time `gap`.
    pub(super) fn observe(&mut self, event: &Event, gap: Millis, is_learning: bool, context: &mut Context<'_>) {
        let observed = Millis(context.now.0.saturating_sub(self.observed.max(gap).0));
        let is_whole = gap <= self.observed && observed > OBSERVED_PAUSE_MIN;
        let pause = if is_whole { event.at.since(self.at) } else { event.at.since(self.at).min(observed) };
        let is_person = event.subject.starts_with("users/") || event.subject.starts_with("operators/");
        let pause_min = if is_person { PERSON_PAUSE_MIN } else { PAUSE_MIN };
        if !is_learning && pause > pause_min && pause.0 / 2 > self.longest_pause.0 {
            let since = event.at.since(self.at);
            let longest = self.longest_pause;
            let text = format!("was used after {since} without a call; its longest earlier pause was {longest}");
            context.alerts.extend(RULE.alert(event, &text));
        }
        *self =
            Self { at: later(self.at, event.at), observed: context.now, longest_pause: self.longest_pause.max(pause) };
    }
}
