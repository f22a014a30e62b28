//! Compares the minute in progress with the busiest minutes of the past. Decryption and traffic rates both use it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::detection::Chart;
use types::limits::TRAFFIC_SUMMARY_INTERVAL;
use types::{Millis, Time};

use super::RateDetector;
use super::table::{Limits, Table};
use super::{Context, DAY, HOUR, MINUTE};

/// A minute is extreme above this multiple of the busiest minute at any time of day.
const EXTREME_FACTOR: u64 = 5;
/// A minute is unusual above this multiple of the busiest minute at this time of day.
const UNUSUAL_FACTOR: u64 = 4;
/// Three minutes in a row are sustained above this multiple of the highest plateau at this time of day.
const SUSTAINED_FACTOR: u64 = 4;
/// The multiple of the busiest minute for a series whose forest also scores the minute at least [`FOREST_SCORE_MIN`].
const FOREST_FACTOR: u64 = 3;
const FOREST_SCORE_MIN: f64 = 3.0;
/// A series gets a forest, if one is free, once it has been active in this many minutes.
const FOREST_MINUTES_MIN: u8 = 60;
const FOREST_LIMITS: Limits = Limits { per_owner: 4, total: 32 };
/// Nothing is learned for this long after an excess, because the end of an attack is below the thresholds.
const COOLDOWN: Millis = Millis::from_secs(10 * 60);
/// An excess is uninterrupted if its minutes are closer than this, as those of consecutive summaries are.
const EPISODE_PAUSE: Millis = Millis(TRAFFIC_SUMMARY_INTERVAL.0 + MINUTE.0);
/// An excess is learned once it has been seen on this many days.
const LASTING_DAYS: u8 = 3;
/// Days with an excess count together if they are at most this far apart, which includes monthly jobs.
const RECURRENCE_MAX: Millis = Millis::from_days(35);
const WEEK: Millis = Millis::from_days(7);
/// Minutes above a threshold belong to one run if they are at most this far apart.
const RUN_PAUSE: Millis = Millis::from_secs(3 * 60);
/// The number of past minutes in a chart.
const CHART_MINUTES: usize = 29;
/// Peaks are stored as logarithms, with this many levels for each doubling.
const LEVELS_PER_DOUBLING: f64 = 8.0;
/// Peaks fall by one level in this time, so they halve in 24 days.
const DECAY_INTERVAL: Millis = Millis::from_days(3);

/// The history of one per-minute quantity.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rate {
    started: Time,
    /// The first event of the minute in progress.
    opened: Time,
    value: u64,
    /// The values of the two minutes before it.
    previous: [u64; 2],
    /// The busiest minutes.
    peaks: Peaks,
    /// The highest values that held for three minutes in a row. A short burst of retries does not raise them.
    plateaus: Peaks,
    merged: Time,
    decayed: Time,
    active_minutes: u8,
    /// The value at which the forest last scored the minute in progress.
    scored: u64,
    run: Option<Run>,
    episode: Option<Episode>,
    /// Until this time, the time of day is ignored, because the series has bursts at any hour.
    irregular_until: Time,
    /// The levels of the minutes before the one in progress, oldest first.
    recent: [u8; CHART_MINUTES],
    /// The plateau of the last summary, which stands in for the minutes without a report.
    steady: u64,
}

/// The values that a minute must exceed, however quiet its history is.
#[derive(Clone, Copy)]
pub(super) struct Floors {
    pub(super) sustained: u64,
    pub(super) unusual: u64,
    pub(super) extreme: u64,
    /// Unless a minute is extreme, its run must also add up to this many minutes at the plateau of this time of day.
    pub(super) minutes: u64,
}

/// A minute that is above its baseline.
#[derive(Clone, Copy)]
pub(super) struct Excess {
    /// Whether it is far above every earlier minute.
    pub(super) is_extreme: bool,
    /// Whether the two minutes before it were far above the baseline too.
    pub(super) is_sustained: bool,
    /// The peak that it was compared with.
    pub(super) usual: u64,
    pub(super) since: Time,
}

/// The forests of one rule.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Forests(Table<u64, RateDetector>);

/// The key and owner of one series in [`Forests`].
pub(super) struct ForestSlot<'a> {
    pub(super) forests: &'a mut Forests,
    pub(super) key: u64,
    pub(super) owner: &'a dyn Fn() -> u64,
}

/// The level of the highest value for each hour of the day (UTC).
#[derive(Debug, Default, Serialize, Deserialize)]
struct Peaks {
    settled: [u8; 24],
    /// Levels that do not count yet, so that a gradual attack cannot raise its own threshold.
    pending: [u8; 24],
}

