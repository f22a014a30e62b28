//! The `slow-exfiltration` rule: distinct items that add up over hours or days, below any per-minute threshold.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::detection::{Alert, Chart, Severity};
use types::{Millis, Time};

use super::kind::Kind;
use super::report::Rule;
use super::sketch::Sketch;
use super::{Context, DAY, HOUR};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "slow-exfiltration",
    title: "Slow exfiltration",
    description: "Over up to seven days, an identity takes far more distinct items than usual.",
    technique: "T1530",
    severity: Severity::Medium,
    steps: &[],
};

/// Two days are needed to see how many of a day's items are new, however short the learning period is.
const LEARNING_DAYS_MIN: u64 = 2;
/// The number of days with any item that form the baseline.
const DAYS_KEPT: usize = 28;
/// A day counts only after this many further days, so that an attack cannot raise its own threshold.
const DELAY_DAYS: u64 = 2;
/// A level that was reported counts once it has been reached on this many days.
const LASTING_DAYS: usize = 3;
const FACTOR: u64 = 3;
/// The count must also exceed the expected one by this much.
const MARGIN: u64 = 200;
/// The same two limits for a day on which the distinct items have grown faster than all items. With more demand, a
/// service repeats its items more often, whereas a thief reads each only once.
const SCAN_FACTOR: u64 = 2;
const SCAN_MARGIN: u64 = 100;
/// How much faster the distinct items must have grown.
const SCAN_GROWTH: f64 = 1.25;
/// The *quiet level* of a day is reached in this many of its hours. Bursts hardly raise it, but a steady thief does.
const QUIET_LEVEL_HOURS: usize = 19;
/// The quiet level is reported above this multiple of the usual one.
const QUIET_FACTOR: f64 = 1.5;
/// The same until a week has been observed, because the first days may have been a weekend.
const EARLY_QUIET_FACTOR: f64 = 2.0;
/// The quiet level must also exceed the usual one by this much.
const QUIET_MARGIN: u32 = 10;

/// The distinct items of the recent hours and days. Days and weeks are counted from the first event.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// The hour in progress, its items, and the distinct items of up to 24 hours before it.
    hour: u64,
    this_hour: Sketch,
    hours: VecDeque<u32>,
    day: u64,
    today: Sketch,
    status: Status,
    /// The last event of a burst on this day, and the items since.
    after_burst: (Time, Sketch),
    /// The time of the last report, and the quiet level then.
    reported: (Time, u32),
    /// The first event of the week, or of the day after a reported one, and the items since.
    week_opened: Time,
    week: Sketch,
    /// The distinct items in `week` when today began.
    week_before_today: u64,
    days: VecDeque<Day>,
    usual: Levels,
    quiet_threshold: u64,
}

/// A count that is above its baseline.
pub(super) struct SlowExcess {
    since: Time,
    /// What follows the count and its unit in the summary.
    comparison: String,
    count: u64,
    /// Whether it has not been reported yet.
    is_new: bool,
    /// The chart, without its unit.
    chart: Chart,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Day {
    number: u64,
    status: Status,
    levels: Levels,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
enum Status {
    #[default]
    Ordinary,
    /// The day is in the learning period, or its finding was resolved as benign.
    Accepted,
    Reported,
    /// The day had a burst, which the per-minute rules have evaluated.
    Burst,
}

/// The counts of one day.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Levels {
    distinct: u32,
    /// The distinct items that no earlier day of the same week had.
    new: u32,
    items: u32,
    /// The quiet level, and the mean, of the distinct items in an hour.
    quiet: u32,
    hourly: u32,
}

impl History {
    /// Adds the items of a call. `is_burst` says that it belongs to an excess of the per-minute rate.
    pub(super) fn observe(
        &mut self,
        at: Time,
        items: u64,
        sketch: Option<&str>,
        first_seen: Time,
        is_burst: bool,
        context: &Context<'_>,
    ) -> Option<SlowExcess> {
        let learning_days = context.config.learning_period.0.div_ceil(DAY.0).max(LEARNING_DAYS_MIN);
        let hour = at.since(first_seen).0 / HOUR.0;
        let is_new_hour = !matches!(self.hour.checked_sub(hour), Some(0 | 1));
        if is_new_hour {
            self.start_hour(hour, learning_days);
        }
        if self.week.items() == 0 {
            self.week_opened = at;
        }
        [&mut self.this_hour, &mut self.today, &mut self.week].into_iter().for_each(|each| each.add(items, sketch));
        if self.day < learning_days || self.status == Status::Accepted {
            return None;
        }
        if is_burst {
            self.status = Status::Burst;
            self.after_burst = (at, Sketch::default());
        } else if self.status == Status::Burst {
            self.after_burst.1.add(items, sketch);
        }
        let quiet = if is_new_hour { self.check_quiet_level(at) } else { None };
        let excess = quiet.or_else(|| self.check_totals(at, first_seen))?;
        if self.status == Status::Ordinary {
            self.status = Status::Reported;
        }
        // An excess is reported once while it lasts. But a thief who starts during it raises the quiet level further.
        let level = self.quiet_level();
        let (reported_at, reported_level) = self.reported;
        let is_continued = at.since(reported_at) < DAY || self.was_reported_yesterday();
        let is_new = !is_continued || f64::from(level) > f64::from(reported_level) * QUIET_FACTOR;
        if is_new {
            self.reported = (at, level.max(self.usual.quiet).max(QUIET_MARGIN));
        }
        Some(SlowExcess { is_new, ..excess })
    }

