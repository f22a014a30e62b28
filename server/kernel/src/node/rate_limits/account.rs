//! The token buckets and open streams of one principal or namespace, and the bounded table that holds them.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use daemon::rate_limit::RateLimiter;
use parking_lot::RwLock;
use types::{Limit, LimitValues, NamespaceName, Principal};

/// A bucket holds this many seconds of its rate.
pub(super) const BURST_SECONDS: u64 = 5;
/// How often [`Accounts::remove_idle`] is called.
pub(crate) const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// A principal's reserve of audit bytes. A namespace has twice as much, so that one principal cannot take all of it.
const RESERVE_BYTES_PER_SECOND: u64 = 1_024;
const RESERVE_BURST_SECONDS: u64 = 32;
const SHARDS: usize = 64;
/// A full shard creates no account for a workload, so only its namespace's limits apply to that workload.
/// The number of other accounts is bounded by the namespaces, operators and agents in the state.
const SHARD_ACCOUNTS_MAX: usize = 512;
/// The delay suggested to a caller with too many streams. It is not known when one will end.
const STREAM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A namespace, a principal in a namespace, or a principal outside any namespace.
pub(super) type AccountKey = (Option<NamespaceName>, Option<Principal>);

/// The limit that a call exceeds, its value, and how long to wait.
pub(crate) type Excess = (Limit, u64, Duration);

/// The accounts that were used recently.
#[derive(Debug)]
pub(super) struct Accounts {
    /// The node's `[limits]` settings.
    configured: LimitValues,
    hasher: RandomState,
    shards: Vec<RwLock<HashMap<AccountKey, Arc<Account>>>>,
}

/// What one principal or namespace may still spend.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) calls: Bucket,
    pub(super) audit_bytes: Bucket,
    pub(super) denied_calls: Bucket,
    pub(super) audience_bytes: Bucket,
    pub(super) rsa_operations: Bucket,
    log_bytes: Bucket,
    /// Has the same limit, and pays for small revocations, so that no other change can delay them.
    revocation_log_bytes: Bucket,
    /// Pays for the calls that must work even though another limit is exceeded.
    pub(super) reserve: RateLimiter,
    streams_max: (Limit, u64),
    open_streams: Arc<AtomicU64>,
    /// The namespace's overrides at the time that the buckets were created.
    overrides: LimitValues,
    /// Whether the account was used since the last call of [`Accounts::remove_idle`].
    is_used: AtomicBool,
}

/// The token bucket of one limit.
#[derive(Debug)]
pub(crate) struct Bucket {
    limit: Limit,
    per_second: u64,
    /// `None` if the limit is off.
    limiter: Option<RateLimiter>,
}

/// Counts as an open stream until it is dropped.
#[derive(Debug)]
pub(super) struct StreamPermit(Arc<AtomicU64>);

impl Accounts {
    pub(super) fn new(configured: LimitValues) -> Self {
        Self { configured, hasher: RandomState::new(), shards: (0..SHARDS).map(|_| RwLock::default()).collect() }
    }

    /// Returns an account, which is created if it is missing or its overrides have changed. Returns `None` if the table
    /// is full.
    pub(super) fn get(&self, key: AccountKey, overrides: &LimitValues) -> Option<Arc<Account>> {
        let shard = self.shards.get(self.hasher.hash_one(&key) as usize % SHARDS)?;
        let found = shard.read().get(&key).filter(|account| account.overrides == *overrides).cloned();
        if let Some(account) = found {
            if !account.is_used.load(Ordering::Relaxed) {
                account.is_used.store(true, Ordering::Relaxed);
            }
            return Some(account);
        }
        let mut shard = shard.write();
        let open_streams = match shard.get(&key) {
            Some(account) if account.overrides == *overrides => return Some(Arc::clone(account)),
            Some(outdated) => Arc::clone(&outdated.open_streams),
            None if matches!(key.1, Some(Principal::Workload(_) | Principal::User(_)))
                && shard.len() >= SHARD_ACCOUNTS_MAX =>
            {
                return None;
            }
            None => Arc::default(),
        };
        let account = Arc::new(self.new_account(key.1.is_some(), overrides, open_streams));
        shard.insert(key, Arc::clone(&account));
        Some(account)
    }

    /// Removes the accounts that have no open stream and no debt, and have been idle long enough to refill.
    pub(super) fn remove_idle(&self) {
        for shard in &self.shards {
            shard.write().retain(|_, account| {
                account.is_used.swap(false, Ordering::Relaxed)
                    || account.open_streams.load(Ordering::Relaxed) > 0
                    || account.log_bytes.take(0).is_err()
                    || account.revocation_log_bytes.take(0).is_err()
            });
        }
    }

