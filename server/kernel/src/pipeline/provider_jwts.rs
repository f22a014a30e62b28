//! Verifies ID tokens, and explains to the audit log why a JWT that an identity provider signed was rejected.

use access::provider::{JwtRejection, ProviderConfig, UnverifiedJwt, VerifiedUser};
use audit::{Detail, Event, Text};
use serde_json::{Map, Value};
use state::State;
use types::id::LOGIN_NONCE_PREFIX;
use types::{Action, IdentityProviderName, Principal};

use crate::common::clock;

/// Verifies that an ID token allows a login at this cluster now.
///
/// # Errors
/// Returns the reason, which the client may learn only if it is about the claims of its token.
pub fn verify_login(
    state: &State,
    name: &IdentityProviderName,
    provider: &ProviderConfig,
    token: &str,
    user_info: Option<&Map<String, Value>>,
) -> Result<VerifiedUser, JwtRejection> {
    let user = provider.verify_id_token(name, token, user_info, clock::now(state).wall)?;
    let cluster = state.cluster().ok_or("the cluster is not initialized")?;
    let own_prefix = ca::spki_hash(&cluster.spki).login_nonce_prefix();
    let is_foreign = |nonce: &String| nonce.starts_with(LOGIN_NONCE_PREFIX) && !nonce.starts_with(own_prefix.as_str());
    if user.claims.get("nonce").is_some_and(|nonces| nonces.iter().any(is_foreign)) {
        return Err(JwtRejection::new("wrong_audience", "the token's nonce names another cluster"));
    }
    let signals = state.signals_of(&Principal::User(user.user.clone()), &user.authentication);
    match signals.rejects(&user.authentication) {
        Some(cause) => {
            Err(JwtRejection::new(cause, "the identity provider has deactivated the user or ended this session"))
        }
        None => Ok(user),
    }
}

/// Returns the audit event and the cause for a JWT that did not authenticate `action`, if an identity provider signed
/// it. The event has no principal, because a shared provider also signs tokens for other organizations.
/// `note` is why a login role rejected it.
pub(super) fn describe_rejected(
    state: &State,
    action: Action,
    token: &str,
    note: Option<&str>,
) -> Option<(Event, &'static str)> {
    let (name, provider) = state.provider_of_token(token)?;
    let (claims, hash) = provider.signed_claims(token)?;
    let rejection = match action {
        Action::Login => verify_login(state, name, provider, token, None).err()?,
        Action::LoginWithRole => match UnverifiedJwt::parse(token)?.expires {
            Some(expires) if clock::now(state).wall < expires => note.unwrap_or("the role rejects it").into(),
            _ => JwtRejection::new("expired", "the token has expired or has no `exp`"),
        },
        Action::ReceiveSecurityEvent => match &provider.signals_audience {
            Some(audience) => provider.verify_event(token, audience).err()?,
            None => JwtRejection::from("the identity provider has no signals audience"),
        },
        _ if provider.accepts_bearer_jwts => {
            let audience = state.cluster()?.id.audience();
            provider.verify_user(name, token, &[audience.as_str()], clock::now(state).wall).err()?
        }
        _ => JwtRejection::from("the identity provider does not accept bearer JWTs"),
    };
    let mut event = Event::allowed(clock::wall(), Principal::Unauthenticated, action);
    event.resource = Text::sanitize(&format!("identityProviders/{name}"));
    event.credential = Some(Text::sanitize(&format!("jwt:{:.32}", hex::encode(hash))));
    event.detail = Detail::new().text("error", &rejection.reason);
    for (field, claim) in [("user", provider.username_claim.as_str()), ("audience", "aud")] {
        if let Some(values) = claims.get(claim) {
            event.detail = event.detail.text(field, &values.iter().map(String::as_str).collect::<Vec<_>>().join(" "));
        }
    }
    Some((event, rejection.cause))
}
