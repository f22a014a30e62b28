//! The accept loop that every listener uses.

use std::io;
use std::time::Duration;

/// The pause after a failed accept, which usually means that the process has too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Calls `accept` until it returns a connection whose peer `identify` accepts. Other connections are closed. An error
/// is logged with the name of the `listener` and only delays the loop.
///
/// Use [`ConnectionLimiter::accept`](crate::ConnectionLimiter::accept) if untrusted clients can connect.
pub async fn accept<Io, Address, Peer, F>(
    listener: &'static str,
    accept: impl Fn() -> F,
    identify: impl Fn(&Io, Address) -> Option<Peer>,
) -> (Io, Peer)
where
    F: Future<Output = io::Result<(Io, Address)>>,
{
    loop {
        match accept().await {
            Ok((io, address)) => {
                if let Some(peer) = identify(&io, address) {
                    return (io, peer);
                }
            }
            Err(error) => {
                tracing::warn!(listener, %error, "cannot accept a connection; trying again shortly");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn errors_pause_and_rejected_peers_are_skipped() {
        let queue = Mutex::new([Err(io::Error::other("no files")), Ok(("rejected", 1)), Ok(("wanted", 2))].into_iter());
        let next = || std::future::ready(queue.lock().next().expect("the loop should stop at the wanted connection"));
        let started = Instant::now();
        let accepted = accept("test", next, |_, address| (address == 2).then_some("peer")).await;
        assert_eq!((accepted, started.elapsed()), (("wanted", "peer"), RETRY_DELAY));
    }
}
