//! The `new-keys` rule: an established identity takes data from keys that it has never used.

use serde::{Deserialize, Serialize};
use types::detection::{ResponseStep, Severity};
use types::{Millis, Time};

use super::keys::Pair;
use super::peak::Peak;
use super::report::{Observation, Rule, shorten};
use super::{Context, DAY};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "new-keys",
    title: "Use of new keys",
    description: "Within a day, an established identity uses many keys for the first time, or takes much from one.",
    technique: "T1530",
    severity: Severity::Medium,
    steps: &[ResponseStep::RaiseRisk],
    interval: Millis::from_hours(1),
};

/// A release adds a key or two.
const NEW_KEYS_MIN: u64 = 10;
/// The multiple of the usual number. A service that has a key for each customer gets new ones every day.
const FACTOR: u64 = 3;
/// The items from one new key, on its first day, that are reported.
const ITEMS_MIN: u64 = 1_000;

/// How many keys an identity uses for the first time in a day.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct NewKeys {
    /// The first of them within the last day, and their number.
    since: Time,
    count: u64,
    usual: Peak,
}

impl NewKeys {
    /// Evaluates a call that takes items from the key of `pair`. `is_first` says that the key is new to the identity.
    pub(super) fn observe(
        &mut self,
        event: &Event,
        pair: &mut Pair,
        is_first: bool,
        first_seen: Time,
        context: &mut Context<'_>,
    ) {
        let (age, period) = (event.at.since(first_seen), context.config.learning_period);
        // At first, all keys are new.
        if is_first && age.0 >= period.0 / 2 {
            if event.at.since(self.since) >= DAY {
                (self.since, self.count) = (event.at, 0);
            }
            self.count += 1;
            self.usual.add(event.at, 1, DAY, Millis::ZERO);
            if age < period {
                self.accept();
            }
        }
        let (count, usual) = (self.count, self.usual.settled());
        let was_below = pair.new_items.is_some_and(|items| items <= ITEMS_MIN);
        pair.new_items = pair.new_items.map(|items| items.saturating_add(event.successes()));
        pair.new_items.take_if(|_| event.at.since(pair.first_use) >= DAY);
        let mut report = |steps, first_event, text: &dyn Fn() -> String| {
            let (subject, source, severity) = (event.subject.as_str(), &event.source, RULE.severity);
            let observation = Observation { subject, source, severity, steps, first_event, last_event: event.at };
            RULE.report(context, observation, || (text(), vec![event.to_evidence()]));
        };
        if is_first && age >= period && count >= NEW_KEYS_MIN && count > usual.saturating_mul(FACTOR) {
            self.usual.discard_recent();
            report(RULE.steps, self.since, &|| {
                format!("used {count} keys for the first time within a day; it usually adds at most {usual}")
            });
        } else if let Some(items) = pair.new_items.filter(|items| was_below && *items > ITEMS_MIN && usual == 0) {
            report(&[], pair.first_use, &|| {
                format!("took {items} items from {}, from which it had never taken any", shorten(&event.resource, 512))
            });
        }
    }

    /// Accepts the current number as usual.
    pub(super) fn accept(&mut self) {
        self.usual.raise(self.count);
    }
}
