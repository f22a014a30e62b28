//! A token bucket that can also be charged after the fact, for costs that are known only once the work is done.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use governor::Quota;
use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::state::{InMemoryState, NotKeyed};

/// Limits a rate of calls, bytes or other units. It takes no lock, and follows tokio's clock, which tests can pause.
#[derive(Debug)]
pub struct RateLimiter {
    bucket: governor::RateLimiter<NotKeyed, InMemoryState, TokioClock, NoOpMiddleware<Instant>>,
    per_second: NonZeroU32,
    burst: NonZeroU32,
    /// Units that were charged while the bucket did not hold them.
    debt: AtomicU64,
    /// When the debt last changed, in milliseconds since `created`.
    debt_changed_ms: AtomicU64,
    created: Instant,
}

impl RateLimiter {
    /// Creates a full bucket that holds `burst` units and gains `per_second`. Both are clamped to `1..=u32::MAX`.
    #[must_use]
    pub fn new(per_second: u64, burst: u64) -> Self {
        let clamp = |units| NonZeroU32::new(u32::try_from(units).unwrap_or(u32::MAX)).unwrap_or(NonZeroU32::MIN);
        let per_second = clamp(per_second);
        let burst = clamp(burst);
        let bucket =
            governor::RateLimiter::direct_with_clock(Quota::per_second(per_second).allow_burst(burst), TokioClock);
        Self {
            bucket,
            per_second,
            burst,
            debt: AtomicU64::new(0),
            debt_changed_ms: AtomicU64::new(0),
            created: TokioClock.now(),
        }
    }

    /// Takes `units`. A cost above the burst needs a full bucket, and the rest becomes debt.
    ///
    /// # Errors
    /// Takes nothing, and returns how long to wait.
    pub fn try_acquire(&self, units: u64) -> Result<(), Duration> {
        self.check()?;
        let taken = units.min(self.burst.get().into());
        self.take(taken)?;
        self.add_debt(units - taken);
        Ok(())
    }

    /// Takes `units` that are already spent. If the bucket does not hold them, they become debt.
    pub fn charge(&self, units: u64) {
        if self.try_acquire(units).is_err() {
            self.add_debt(units);
        }
    }

    /// Pays as much debt as possible.
    ///
    /// # Errors
    /// Returns how long it takes to pay the rest.
    pub fn check(&self) -> Result<(), Duration> {
        while self.debt.load(Ordering::Relaxed) > 0 {
            // Claim the debt, so that concurrent callers do not pay it twice.
            let debt = self.debt.swap(0, Ordering::Relaxed).saturating_sub(self.overflow());
            let payment = debt.min(self.burst.get().into());
            let paid = self.take(payment);
            self.add_debt(if paid.is_ok() { debt - payment } else { debt });
            paid.map_err(|wait| wait.saturating_add(Duration::from_secs(debt - payment) / self.per_second.get()))?;
        }
        Ok(())
    }

    /// Takes `units`, which must not exceed the burst.
    fn take(&self, units: u64) -> Result<(), Duration> {
        let Some(units) = u32::try_from(units).ok().and_then(NonZeroU32::new) else { return Ok(()) };
        match self.bucket.check_n(units) {
            Ok(Err(not_until)) => Err(not_until.wait_time_from(TokioClock.now())),
            Ok(Ok(())) | Err(_) => Ok(()),
        }
    }

    /// Returns the units that were gained since the debt last changed, but did not fit in the bucket. They also pay the
    /// debt. Otherwise a caller that waits for the whole delay would have paid only one burst.
    fn overflow(&self) -> u64 {
        let idle_ms = self.age_ms().saturating_sub(self.debt_changed_ms.load(Ordering::Relaxed));
        (idle_ms.saturating_mul(u64::from(self.per_second.get())) / 1_000).saturating_sub(u64::from(self.burst.get()))
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(TokioClock.now().saturating_duration_since(self.created).as_millis()).unwrap_or(u64::MAX)
    }

    fn add_debt(&self, units: u64) {
        if units > 0 {
            self.debt_changed_ms.store(self.age_ms(), Ordering::Relaxed);
            self.debt.fetch_add(units, Ordering::Relaxed);
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct TokioClock;

impl Clock for TokioClock {
    type Instant = Instant;

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn burst_is_followed_by_the_steady_rate() {
        let limiter = RateLimiter::new(10, 20);
        assert_eq!(limiter.try_acquire(20), Ok(()));
        assert_eq!(limiter.try_acquire(2), Err(Duration::from_millis(200)));
        advance(Duration::from_millis(200)).await;
        assert_eq!(limiter.try_acquire(2), Ok(()));
        assert!(limiter.try_acquire(1).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_the_delay_pays_a_debt_of_many_bursts() {
        let limiter = RateLimiter::new(10, 20);
        advance(Duration::from_secs(100)).await;
        limiter.charge(220);
        assert_eq!(limiter.check(), Err(Duration::from_secs(20)));
        advance(Duration::from_secs(20)).await;
        assert_eq!(limiter.check(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn debt_blocks_until_it_is_paid() {
        let limiter = RateLimiter::new(10, 20);
        limiter.charge(20);
        assert_eq!(limiter.check(), Ok(()));
        limiter.charge(30);
        assert_eq!(limiter.check(), Err(Duration::from_secs(3)));
        advance(Duration::from_secs(2)).await;
        assert_eq!(limiter.try_acquire(1), Err(Duration::from_secs(1)));
        advance(Duration::from_secs(1)).await;
        assert_eq!(limiter.check(), Ok(()));
    }
}
