//! Entry points for `tests/fuzz/`, covering what identity providers send.

pub use crate::http::scim::parse_scim_body;

/// Parses a SCIM filter and returns whether it is valid.
#[must_use]
pub fn scim_filter(text: &str) -> bool {
    crate::handlers::scim::filter::ScimFilter::parse(text).is_ok()
}

/// Parses the claims of a security event from the identity provider `corp`, and returns the principals that it affects.
#[must_use]
pub fn security_event(claims: &[u8]) -> Option<Vec<types::Principal>> {
    let provider = types::IdentityProviderName::parse("corp").ok()?;
    let claims: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(claims).ok()?;
    let event = crate::handlers::signals::event::parse(&provider, "https://idp.example", &claims).ok()?;
    Some(event.subjects.into_iter().collect())
}
