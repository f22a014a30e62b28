//! What a client asked for in a protocol that is translated to native calls (`docs/spec/audit.md` §2.6).

use std::sync::Arc;

use audit::{Detail, DetailValue, Text};
pub use policy::VaultRequest;

use super::budget_blocks::BatchCharge;
use crate::limits::AUDIT_ROUTE_BYTES_MAX;

/// What separates the parts of a route.
const SEPARATORS: [char; 4] = ['/', '?', '&', '='];
/// How our tokens and secret IDs, our join tokens, Vault's tokens and JWTs start.
const SECRET_PREFIXES: [&str; 6] = ["chy_", "chy1.", "hvs.", "hvb.", "hvr.", "eyJ"];
/// Vault has routes such as `auth/token/lookup/TOKEN`. From that position on, a part of this length may be a secret.
const AUTH_SECRET_BYTES_MIN: usize = 16;

/// The operation and the names in a request, without secrets. Every audit record of the request has it.
#[derive(Clone, Debug)]
pub struct Route {
    text: Text,
    /// Whether someone other than the caller can have chosen the key that a name in the route stands for.
    pub is_indirect: bool,
    /// Set if the request is a batch that takes several calls.
    pub batch: Option<Arc<BatchCharge>>,
    /// The request as policies see it. It is not redacted, so it must not be recorded.
    pub vault: Option<VaultRequest>,
}

impl Route {
    /// Creates a route from untrusted text. Each part that may be a secret becomes `*`.
    #[must_use]
    pub fn new(sent: &str) -> Self {
        let mut text = String::with_capacity(sent.len());
        let mut auth = None;
        for (position, piece) in sent.split_inclusive(SEPARATORS).enumerate() {
            let part = piece.trim_end_matches(SEPARATORS);
            let is_secret = SECRET_PREFIXES.iter().any(|prefix| part.starts_with(prefix))
                || (auth.is_some_and(|auth: usize| position > auth + 2) && part.len() >= AUTH_SECRET_BYTES_MIN);
            auth = auth.or((part == "auth").then_some(position));
            text.extend([if is_secret { "*" } else { part }, piece.get(part.len()..).unwrap_or_default()]);
        }
        text.truncate(text.floor_char_boundary(AUDIT_ROUTE_BYTES_MAX));
        Self { text: Text::sanitize(&text), is_indirect: false, vault: None, batch: None }
    }

    /// Returns the route of an HTTP request. It omits the query, which can hold secrets.
    #[must_use]
    pub fn of_http(method: &http::Method, uri: &http::Uri) -> Self {
        Self::new(&[method.as_str(), uri.path()].join(" "))
    }

    /// Returns the route as it is recorded.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.text.as_str()
    }

    pub(super) fn add_to_detail(&self, detail: Detail) -> Detail {
        let detail = detail.with("route", DetailValue::Text(self.text.clone()));
        if self.is_indirect { detail.count("indirect", 1) } else { detail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_has_names_but_no_secrets() {
        for (sent, recorded) in [
            ("PUT /v1/transit/encrypt/anarchy_1/", "PUT /v1/transit/encrypt/anarchy_1/"),
            ("PUT /v1/auth/kubernetes-prod-eu-west/login", "PUT /v1/auth/kubernetes-prod-eu-west/login"),
            ("GET /v1/a/auth/token/lookup/0b6e1c52-5a54-4d0c/x", "GET /v1/a/auth/token/lookup/*/x"),
            ("GET /v1/sys/chy_01_02/hvs.abc", "GET /v1/sys/*/*"),
            ("TrentService.Sign?KeyId=eyJh.eyJi.c&AliasName=\"", "TrentService.Sign?KeyId=*&AliasName=?"),
        ] {
            assert_eq!(Route::new(sent).as_str(), recorded);
        }
        assert_eq!(Route::new(&"a/".repeat(9_000)).as_str().len(), AUDIT_ROUTE_BYTES_MAX);
    }
}
