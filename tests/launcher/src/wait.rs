//! Waits for conditions.

use std::time::{Duration, Instant};

use crate::BoxError;

/// The deadline of every wait, and of every call that is expected to succeed. It only ends a test that hangs, so it is
/// far longer than anything takes on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Polls until `poll` returns a value.
///
/// # Errors
/// Fails with `description` after [`WAIT_TIMEOUT`].
pub async fn wait_for<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> Result<T, BoxError> {
    let started = Instant::now();
    loop {
        if let Some(value) = poll().await {
            return Ok(value);
        }
        check_deadline(started, description)?;
        // A long wait polls less often, because the polls compete with the nodes for the CPU.
        tokio::time::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

/// Polls until `condition` is true.
///
/// # Errors
/// Fails with `description` after [`WAIT_TIMEOUT`].
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) -> Result<(), BoxError> {
    wait_for(description, async || condition().await.then_some(())).await
}

/// Like [`wait_until`], but blocks the thread, and fails as soon as `condition` does.
pub(crate) fn block_until(
    description: &str,
    mut condition: impl FnMut() -> Result<bool, BoxError>,
) -> Result<(), BoxError> {
    let started = Instant::now();
    while !condition()? {
        check_deadline(started, description)?;
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn check_deadline(started: Instant, description: &str) -> Result<(), BoxError> {
    if started.elapsed() > WAIT_TIMEOUT {
        return Err(format!("timed out waiting for {description}").into());
    }
    Ok(())
}
