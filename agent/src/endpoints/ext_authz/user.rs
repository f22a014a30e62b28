//! Verifies the end user's JWT in a request's `Authorization` header.

use std::sync::Arc;

use access::provider::VerifiedUser;
use types::Time;

use super::cache::VerificationCache;
use crate::limits::MESH_CACHED_TOKEN_BYTES_MAX;
use crate::manager::mesh::MeshPolicy;

pub(super) type UserCache = VerificationCache<MeshPolicy, VerifiedUser>;

/// Returns the user of a bearer JWT whose identity provider has mesh audiences. Any other credential, such as a
/// service's own API token, is left to the backend, and the request then has no user.
///
/// # Errors
/// Returns why the JWT is invalid.
pub(super) fn verify_user(
    authorization: &str,
    policy: &Arc<MeshPolicy>,
    cache: &UserCache,
    now: Time,
) -> Result<Option<Arc<VerifiedUser>>, String> {
    let Some(token) = authorization.split(',').find_map(bearer_token) else { return Ok(None) };
    if authorization.contains(',') {
        // The backend might use another token than the one that was checked.
        return Err("the request has several credentials".to_owned());
    }
    let hash = crypto::hash::sha256(token.as_bytes());
    if let Some(user) = cache.get(policy, &hash).filter(|user| now < user.expires) {
        return Ok(Some(user));
    }
    let Some((name, provider)) = policy.provider_of_token(token) else { return Ok(None) };
    let audiences: Vec<&str> = provider.mesh_audiences.iter().map(String::as_str).collect();
    if audiences.is_empty() {
        return Ok(None);
    }
    let user = Arc::new(provider.verify_user(name, token, &audiences, now)?);
    if token.len() <= MESH_CACHED_TOKEN_BYTES_MAX {
        cache.insert(policy, hash, Arc::clone(&user));
    }
    Ok(Some(user))
}

fn bearer_token(credential: &str) -> Option<&str> {
    let (scheme, token) = credential.trim().split_once([' ', '\t'])?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
