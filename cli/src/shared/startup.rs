//! Waits for nodes that have just been initialized, joined or unsealed.

use std::time::Duration;

use cli_common::admin_socket::POLL_INTERVAL;
use tokio::time::{Instant, sleep};

/// Fetches a status until `is_starting` is false or `timeout` has passed, and returns the last one.
pub(crate) async fn poll_while_starting<T, E>(
    timeout: Duration,
    fetch: impl AsyncFn() -> Result<T, E>,
    is_starting: fn(&T) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        let status = fetch().await?;
        if !is_starting(&status) || Instant::now() >= deadline {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}
