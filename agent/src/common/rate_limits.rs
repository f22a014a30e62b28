//! Rate limits for the workloads of this host (docs/spec/workload-api.md#rate-limits).
//!
//! Limits apply to a UID or a workload, never to a process or connection, so forking or reconnecting does not reset
//! them.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use daemon::rate_limit::RateLimiter;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;
use types::{Refusal, SpiffeId};

/// A bucket holds this many seconds of its rate.
const BURST_SECONDS: u64 = 10;
/// Each time that a JWT-SVID's audiences reach a multiple of this size, it counts as one more JWT-SVID.
const AUDIENCE_BYTES_PER_UNIT: usize = 512;
/// A UID may fetch as many JWT-SVIDs as this many identities. Templates let one user have any number of identities.
const IDENTITIES_PER_UID: u64 = 10;
/// Identities get a bucket only while there are fewer buckets than this, and are otherwise limited only by their UID.
/// One user's identities therefore cannot force other users into a shared bucket.
const IDENTITY_BUCKETS_MAX: usize = BUCKETS_MAX / 2;
/// How often rejections are logged and idle buckets removed. A bucket that is idle for this long is full again.
const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of buckets. Further UIDs share one bucket per limit.
const BUCKETS_MAX: usize = 16_384;

/// The `[limits]` table of the agent's configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Workload API and SDS calls per second, for each UID.
    pub calls_per_second: NonZeroU32,
    /// JWT-SVIDs per second that the agent fetches from the cluster, for each SPIFFE ID. Cached tokens do not count.
    pub jwt_svids_per_second: NonZeroU32,
}

impl Default for Limits {
    fn default() -> Self {
        let rate = |rate| NonZeroU32::new(rate).unwrap_or(NonZeroU32::MIN);
        Self { calls_per_second: rate(2_000), jwt_svids_per_second: rate(10) }
    }
}

/// Enforces [`Limits`].
#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    limits: Limits,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    by_key: BTreeMap<Key, Bucket>,
    last_sweep: Option<Instant>,
}

/// A limit and the caller that it applies to. `None` stands for all UIDs beyond [`BUCKETS_MAX`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Key {
    Calls(Option<u32>),
    JwtsOfUid(Option<u32>),
    JwtsOfIdentity(SpiffeId),
}

#[derive(Debug)]
struct Bucket {
    limiter: RateLimiter,
    last_use: Instant,
    last_log: Option<Instant>,
    /// Rejections since `last_log`.
    rejected: u64,
}

impl RateLimits {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, buckets: Mutex::default() }
    }

    /// Admits a Workload API or SDS call.
    ///
    /// # Errors
    /// Returns `RateLimited` with a retry delay.
    pub(crate) fn admit_call(&self, uid: u32) -> Result<(), Refusal> {
        self.acquire(Key::Calls(Some(uid)), self.limits.calls_per_second.get().into(), 1)
    }

    /// Admits a request to the cluster for a JWT-SVID.
    ///
    /// # Errors
    /// Returns `RateLimited` with a retry delay.
    pub(crate) fn admit_jwt(&self, uid: u32, id: &SpiffeId, audience: &[String]) -> Result<(), Refusal> {
        let units = 1 + (audience.iter().map(String::len).sum::<usize>() / AUDIENCE_BYTES_PER_UNIT) as u64;
        let rate = u64::from(self.limits.jwt_svids_per_second.get());
        // Check the identity first, so that its rejected calls cost other identities with the same UID nothing.
        self.acquire(Key::JwtsOfIdentity(id.clone()), rate, units)?;
        self.acquire(Key::JwtsOfUid(Some(uid)), rate * IDENTITIES_PER_UID, units)
    }

    fn acquire(&self, key: Key, per_second: u64, units: u64) -> Result<(), Refusal> {
        let now = Instant::now();
        let mut buckets = self.buckets.lock();
        buckets.sweep(now);
        let count = buckets.by_key.len();
        let exists = buckets.by_key.contains_key(&key);
        let key = match key {
            Key::JwtsOfIdentity(_) if !exists && count >= IDENTITY_BUCKETS_MAX => return Ok(()),
            Key::Calls(_) if !exists && count >= BUCKETS_MAX => Key::Calls(None),
            Key::JwtsOfUid(_) if !exists && count >= BUCKETS_MAX => Key::JwtsOfUid(None),
            key => key,
        };
        let bucket = buckets.by_key.entry(key.clone()).or_insert_with(|| Bucket {
            limiter: RateLimiter::new(per_second, per_second * BURST_SECONDS),
            last_use: now,
            last_log: None,
            rejected: 0,
        });
        bucket.last_use = now;
        let Err(delay) = bucket.limiter.try_acquire(units) else { return Ok(()) };
        bucket.rejected = bucket.rejected.saturating_add(1);
        bucket.log_if_due(&key, now);
        Err(Refusal::rate_limited(&format!("the agent's rate limit on {key} is exceeded"), delay))
    }
}

