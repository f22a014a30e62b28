//! Limits the signatures that unauthenticated clients can cause, and shares them fairly.

use std::time::{Duration, Instant};

use kernel::common::errors::log_internal;
use kernel::common::fair_semaphore::FairSemaphore;
use types::{Reason, Refusal};

/// How long a request waits for a signature, and how long if an older response can be served instead.
const TIMEOUT: Duration = Duration::from_secs(30);
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
/// After each job, the signer pauses for this many times as long as the job took, up to a limit.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Runs one job at a time, during about a quarter of the time. The keys of the waiting jobs take turns.
#[derive(Debug)]
pub(crate) struct SigningQueue<K>(FairSemaphore<K>);

impl<K: Ord> Default for SigningQueue<K> {
    fn default() -> Self {
        Self(FairSemaphore::new("signatures", Some(1), 1))
    }
}

impl<K: Ord> SigningQueue<K> {
    /// Runs `job` on a blocking thread. Returns `fallback`, if there is one, when the job fails or takes long. A job
    /// that has started finishes even if the caller has left, so it must cache its own result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        key: K,
        fallback: Option<T>,
        job: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let run = async {
            let turn = self.0.acquire(key).await?;
            let (sender, receiver) = tokio::sync::oneshot::channel();
            tokio::task::spawn_blocking(move || {
                let started = Instant::now();
                drop(sender.send(job()));
                // Keep the turn while pausing, so that unauthenticated requests cannot keep the signer busy.
                std::thread::sleep((started.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
                drop(turn);
            });
            receiver.await.map_err(log_internal)?
        };
        let result = tokio::time::timeout(if fallback.is_some() { REFRESH_TIMEOUT } else { TIMEOUT }, run).await;
        let busy = |_| Err(Refusal::new(Reason::NodeNotReady, "the node's signers are busy: try again"));
        result.unwrap_or_else(busy).or_else(|refusal| fallback.ok_or(refusal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fallback_replaces_a_failed_or_blocked_job() {
        let queue = SigningQueue::<u8>::default();
        let fail = || Err(Refusal::invalid("the HSM is away"));
        assert!(queue.run(0, None::<u8>, fail).await.is_err());
        assert_eq!(queue.run(0, Some(1), fail).await.ok(), Some(1));
        let _busy = queue.0.acquire(1).await;
        assert_eq!(queue.run(0, Some(1), || Ok(2)).await.ok(), Some(1));
    }
}
