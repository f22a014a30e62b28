//! Timestamps and durations in milliseconds for the state machine. This module never reads a clock.

use serde::{Deserialize, Serialize};

/// A point in time: milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Time(pub u64);

/// A duration in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Millis(pub u64);

/// The error for text that is not a valid duration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{text}` is not a duration: {hint}")]
pub struct ParseDurationError {
    text: String,
    hint: &'static str,
}

/// Maximum number of digits in a duration. humantime panics on some sums that are close to `u64::MAX` seconds.
const DURATION_DIGITS_MAX: usize = 13;

impl Time {
    /// The earliest representable time, the Unix epoch.
    pub const EPOCH: Self = Self(0);
    /// The latest representable time, used to mean "never".
    pub const NEVER: Self = Self(u64::MAX);

    /// Adds a duration, saturating at [`Time::NEVER`].
    #[must_use]
    pub const fn after(self, duration: Millis) -> Self {
        Self(self.0.saturating_add(duration.0))
    }

    /// Subtracts a duration, saturating at [`Time::EPOCH`].
    #[must_use]
    pub const fn before(self, duration: Millis) -> Self {
        Self(self.0.saturating_sub(duration.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns whether two clocks differ by at most [`CLOCK_SKEW_MAX`](crate::limits::CLOCK_SKEW_MAX).
    #[must_use]
    pub const fn agrees_with(self, other: Self) -> bool {
        self.0.abs_diff(other.0) <= crate::limits::CLOCK_SKEW_MAX.0
    }

    /// Returns whole seconds since the epoch, rounded down, as used in X.509 and JWTs.
    #[must_use]
    pub const fn as_unix_seconds(self) -> u64 {
        self.0 / 1_000
    }

    /// Formats the time as RFC 3339 in UTC with second precision, for example `2026-11-22T14:53:09Z`.
    #[must_use]
    pub fn to_rfc3339(self) -> String {
        i64::try_from(self.as_unix_seconds())
            .ok()
            .and_then(|s| time::OffsetDateTime::from_unix_timestamp(s).ok())
            .and_then(|t| t.format(&time::format_description::well_known::Rfc3339).ok())
            .unwrap_or_else(|| "never".to_owned())
    }
}

impl Millis {
    /// The zero duration.
    pub const ZERO: Self = Self(0);

    /// Creates a duration from seconds.
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000))
    }

    /// Creates a duration from hours.
    #[must_use]
    pub const fn from_hours(hours: u64) -> Self {
        Self::from_secs(hours.saturating_mul(3_600))
    }

    /// Creates a duration from days.
    #[must_use]
    pub const fn from_days(days: u64) -> Self {
        Self::from_hours(days.saturating_mul(24))
    }

    /// Converts from a standard duration, rounding down and saturating.
    #[must_use]
    pub fn from_std(duration: std::time::Duration) -> Self {
        Self(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts to a [`std::time::Duration`].
    #[must_use]
    pub const fn to_std(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }
}

impl std::str::FromStr for Millis {
    type Err = ParseDurationError;

    /// Parses a duration such as `90d`, `1h30m` or `500ms`. Flags, configuration files, manifests and list filters all
    /// use this grammar. It is humantime's, without months and years, whose lengths vary.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |hint| ParseDurationError { text: text.to_owned(), hint };
        let is_calendar_unit = |unit: &str| unit == "M" || unit.starts_with("month") || unit.starts_with('y');
        if text.split(|c: char| !c.is_alphabetic()).any(is_calendar_unit) {
            return Err(invalid("months and years are ambiguous, so use d for days or m for minutes"));
        }
        if text.bytes().filter(u8::is_ascii_digit).count() > DURATION_DIGITS_MAX {
            return Err(invalid("it has too many digits"));
        }
        let duration = humantime::parse_duration(text)
            .map_err(|_| invalid("use numbers with w, d, h, m, s or ms, for example 90d or 1h30m"))?;
        if !duration.subsec_nanos().is_multiple_of(1_000_000) {
            return Err(invalid("the smallest unit is ms"));
        }
        u64::try_from(duration.as_millis()).map(Self).map_err(|_| invalid("it is too long"))
    }
}

impl std::fmt::Debug for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.to_rfc3339())
    }
}

impl std::fmt::Debug for Millis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

impl std::fmt::Display for Millis {
    /// Formats the duration with at most two units, for example `90d`, `9h 12m`, `1.4s` or `10ms`. humantime would
    /// print 90 days as months, days, hours, minutes and seconds.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let secs = self.0 / 1_000;
        let days = secs / 86_400;
        let hours = secs / 3_600 % 24;
        let minutes = secs / 60 % 60;
        match (days, hours, minutes, secs) {
            (1.., 0, _, _) => write!(f, "{days}d"),
            (1.., _, _, _) => write!(f, "{days}d {hours}h"),
            (0, 1.., 0, _) => write!(f, "{hours}h"),
            (0, 1.., _, _) => write!(f, "{hours}h {minutes}m"),
            (0, 0, 1.., _) => write!(f, "{minutes}m"),
            (0, 0, 0, 10..) => write!(f, "{secs}s"),
            (0, 0, 0, 0) => write!(f, "{}ms", self.0),
            _ => match self.0 % 1_000 / 100 {
                0 => write!(f, "{secs}s"),
                tenths => write!(f, "{secs}.{tenths}s"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_display_largest_units() {
        let table = [
            (Millis::ZERO, "0ms"),
            (Millis(10), "10ms"),
            (Millis(999), "999ms"),
            (Millis(1_000), "1s"),
            (Millis(1_400), "1.4s"),
            (Millis::from_secs(59), "59s"),
            (Millis::from_secs(60 * 59), "59m"),
            (Millis::from_secs(3_600 * 59 + 720), "2d 11h"),
            (Millis::from_days(90), "90d"),
        ];
        for (duration, text) in table {
            assert_eq!(duration.to_string(), text);
            assert_eq!(text.parse::<Millis>().expect("output is valid input").to_string(), text);
        }
    }

    #[test]
    fn parses_durations() {
        let table = [
            ("2w", Millis::from_days(14)),
            ("90d", Millis::from_days(90)),
            ("1h30m", Millis::from_secs(5_400)),
            ("1.5h", Millis::from_secs(5_400)),
            ("2 days", Millis::from_days(2)),
            ("500ms", Millis(500)),
            ("0s", Millis::ZERO),
        ];
        for (text, duration) in table {
            assert_eq!(text.parse(), Ok(duration), "{text}");
        }
    }

    #[test]
    fn duration_errors_explain_the_problem() {
        let table: [(&[&str], &str); 5] = [
            (&["", "90", "d", "-1h", "h1", "1H"], "for example 90d"),
            (&["1M", "1h30M", "2 months", "1y"], "ambiguous"),
            (&["1us", "0.5ms"], "smallest unit"),
            (&["18446744073709551615s 1000ms"], "too many digits"),
            (&["9999999999999w"], "too long"),
        ];
        for (texts, hint) in table {
            for text in texts {
                let error = text.parse::<Millis>().expect_err(text).to_string();
                assert!(error.contains(hint), "{error}");
            }
        }
    }

    #[test]
    fn times_print_as_rfc_3339_and_saturate() {
        assert_eq!(Time(1_795_358_000_000).to_string(), "2026-11-22T14:33:20Z");
        assert_eq!(Time::NEVER.to_string(), "never");
        assert_eq!(Time::NEVER.after(Millis(1)), Time::NEVER);
        assert_eq!(Time(5).before(Millis(9)), Time::EPOCH);
        assert_eq!(Time(5).since(Time(9)), Millis::ZERO);
    }
}
