//! Parses the times that flags take, such as `yesterday`, `2026-12-30 14:00` or `3d`.
//!
//! A time is in UTC unless it has an offset, because every command prints UTC.

use time::OffsetDateTime;
use types::{Millis, Time};

use super::values::{parse_duration, parse_rfc3339};

const DAY: Millis = Millis::from_days(1);

/// A time or a period on the command line. `cluster_time::resolve` applies a relative one to the cluster's time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeArg {
    /// An absolute time.
    At(Time),
    /// The day or month that starts at this time.
    Period(Unit, Time),
    /// This long before now.
    Ago(Millis),
    /// This long after now.
    In(Millis),
    /// The previous (-1), current (0) or next (1) day, week or month.
    Relative(Unit, i8),
    /// A time of day, yesterday (-1), today (0) or tomorrow (1).
    TimeOfDay(i8, Millis),
}

/// A unit of the calendar.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// A day, from midnight in UTC.
    Day,
    /// A week, from Monday.
    Week,
    /// A month.
    Month,
}

impl TimeArg {
    /// Returns the time that the argument means at `now`, or the start of its period.
    pub fn at(self, now: Time) -> Time {
        match self {
            Self::At(time) | Self::Period(_, time) => time,
            Self::Ago(duration) => now.before(duration),
            Self::In(duration) => now.after(duration),
            Self::Relative(unit, ..0) => unit.start(unit.start(now).before(DAY)),
            Self::Relative(unit, 0) => unit.start(now),
            Self::Relative(unit, 1..) => unit.end(now),
            Self::TimeOfDay(day, time) => Self::Relative(Unit::Day, day).at(now).after(time),
        }
    }

    /// Like [`Self::at`], but returns the end of a period, so that `--until yesterday` includes that day.
    pub fn end(self, now: Time) -> Time {
        match self {
            Self::Period(unit, _) | Self::Relative(unit, _) => unit.end(self.at(now)),
            _ => self.at(now),
        }
    }
}

impl Unit {
    /// Returns the start of the period that contains `time`.
    fn start(self, time: Time) -> Time {
        let date = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.0) * 1_000_000);
        let days = date.map_or(0, |date| match self {
            Self::Day => 0,
            Self::Week => date.weekday().number_days_from_monday(),
            Self::Month => date.day() - 1,
        });
        time.before(Millis(time.0 % DAY.0)).before(Millis::from_days(days.into()))
    }

    /// Returns the start of the period after the one that contains `time`.
    fn end(self, time: Time) -> Time {
        let days_max = match self {
            Self::Day => 1,
            Self::Week => 7,
            Self::Month => 31,
        };
        self.start(self.start(time).after(Millis::from_days(days_max)))
    }
}

/// Parses a time for a flag about the past, where `1h` means an hour ago.
pub fn parse_past_time(text: &str) -> Result<TimeArg, String> {
    parse(text, TimeArg::Ago).ok_or_else(|| invalid(text, "yesterday, \"last month\", 3d, \"3 days ago\""))
}

/// Parses a time for a flag about the future, where `30d` means in thirty days.
pub fn parse_future_time(text: &str) -> Result<TimeArg, String> {
    parse(text, TimeArg::In).ok_or_else(|| invalid(text, "tomorrow, \"next month\", 30d, \"in 30 days\""))
}

fn invalid(text: &str, examples: &str) -> String {
    format!(
        "`{text}` is not a time: write it like {examples}, 2026-12-30 or \"2026-12-30 14:00\", which is in UTC unless \
         you add an offset such as +01:00"
    )
}

fn parse(text: &str, from_duration: fn(Millis) -> TimeArg) -> Option<TimeArg> {
    // Only here does case matter: `1M` is refused, because it could mean a month.
    let duration = |words: &[&str]| parse_duration(&words.join(" ")).ok();
    let words: Vec<&str> = text.split_whitespace().collect();
    match words.as_slice() {
        [length @ .., "ago"] => duration(length).map(TimeArg::Ago),
        ["in", length @ ..] => duration(length).map(TimeArg::In),
        _ => duration(&words).map(from_duration).or_else(|| parse_calendar(&words.join(" ").to_ascii_lowercase())),
    }
}

