//! Decides whether a drill has read the cluster's current state, or an old copy of it.

use std::time::Duration;

use cli_common::input::values::now;
use cli_common::output::note;
use cli_common::{Exit, Failure};
use server::backup::{DrillOptions, DrillReport, wait_for_segment};
use types::{Millis, Time};

use crate::shared::backups::backup_failure;

/// How long to wait for a segment. An idle leader writes one at least every 10 s, and may first have to be elected.
const WATCH_TIMEOUT: Duration = Duration::from_secs(45);
/// How far the last entry may be ahead of this machine's clock.
const CLOCK_BEHIND_MAX: Millis = Millis::from_secs(300);

/// Checks that the drilled state is recent, and returns how that is known. Blocks.
///
/// Without `max_age`, the log must grow. This needs no clock, so it also works on a machine that was reverted together
/// with its copy.
pub(super) fn check(options: &DrillOptions, report: &DrillReport, max_age: Option<Millis>) -> Result<String, Failure> {
    let last_entry = report.replay.as_of;
    if let Some(max_age) = max_age {
        return check_age(last_entry, now(), max_age);
    }
    note("waiting for the cluster to add to the log, which shows that this is not an old copy");
    if wait_for_segment(options, &report.verified.inspected, WATCH_TIMEOUT).map_err(backup_failure)? {
        return Ok("the cluster is still writing to this log".to_owned());
    }
    let text = format!(
        "nothing was added to the log within {} s, so it may be an old copy that lacks the keys and revocations since \
         {last_entry}",
        WATCH_TIMEOUT.as_secs()
    );
    Err(Failure::new(Exit::Unverified, text).hint(
        "drill the destination that `chancery backup list` shows; for an archive or a stopped cluster, pass --max-age \
         with the age that you accept, such as 1d",
    ))
}

fn check_age(last_entry: Time, now: Time, max_age: Millis) -> Result<String, Failure> {
    if last_entry.since(now) > CLOCK_BEHIND_MAX {
        let text = format!(
            "the age of the last entry is unknown: it is dated {last_entry}, but this machine's clock shows {now}"
        );
        return Err(Failure::new(Exit::Unverified, text)
            .hint("correct this machine's clock, or run the drill without --max-age while the cluster is running"));
    }
    let age = now.since(last_entry);
    let text = format!("the last entry is {age} old by this machine's clock, which shows {now}");
    if age > max_age {
        return Err(Failure::new(Exit::Unverified, format!("{text}: that is more than --max-age"))
            .hint("drill a newer copy, or raise --max-age if you accept the loss of all later keys and revocations"));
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