/// Consecutive minutes above a threshold.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Run {
    since: Time,
    last: Time,
    /// The sum and the highest of the minutes that have ended.
    total: u64,
    peak: u64,
}

/// The recent excesses of a series.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Episode {
    /// The start of the latest uninterrupted excess.
    since: Time,
    last: Time,
    /// Its busiest minute.
    peak: u64,
    /// The latest minute of that excess, or of a weekly repetition of it.
    repeated: Time,
    days: u8,
    /// When `days` last increased.
    counted: Time,
}

impl Rate {
    /// Creates the history of a quantity that has been observed since `started`. An earlier event moves that time.
    pub(super) fn new(started: Time) -> Self {
        Self { started, ..Self::default() }
    }

    /// Ends the minute in progress if `at` belongs to another one, and returns whether it did. An event from the
    /// preceding minute counts toward the one in progress, because logs are a few seconds out of order.
    pub(super) fn roll(&mut self, at: Time, context: &Context<'_>, slot: &mut ForestSlot<'_>) -> bool {
        self.started = self.started.min(at);
        if matches!((self.opened.0 / MINUTE.0).checked_sub(at.0 / MINUTE.0), Some(0 | 1)) {
            return false;
        }
        if let Some(run) = self.run.as_mut().filter(|run| run.last == self.opened) {
            run.total = run.total.saturating_add(self.value);
            run.peak = run.peak.max(self.value);
        } else if self.value > 0 && !self.is_in_excess(self.opened) {
            let plateau = self.plateau();
            raise(&mut self.peaks.pending, self.opened, self.value);
            raise(&mut self.plateaus.pending, self.opened, plateau);
            self.active_minutes = self.active_minutes.saturating_add(1);
            if self.active_minutes >= FOREST_MINUTES_MIN
                && let Some(forest) =
                    slot.forests.0.get_or_add(slot.key, slot.owner, FOREST_LIMITS, context.now, Default::default)
            {
                forest.learn(self.value as f64);
            }
        }
        // A run that ended before it took enough to be reported is an ordinary burst.
        if let Some(run) = self.run.take_if(|run| at.0.abs_diff(run.last.0) > RUN_PAUSE.0)
            && !self.is_in_excess(run.last)
        {
            raise(&mut self.peaks.pending, run.last, run.peak);
        }
        if at.0.abs_diff(self.decayed.0) >= DECAY_INTERVAL.0 {
            self.peaks.decay();
            self.plateaus.decay();
            self.decayed = at;
        }
        if at.0.abs_diff(self.merged.0) >= context.config.learning_period.min(DAY).0 {
            self.peaks.settle();
            self.plateaus.settle();
            self.merged = at;
        }
        let [last, _] = self.previous;
        let elapsed = (at.0 / MINUTE.0).saturating_sub(self.opened.0 / MINUTE.0);
        self.previous = if elapsed == 1 { [self.value, last] } else { [0, 0] };
        let steady = std::iter::repeat_n(self.steady, (EPISODE_PAUSE.0 / MINUTE.0) as usize);
        let ended = [self.value].into_iter().chain(steady).chain(std::iter::repeat(0));
        for value in ended.take(elapsed.min(2 * CHART_MINUTES as u64) as usize) {
            self.recent.rotate_left(1);
            self.recent[CHART_MINUTES - 1] = to_level(value);
        }
        self.opened = at;
        self.value = 0;
        self.scored = 0;
        true
    }

    /// Returns the value of the minute in progress.
    pub(super) const fn value(&self) -> u64 {
        self.value
    }

    /// Returns the busiest minute of the baseline.
    pub(super) fn peak(&self) -> u64 {
        self.peaks.overall()
    }

    pub(super) const fn started(&self) -> Time {
        self.started
    }

    /// Returns the time of the first event of the minute in progress.
    pub(super) const fn opened(&self) -> Time {
        self.opened
    }

    /// Sets the lowest value of the last three minutes, for a quantity that is not reported every minute.
    pub(super) const fn set_plateau(&mut self, plateau: u64) {
        self.previous = [plateau; 2];
        self.steady = plateau;
    }

    /// Sets the value of the minute in progress, and accepts it as normal.
    pub(super) fn learn(&mut self, value: u64) {
        self.value = value;
        let plateau = self.plateau();
        raise(&mut self.peaks.settled, self.opened, value);
        raise(&mut self.plateaus.settled, self.opened, plateau);
    }

