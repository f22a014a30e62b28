//! Tells a long-running command when to stop.

use cli_common::output::note;
use cli_common::process::stdin_closed;
use cli_common::{Exit, Failure};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Returns a future that resolves on SIGTERM, on SIGINT, or when standard input closes if `until_stdin_closes` is set.
pub(crate) fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()> + Send + 'static, Failure> {
    let mut terminate = handle(SignalKind::terminate())?;
    let mut interrupt = handle(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stdin_closed(), if until_stdin_closes => {}
        }
    })
}

/// Runs the last step of a command to its end, even if the terminal closes or one SIGINT or SIGTERM arrives. A second
/// signal abandons it. The signals no longer end the process afterward.
pub(crate) async fn finish_despite_signal(step: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let _hangup = handle(SignalKind::hangup())?;
    let first = stop_signal(false)?;
    let abandoned = async {
        first.await;
        let second = stop_signal(false)?;
        note("finishing, so that nothing is lost; interrupt again to stop at once");
        second.await;
        Err(Failure::new(Exit::Failed, "interrupted"))
    };
    tokio::select! {
        result = step => result,
        result = abandoned => result,
    }
}

fn handle(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(Exit::Failed, format!("cannot install signal handlers: {error}")))
}
