//! Tells a long-running command when to stop.

use cli_common::process::stdin_closed;
use cli_common::{Exit, Failure};
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that resolves on SIGTERM, on SIGINT, or when standard input closes if `until_stdin_closes` is set.
pub(crate) fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()> + Send + 'static, Failure> {
    let failed = |error| Failure::new(Exit::Failed, format!("cannot install signal handlers: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stdin_closed(), if until_stdin_closes => {}
        }
    })
}
