//! Limits the CPU time of each namespace's decisions, because a tenant can write policies that take milliseconds.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use daemon::keyed_limiter::KeyedLimiter;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use types::NamespaceName;

use crate::limits::POLICY_CPU_DIVISOR;

/// For how long a namespace may use its share in advance.
const BURST: Duration = Duration::from_secs(1);

/// Gives each namespace one in [`POLICY_CPU_DIVISOR`] of the agent's CPU time.
pub(super) struct PolicyTime {
    time: KeyedLimiter<NamespaceName>,
    /// The queue of each namespace that has waiting checks. Only its first check has a timer.
    queues: Mutex<BTreeMap<NamespaceName, Weak<tokio::sync::Mutex<()>>>>,
}

impl PolicyTime {
    pub(super) fn new() -> Self {
        Self { time: KeyedLimiter::new(BURST), queues: Mutex::default() }
    }

    /// Runs `decide` once `namespace` has time left, and charges the time that it takes.
    pub(super) async fn run<T>(&self, namespace: &NamespaceName, decide: impl FnOnce() -> T) -> T {
        let mut _turn = None;
        if !self.time.debt(namespace).is_zero() {
            _turn = Some(self.queue(namespace).lock_owned().await);
            sleep(self.time.debt(namespace)).await;
        }
        let started = Instant::now();
        let result = decide();
        self.time.charge_cpu_time(namespace, started.elapsed(), POLICY_CPU_DIVISOR);
        result
    }

    fn queue(&self, namespace: &NamespaceName) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let slot = queues.entry(namespace.clone()).or_default();
        let queue = slot.upgrade().unwrap_or_default();
        *slot = Arc::downgrade(&queue);
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_decisions_delay_only_their_namespace() {
        let limit = PolicyTime::new();
        let names = ["evil", "pay"].map(|name| NamespaceName::parse(name).unwrap());
        // The clock advances when the future is first polled.
        let slow = || advance(Duration::from_millis(500)).now_or_never();
        let started = Instant::now();
        for _ in 0..11 {
            limit.run(&names[0], slow).await;
        }
        assert!(started.elapsed() >= Duration::from_secs(19), "ten decisions use a quarter of 20 seconds");
        assert!(limit.run(&names[0], || ()).now_or_never().is_none());
        assert!(limit.run(&names[1], || ()).now_or_never().is_some());
    }
}
