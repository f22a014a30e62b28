//! A per-uid concurrency limit, so that a busy user delays only its own calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One semaphore per uid, each with the same number of permits.
#[derive(Debug)]
pub(crate) struct UidLimiter {
    permits_per_uid: usize,
    /// The semaphores of the uids that hold or are waiting for a permit.
    semaphores: Mutex<BTreeMap<u32, Arc<Semaphore>>>,
}

impl UidLimiter {
    pub(crate) fn new(permits_per_uid: usize) -> Self {
        Self { permits_per_uid, semaphores: Mutex::default() }
    }

    /// Waits for a permit for `uid`. Returns `None` only if the semaphore is closed.
    pub(crate) async fn acquire(&self, uid: u32) -> Option<OwnedSemaphorePermit> {
        let semaphore = {
            let mut semaphores = self.semaphores.lock();
            // Holders and waiters keep a reference to their semaphore, so this removes only idle ones.
            semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            Arc::clone(semaphores.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(self.permits_per_uid))))
        };
        semaphore.acquire_owned().await.ok()
    }

    /// Returns the number of permits that `uid` holds or is waiting for.
    #[cfg(test)]
    pub(crate) fn demand(&self, uid: u32) -> usize {
        let semaphores = self.semaphores.lock();
        semaphores.get(&uid).map_or(0, |semaphore| Arc::strong_count(semaphore) - 1)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn limit_applies_per_uid() {
        let limiter = UidLimiter::new(2);
        let permits = [limiter.acquire(1).await, limiter.acquire(1).await];
        let mut third = Box::pin(limiter.acquire(1));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(limiter.acquire(2).now_or_never().flatten().is_some(), "another uid should not have to wait");
        drop(permits);
        assert!(third.now_or_never().flatten().is_some(), "a released permit should go to the waiter");
        drop(limiter.acquire(3).await);
        assert_eq!(limiter.semaphores.lock().len(), 1, "idle uids should be removed");
    }
}
