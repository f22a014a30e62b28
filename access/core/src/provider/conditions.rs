//! The conditions that a login role sets for an identity provider's JWTs (`docs/spec/authentication.md` §7).

use ca::attest::is_email_verified;
use ca::jwt::{HeaderRules, UnverifiedToken, parse_numeric_date};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use types::wildcard::matches_pattern;
use types::{IdentityProviderName, Millis, Refusal, Time};

use super::{Claims, JwtRejection, OR, ProviderConfig, VerifiedUser, claims, claims_in, invalid, parse_keys, single};
use crate::limits::{LOGIN_ROLE_CONDITIONS_BYTES_MAX, LOGIN_ROLE_LIST_ITEMS_MAX};

/// The `iss` claim of the service account tokens that Kubernetes stores in Secrets. They have no `aud` and no `exp`.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
/// As a provider's URL or a role's audience, accepts any value of the claim or none. Vault leaves both optional.
const ANY: &str = "*";
/// The audiences that a Kubernetes API server commonly has, other than its provider's URL.
const API_SERVER_AUDIENCES: [&str; 2] =
    ["https://kubernetes.default.svc", "https://kubernetes.default.svc.cluster.local"];

/// What a JWT must show in addition to being valid for its provider. In a pattern, `*` matches any text.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JwtConditions {
    /// The token needs one of these, unless one is `*`. If empty, it needs none, or for a service account that of the
    /// API server.
    pub audiences: Vec<String>,
    /// `NAME=PATTERN` conditions that must all be met. ` || ` separates alternatives.
    pub required_claims: Vec<String>,
    /// `NAMESPACE/NAME` patterns. If there are any, the token must be of a matching Kubernetes service account.
    pub service_accounts: Vec<String>,
    /// Whether to accept legacy service account tokens, and projected ones after their `warnafter` time.
    pub allows_long_lived: bool,
}

impl JwtConditions {
    /// Validates the conditions.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with a description of the problem.
    pub fn check(&self) -> Result<(), Refusal> {
        let lists = [&self.audiences, &self.required_claims, &self.service_accounts];
        let items = || lists.into_iter().flatten();
        if lists.iter().any(|list| list.len() > LOGIN_ROLE_LIST_ITEMS_MAX)
            || items().map(String::len).sum::<usize>() > LOGIN_ROLE_CONDITIONS_BYTES_MAX
        {
            return invalid(format!(
                "a login role can have {LOGIN_ROLE_LIST_ITEMS_MAX} items in each list, and \
                 {LOGIN_ROLE_CONDITIONS_BYTES_MAX} bytes of conditions: use `*`, or several roles"
            ));
        }
        if items().any(|item| item.is_empty() || item.contains(char::is_control)) {
            return invalid("an audience, required claim or service account must be one line, and not empty");
        }
        let is_pair = |text: &str, separator: char| {
            text.split_once(separator).is_some_and(|(first, second)| !first.is_empty() && !second.is_empty())
        };
        if let Some(claim) = self.required_claims.iter().find(|claim| !claim.split(OR).all(|one| is_pair(one, '='))) {
            return invalid(format!(
                "invalid required claim `{claim:.128}`: use NAME=PATTERN, as in repository=acme/*"
            ));
        }
        if let Some(account) = self.service_accounts.iter().find(|account| !is_pair(account, '/')) {
            return invalid(format!("invalid service account `{account:.128}`: use NAMESPACE/NAME, as in pay/billing"));
        }
        if self.service_accounts.is_empty() && self.allows_long_lived {
            return invalid("only service account tokens can be long-lived: name the service accounts");
        }
        if self.service_accounts.is_empty() && self.required_claims.is_empty() {
            return invalid(
                "name a required claim or a service account, or anyone known to the identity provider could log in: \
                 require `sub=*` if you want that",
            );
        }
        Ok(())
    }

