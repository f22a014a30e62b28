//! Authenticates the sender of a security event by the event's signature.

use serde_json::{Map, Value};
use state::State;
use types::IssuerName;
use types::limits::SECURITY_EVENT_BYTES_MAX;

/// Verifies that an issuer signed `token` for this cluster, and returns its claims and the issuer's URL.
///
/// # Errors
/// Returns the reason, which is for the node's log. The sender must not learn it.
pub(crate) fn verify_event<'a>(
    state: &'a State,
    name: &IssuerName,
    token: &str,
) -> Result<(Map<String, Value>, &'a str), String> {
    let issuer = &state.issuer(name).ok_or("the issuer does not exist")?.issuer;
    let audience = issuer.signals_audience.as_deref().ok_or("the issuer has no signals audience")?;
    if token.len() > SECURITY_EVENT_BYTES_MAX {
        return Err(format!("the token is larger than {SECURITY_EVENT_BYTES_MAX} bytes"));
    }
    Ok((issuer.verify_event(token, audience)?, issuer.url.as_str()))
}