    /// Accepts the latest excess as normal at any time of day, if it overlaps the period.
    pub(super) fn accept(&mut self, period: &RangeInclusive<Time>) {
        let overlaps =
            |episode: &mut Episode| episode.since <= *period.end() && episode.last.after(MINUTE) >= *period.start();
        let Some(episode) = self.episode.take_if(overlaps) else { return };
        let levels = self.peaks.settled.iter_mut().chain(&mut self.plateaus.settled);
        levels.for_each(|level| *level = to_level(episode.peak).max(*level));
    }

    /// Sets the value of the minute in progress, and compares it with the baseline.
    pub(super) fn check(&mut self, value: u64, floors: Floors, slot: &mut ForestSlot<'_>) -> Option<Excess> {
        self.value = value;
        let plateau = self.plateau();
        if value <= floors.unusual && plateau <= floors.sustained {
            return None;
        }
        let run = self.run.filter(|run| self.opened.since(run.last) <= RUN_PAUSE);
        // A new series has not seen every time of day. It uses the overall peak for its first two days.
        let is_mature = self.opened.since(self.started) >= Millis::from_days(2);
        let overall = self.peaks.overall();
        if self.opened < self.irregular_until && value > self.peaks.nearby(self.opened).saturating_mul(UNUSUAL_FACTOR) {
            self.irregular_until = self.opened.after(RECURRENCE_MAX);
        }
        let is_daily = is_mature && self.opened >= self.irregular_until;
        let nearby = if is_daily { self.peaks.nearby(self.opened) } else { overall };
        let is_extreme = value > overall.saturating_mul(EXTREME_FACTOR).max(floors.extreme);
        let usual_plateau = if is_daily { self.plateaus.nearby(self.opened) } else { self.plateaus.overall() };
        let is_sustained = is_mature
            && plateau > nearby.max(floors.sustained)
            && plateau > usual_plateau.saturating_mul(SUSTAINED_FACTOR);
        let exceeds = |factor| value > nearby.saturating_mul(factor).max(floors.unusual);
        // The forest scores an outlier only once, so it need not confirm the rest of a run.
        let is_unusual =
            exceeds(UNUSUAL_FACTOR) || (exceeds(FOREST_FACTOR) && (run.is_some() || self.is_outlier(slot)));
        if !(is_extreme || is_sustained || is_unusual) {
            return None;
        }
        let run = Run {
            last: self.opened,
            ..run.unwrap_or(Run { since: self.opened, last: self.opened, total: 0, peak: 0 })
        };
        self.run = Some(run);
        let total = run.total.saturating_add(value);
        if !is_extreme && total <= usual_plateau.saturating_mul(floors.minutes) {
            return None;
        }
        // A repetition is not learned, so that the threshold stays low for the rest of the week.
        if let Some(episode) = self.episode.as_mut().filter(|episode| episode.days < LASTING_DAYS)
            && episode.is_repeated_by(self.opened, value)
        {
            episode.repeated = self.opened;
            return None;
        }
        let episode = self.extend_episode();
        if episode.days >= LASTING_DAYS {
            self.learn(value);
            return None;
        }
        let usual = if is_extreme { overall } else { nearby };
        Some(Excess { is_extreme, is_sustained, usual, since: episode.since.min(run.since) })
    }

    /// Returns whether there was an excess shortly before or after `at`, even one that has become normal.
    pub(super) fn has_recent_excess(&self, at: Time) -> bool {
        self.episode.is_some_and(|episode| at.0.abs_diff(episode.repeated.0) < COOLDOWN.0)
    }

    /// Returns the last half hour, for an alert at `at`. The past minutes are rounded by up to 5%.
    pub(super) fn chart(&self, unit: &str, excess: Excess, at: Time) -> Chart {
        let values = self.recent.into_iter().map(to_value).chain([self.value]).collect();
        Chart { unit: unit.to_owned(), interval: MINUTE, end: at, values, usual: excess.usual }
    }

    fn is_in_excess(&self, at: Time) -> bool {
        self.has_recent_excess(at) && self.episode.is_some_and(|episode| episode.days < LASTING_DAYS)
    }

    /// Returns the lowest value of the minute in progress and the two before it.
    fn plateau(&self) -> u64 {
        self.previous.into_iter().fold(self.value, u64::min)
    }

    /// Returns whether the forest scores the minute as an outlier. It scores again only after the value grows by 25%.
    fn is_outlier(&mut self, slot: &mut ForestSlot<'_>) -> bool {
        if self.value < self.scored.saturating_add(self.scored / 4) {
            return false;
        }
        self.scored = self.value;
        let forest = slot.forests.0.get_mut(&slot.key);
        forest.is_some_and(|forest| forest.score(self.value as f64) >= FOREST_SCORE_MIN)
    }