    /// Returns whether every token that meets `other` evidently meets these conditions too.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        // An empty list has a meaning of its own.
        let extends = |own: &[String], other: &[String]| {
            own.is_empty() == other.is_empty() && other.iter().all(|item| own.contains(item))
        };
        extends(&self.audiences, &other.audiences)
            && extends(&self.service_accounts, &other.service_accounts)
            && self.required_claims.iter().all(|condition| other.required_claims.contains(condition))
            && self.allows_long_lived >= other.allows_long_lived
    }

    /// Verifies that a token is valid for the provider `name` at `now`, and meets these conditions. The result expires
    /// when the token does or the kubelet replaces it, and never if long-lived tokens are allowed.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    pub fn verify(
        &self,
        name: &IdentityProviderName,
        provider: &ProviderConfig,
        token: &str,
        now: Time,
    ) -> Result<VerifiedUser, JwtRejection> {
        let mut token = UnverifiedToken::parse(token, HeaderRules::Oidc).map_err(|_| "the token is malformed")?;
        let url = token.claims.get("iss").and_then(Value::as_str);
        let is_legacy = url == Some(LEGACY_ISSUER);
        if is_legacy && !self.allows_long_lived {
            return Err("the token is from a Secret, and the role does not allow long-lived tokens".into());
        }
        if !is_legacy && provider.url != ANY && url != Some(provider.url.as_str()) {
            return Err("the token's issuer is not the URL of the role's identity provider".into());
        }
        let keys = parse_keys(&provider.keys);
        let key_id =
            token.signing_key(&keys).ok_or("the token is not signed by a key of its identity provider")?.key_id.clone();
        let is_kubernetes = !self.service_accounts.is_empty();
        let has_audience = if !self.audiences.is_empty() {
            self.audiences.iter().any(|audience| audience == ANY || token.is_for(audience))
        } else if is_kubernetes && !is_legacy {
            token.is_for(&provider.url) || API_SERVER_AUDIENCES.iter().any(|audience| token.is_for(audience))
        } else {
            !token.claims.contains_key("aud")
        };
        if !has_audience {
            return Err(JwtRejection::new("wrong_audience", "the token's audience is not one of the login role's"));
        }
        // A pod's default token is signed for a year, although the kubelet replaces it before this time.
        let replaced = parse_numeric_date(token.claims.get("kubernetes.io").and_then(|inner| inner.get("warnafter")));
        if is_kubernetes && !self.allows_long_lived && replaced.is_some_and(|replaced| replaced <= now) {
            return Err(JwtRejection::new("expired", "the kubelet has replaced the token"));
        }
        let claims = claims::values(&token.claims);
        if is_kubernetes && !self.is_of_service_account(&claims) {
            return Err(JwtRejection::new("claim_mismatch", "the service account is not one of the login role's"));
        }
        let is_unverified = |claim: &str| {
            claim.ends_with("email")
                && claims.contains_key(claim)
                && !is_email_verified(&token.claims, claim).unwrap_or(provider.requires_verified_email != Some(true))
        };
        let is_unmet = |condition: &&String| !is_met(condition, &claims) || claims_in(condition).any(is_unverified);
        if let Some(condition) = self.required_claims.iter().find(is_unmet) {
            return Err(JwtRejection::new("claim_mismatch", &format!("the required claim `{condition}` is not met")));
        }
        if is_legacy {
            token.claims.entry("exp").or_insert_with(|| now.after(Millis::from_secs(60)).as_unix_seconds().into());
        }
        let user = provider.identify(name, &token, key_id, now)?;
        let replaced = replaced.filter(|_| is_kubernetes).unwrap_or(Time::NEVER);
        Ok(VerifiedUser {
            expires: if self.allows_long_lived { Time::NEVER } else { user.expires.min(replaced) },
            ..user
        })
    }

    fn is_of_service_account(&self, claims: &Claims) -> bool {
        let account = single(claims, "sub").and_then(|sub| sub.strip_prefix("system:serviceaccount:")?.split_once(':'));
        let mut patterns = self.service_accounts.iter().filter_map(|pattern| pattern.split_once('/'));
        account.is_some_and(|(namespace, name)| {
            patterns.any(|(namespaces, names)| matches_pattern(namespaces, namespace) && matches_pattern(names, name))
        })
    }
}

fn is_met(condition: &str, claims: &Claims) -> bool {
    let mut alternatives = condition.split(OR).filter_map(|alternative| alternative.split_once('='));
    alternatives
        .any(|(name, pattern)| claims.get(name).into_iter().flatten().any(|value| matches_pattern(pattern, value)))
}
