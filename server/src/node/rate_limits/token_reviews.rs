//! Limits the TokenReview requests to the Kubernetes API server (docs/spec/attestation.md).
//!
//! Anyone can forge a token that passes the checks before the review. Each source address therefore pays for its
//! reviews that do not succeed, so that a few addresses cannot use up the node's budget.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use daemon::Source;
use daemon::rate_limit::RateLimiter;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::limits::TOKEN_REVIEWS_PER_SECOND;

/// The time that a source needs to pay for one review.
const REVIEW_COST: Duration = Duration::from_secs(10);
/// The most that a source may owe, which allows ten reviews that have failed or are still running.
const DEBT_MAX: Duration = Duration::from_secs(100);

/// The review budget of one node.
#[derive(Debug)]
pub(crate) struct TokenReviewLimiter {
    total: RateLimiter,
    /// When each source will have paid. `total` and [`DEBT_MAX`] bound the number of sources.
    paid_at: Mutex<BTreeMap<Option<Source>, Instant>>,
}

impl TokenReviewLimiter {
    pub(super) fn new() -> Self {
        Self { total: RateLimiter::new(TOKEN_REVIEWS_PER_SECOND, TOKEN_REVIEWS_PER_SECOND), paid_at: Mutex::default() }
    }

    /// Charges a review before it starts, because the caller could cancel the call before it fails.
    ///
    /// # Errors
    /// Charges nothing, and returns how long to wait.
    pub(crate) fn acquire(&self, address: Option<SocketAddr>) -> Result<(), Duration> {
        let (source, now) = (to_source(address), Instant::now());
        let mut paid_at = self.paid_at.lock();
        let owed = paid_at.get(&source).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let debt = owed.saturating_add(REVIEW_COST);
        if debt > DEBT_MAX {
            return Err(debt.saturating_sub(DEBT_MAX));
        }
        self.total.try_acquire(1)?;
        paid_at.retain(|_, at| *at > now);
        paid_at.insert(source, now + debt);
        Ok(())
    }

    /// Returns the charge for a review that confirmed the token, so that many agents can share an address.
    pub(crate) fn refund(&self, address: Option<SocketAddr>) {
        if let Some(at) = self.paid_at.lock().get_mut(&to_source(address)) {
            *at = at.checked_sub(REVIEW_COST).unwrap_or_else(Instant::now);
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

        tokio::time::advance(REVIEW_COST).await;
        assert_eq!(forge(), 1);
        tokio::time::advance(DEBT_MAX).await;
        assert_eq!(limiter.acquire(agents), Ok(()));
        assert_eq!(limiter.paid_at.lock().len(), 1);
    }
}