    fn new_account(&self, is_principal: bool, overrides: &LimitValues, open_streams: Arc<AtomicU64>) -> Account {
        let select = |of_principal: Limit, of_namespace: Limit| {
            let limit = if is_principal { of_principal } else { of_namespace };
            let value = overrides.get(&limit).or_else(|| self.configured.get(&limit));
            (limit, value.copied().unwrap_or(limit.default_value()))
        };
        let bucket = |of_principal: Limit, of_namespace: Limit| {
            let (limit, per_second) = select(of_principal, of_namespace);
            Bucket { limit, per_second, limiter: limiter(per_second) }
        };
        let reserve_rate = if is_principal { RESERVE_BYTES_PER_SECOND } else { 2 * RESERVE_BYTES_PER_SECOND };
        Account {
            reserve: RateLimiter::new(reserve_rate, reserve_rate * RESERVE_BURST_SECONDS),
            calls: bucket(Limit::PrincipalCalls, Limit::NamespaceCalls),
            audit_bytes: bucket(Limit::PrincipalAuditBytes, Limit::NamespaceAuditBytes),
            denied_calls: bucket(Limit::PrincipalDeniedCalls, Limit::NamespaceDeniedCalls),
            audience_bytes: bucket(Limit::PrincipalAudienceBytes, Limit::NamespaceAudienceBytes),
            rsa_operations: bucket(Limit::PrincipalRsaOperations, Limit::NamespaceRsaOperations),
            log_bytes: bucket(Limit::PrincipalLogBytes, Limit::NamespaceLogBytes),
            revocation_log_bytes: bucket(Limit::PrincipalLogBytes, Limit::NamespaceLogBytes),
            streams_max: select(Limit::PrincipalStreams, Limit::NamespaceStreams),
            open_streams,
            overrides: overrides.clone(),
            is_used: AtomicBool::new(true),
        }
    }
}

impl Account {
    /// Returns the bucket that pays for a log entry.
    pub(super) const fn log_bucket(&self, is_small_revocation: bool) -> &Bucket {
        if is_small_revocation { &self.revocation_log_bytes } else { &self.log_bytes }
    }

    pub(super) fn open_stream(&self) -> Result<StreamPermit, Excess> {
        let already_open = self.open_streams.fetch_add(1, Ordering::Relaxed);
        let permit = StreamPermit(Arc::clone(&self.open_streams));
        let (limit, max) = self.streams_max;
        if max == 0 || already_open < max { Ok(permit) } else { Err((limit, max, STREAM_RETRY_DELAY)) }
    }
}

impl Bucket {
    /// Takes `units`. Zero units are refused only while the bucket is in debt from [`Bucket::charge`].
    pub(crate) fn take(&self, units: u64) -> Result<(), Excess> {
        let Some(limiter) = &self.limiter else { return Ok(()) };
        limiter.try_acquire(units).map_err(|delay| (self.limit, self.per_second, delay))
    }

    /// Takes `units` that are already spent.
    pub(super) fn charge(&self, units: u64) {
        if let Some(limiter) = &self.limiter {
            limiter.charge(units);
        }
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns a full bucket for a rate, or `None` if the rate is zero.
pub(crate) fn limiter(per_second: u64) -> Option<RateLimiter> {
    (per_second > 0).then(|| RateLimiter::new(per_second, per_second.saturating_mul(BURST_SECONDS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_bounded_and_drops_idle_accounts() {
        let accounts = Accounts::new(LimitValues::new());
        let none = LimitValues::new();
        let size = || accounts.shards.iter().map(|shard| shard.read().len()).sum::<usize>();
        let namespace = NamespaceName::parse("pay").ok();
        for number in 0..40_000 {
            accounts.get((namespace.clone(), Principal::parse(&format!("spiffe://td/ns/pay/{number}"))), &none);
        }
        assert!(size() <= SHARDS * SHARD_ACCOUNTS_MAX);
        let operator = (namespace.clone(), Principal::parse("operators/ann"));
        assert!(accounts.get(operator, &none).is_some(), "workloads cannot crowd out an operator");
        let _stream = accounts.get((namespace, None), &none).expect("a namespace always has an account").open_stream();
        accounts.remove_idle();
        assert!(size() > 1, "used accounts survive one sweep");
        accounts.remove_idle();
        assert_eq!(size(), 1, "only the account with a stream is left");
    }
}
