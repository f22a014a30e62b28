//! Decides when an agent reports allowed traffic (docs/spec/mesh.md §4).
//!
//! The first decision of each kind is reported at the next tick, and so is a pair of services whose rate changes
//! sharply. All other decisions are only counted until the next summary.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use crate::limits::{AGENT_TRAFFIC_BYTES_MAX, TRAFFIC_SUMMARY_INTERVAL};

/// The time between two calls of [`Summarizer::tick`].
pub const TICK: Millis = Millis::from_secs(10);

const MINUTE_TICKS: usize = 6;
const SUMMARY_TICKS: u64 = TRAFFIC_SUMMARY_INTERVAL.0 / TICK.0;
/// A pair's rate is known for three minutes. A pair without traffic in that time is reported and forgotten, which must
/// happen within [`crate::limits::TRAFFIC_GRACE_PERIOD`] in case its entry was deleted.
const HISTORY_TICKS: usize = 3 * MINUTE_TICKS;
/// A minute is a sharp rise above this multiple of the pair's usual minute, and above [`RISE_MIN`] decisions.
const RISE_FACTOR: u64 = 2;
const RISE_MIN: u64 = 10;
/// A rise becomes the usual rate after this many ticks, which is longer than the detector needs to call it sustained.
const RISE_TICKS: usize = 4 * MINUTE_TICKS;
/// A minute is a sharp fall if the busiest unreported one had more than this multiple, and at least [`FALL_MIN`].
const FALL_FACTOR: u64 = 3;
const FALL_MIN: u64 = 120;
/// Once a pair has this many kinds of decisions, further ones lose their path.
const KINDS_WITH_PATH_MAX: usize = 32;
/// The memory for remembered decisions. A whole summary must fit in half of the memory for unreported ones.
const BYTES_MAX: usize = AGENT_TRAFFIC_BYTES_MAX / 8 * 3;

/// A decision that allowed traffic. Equal decisions are of one *kind*.
pub trait Decision: Clone + PartialEq {
    /// Identifies a caller and a destination.
    type Pair: Ord;

    /// Returns the caller and the destination.
    fn pair(&self) -> Self::Pair;
    /// Removes the HTTP path.
    fn drop_path(&mut self);
    /// Returns the memory that the decision is charged, in bytes.
    fn bytes(&self) -> usize;
}

/// A number of equal decisions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    /// How many there were.
    pub count: u64,
    /// When they were made. `None` if they did not pass through a [`Summarizer`], or it had no room for their pair.
    pub period: Option<Period>,
}

/// The time that a [`Tally`] covers, and the rate of its whole pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Period {
    /// When all of the pair's decisions were last reported, or when its traffic began.
    pub start: Time,
    /// The tick after the last of the decisions.
    pub end: Time,
    /// The pair's most decisions in any minute that ended since `start`.
    pub peak: u64,
    /// The pair's fewest decisions in one of the three minutes before the report.
    pub plateau: u64,
}

/// Holds back the steady traffic to the services of one namespace, in bounded memory. It loses no count.
#[derive(Debug)]
pub struct Summarizer<D: Decision> {
    pairs: BTreeMap<D::Pair, Pair<D>>,
    /// The number of ticks since the last summary.
    ticks: u64,
}

#[derive(Debug)]
struct Pair<D> {
    kinds: Vec<Kind<D>>,
    /// The number of decisions in each tick, newest first.
    history: [u64; HISTORY_TICKS],
    /// The busiest minute of the last summary, or the minute that a sharp change led to.
    usual: u64,
    /// For how many ticks in a row the rate has been sharply above `usual`.
    rise_ticks: usize,
    /// See [`Period`].
    start: Time,
    peak: u64,
}

#[derive(Debug)]
struct Kind<D> {
    decision: D,
    /// The decisions that were not reported yet, and the tick after the last one.
    count: u64,
    end: Time,
    is_new: bool,
    /// Whether there was a decision since the last summary.
    is_used: bool,
    /// False if it must be forgotten after its first report, for lack of memory.
    has_room: bool,
}

impl Tally {
    /// Adds more decisions of the same kind.
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.period = match (self.period, other.period) {
            (Some(one), Some(other)) => Some(Period {
                start: one.start.min(other.start),
                peak: one.peak.max(other.peak),
                ..if one.end > other.end { one } else { other }
            }),
            (one, other) => one.or(other),
        };
    }
}

impl From<u64> for Tally {
    fn from(count: u64) -> Self {
        Self { count, period: None }
    }
}

