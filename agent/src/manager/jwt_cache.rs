//! Obtains JWT-SVIDs on demand and caches them for half of their lifetime. All processes of a workload share the cached
//! tokens.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::{Bundle, Identity};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::{Refusal, SpiffeId, Time};

use crate::common::cache_file::{Cache, CacheFile};
use crate::common::clock::Clocks;
use crate::limits::SVID_BACKDATE;
use crate::manager::cached_state::WRITE_BACKOFF_FACTOR;
use crate::manager::jwt_store::JwtStore;
use crate::upstream::{IssuedJwt, Snapshot, Upstream, UpstreamError, Workload};

/// Minimum time between two writes of the cache file.
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// A cache of JWT-SVIDs that fetches missing ones from the cluster.
pub(crate) struct JwtSvidCache<U> {
    upstream: Arc<U>,
    cached: Arc<Mutex<JwtStore>>,
    added: Arc<Notify>,
}

impl<U: Upstream> JwtSvidCache<U> {
    pub(crate) fn new(upstream: Arc<U>) -> Self {
        Self { upstream, cached: Arc::default(), added: Arc::default() }
    }

    /// Loads the tokens of an earlier run, and returns a task that saves new ones until `stop`. A loaded token is
    /// verified on each use like any other.
    pub(crate) fn keep_on_disk(&self, cache: Arc<Cache>, stop: CancellationToken) -> impl Future<Output = ()> + use<U> {
        *self.cached.lock() = cache.load(CacheFile::Tokens, JwtStore::decode).unwrap_or_default();
        let cached = Arc::clone(&self.cached);
        let added = Arc::clone(&self.added);
        async move {
            loop {
                tokio::select! {
                    biased;
                    () = added.notified() => {}
                    () = stop.cancelled() => return,
                }
                let started = Instant::now();
                let cached = Arc::clone(&cached);
                cache.update(CacheFile::Tokens, move || cached.lock().encode().map(Some)).await;
                let pause = WRITE_INTERVAL_MIN.max(started.elapsed() * WRITE_BACKOFF_FACTOR);
                stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            }
        }
    }

    /// Returns a verified JWT-SVID for `audience`. `admit` is called before a request to the cluster. If the cluster is
    /// unavailable or a rate limit is exceeded, falls back to a cached token that is due for renewal but still valid.
    ///
    /// # Errors
    /// Fails if the cluster issues no token, or the token is invalid, revoked or signed by a tainted authority.
    pub(crate) async fn get(
        &self,
        workload: &Workload,
        Identity { spiffe_id, jwt_svid_ttl, .. }: &Identity,
        audience: &[String],
        snapshot: &Snapshot,
        admit: impl FnOnce() -> Result<(), Refusal> + Send,
    ) -> Result<IssuedJwt, UpstreamError> {
        let trust = snapshot.trust();
        let bundle = snapshot.trust().own();
        let Clocks { cluster, wall } = snapshot.clock().now();
        // This also rules out a token from before the entry's lifetime was shortened.
        let is_valid_at = |token: &IssuedJwt, time: Time| {
            time < token.expires && token.expires <= time.after(*jwt_svid_ttl).after(SVID_BACKDATE)
        };
        let is_unexpired = |token: &IssuedJwt| snapshot.clock().now().expiry_time() < token.expires;
        let verify = |token: &IssuedJwt, bundle: &Bundle| {
            let is_good = is_valid_at(token, wall) && !is_valid_at(token, cluster);
            let now = if is_good { wall } else { snapshot.clock().now().cluster };
            verify_token(token, spiffe_id, audience, bundle, snapshot, now)
        };
        let is_tainted = |token: &IssuedJwt| verify(token, trust.tainted()).is_ok();
        let is_reusable = !snapshot.trust_policy().has_unparsed_revocation(spiffe_id);
        let cached = self.cached.lock().get(workload, audience, cluster.min(wall)).filter(|(token, _)| {
            let is_valid = is_unexpired(token) && (is_valid_at(token, cluster) || is_valid_at(token, wall));
            is_valid && is_reusable && verify(token, bundle).is_ok() && !is_tainted(token)
        });
        let is_new_expired = wall >= cluster.after(*jwt_svid_ttl);
        let is_new_early = cluster > wall.after(SVID_BACKDATE);
        match &cached {
            Some((token, renew_at)) if cluster < *renew_at && is_valid_at(token, cluster) => return Ok(token.clone()),
            Some((token, _)) if is_new_expired || (is_new_early && is_valid_at(token, wall)) => {
                return Ok(token.clone());
            }
            None if is_new_expired => return Err(UpstreamError::ClocksDisagree),
            _ => {}
        }
        let issued = match admit() {
            Ok(()) => self.upstream.issue_jwt(workload, audience).await,
            Err(refusal) => Err(UpstreamError::RateLimited(refusal)),
        };
        let issued = match (issued, cached) {
            (Err(UpstreamError::Unavailable(_) | UpstreamError::RateLimited(_)), Some((token, _)))
                if is_unexpired(&token) =>
            {
                return Ok(token);
            }
            (issued, _) => issued?,
        };
        verify(&issued, bundle)?;
        if is_tainted(&issued) {
            return Err(UpstreamError::Unavailable("the signing authority is tainted".to_owned()));
        }
        if !is_unexpired(&issued) {
            return Err(UpstreamError::ClocksDisagree);
        }
        let now = snapshot.clock().now().cluster;
        let renew_at = Time(now.0.saturating_add(issued.expires.since(now).0 / 2));
        self.cached.lock().insert(workload, audience, (issued.clone(), renew_at));
        self.added.notify_one();
        Ok(issued)
    }
}

/// Checks that the token verifies against `bundle` for every audience, has the workload's SPIFFE ID, and is not
/// revoked.
fn verify_token(
    token: &IssuedJwt,
    spiffe_id: &SpiffeId,
    audience: &[String],
    bundle: &Bundle,
    snapshot: &Snapshot,
    now: Time,
) -> Result<(), UpstreamError> {
    let revocations = &snapshot.trust_policy().revocations;
    let unusable = |reason: String| UpstreamError::InvalidResponse(format!("JWT-SVID verification failed: {reason}"));
    for recipient in audience {
        let verified =
            ca::jwt::verify(&token.token, recipient, &[bundle], now).map_err(|reason| unusable(reason.to_string()))?;
        if revocations.covers(&verified.spiffe_id, verified.serial().as_ref()) {
            return Err(UpstreamError::Unavailable("the issued SVID is revoked".to_owned()));
        }
        if verified.spiffe_id != *spiffe_id {
            return Err(unusable(format!("the subject is `{}`, not `{spiffe_id}`", verified.spiffe_id)));
        }
    }
    Ok(())
}