    /// Adds the days of a period to the baseline.
    pub(super) fn accept(&mut self, period: RangeInclusive<Time>, first_seen: Time) {
        let numbers = period.start().since(first_seen).0 / DAY.0..=period.end().since(first_seen).0 / DAY.0;
        if numbers.contains(&self.day) {
            self.status = Status::Accepted;
        }
        if *numbers.start() < self.day {
            self.days
                .iter_mut()
                .filter(|day| numbers.contains(&day.number))
                .for_each(|day| day.status = Status::Accepted);
            self.update_baseline();
        }
    }

    fn check_quiet_level(&self, at: Time) -> Option<SlowExcess> {
        let count = u64::from(self.quiet_level());
        let usual = u64::from(self.usual.quiet);
        (count > self.quiet_threshold.max(usual + u64::from(QUIET_MARGIN))).then(|| {
            let hours = self.hours.iter().map(|count| u64::from(*count)).chain([self.this_hour.distinct()]);
            SlowExcess {
                is_new: true,
                since: at.before(Millis::from_hours(QUIET_LEVEL_HOURS as u64)),
                comparison: format!(
                    "or more in each of {QUIET_LEVEL_HOURS} of the last 24 hours; its quiet hours usually have {usual}"
                ),
                count,
                chart: Chart { unit: String::new(), interval: HOUR, end: at, values: hours.collect(), usual },
            }
        })
    }

    fn check_totals(&self, at: Time, first_seen: Time) -> Option<SlowExcess> {
        let exceeds = |count: u64, usual: u64| count > (usual * FACTOR).max(usual + MARGIN);
        let earlier_days = self.day.saturating_sub(self.week_opened.since(first_seen).0 / DAY.0);
        let usual_day = u64::from(self.usual.distinct);
        let usual_week = usual_day + u64::from(self.usual.new) * earlier_days;
        let (count, usual, days) = if self.status == Status::Burst {
            // The burst has its own finding, which must not hide what follows it.
            (Some(self.after_burst.1.distinct()).filter(|count| exceeds(*count, usual_day))?, usual_day, 1)
        } else if exceeds(self.today.distinct(), usual_day) || self.is_scanning() {
            (self.today.distinct(), usual_day, 1)
        } else if exceeds(self.week.distinct(), usual_week) {
            (self.week.distinct(), usual_week, earlier_days + 1)
        } else {
            return None;
        };
        let distinct_on =
            |number| self.days.iter().find(|day| day.number == number).map_or(0, |day| day.levels.distinct);
        let earlier = (self.day.saturating_sub(14)..self.day).map(|number| u64::from(distinct_on(number)));
        let values = earlier.chain([self.today.distinct()]).collect();
        let today_began = first_seen.after(Millis::from_days(self.day));
        Some(SlowExcess {
            is_new: true,
            since: if days == 1 { self.week_opened.max(today_began).max(self.after_burst.0) } else { self.week_opened },
            comparison: format!("within {}; it usually needs about {usual}", Millis::from_days(days)),
            count,
            chart: Chart { unit: String::new(), interval: DAY, end: at, values, usual: usual_day },
        })
    }

    fn was_reported_yesterday(&self) -> bool {
        self.days.back().is_some_and(|day| day.number + 1 == self.day && day.status == Status::Reported)
    }