impl Buckets {
    /// Logs the remaining rejections and removes idle buckets, once per interval.
    fn sweep(&mut self, now: Instant) {
        if self.last_sweep.is_some_and(|last| now.duration_since(last) < INTERVAL) {
            return;
        }
        self.last_sweep = Some(now);
        self.by_key.retain(|key, bucket| {
            bucket.log_if_due(key, now);
            now.duration_since(bucket.last_use) < INTERVAL
        });
    }
}

impl Bucket {
    fn log_if_due(&mut self, key: &Key, now: Instant) {
        if self.rejected > 0 && self.last_log.is_none_or(|last| now.duration_since(last) >= INTERVAL) {
            tracing::warn!(limit = %key, rejected = self.rejected, "a workload exceeded its rate limit");
            self.rejected = 0;
            self.last_log = Some(now);
        }
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Calls(Some(uid)) => write!(f, "calls by UID {uid} (`limits.calls_per_second`)"),
            Self::Calls(None) => f.write_str("calls (`limits.calls_per_second`)"),
            Self::JwtsOfUid(Some(uid)) => write!(f, "new JWT-SVIDs for UID {uid} (`limits.jwt_svids_per_second`)"),
            Self::JwtsOfIdentity(id) => write!(f, "new JWT-SVIDs for `{id}` (`limits.jwt_svids_per_second`)"),
            Self::JwtsOfUid(None) => f.write_str("new JWT-SVIDs (`limits.jwt_svids_per_second`)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> RateLimits {
        RateLimits::new(Limits { calls_per_second: NonZeroU32::MIN, jwt_svids_per_second: NonZeroU32::MIN })
    }

    /// Returns how many of 20 requests are admitted.
    fn admitted(limits: &RateLimits, uid: u32, identity: usize, audience_bytes: usize) -> usize {
        let id = SpiffeId::parse(&format!("spiffe://td/ns/a/{identity}")).expect("valid SPIFFE ID");
        (0..20).filter(|_| limits.admit_jwt(uid, &id, &["x".repeat(audience_bytes)]).is_ok()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_are_limited_per_uid() {
        let limits = limits();
        assert_eq!((0..20).filter(|_| limits.admit_call(1).is_ok()).count(), 10);
        let delay = limits.admit_call(1).expect_err("over the limit").retry_delay().expect("has a delay");
        assert_eq!(limits.admit_call(2), Ok(()));
        tokio::time::advance(delay).await;
        assert_eq!(limits.admit_call(1), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn jwts_are_limited_by_identity_audience_size_and_uid() {
        let limits = limits();
        assert_eq!(admitted(&limits, 1, 0, 10), 10);
        assert_eq!(admitted(&limits, 1, 1, 2_048), 2);
        assert_eq!((2..50).map(|identity| admitted(&limits, 1, identity, 10)).sum::<usize>(), 80);
        assert_eq!(admitted(&limits, 2, 50, 10), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn many_identities_of_one_uid_do_not_limit_another_uid() {
        let limits = limits();
        for identity in 0..BUCKETS_MAX + 100 {
            let id = SpiffeId::parse(&format!("spiffe://td/ns/b/{identity}")).expect("valid SPIFFE ID");
            let _result = limits.admit_jwt(1, &id, &[]);
        }
        assert_eq!(admitted(&limits, 2, 0, 10), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn buckets_are_bounded_and_expire() {
        let limits = limits();
        assert_eq!((0..20_000).filter(|uid| limits.admit_call(*uid).is_ok()).count(), BUCKETS_MAX + 10);
        tokio::time::advance(INTERVAL).await;
        assert_eq!(limits.admit_call(19_999), Ok(()));
        assert_eq!(limits.buckets.lock().by_key.len(), 1);
    }
}