impl<D: Decision> Summarizer<D> {
    /// Creates a summarizer. `random` selects the time of its first summary, so that agents do not report together.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self { pairs: BTreeMap::new(), ticks: random % SUMMARY_TICKS }
    }

    /// Counts the decisions of the [`TICK`] that ends at `now`, and returns those to report: all of them, including
    /// the earlier ones, unless `may_hold` is set. `now` is only copied to the result, so a wrong clock delays nothing.
    pub fn tick(&mut self, now: Time, decisions: Vec<(D, u64)>, may_hold: bool) -> Vec<(D, Tally)> {
        let mut due = Vec::new();
        let mut bytes = 0;
        for pair in self.pairs.values_mut() {
            pair.history.rotate_right(1);
            pair.history[0] = 0;
            bytes += pair.kinds.iter().map(|kind| kind.decision.bytes()).sum::<usize>();
        }
        for (decision, count) in decisions {
            let key = decision.pair();
            let has_room = bytes + decision.bytes() <= BYTES_MAX;
            if has_room || self.pairs.contains_key(&key) {
                let pair = self.pairs.entry(key).or_insert_with(|| Pair::new(now.before(TICK)));
                bytes += pair.count(decision, count, now, has_room);
            } else {
                due.push((decision, count.into()));
            }
        }
        self.ticks = (self.ticks + 1) % SUMMARY_TICKS;
        let is_summary = self.ticks == 0;
        self.pairs.retain(|_, pair| pair.report(now, is_summary, may_hold, &mut due));
        due
    }

    /// Returns the decisions that are held back.
    pub fn held(&self) -> impl Iterator<Item = (&D, Tally)> {
        self.pairs.values().flat_map(|pair| {
            let held = pair.kinds.iter().filter(|kind| kind.count > 0);
            held.map(|kind| (&kind.decision, kind.tally(pair.period())))
        })
    }

    /// Returns whether no pair is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

impl<D: Decision> Pair<D> {
    const fn new(start: Time) -> Self {
        Self { kinds: Vec::new(), history: [0; HISTORY_TICKS], usual: 0, rise_ticks: 0, start, peak: 0 }
    }

    /// Counts decisions in the current tick. Returns the bytes needed to remember a new kind, or 0.
    fn count(&mut self, mut decision: D, count: u64, now: Time, has_room: bool) -> usize {
        self.history[0] = self.history[0].saturating_add(count);
        if self.kinds.len() >= KINDS_WITH_PATH_MAX && self.kinds.iter().all(|kind| kind.decision != decision) {
            decision.drop_path();
        }
        if let Some(kind) = self.kinds.iter_mut().find(|kind| kind.decision == decision) {
            kind.count = kind.count.saturating_add(count);
            kind.end = now;
            kind.is_used = true;
            return 0;
        }
        let bytes = if has_room { decision.bytes() } else { 0 };
        self.kinds.push(Kind { decision, count, end: now, is_new: true, is_used: true, has_room });
        bytes
    }

    /// Ends a tick: appends the decisions that are due, and returns whether to remember the pair.
    fn report(&mut self, now: Time, is_summary: bool, may_hold: bool, due: &mut Vec<(D, Tally)>) -> bool {
        let minute = self.minutes().next().unwrap_or_default();
        self.peak = self.peak.max(minute);
        let is_idle = self.minutes().all(|count| count == 0);
        let is_rise = minute > self.usual.saturating_mul(RISE_FACTOR).max(RISE_MIN);
        let is_fall = self.peak >= FALL_MIN && self.peak > minute.saturating_mul(FALL_FACTOR);
        let is_all_due = is_summary || is_idle || is_rise || is_fall || !may_hold;
        let period = self.period();
        self.kinds.retain_mut(|kind| {
            let is_new = std::mem::take(&mut kind.is_new);
            if (is_new || is_all_due) && kind.count > 0 {
                let start = if is_new { now.before(TICK) } else { period.start };
                due.push((kind.decision.clone(), kind.tally(Period { start, ..period })));
                kind.count = 0;
            }
            kind.has_room && (!is_summary || std::mem::take(&mut kind.is_used))
        });
        self.rise_ticks = if is_rise { self.rise_ticks + 1 } else { 0 };
        if self.rise_ticks >= RISE_TICKS {
            self.usual = minute;
            self.rise_ticks = 0;
        } else if is_fall {
            self.usual = self.usual.min(minute);
        } else if is_summary && !is_rise {
            self.usual = self.peak;
            self.kinds.shrink_to_fit();
        }
        if is_all_due {
            self.start = now;
            self.peak = 0;
        }
        !is_idle && !self.kinds.is_empty()
    }

    /// Returns the number of decisions in each of the last three minutes, newest first.
    fn minutes(&self) -> impl Iterator<Item = u64> {
        self.history.chunks(MINUTE_TICKS).map(|ticks| ticks.iter().copied().fold(0, u64::saturating_add))
    }

    fn period(&self) -> Period {
        Period { start: self.start, end: self.start, peak: self.peak, plateau: self.minutes().min().unwrap_or(0) }
    }
}