    fn is_scanning(&self) -> bool {
        let count = self.today.distinct();
        let usual = u64::from(self.usual.distinct);
        let usual_items = self.usual.items;
        // This says something only about a service that usually repeats its items.
        u64::from(usual_items) / 2 >= usual
            && count > (usual * SCAN_FACTOR).max(usual + SCAN_MARGIN)
            && count as f64 * f64::from(usual_items) > SCAN_GROWTH * usual as f64 * self.today.items() as f64
    }

    /// Returns the quiet level of the last 24 hours.
    fn quiet_level(&self) -> u32 {
        let mut hours = Vec::from(self.hours.clone());
        hours.sort_unstable_by(|a, b| b.cmp(a));
        hours.get(QUIET_LEVEL_HOURS - 1).copied().unwrap_or_default()
    }

    fn start_hour(&mut self, hour: u64, learning_days: u64) {
        self.hours.push_back(narrow(std::mem::take(&mut self.this_hour).distinct()));
        self.hours.extend(std::iter::repeat_n(0, hour.saturating_sub(self.hour + 1).min(24) as usize));
        self.hours.drain(..self.hours.len().saturating_sub(24));
        self.hour = hour;
        if hour / 24 != self.day {
            self.start_day(hour / 24, self.day < learning_days);
        }
    }

    fn start_day(&mut self, day: u64, was_learning: bool) {
        // On the first day of a week, all items are new, so the growth is not learned.
        let growth = self.week.distinct().saturating_sub(self.week_before_today);
        let levels = Levels {
            distinct: narrow(self.today.distinct()),
            new: if self.week_before_today > 0 { narrow(growth) } else { 0 },
            items: narrow(self.today.items()),
            quiet: self.quiet_level(),
            hourly: narrow(self.hours.iter().map(|count| u64::from(*count)).sum::<u64>() / 24),
        };
        if levels.items > 0 {
            let status = if was_learning { Status::Accepted } else { self.status };
            self.days.drain(..self.days.len().saturating_sub(DAYS_KEPT - 1));
            self.days.push_back(Day { number: self.day, status, levels });
        }
        if day / 7 != self.day / 7 || self.status != Status::Ordinary && !was_learning {
            self.week = Sketch::default();
        }
        self.day = day;
        self.today = Sketch::default();
        self.status = Status::Ordinary;
        self.week_before_today = self.week.distinct();
        self.update_baseline();
    }

    fn update_baseline(&mut self) {
        let is_usual = |day: &&Day| match day.status {
            Status::Ordinary => day.number + DELAY_DAYS < self.day,
            status => status == Status::Accepted,
        };
        let usual = || self.days.iter().filter(is_usual).map(|day| day.levels);
        let highest = |level: fn(Levels) -> u32| {
            let reported = self.days.iter().filter(|day| matches!(day.status, Status::Reported | Status::Burst));
            let mut reported: Vec<u32> = reported.map(|day| level(day.levels)).collect();
            reported.sort_unstable_by(|a, b| b.cmp(a));
            usual().map(level).chain(reported.get(LASTING_DAYS - 1).copied()).max().unwrap_or_default()
        };
        let days = usual().count();
        let hourly = narrow(usual().map(|day| u64::from(day.hourly)).sum::<u64>() / days.max(1) as u64);
        let quiet = highest(|day| day.quiet);
        let lowest = usual().map(|day| day.quiet).min().unwrap_or_default();
        let factor = if days < 7 { EARLY_QUIET_FACTOR } else { QUIET_FACTOR };
        // The more the days differ, and the busier the other hours are, the more the quiet level can rise by chance.
        let margin = u64::from((quiet - lowest).max(hourly / 2));
        self.quiet_threshold = (u64::from(quiet) + margin).max((f64::from(quiet) * factor) as u64);
        let distinct = highest(|day| day.distinct);
        let new = highest(|day| day.new);
        let items = highest(|day| day.items);
        self.usual = Levels { distinct, new, items, quiet, hourly };
    }
}

/// Returns the alert about an excess, unless it has been reported. `credential` may be empty.
pub(super) fn alert(event: &Event, credential: &str, kind: Kind, excess: SlowExcess) -> Option<Alert> {
    let SlowExcess { since, count, comparison, chart, is_new: true } = excess else { return None };
    let (verb, unit) = kind.words();
    Some(Alert {
        credential: credential.to_owned(),
        first_event: since.min(event.at),
        chart: Some(Chart { unit: unit.to_owned(), ..chart }),
        ..RULE.alert(event, &format!("{verb} about {count} {unit} {comparison}"))?
    })
}

fn narrow(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
