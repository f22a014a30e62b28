//! Decides whether a drill has read the cluster's current state, or an old copy of it.

use cli_common::{Exit, Failure};
use types::{Millis, Time};

/// How far the last entry may be ahead of this machine's clock.
const CLOCK_BEHIND_MAX: Millis = Millis::from_secs(300);

/// Checks that the last entry of the drilled log was at most `max_age` old at `now`, and describes its age.
pub(super) fn check_age(last_entry: Time, now: Time, max_age: Millis) -> Result<String, Failure> {
    if last_entry.since(now) > CLOCK_BEHIND_MAX {
        let text = format!(
            "the age of the last entry is unknown: it is dated {last_entry}, but this machine's clock shows {now}"
        );
        return Err(Failure::new(Exit::Unverified, text).hint("correct this machine's clock, or the cluster's"));
    }
    let age = now.since(last_entry);
    let text = format!("the last entry is {age} old by this machine's clock, which shows {now}");
    if age > max_age {
        let text = format!("this may be an old copy, without the later keys and revocations: {text}");
        return Err(Failure::new(Exit::Unverified, text).hint(
            "drill the destination that `chancery backup list` shows; for an archive or a stopped cluster, pass \
             --max-age with the age that you accept, such as 1d",
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_copy_and_slow_clock_fail() {
        let written = Time(1_800_000_000_000);
        let day = Millis::from_days(1);
        for (now, max_age, passes) in [
            (written.after(day), day, true),
            (written.before(Millis::from_secs(60)), day, true),
            (written.after(Millis::from_days(30)), day, false),
            (written.after(Millis::from_days(30)), Millis::from_days(31), true),
            (written.before(day), Millis::from_days(31), false),
        ] {
            assert_eq!(check_age(written, now, max_age).is_ok(), passes, "at {now}, with {max_age}");
        }
    }
}
