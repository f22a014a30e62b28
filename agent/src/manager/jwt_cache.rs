//! Obtains JWT-SVIDs on demand and caches them for half of their lifetime. All processes of a workload share the cached
//! tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::{Bundle, RevocationSet};
use parking_lot::Mutex;
use types::limits::JWT_CACHE_ENTRIES_MAX;
use types::{SpiffeId, Time};

use crate::common::clock;
use crate::upstream::{IssuedJwt, Snapshot, Upstream, UpstreamError, Workload};

/// A workload and an audience.
type CacheKey = (Workload, Vec<String>);
/// Tokens and their renewal times.
type TokenMap = BTreeMap<CacheKey, (IssuedJwt, Time)>;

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
        workload: &Workload,
        spiffe_id: &SpiffeId,
        audience: &[String],
        snapshot: &Snapshot,
    ) -> Result<IssuedJwt, UpstreamError> {
        let (trust, bundle) = (snapshot.trust(), snapshot.bundle());
        let cache_key = (workload.clone(), audience.to_vec());
        let cached = self.cached.lock().get(&cache_key).cloned();
        let verify = |token: &IssuedJwt, bundle: &Bundle| {
            verify_token(token, spiffe_id, audience, bundle, &snapshot.trust_policy().revocations)
        };
        let is_tainted = |token: &IssuedJwt| verify(token, trust.tainted()).is_ok();
        let is_reusable = !snapshot.trust_policy().has_unparsed_revocation(spiffe_id);
        let cached = cached.filter(|(token, _)| is_reusable && verify(token, bundle).is_ok() && !is_tainted(token));
        if let Some((token, _)) = cached.as_ref().filter(|(_, renew_at)| clock::now() < *renew_at) {
            return Ok(token.clone());
        }
        let issued = match (self.upstream.issue_jwt(workload, audience).await, cached) {
            (Err(UpstreamError::Unavailable(_)), Some((token, _))) => return Ok(token),
            (issued, _) => issued?,
        };
        verify(&issued, bundle)?;
        if is_tainted(&issued) {
            return Err(UpstreamError::Unavailable("the signing authority is tainted".to_owned()));
        }
        let now = clock::now();
        let renew_at = Time(now.0.saturating_add(issued.expires.since(now).0 / 2));
        insert(&mut self.cached.lock(), cache_key, (issued.clone(), renew_at), now);
        Ok(issued)
    }
}

/// Caches a JWT-SVID. A full cache accepts no new cache keys, so that a caller cannot exhaust memory by varying the
/// audience.
fn insert(cached: &mut TokenMap, key: CacheKey, value: (IssuedJwt, Time), now: Time) {
    if cached.len() >= JWT_CACHE_ENTRIES_MAX {
        cached.retain(|_, (token, _)| now < token.expires);
    }
    if cached.len() < JWT_CACHE_ENTRIES_MAX || cached.contains_key(&key) {
        cached.insert(key, value);
    }
}

/// Checks that the token verifies against `bundle` for every audience, has the workload's SPIFFE ID, and is not
/// revoked.
fn verify_token(
    token: &IssuedJwt,
    spiffe_id: &SpiffeId,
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
        if verified.spiffe_id != *spiffe_id {
            return Err(unusable(format!("the subject is `{}`, not `{spiffe_id}`", verified.spiffe_id)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_refreshes_existing_keys_only() {
        let workload = Workload { entry: "entry".into(), values: ca::TemplateValues::default() };
        let key = |audience: usize| (workload.clone(), vec![audience.to_string()]);
        let value = |expires| (IssuedJwt { token: String::new(), expires: Time(expires) }, Time(expires / 2));
        let mut cached: TokenMap = (0..JWT_CACHE_ENTRIES_MAX).map(|audience| (key(audience), value(100))).collect();
        let new_key = key(JWT_CACHE_ENTRIES_MAX);
        insert(&mut cached, key(0), value(200), Time(60));
        assert_eq!(cached.get(&key(0)), Some(&value(200)));
        insert(&mut cached, new_key.clone(), value(200), Time(60));
        assert!(!cached.contains_key(&new_key));
        insert(&mut cached, new_key, value(200), Time(100));
        assert_eq!(cached.len(), 2, "expired tokens should make room");
    }
}
