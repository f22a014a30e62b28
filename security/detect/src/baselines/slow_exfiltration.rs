//! The `slow-exfiltration` rule: distinct encryption contexts that add up over days, below any per-minute threshold.

use serde::{Deserialize, Serialize};
use types::detection::{ResponseStep, Severity};
use types::{Millis, Time};

use super::report::{Observation, Rule};
use super::sketch::Sketch;
use super::{Context, DAY};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "slow-exfiltration",
    title: "Slow exfiltration",
    description: "Over up to seven days, an identity decrypts far more distinct encryption contexts than usual.",
    technique: "T1530",
    severity: Severity::Medium,
    steps: &[ResponseStep::RaiseRisk],
    interval: Millis::from_hours(6),
};

/// Two days are needed to see how many of a day's contexts are new, however short the learning period is.
const LEARNING_DAYS_MIN: u64 = 2;
const FACTOR: u64 = 3;
/// The count must also exceed the expected one by this much.
const MARGIN: u64 = 200;
/// The same two limits for a day on which the contexts have also grown faster than the items. With more demand, an
/// identity repeats its contexts more often, whereas a thief reads each only once.
const SCAN_FACTOR: u64 = 2;
const SCAN_MARGIN: u64 = 100;
/// How much faster the contexts must have grown.
const SCAN_GROWTH: f64 = 1.25;

/// One identity's distinct contexts. Days and weeks are counted from its first event.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ContextHistory {
    day: u64,
    today: Sketch,
    items_today: u64,
    week: Sketch,
    /// The estimate of `week` when today began.
    week_before_today: u64,
    /// The first decryption of this week.
    week_opened: Time,
    usual: Volume,
    /// This week's volume. It counts only when the week has ended, so an attack cannot raise its own threshold.
    pending: Volume,
    is_week_reported: bool,
    is_last_week_reported: bool,
}

/// The most distinct contexts and items in a day.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Volume {
    all: u64,
    /// Only those that no earlier day of the same week had.
    new: u64,
    items: u64,
}

impl ContextHistory {
    pub(super) fn observe(&mut self, event: &Event, first_seen: Time, context: &mut Context<'_>) {
        let learning_days = context.config.learning_period.0.div_ceil(DAY.0).max(LEARNING_DAYS_MIN);
        let day = event.at.since(first_seen).0 / DAY.0;
        if !matches!(self.day.checked_sub(day), Some(0 | 1)) {
            self.start_day(day, self.day < learning_days);
        }
        if self.week.estimate() == 0 {
            self.week_opened = event.at;
        }
        self.today.extend(&event.contexts);
        self.items_today = self.items_today.saturating_add(event.count);
        self.week.extend(&event.contexts);
        if self.day < learning_days {
            return;
        }
        let earlier_days = self.day % 7;
        let usual_week = self.usual.all.saturating_add(self.usual.new.saturating_mul(earlier_days));
        let exceeds = |count: u64, usual: u64| count > usual.saturating_mul(FACTOR).max(usual.saturating_add(MARGIN));
        let (count, usual, days) = if exceeds(self.today.estimate(), self.usual.all) || self.is_scanning() {
            (self.today.estimate(), self.usual.all, 1)
        } else if exceeds(self.week.estimate(), usual_week) {
            (self.week.estimate(), usual_week, earlier_days + 1)
        } else {
            return;
        };
        self.is_week_reported = true;
        let today_began = first_seen.after(Millis::from_days(self.day));
        let observation = Observation {
            subject: &event.subject,
            source: &event.source,
            severity: RULE.severity,
            steps: RULE.steps,
            first_event: if days == 1 { self.week_opened.max(today_began) } else { self.week_opened },
            last_event: event.at,
        };
        RULE.report(context, observation, || {
            let span = Millis::from_days(days);
            let text =
                format!("decrypted about {count} distinct contexts within {span}; it usually needs about {usual}");
            (text, vec![event.to_evidence()])
        });
    }

    fn is_scanning(&self) -> bool {
        let (count, usual) = (self.today.estimate(), self.usual);
        // This says something only about an identity that usually repeats its contexts.
        usual.items / 2 >= usual.all
            && count > usual.all.saturating_mul(SCAN_FACTOR).max(usual.all.saturating_add(SCAN_MARGIN))
            && count as f64 * usual.items as f64 > SCAN_GROWTH * usual.all as f64 * self.items_today as f64
    }

    fn start_day(&mut self, day: u64, was_learning: bool) {
        // On the first day with decryptions, all contexts are new, so the growth is not learned.
        let growth = self.week.estimate().saturating_sub(self.week_before_today);
        let new = if self.week_before_today > 0 { growth } else { 0 };
        let ended = Volume { all: self.today.estimate(), new, items: std::mem::take(&mut self.items_today) };
        self.pending = self.pending.max(ended);
        if was_learning {
            self.usual = self.usual.max(ended);
        }
        if day / 7 != self.day / 7 {
            // A change that is reported for a second week becomes the new baseline.
            if !self.is_week_reported || self.is_last_week_reported {
                let Volume { all, new, items } = self.usual;
                self.usual =
                    self.pending.max(Volume { all: all - all / 8, new: new - new / 8, items: items - items / 8 });
            }
            self.is_last_week_reported = std::mem::take(&mut self.is_week_reported);
            (self.week, self.pending) = Default::default();
        }
        (self.day, self.today, self.week_before_today) = (day, Sketch::default(), self.week.estimate());
    }
}

impl Volume {
    fn max(self, other: Self) -> Self {
        Self { all: self.all.max(other.all), new: self.new.max(other.new), items: self.items.max(other.items) }
    }
}
