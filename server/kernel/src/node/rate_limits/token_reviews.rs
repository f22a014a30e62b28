//! Limits the TokenReview requests to the Kubernetes API server (docs/spec/attestation.md).
//!
//! An unauthenticated client can forge a token that passes the checks before the review. Each source address therefore
//! has a token bucket for reviews that do not succeed, so that a few addresses cannot use up the node's budget.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use daemon::Source;
use daemon::rate_limit::RateLimiter;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::TOKEN_REVIEWS_PER_SECOND;

/// The time in which a source's bucket regains one review.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);
/// The time in which an empty bucket refills. It holds ten reviews that have failed or are still running.
const REFILL_TIME_MAX: Duration = Duration::from_secs(100);

/// The review budget of one node.
#[derive(Debug)]
pub struct TokenReviewLimiter {
    total: RateLimiter,
    /// When each source's bucket will be full again. `total` and [`REFILL_TIME_MAX`] bound the number of sources.
    full_at: Mutex<BTreeMap<Option<Source>, Instant>>,
}

impl TokenReviewLimiter {
    pub fn new() -> Self {
        Self { total: RateLimiter::new(TOKEN_REVIEWS_PER_SECOND, TOKEN_REVIEWS_PER_SECOND), full_at: Mutex::default() }
    }

    /// Charges a review before it starts, because the caller could cancel the call before it fails.
    ///
    /// # Errors
    /// Charges nothing, and returns how long to wait.
    pub fn acquire(&self, address: Option<SocketAddr>) -> Result<(), Duration> {
        let source = to_source(address);
        let now = Instant::now();
        let mut full_at = self.full_at.lock();
        let until_full = full_at.get(&source).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let refill_time = until_full.saturating_add(REFILL_INTERVAL);
        if refill_time > REFILL_TIME_MAX {
            return Err(refill_time.saturating_sub(REFILL_TIME_MAX));
        }
        self.total.try_acquire(1)?;
        full_at.retain(|_, at| *at > now);
        full_at.insert(source, now + refill_time);
        Ok(())
    }

    /// Returns the charge for a review that confirmed the token, so that many agents can share an address.
    pub fn refund(&self, address: Option<SocketAddr>) {
        if let Some(at) = self.full_at.lock().get_mut(&to_source(address)) {
            *at = at.checked_sub(REFILL_INTERVAL).unwrap_or_else(Instant::now);
        }
    }
}

fn to_source(address: Option<SocketAddr>) -> Option<Source> {
    address.map(|address| Source::from_ip(address.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn forged_tokens_leave_the_budget_to_other_addresses() {
        let limiter = TokenReviewLimiter::new();
        let [attacker, agents] = [1_u8, 2].map(|host| Some(SocketAddr::from(([10, 0, 0, host], 1))));
        let forge = || (0..1_000).filter(|_| limiter.acquire(attacker).is_ok()).count();
        assert_eq!(forge(), 10);
        for _ in 10..TOKEN_REVIEWS_PER_SECOND {
            assert_eq!(limiter.acquire(agents), Ok(()));
            limiter.refund(agents);
        }
        assert!(limiter.acquire(agents).is_err(), "the node's budget is used up");

        tokio::time::advance(REFILL_INTERVAL).await;
        assert_eq!(forge(), 1);
        tokio::time::advance(REFILL_TIME_MAX).await;
        assert_eq!(limiter.acquire(agents), Ok(()));
        assert_eq!(limiter.full_at.lock().len(), 1);
    }
}
