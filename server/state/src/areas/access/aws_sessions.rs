//! Decides whether temporary AWS credentials are still valid (`docs/spec/authentication.md` §8).
//!
//! The credentials are not stored. A change that revokes a principal's tokens records its log index instead, and the
//! credentials that were created before it are rejected.

use serde::{Deserialize, Serialize};
use types::{Authentication, EarlierDeadline, IdentityProviderName, Moment, NamespaceName, Principal, Revision};

use crate::areas::context::ApplyContext;
use crate::limits::AWS_REVOCATIONS_MAX;
use crate::model::TokenOrigin;
use crate::store::State;

/// The key of the revocation that applies to every principal.
const EVERYONE: Principal = Principal::Unauthenticated;

/// What AWS credentials prove. It is the content of their session token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AwsSession {
    /// The principal that the credentials authenticate.
    pub principal: Principal,
    /// What policies see of the authentication.
    pub authentication: Authentication,
    /// The credential with which they were obtained.
    pub origin: TokenOrigin,
    /// If that is an identity provider's JWT, the result of [`State::jwt_key_hash`].
    pub key_hash: Option<[u8; 32]>,
    /// The caller's account, in which keys are created and short names are resolved.
    pub namespace: NamespaceName,
    /// The last log entry that the issuing node had applied.
    pub created: Revision,
    /// When the credentials expire.
    pub expires: EarlierDeadline,
}

impl State {
    /// Identifies the identity provider's key that signed a user's JWT. Returns `None` for other credentials.
    #[must_use]
    pub fn jwt_key_hash(&self, principal: &Principal, origin: &TokenOrigin) -> Option<[u8; 32]> {
        let (Principal::User(user), TokenOrigin::Jwt { key_id }) = (principal, origin) else { return None };
        Some(self.identity_provider(user.provider())?.config.key_hash(key_id))
    }

    /// Returns why authentic AWS credentials are not accepted at `now`, as the cause in an audit record.
    #[must_use]
    pub fn aws_session_rejection(&self, session: &AwsSession, now: Moment) -> Option<&'static str> {
        let AwsSession { principal, authentication, origin, key_hash, created, .. } = session;
        let is_revoked = |key: &Principal| self.aws_revocation_table().get(key).is_some_and(|entry| created < entry);
        let has_lost_provider = match (principal, origin) {
            (Principal::User(user), TokenOrigin::Jwt { .. }) => {
                let has_changed = self.identity_provider(user.provider()).is_some_and(|row| *created < row.revision);
                is_revoked(&Principal::IdentityProvider(user.provider().clone()))
                    || (has_changed && self.jwt_key_hash(principal, origin) != *key_hash)
            }
            _ => false,
        };
        if session.expires.has_passed(now) {
            Some("expired")
        } else if has_lost_provider || is_revoked(&EVERYONE) || is_revoked(&principal.lowercase()) {
            Some("revoked")
        } else {
            self.origin_rejection(principal, authentication, origin, now)
        }
    }
}

/// Revokes the AWS credentials of an operator, user or workload. No other principal has any.
pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, principal: &Principal) {
    if matches!(principal, Principal::Operator(_) | Principal::User(_) | Principal::Workload(_)) {
        record(ctx, principal.lowercase());
    }
}

/// Revokes the AWS credentials that were created from an identity provider's JWTs.
pub(crate) fn revoke_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    record(ctx, Principal::IdentityProvider(provider.clone()));
}

/// Revokes all AWS credentials.
pub(crate) fn revoke_all(ctx: &mut ApplyContext<'_>) {
    record(ctx, EVERYONE);
}

fn record(ctx: &mut ApplyContext<'_>, key: Principal) {
    ctx.state.put_aws_revocation(key, ctx.revision);
    // A full table applies its oldest revocation to everyone. Credentials of that age have normally expired.
    let table = ctx.state.aws_revocation_table();
    if table.len() > AWS_REVOCATIONS_MAX
        && let Some((key, entry)) = table.iter().filter(|(key, _)| **key != EVERYONE).min_by_key(|(_, entry)| **entry)
    {
        let key = key.clone();
        let entry = *table.get(&EVERYONE).unwrap_or(entry).max(entry);
        ctx.state.remove_aws_revocation(&key);
        ctx.state.put_aws_revocation(EVERYONE, entry);
    }
}
