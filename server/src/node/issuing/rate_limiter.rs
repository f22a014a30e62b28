//! Limits the signing rate while the node serves other traffic (ADR 0019). The caller supplies the time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use types::limits::ISSUANCE_RATE_PER_CORE;

/// How long signing stays throttled after the last other call.
const THROTTLE_WINDOW: Duration = Duration::from_secs(1);
/// If a batch starts late, later batches may start sooner to make up for at most this much of the delay.
const CATCH_UP_MAX: Duration = Duration::from_millis(2);

/// Schedules signing batches.
pub(super) struct RateLimiter {
    /// Time per signing request while throttled.
    interval: Duration,
    start: Instant,
    /// End of the throttling period, in microseconds since `start`.
    throttled_until: AtomicU64,
}

impl RateLimiter {
    pub(super) fn new(cores: usize, now: Instant) -> Self {
        let per_second = ISSUANCE_RATE_PER_CORE.saturating_mul(u32::try_from(cores).unwrap_or(u32::MAX));
        Self { interval: Duration::from_secs(1) / per_second.max(1), start: now, throttled_until: AtomicU64::new(0) }
    }

    pub(super) fn record_other_traffic(&self, now: Instant) {
        self.throttled_until.store(self.micros_since_start(now + THROTTLE_WINDOW), Ordering::Relaxed);
    }

    /// Returns true if the node has recently served other traffic.
    pub(super) fn is_throttled(&self, now: Instant) -> bool {
        self.micros_since_start(now) < self.throttled_until.load(Ordering::Relaxed)
    }

    /// Returns the earliest start of the next batch, given that a batch of `requests` was scheduled for `due` and
    /// started `now`.
    pub(super) fn next_batch_start(&self, due: Instant, requests: usize, now: Instant) -> Instant {
        if !self.is_throttled(now) {
            return now;
        }
        due.max(now.checked_sub(CATCH_UP_MAX).unwrap_or(now))
            + self.interval * u32::try_from(requests).unwrap_or(u32::MAX)
    }

    pub(super) fn micros_since_start(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.start).as_micros()).unwrap_or(u64::MAX)
    }
}
