//! A semaphore on which tenants take turns, so that one tenant's backlog does not delay the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::Refusal;

use crate::limits::QUEUED_CALLS_PER_TENANT_MAX;

/// The delay suggested to a caller whose queue is full.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Limits concurrent work in total and for each key.
///
/// A call first waits for the permits of its key, and only then joins the shared queue. Each other key therefore has at
/// most its own limit ahead of it there, however many calls that key has sent.
#[derive(Debug)]
pub struct FairSemaphore<K> {
    /// The plural name of the work, for error messages.
    label: &'static str,
    total: Option<Arc<Semaphore>>,
    per_key: u32,
    keys: Mutex<Keys<K>>,
}

/// Permission to run. Released on drop, so move it into work that continues if its caller cancels.
#[derive(Debug)]
pub struct Turn {
    _total: Option<OwnedSemaphorePermit>,
    _own: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct Keys<K> {
    /// Each running or waiting call holds a reference to its key's semaphore.
    semaphores: BTreeMap<K, Weak<Semaphore>>,
    /// When there are more keys than this, the idle ones are dropped.
    prune_at: usize,
}

impl<K: Ord> FairSemaphore<K> {
    /// Creates a semaphore with `per_key` permits for each key, and with `total` permits unless that is `None`.
    pub fn new(label: &'static str, total: Option<u32>, per_key: u32) -> Self {
        let total = total.map(|total| Arc::new(Semaphore::new(total as usize)));
        Self { label, total, per_key, keys: Mutex::new(Keys { semaphores: BTreeMap::new(), prune_at: 0 }) }
    }

    /// Waits for one permit. Cancel-safe.
    ///
    /// # Errors
    /// Returns `RateLimited` if `key` already has [`QUEUED_CALLS_PER_TENANT_MAX`] calls.
    pub async fn acquire(&self, key: K) -> Result<Turn, Refusal> {
        self.acquire_many(key, 1).await
    }

    /// Like [`Self::acquire`], for work that needs several of its key's permits. It gets at most all of them.
    ///
    /// # Errors
    /// Fails like [`Self::acquire`].
    pub async fn acquire_many(&self, key: K, permits: u32) -> Result<Turn, Refusal> {
        let full = || Refusal::rate_limited(&format!("too many {} are waiting: slow down", self.label), RETRY_DELAY);
        let own = self.semaphore(key);
        if Arc::strong_count(&own) > QUEUED_CALLS_PER_TENANT_MAX {
            return Err(full());
        }
        // The semaphores are never closed.
        let own = own.acquire_many_owned(permits.min(self.per_key)).await.map_err(|_| full())?;
        let total = match &self.total {
            Some(total) => Some(Arc::clone(total).acquire_owned().await.map_err(|_| full())?),
            None => None,
        };
        Ok(Turn { _total: total, _own: own })
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut keys = self.keys.lock();
        if keys.semaphores.len() > keys.prune_at {
            keys.semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
            keys.prune_at = keys.semaphores.len().saturating_mul(2);
        }
        let slot = keys.semaphores.entry(key).or_default();
        let semaphore = slot.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(self.per_key as usize)));
        *slot = Arc::downgrade(&semaphore);
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use types::Reason;

    use super::*;

    #[test]
    fn backlog_is_bounded_and_does_not_delay_another_key() {
        let semaphore = FairSemaphore::new("tasks", Some(1), 1);
        let running = semaphore.acquire("busy").now_or_never().expect("free");
        let mut backlog: Vec<_> =
            (1..QUEUED_CALLS_PER_TENANT_MAX).map(|_| Box::pin(semaphore.acquire("busy"))).collect();
        assert!(backlog.iter_mut().all(|call| call.now_or_never().is_none()));
        let refusal = semaphore.acquire("busy").now_or_never().expect("does not wait").expect_err("the queue is full");
        assert_eq!(refusal.reason, Reason::RateLimited);

        let mut other = Box::pin(semaphore.acquire("other"));
        assert!((&mut other).now_or_never().is_none());
        drop(running);
        assert!(backlog.iter_mut().all(|call| call.now_or_never().is_none()));
        assert!(other.now_or_never().is_some_and(|turn| turn.is_ok()));
    }

    #[test]
    fn idle_keys_are_dropped() {
        let semaphore = FairSemaphore::new("tasks", None, 1);
        (0..100).for_each(|key| drop(semaphore.acquire(key).now_or_never()));
        assert_eq!(semaphore.keys.lock().semaphores.len(), 1);
    }
}
