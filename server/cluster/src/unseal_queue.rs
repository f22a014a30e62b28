//! Orders the unseal attempts that arrive over the network, so that guesses cannot keep an operator from unsealing.
//!
//! One attempt runs at a time, because a passphrase costs an Argon2id derivation. The others wait, and leave the queue
//! if their caller disconnects. Each source address has at most one attempt in the shared queue, and all addresses that
//! keep failing have one together.

use std::net::SocketAddr;
use std::time::Duration;

use daemon::Source;
use daemon::keyed_limiter::KeyedLimiter;
use kernel::common::fair_semaphore::{FairSemaphore, Turn};
use kernel::common::shares::{Share, Shares};
use types::{Reason, Refusal};

/// An address regains one free failure in this time.
const FAILURE_COST: Duration = Duration::from_secs(20);
/// An address backs off once it has more failures than this.
const FREE_FAILURES: u32 = 3;
/// The pause before each attempt of an address that backs off. It is short, because an operator may share that address.
const BACKOFF: Duration = Duration::from_millis(500);

/// The remote attempts of one node.
pub(crate) struct UnsealQueue {
    connections: Shares<Option<SocketAddr>>,
    sources: FairSemaphore<Option<Source>>,
    failures: KeyedLimiter<Option<Source>>,
    backing_off: FairSemaphore<()>,
    running: FairSemaphore<()>,
}

/// Permission to run one attempt. Released on drop.
pub(crate) struct UnsealTurn {
    _running: Turn,
    _backing_off: Option<Turn>,
    _source: Turn,
    _connection: Share<Option<SocketAddr>>,
}

impl Default for UnsealQueue {
    fn default() -> Self {
        const LABEL: &str = "unseal attempts";
        Self {
            connections: Shares::new(usize::MAX),
            sources: FairSemaphore::new(LABEL, None, 1),
            failures: KeyedLimiter::new(FAILURE_COST * FREE_FAILURES),
            backing_off: FairSemaphore::new(LABEL, None, 1),
            running: FairSemaphore::new(LABEL, None, 1),
        }
    }
}

impl UnsealQueue {
    /// Waits until an attempt from `address` may run. Cancel-safe.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the same connection already has an attempt, and `RateLimited` if the queue is full.
    pub(crate) async fn wait(&self, address: Option<SocketAddr>) -> Result<UnsealTurn, Refusal> {
        let connection = self.connections.take_up_to(address, 1, 1).ok_or_else(attempt_in_progress)?;
        let source = self.sources.acquire(to_source(address)).await?;
        let mut backing_off = None;
        if !self.failures.debt(&to_source(address)).is_zero() {
            backing_off = Some(self.backing_off.acquire(()).await?);
            tokio::time::sleep(BACKOFF).await;
        }
        let running = self.running.acquire(()).await?;
        Ok(UnsealTurn { _running: running, _backing_off: backing_off, _source: source, _connection: connection })
    }

    /// Counts a failed attempt from `address`. Call it before the attempt's turn is dropped.
    pub(crate) fn record_failure(&self, address: Option<SocketAddr>) {
        self.failures.charge(to_source(address), FAILURE_COST);
    }
}

/// Returns the error for a caller whose previous attempt has not finished.
pub(crate) fn attempt_in_progress() -> Refusal {
    Refusal::new(Reason::LimitExceeded, "another unseal attempt is in progress: try again in a moment")
}

fn to_source(address: Option<SocketAddr>) -> Option<Source> {
    address.map(|address| Source::from_ip(address.ip()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn guesses_from_many_addresses_delay_another_by_one_attempt() {
        const ATTEMPT: Duration = Duration::from_millis(200);
        let queue = Arc::new(UnsealQueue::default());
        for (host, port) in (1..=4).flat_map(|host| (1..=50).map(move |port| (host, port))) {
            let queue = Arc::clone(&queue);
            let address = Some(SocketAddr::from(([10, 0, 0, host], port)));
            tokio::spawn(async move {
                while let Ok(_turn) = queue.wait(address).await {
                    sleep(ATTEMPT).await;
                    queue.record_failure(address);
                }
            });
        }
        sleep(Duration::from_secs(10)).await;
        for _ in 0..20 {
            let started = Instant::now();
            drop(queue.wait(Some(([10, 0, 1, 1], 1).into())).await.expect("gets a turn"));
            assert!(started.elapsed() <= ATTEMPT, "{:?}", started.elapsed());
            sleep(Duration::from_millis(130)).await;
        }
    }
}