impl<D> Kind<D> {
    const fn tally(&self, of_pair: Period) -> Tally {
        Tally { count: self.count, period: Some(Period { end: self.end, ..of_pair }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A caller, its certificate and a path.
    #[derive(Clone, Copy, PartialEq, Debug)]
    struct Call(u64, u64, u64);

    impl Decision for Call {
        type Pair = u64;

        fn pair(&self) -> u64 {
            self.0
        }

        fn drop_path(&mut self) {
            self.2 = 0;
        }

        fn bytes(&self) -> usize {
            1_024
        }
    }

    const CALL: Call = Call(1, 1, 1);
    const HOUR: u64 = 360;

    /// Returns the records of `ticks` ticks, each with its tick. Summaries are at ticks 59, 119 and so on.
    fn run(ticks: u64, traffic: impl Fn(u64) -> Vec<(Call, u64)>) -> Vec<(u64, Call, Tally)> {
        let mut summarizer = Summarizer::new(0);
        let mut records = Vec::new();
        let mut total = 0;
        for tick in 0..ticks {
            total += traffic(tick).iter().map(|(_, count)| count).sum::<u64>();
            let due = summarizer.tick(Time((tick + 1) * TICK.0), traffic(tick), true);
            records.extend(due.into_iter().map(|(call, tally)| (tick, call, tally)));
            assert!(summarizer.pairs.values().map(|pair| pair.kinds.len() * 1_024).sum::<usize>() <= BYTES_MAX);
        }
        let held: u64 = summarizer.held().map(|(_, tally)| tally.count).sum();
        let rest = summarizer.tick(Time::NEVER, Vec::new(), false);
        assert_eq!(rest.iter().map(|(_, tally)| tally.count).sum::<u64>(), held);
        assert_eq!(records.iter().map(|(.., tally)| tally.count).sum::<u64>() + held, total, "no count is lost");
        records
    }

    /// Returns the ticks after the first hour that have a record.
    fn later_ticks(records: &[(u64, Call, Tally)]) -> Vec<u64> {
        records.iter().filter_map(|(tick, ..)| tick.checked_sub(HOUR)).collect()
    }

    #[test]
    fn steady_pair_is_reported_first_and_then_every_ten_minutes() {
        let records = run(2 * HOUR, |tick| vec![(CALL, 90 + tick % 3 * 10)]);
        assert_eq!(records[0].0, 0);
        assert_eq!(later_ticks(&records), [59, 119, 179, 239, 299, 359]);
        let period = Period { start: Time(660 * TICK.0), end: Time(720 * TICK.0), peak: 600, plateau: 600 };
        assert_eq!(records.last().unwrap().2, Tally { count: 6_000, period: Some(period) });
    }

    #[test]
    fn new_kind_is_reported_at_once() {
        let records = run(HOUR + 50, |tick| vec![(Call(1, u64::from(tick >= HOUR + 20), 1), 100)]);
        assert_eq!(later_ticks(&records), [20]);
        assert_eq!(records.last().map(|(_, call, tally)| (call.1, tally.count)), Some((1, 100)));
    }

    #[test]
    fn rise_is_reported_at_each_tick_and_its_end_within_a_minute() {
        let is_spike = |tick| (HOUR + 5..HOUR + 40).contains(&tick);
        let records = run(HOUR + 59, |tick| vec![(CALL, if is_spike(tick) { 800 } else { 100 })]);
        assert_eq!(later_ticks(&records), Vec::from_iter((5..29).chain([44])));
        assert_eq!(records.last().unwrap().2.period.unwrap().peak, 4_800);
    }

    #[test]
    fn idle_pair_is_reported_within_the_grace_period_and_is_new_again() {
        let records = run(HOUR + 59, |tick| Vec::from_iter((tick <= HOUR || tick == HOUR + 30).then_some((CALL, 1))));
        assert_eq!(later_ticks(&records), [18, 30]);
        const { assert!(18 * TICK.0 + 60_000 < crate::limits::TRAFFIC_GRACE_PERIOD.0) };
    }

    #[test]
    fn unique_paths_do_not_cause_a_record_each() {
        let records = run(2 * HOUR, |tick| (1..=16).map(|path| (Call(1, 1, tick * 16 + path), 1)).collect());
        assert!(later_ticks(&records).len() < 120, "{}", later_ticks(&records).len());
    }

    #[test]
    fn pairs_without_room_are_reported_at_each_tick() {
        let records = run(3, |tick| (0..2_000).map(|caller| (Call(caller, tick / 2, 1), 1)).collect());
        let in_tick = |wanted| records.iter().filter(move |(tick, ..)| *tick == wanted);
        assert_eq!([0, 1, 2].map(|tick| in_tick(tick).count()), [2_000, 2_000 - BYTES_MAX / 1_024, 2_000]);
        assert!(in_tick(1).all(|(.., tally)| tally.period.is_none()));
    }
}