fn parse_calendar(text: &str) -> Option<TimeArg> {
    let (first, rest) = text.split_once([' ', '-']).unwrap_or((text, ""));
    let find = |names: [&str; 3]| names.into_iter().zip(-1..).find(|(name, _)| *name == first).map(|(_, step)| step);
    let time_of_day = |day, clock: &str| {
        // With an offset, it would be unclear whose day is meant.
        let time = parse_clock("1970-01-01", clock).filter(|_| !clock.contains(['+', '-']))?;
        Some(TimeArg::TimeOfDay(day, Millis(time.0)))
    };
    match (find(["yesterday", "today", "tomorrow"]), find(["last", "this", "next"]), rest) {
        (Some(day), _, "") => Some(TimeArg::Relative(Unit::Day, day)),
        (Some(day), _, clock) => time_of_day(day, clock),
        (_, Some(step), "week") => Some(TimeArg::Relative(Unit::Week, step)),
        (_, Some(step), "month") => Some(TimeArg::Relative(Unit::Month, step)),
        _ if text == "now" => Some(TimeArg::In(Millis::ZERO)),
        _ => time_of_day(0, text).or_else(|| parse_date(text)),
    }
}

/// Parses `2026-12`, `2026-12-30`, or such a day with a time.
fn parse_date(text: &str) -> Option<TimeArg> {
    Some(match text.split_once([' ', 't']) {
        Some((date, clock)) => TimeArg::At(parse_clock(date, clock)?),
        None if text.len() == 7 => TimeArg::Period(Unit::Month, parse_clock(&format!("{text}-01"), "0:00")?),
        None => TimeArg::Period(Unit::Day, parse_clock(text, "0:00")?),
    })
}

/// Parses a lowercase time on `date`, with optional seconds and offset, such as `9:00` or `14:00:30 +01:00`.
fn parse_clock(date: &str, text: &str) -> Option<Time> {
    let text = text.replace("utc", "z");
    let (clock, zone) = text.find(['z', '+', '-']).map_or((text.as_str(), "z"), |at| text.split_at(at));
    let (hour, rest) = clock.trim_end().split_once(':').filter(|(hour, _)| !hour.is_empty())?;
    let seconds = if rest.contains(':') { "" } else { ":00" };
    parse_rfc3339(&format!("{date}t{hour:0>2}:{rest}{seconds}{zone}").to_ascii_uppercase()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::values::format_minute;

    #[test]
    fn parses_times_and_periods() {
        let friday = parse_rfc3339("2027-01-01T10:30:00Z").expect("valid time");
        for (text, start, end) in [
            ("now", "2027-01-01T10:30Z", None),
            ("3d", "2026-12-29T10:30Z", None),
            ("3 days ago", "2026-12-29T10:30Z", None),
            ("in 2 hours", "2027-01-01T12:30Z", None),
            ("9:05", "2027-01-01T09:05Z", None),
            ("yesterday 14:00", "2026-12-31T14:00Z", None),
            ("2026-12-30 14:00", "2026-12-30T14:00Z", None),
            ("2026-12-30 14:00 UTC", "2026-12-30T14:00Z", None),
            ("2026-12-30T14:00Z", "2026-12-30T14:00Z", None),
            ("2026-12-30 14:00 -05:00", "2026-12-30T19:00Z", None),
            ("2026-12-30T14:00:00.5+01:00", "2026-12-30T13:00Z", None),
            ("Yesterday", "2026-12-31T00:00Z", Some("2027-01-01T00:00Z")),
            ("tomorrow", "2027-01-02T00:00Z", Some("2027-01-03T00:00Z")),
            ("this week", "2026-12-28T00:00Z", Some("2027-01-04T00:00Z")),
            ("last month", "2026-12-01T00:00Z", Some("2027-01-01T00:00Z")),
            ("next-month", "2027-02-01T00:00Z", Some("2027-03-01T00:00Z")),
            ("2026-12-30", "2026-12-30T00:00Z", Some("2026-12-31T00:00Z")),
            ("2028-02", "2028-02-01T00:00Z", Some("2028-03-01T00:00Z")),
        ] {
            let time = parse_past_time(text).expect(text);
            assert_eq!([time.at(friday), time.end(friday)].map(format_minute), [start, end.unwrap_or(start)], "{text}");
        }
        assert_eq!(parse_future_time("1d"), Ok(TimeArg::In(DAY)));
    }

    #[test]
    fn refuses_invalid_and_ambiguous_times() {
        for text in ["", "ago", "12", "1M", "01/02/2027", "2027-02-29", "25:00", "2:00 pm", "today 9:00+01:00", "é:é"]
        {
            assert!(parse_past_time(text).is_err(), "{text}");
        }
    }
}
