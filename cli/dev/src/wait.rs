//! Polls for a condition, so that steps do not need fixed sleeps.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::step_error::StepError;

/// Time limit for each condition and each request, except those of the failover step's load. It only ends a hang, so it
/// must be long enough for an unoptimized build on a busy machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The result of one poll.
pub(crate) enum PollResult<T> {
    /// The condition is met.
    Ready(T),
    /// The condition is not met yet. The last reason is reported on timeout.
    Pending(String),
}

/// Calls `poll` until it returns `Ready`.
///
/// # Errors
/// Returns the error from `poll`, or the last pending reason once `timeout` has passed.
pub(crate) async fn poll_until<T>(
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<PollResult<T>, StepError>,
) -> Result<T, StepError> {
    let deadline = Instant::now() + timeout;
    loop {
        match poll().await? {
            PollResult::Ready(value) => return Ok(value),
            PollResult::Pending(reason) if Instant::now() >= deadline => {
                return Err(StepError::new(format!("timed out after {} s: {reason}", timeout.as_secs())));
            }
            PollResult::Pending(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_reports_last_reason() {
        let mut polls = 0;
        let polling = poll_until::<()>(Duration::ZERO, async || {
            polls += 1;
            Ok(PollResult::Pending(format!("polled {polls} times")))
        });
        assert_eq!(polling.await.expect_err("times out").to_string(), "timed out after 0 s: polled 1 times");
    }

    #[tokio::test]
    async fn polling_stops_when_ready_or_on_error() {
        let mut polls = 0;
        let third = poll_until(WAIT_TIMEOUT, async || {
            polls += 1;
            Ok(if polls == 3 { PollResult::Ready(polls) } else { PollResult::Pending(String::new()) })
        });
        assert_eq!(third.await.expect("should succeed"), 3);
        let failing = poll_until::<()>(WAIT_TIMEOUT, async || Err(StepError::new("node-1 ended")));
        assert_eq!(failing.await.expect_err("should fail").to_string(), "node-1 ended");
    }
}
