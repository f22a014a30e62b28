//! Authenticates the sender of a security event by the event's signature.

use serde_json::{Map, Value};
use state::State;
use types::IdentityProviderName;

use crate::limits::SECURITY_EVENT_BYTES_MAX;

/// Verifies that an identity provider signed `token` for this cluster, and returns its claims and the provider's URL.
///
/// # Errors
/// Returns the reason, which is for the node's log. The sender must not learn it.
pub(crate) fn verify_event<'a>(
    state: &'a State,
    name: &IdentityProviderName,
    token: &str,
) -> Result<(Map<String, Value>, &'a str), String> {
    let provider = &state.identity_provider(name).ok_or("the identity provider does not exist")?.config;
    let audience = provider.signals_audience.as_deref().ok_or("the identity provider has no signals audience")?;
    if token.len() > SECURITY_EVENT_BYTES_MAX {
        return Err(format!("the token is larger than {SECURITY_EVENT_BYTES_MAX} bytes"));
    }
    Ok((provider.verify_event(token, audience)?, provider.url.as_str()))
}
