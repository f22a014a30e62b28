//! Checks the machine's clock before a restore (docs/spec/backup.md §5).

use types::{Millis, Time};

use super::BackupError;

/// How far the clock may be behind the cluster's last known time. This allows for skew between machines.
const CLOCK_BEHIND_MAX: Millis = Millis::from_hours(1);
/// How far the clock may be ahead of the cluster's last known time. A larger gap suggests a wrong clock.
const CLOCK_AHEAD_MAX: Millis = Millis::from_days(60);

/// Rejects a machine clock that is too far from the cluster's last known time. After the restore, cluster time
/// continues from this clock, and anything that expires as a result stays expired.
///
/// # Errors
/// Returns [`BackupError::Clock`], stating whether the clock is ahead or behind.
pub(crate) fn check_clock(now: Time, last_known: Time) -> Result<(), BackupError> {
    let clock_error = |reason: String| Err(BackupError::Clock { now, reason });
    if now.after(CLOCK_BEHIND_MAX) < last_known {
        return clock_error(format!("earlier than {}, the cluster's last known activity", last_known.to_rfc3339()));
    }
    if now > last_known.after(CLOCK_AHEAD_MAX) {
        let days = now.since(last_known).0 / Millis::from_days(1).0;
        return clock_error(format!(
            "{days} days after {}, the cluster's last known activity",
            last_known.to_rfc3339()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(now: u64, cluster_time: u64) -> bool {
        check_clock(Time(now), Time(cluster_time)).is_ok()
    }

    #[test]
    fn rejects_implausible_clock() {
        let day = Millis::from_days(1).0;
        let at = 1_795_305_600_000;
        let hour = Millis::from_hours(1).0;
        assert!(is_accepted(at, at) && is_accepted(at + 60 * day, at) && is_accepted(at - hour, at));
        assert!(!is_accepted(at - hour - 1, at), "behind cluster time");
        assert!(!is_accepted(at + 60 * day + 1, at) && !is_accepted(0, at), "too far ahead, or not set");
    }
}