    fn extend_episode(&mut self) -> Episode {
        let at = self.opened;
        // After an excess is accepted as lasting, further ones are learned for a day. A later one starts a new episode.
        let is_current = |episode: &Episode| {
            at.0.abs_diff(episode.counted.0) < if episode.days >= LASTING_DAYS { DAY.0 } else { RECURRENCE_MAX.0 }
        };
        let first = Episode { since: at, last: at, peak: 0, repeated: at, days: 1, counted: at };
        let mut episode = self.episode.filter(is_current).unwrap_or(first);
        if at.since(episode.counted) >= Millis::from_hours(23) && episode.days < LASTING_DAYS {
            // A new nightly job returns at the same time of day, give or take an hour.
            if at.after(HOUR).since(episode.counted).0 % DAY.0 > 2 * HOUR.0 {
                self.irregular_until = at.after(RECURRENCE_MAX);
            }
            episode.days += 1;
            episode.counted = at;
        }
        if at.0.abs_diff(episode.last.0) >= EPISODE_PAUSE.0 {
            episode.since = at;
            episode.peak = 0;
        }
        episode.last = at;
        episode.repeated = at;
        episode.peak = episode.peak.max(self.value);
        self.episode = Some(episode);
        // The attack may have started below the threshold.
        self.peaks.forget_pending(at);
        self.plateaus.forget_pending(at);
        episode
    }
}

impl Peaks {
    fn overall(&self) -> u64 {
        to_value(self.settled.iter().copied().max().unwrap_or_default())
    }

    /// Returns the highest value in the hour of `at` and its neighbors.
    fn nearby(&self, at: Time) -> u64 {
        let levels = [23, 0, 1].iter().filter_map(|offset| self.settled.get((hour(at) + offset) % 24));
        to_value(levels.copied().max().unwrap_or_default())
    }

    fn decay(&mut self) {
        self.settled = self.settled.map(|level| level.saturating_sub(1));
    }

    fn settle(&mut self) {
        for (level, pending) in self.settled.iter_mut().zip(std::mem::take(&mut self.pending)) {
            *level = pending.max(*level);
        }
    }

    fn forget_pending(&mut self, at: Time) {
        for offset in [23, 0] {
            if let Some(level) = self.pending.get_mut((hour(at) + offset) % 24) {
                *level = 0;
            }
        }
    }
}

impl Episode {
    /// Returns whether a minute repeats this excess as a weekly job does: within an hour of the same time of the week,
    /// at no more than twice the rate, and without having skipped a week.
    fn is_repeated_by(&self, at: Time, value: u64) -> bool {
        let elapsed = at.after(HOUR).since(self.since);
        let length = self.last.since(self.since);
        elapsed >= WEEK
            && length < DAY
            && elapsed.0 % WEEK.0 <= length.0 + 2 * HOUR.0
            && at.since(self.repeated).0 < WEEK.0 + DAY.0
            && value / 2 <= self.peak
    }
}

impl Excess {
    /// Returns the excess of a single minute, if it is far above both an earlier peak and the floor.
    pub(super) fn if_extreme(value: u64, usual: u64, floor: u64, since: Time) -> Option<Self> {
        let excess = Self { is_extreme: true, is_sustained: false, usual, since };
        (value > usual.saturating_mul(EXTREME_FACTOR).max(floor)).then_some(excess)
    }

    /// Describes the baseline, as the end of a sentence.
    pub(super) fn describe_usual(&self, unit: &str) -> String {
        let when = if self.is_extreme { "" } else { " at this time of day" };
        let lasting = if self.is_sustained { "this has lasted for minutes, and " } else { "" };
        match self.usual {
            0 => format!("{lasting}it usually has no {unit}{when}"),
            usual => format!("{lasting}its busiest minute{when} usually has about {usual}"),
        }
    }
}

impl Forests {
    /// Shrinks all forests to their inputs, and removes those of series that have been idle for a day.
    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain(FOREST_LIMITS, now, |forest, idle, _| {
            forest.shrink();
            idle < DAY
        });
    }
}

const fn hour(at: Time) -> usize {
    (at.0 / HOUR.0 % 24) as usize
}

fn raise(levels: &mut [u8; 24], at: Time, value: u64) {
    if let Some(level) = levels.get_mut(hour(at)) {
        *level = (*level).max(to_level(value));
    }
}

fn to_level(value: u64) -> u8 {
    ((value as f64 + 1.0).log2() * LEVELS_PER_DOUBLING).round() as u8
}

fn to_value(level: u8) -> u64 {
    ((f64::from(level) / LEVELS_PER_DOUBLING).exp2() - 1.0).round() as u64
}
