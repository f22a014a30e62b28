//! Rate limits for each source address or other key, for work whose cost is a time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::eviction::Source;
use crate::rate_limit::RateLimiter;

/// A key is never limited for longer than this after its last charge, which also bounds how long it is stored.
const DEBT_MAX: Duration = Duration::from_secs(60);
/// Shorter work, such as a cached decision, costs no more than the rest of a call and is not charged.
const FREE_CPU_TIME: Duration = Duration::from_micros(5);
/// The most that one piece of work is charged, so that a pause of the whole process does not limit a key.
const CPU_TIME_MAX: Duration = Duration::from_millis(500);
/// One source address gets the rate of a [`SourceLimiter`] divided by this value.
const SOURCE_DIVISOR: u32 = 4;

/// A token bucket for each key. A bucket holds time, and regains one second per second.
#[derive(Debug)]
pub struct KeyedLimiter<K> {
    burst: Duration,
    buckets: RwLock<Buckets<K>>,
}

/// A rate limit that unauthenticated clients share. One source address gets only a part of it.
#[derive(Debug)]
pub struct SourceLimiter {
    total: RateLimiter,
    sources: KeyedLimiter<Source>,
    /// What one call costs its source.
    cost: Duration,
}

#[derive(Debug)]
struct Buckets<K> {
    /// When each bucket will be full again.
    full_at: BTreeMap<K, Instant>,
    /// When there are more buckets than this, the full ones are dropped.
    prune_at: usize,
}

impl<K: Ord> KeyedLimiter<K> {
    /// Creates a limiter whose buckets hold `burst`.
    #[must_use]
    pub fn new(burst: Duration) -> Self {
        Self { burst, buckets: RwLock::new(Buckets { full_at: BTreeMap::new(), prune_at: 0 }) }
    }

    /// Returns how long it takes until the bucket of `key` is out of debt. Zero if it is not in debt.
    pub fn debt(&self, key: &K) -> Duration {
        let full_at = self.buckets.read().full_at.get(key).copied();
        full_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()).saturating_sub(self.burst))
    }

    /// Takes `cost` from the bucket of `key`. What the bucket does not hold becomes debt.
    pub fn charge(&self, key: K, cost: Duration) {
        let mut buckets = self.buckets.write();
        let now = Instant::now();
        if buckets.full_at.len() > buckets.prune_at {
            buckets.full_at.retain(|_, at| *at > now);
            buckets.prune_at = buckets.full_at.len().saturating_mul(2);
        }
        let at = buckets.full_at.entry(key).or_insert(now);
        *at = now + at.saturating_duration_since(now).saturating_add(cost).min(self.burst.saturating_add(DEBT_MAX));
    }

    /// Charges work that ran on a thread of the current runtime, so that `key` gets one in `divisor` of all threads' time.
    pub fn charge_cpu_time(&self, key: &K, elapsed: Duration, divisor: u32)
    where
        K: Clone,
    {
        if elapsed > FREE_CPU_TIME {
            let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
            let threads = u32::try_from(threads).unwrap_or(u32::MAX).max(1);
            self.charge(key.clone(), elapsed.min(CPU_TIME_MAX) * divisor / threads);
        }
    }
}

impl SourceLimiter {
    /// Creates a limiter for `per_second` calls from all sources, with a burst of one second.
    #[must_use]
    pub fn new(per_second: u64) -> Self {
        let second = Duration::from_secs(1);
        let calls = u32::try_from(per_second).unwrap_or(u32::MAX).max(1);
        let total = RateLimiter::new(per_second, per_second);
        let sources = KeyedLimiter::new(second);
        Self { total, sources, cost: second * SOURCE_DIVISOR / calls }
    }

    /// Counts a call from `address`, and returns false instead if that would exceed a limit. A local call, which has no
    /// address, counts only toward the total.
    pub fn allow(&self, address: Option<SocketAddr>) -> bool {
        let source = address.map(|address| Source::from_ip(address.ip()));
        let is_allowed =
            source.is_none_or(|source| self.sources.debt(&source).is_zero()) && self.total.try_acquire(1).is_ok();
        if let Some(source) = source.filter(|_| is_allowed) {
            self.sources.charge(source, self.cost);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn debt_is_bounded_and_paid_over_time() {
        let limiter = KeyedLimiter::new(Duration::from_secs(2));
        limiter.charge("a", Duration::from_secs(5));
        limiter.charge("b", Duration::from_secs(1_000));
        assert_eq!(["a", "b", "c"].map(|key| limiter.debt(&key).as_secs()), [3, 60, 0]);
        advance(Duration::from_secs(3)).await;
        assert_eq!(["a", "b"].map(|key| limiter.debt(&key).as_secs()), [0, 57]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_leaves_most_of_the_rate_to_others() {
        let limiter = SourceLimiter::new(100);
        let flood = |host| (0..1_000).filter(|port| limiter.allow(Some(([10, 0, 0, host], *port).into()))).count();
        assert_eq!([1, 2, 3, 4, 5].map(flood), [26, 26, 26, 22, 0]);
    }
}
