//! Converts `google.protobuf.Timestamp` and `Duration` to and from [`Time`] and [`Millis`].

use types::{Millis, Refusal, Time};

/// The end of the year 9999. Protobuf libraries reject later timestamps, so responses are clamped to it.
const TIMESTAMP_SECONDS_MAX: i64 = 253_402_300_799;
/// The longest valid `google.protobuf.Duration`, about 10,000 years.
const DURATION_SECONDS_MAX: i64 = 315_576_000_000;

/// Converts a time to wire form. Returns `None` for [`Time::NEVER`].
#[must_use]
pub fn timestamp(time: Time) -> Option<prost_types::Timestamp> {
    let seconds = i64::try_from(time.0 / 1_000).ok()?.min(TIMESTAMP_SECONDS_MAX);
    let nanos = i32::try_from(time.0 % 1_000).ok()? * 1_000_000;
    (time != Time::NEVER).then_some(prost_types::Timestamp { seconds, nanos })
}

/// Converts a duration to wire form.
#[must_use]
pub fn duration(length: Millis) -> prost_types::Duration {
    let seconds = i64::try_from(length.0 / 1_000).unwrap_or(i64::MAX).min(DURATION_SECONDS_MAX);
    let nanos = i32::try_from(length.0 % 1_000).unwrap_or(0) * 1_000_000;
    prost_types::Duration { seconds, nanos }
}

/// Parses a duration. `field` names the request field in the error message.
///
/// # Errors
/// Returns `InvalidArgument` if the duration is negative or overflows.
pub fn parse_duration(field: &str, length: &prost_types::Duration) -> Result<Millis, Refusal> {
    let invalid = || Refusal::invalid(format!("`{field}` must be a non-negative duration"));
    let seconds = u64::try_from(length.seconds).map_err(|_| invalid())?;
    let nanos = u64::try_from(length.nanos).map_err(|_| invalid())?;
    seconds.checked_mul(1_000).and_then(|ms| ms.checked_add(nanos / 1_000_000)).map(Millis).ok_or_else(invalid)
}

/// Parses a timestamp. `field` names the request field in the error message.
///
/// # Errors
/// Returns `InvalidArgument` if the time is before the Unix epoch or after the year 9999.
pub fn time(field: &str, time: &prost_types::Timestamp) -> Result<Time, Refusal> {
    if time.seconds > TIMESTAMP_SECONDS_MAX || time.nanos >= 1_000_000_000 {
        return Err(Refusal::invalid(format!("`{field}` must be a valid time before the year 10000")));
    }
    let length = prost_types::Duration { seconds: time.seconds, nanos: time.nanos };
    parse_duration(field, &length).map(|since_epoch| Time(since_epoch.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_timestamps_round_trip() {
        for ms in [0, 1, 999, 1_000, 3_600_000, 1_795_358_000_123] {
            assert_eq!(parse_duration("f", &duration(Millis(ms))), Ok(Millis(ms)));
            let encoded = timestamp(Time(ms)).expect("representable");
            assert_eq!(time("f", &encoded), Ok(Time(ms)));
        }
        assert_eq!(timestamp(Time::NEVER), None);
        assert_eq!(timestamp(Time(u64::MAX - 1)).map(|time| time.seconds), Some(TIMESTAMP_SECONDS_MAX));
        assert_eq!(duration(Millis(u64::MAX)).seconds, DURATION_SECONDS_MAX);
        assert!(parse_duration("f", &prost_types::Duration { seconds: -1, nanos: 0 }).is_err());
        assert!(parse_duration("f", &prost_types::Duration { seconds: i64::MAX, nanos: 0 }).is_err());
    }
}
