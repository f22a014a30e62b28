//! Obtains JWT-SVIDs on demand and caches them for half of their lifetime. All processes of a workload share the cached
//! tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::{Bundle, RevocationSet};
use parking_lot::Mutex;
use types::Time;
use types::limits::JWT_CACHE_ENTRIES_MAX;

use crate::clock;
use crate::responses::MatchedEntry;
use crate::upstream::{IssuedJwt, Snapshot, Upstream, UpstreamError, Workload};

/// Tokens and their renewal times, by workload and audience.
type TokenMap = BTreeMap<(Workload, Vec<String>), (IssuedJwt, Time)>;

/// A cache of JWT-SVIDs that fetches missing ones from the cluster.
pub(crate) struct JwtSvidCache<U> {
    upstream: Arc<U>,
    cached: Mutex<TokenMap>,
}

impl<U: Upstream> JwtSvidCache<U> {
    pub(crate) fn new(upstream: Arc<U>) -> Self {
        Self { upstream, cached: Mutex::default() }
    }

    /// Returns a verified JWT-SVID for `audience`. If the cluster is unavailable, falls back to a cached token that is
    /// due for renewal but still valid.
    ///
    /// # Errors
    /// Fails if the cluster issues no token, or the token is invalid, revoked or signed by a tainted authority.
    pub(crate) async fn get(
        &self,
        matched: &MatchedEntry<'_>,
        audience: &[String],
        snapshot: &Snapshot,
    ) -> Result<IssuedJwt, UpstreamError> {
        let (trust, bundle) = (snapshot.trust(), snapshot.bundle());
        let cache_key = (matched.workload.clone(), audience.to_vec());
        let cached = self.cached.lock().get(&cache_key).cloned();
        let verify = |token: &IssuedJwt, bundle: &Bundle| {
            verify_token(token, matched, audience, bundle, &snapshot.trust_policy().revocations)
        };
        let is_tainted = |token: &IssuedJwt| verify(token, trust.tainted()).is_ok();
        let cached = cached.filter(|(token, _)| verify(token, bundle).is_ok() && !is_tainted(token));
        if let Some((token, _)) = cached.as_ref().filter(|(_, renew_at)| clock::now() < *renew_at) {
            return Ok(token.clone());
        }
        let issued = match (self.upstream.issue_jwt(&matched.workload, audience).await, cached) {
            (Err(UpstreamError::Unavailable(_)), Some((token, _))) => return Ok(token),
            (issued, _) => issued?,
        };
        verify(&issued, bundle)?;
        if is_tainted(&issued) {
            return Err(UpstreamError::Unavailable("the signing authority is tainted".to_owned()));
        }
        let now = clock::now();
        let renew_at = Time(now.0.saturating_add(issued.expires.since(now).0 / 2));
        let mut cached = self.cached.lock();
        if cached.len() >= JWT_CACHE_ENTRIES_MAX {
            cached.retain(|_, (token, _)| now < token.expires);
        }
        // If the cache is full, skip caching, so that a caller cannot exhaust memory by varying the audience.
        if cached.len() < JWT_CACHE_ENTRIES_MAX {
            cached.insert(cache_key, (issued.clone(), renew_at));
        }
        Ok(issued)
    }
}

/// Checks that the token verifies against `bundle` for every audience, has the workload's SPIFFE ID, and is not
/// revoked.
fn verify_token(
    token: &IssuedJwt,
    matched: &MatchedEntry<'_>,
    audience: &[String],
    bundle: &Bundle,
    revocations: &RevocationSet,
) -> Result<(), UpstreamError> {
    let unusable = |reason: String| UpstreamError::InvalidResponse(format!("JWT-SVID verification failed: {reason}"));
    for recipient in audience {
        let verified = ca::jwt::verify(&token.token, recipient, &[bundle], clock::now())
            .map_err(|reason| unusable(reason.to_string()))?;
        if revocations.covers(&verified.spiffe_id, verified.serial().as_ref()) {
            return Err(UpstreamError::Unavailable("the issued SVID is revoked".to_owned()));
        }
        if verified.spiffe_id != matched.identity.spiffe_id {
            return Err(unusable(format!(
                "the subject is `{}`, not `{}`",
                verified.spiffe_id, matched.identity.spiffe_id
            )));
        }
    }
    Ok(())
}
