//! SPIFFE Federation (§5): bundle endpoints, how their servers are authenticated, and which of two bundles is newer.
//! Fetching is done outside this crate.

use serde::{Deserialize, Serialize};
use types::{Reason, Refusal, SpiffeId, TrustDomain};

use crate::Bundle;
use crate::limits::{ENDPOINT_URL_BYTES_MAX, FEDERATED_BUNDLE_BYTES_MAX};

/// The bundle endpoint of a trust domain. All parameters are explicit, and none is inferred from another (§5.1).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// The endpoint's URL, in the form `https://host/path`.
    pub url: String,
    /// How the endpoint's server is authenticated.
    pub profile: EndpointProfile,
}

/// How the server of a bundle endpoint is authenticated (§5.2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EndpointProfile {
    /// `https_web`: with a Web PKI certificate for the host name.
    Web,
    /// `https_spiffe`: with an X.509-SVID for this ID, verified against the stored bundle of its trust domain.
    Spiffe(SpiffeId),
}

impl Endpoint {
    /// Validates the endpoint's URL.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with a description of the expected format.
    pub fn check(&self) -> Result<(), Refusal> {
        let https = self.url.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
        let authority = https.map(|(_, rest)| rest.split('/').next().unwrap_or_default());
        // User info and fragments are not allowed (§5.1). Characters other than printable ASCII must be
        // percent-encoded.
        let is_plain = self.url.len() <= ENDPOINT_URL_BYTES_MAX && self.url.bytes().all(|byte| byte.is_ascii_graphic());
        let is_host = |host: &str| !host.is_empty() && !host.contains('@') && !host.starts_with(':');
        if authority.is_some_and(is_host) && is_plain && !self.url.contains('#') {
            return Ok(());
        }
        let excerpt: String = self.url.chars().take(120).collect();
        let message = format!("invalid bundle endpoint URL `{excerpt}`: use https://host/path, without user info");
        Err(Refusal::invalid(message))
    }
}

/// Parses a foreign trust domain's bundle, as fetched from its endpoint or supplied by an operator.
///
/// # Errors
/// Returns `InvalidArgument` if the document is not a bundle, or `LimitExceeded` if it is too large.
pub fn parse_bundle(trust_domain: &TrustDomain, document: &str) -> Result<Bundle, Refusal> {
    if document.len() > FEDERATED_BUNDLE_BYTES_MAX {
        let message = format!("a federated bundle can be at most {FEDERATED_BUNDLE_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    let parsed = Bundle::from_json(trust_domain.clone(), document);
    parsed.map_err(|error| Refusal::invalid(error.to_string()))
}

/// Returns true if a fetched bundle should replace the stored one (§5.2.2).
///
/// The higher sequence wins. If either bundle has no sequence, the fetched one wins unless its keys are the same.
#[must_use]
pub fn is_newer(fetched: &Bundle, stored: &Bundle) -> bool {
    let keys_differ = fetched.roots != stored.roots || fetched.jwt_keys != stored.jwt_keys;
    match (fetched.sequence, stored.sequence) {
        (0, _) | (_, 0) => keys_differ,
        (fetched, stored) => fetched > stored,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p50_endpoint_url_is_https_without_user_info() {
        for (url, good) in [
            ("https://example.org/bundle", true),
            ("https://example.org:8443", true),
            ("HTTPS://Example.org", true),
            ("https://[::1]:8443/bundle?a=b", true),
            ("http://example.org/bundle", false),
            ("https://admin@example.org/bundle", false),
            ("https:///bundle", false),
            ("https://:443/bundle", false),
            ("https://example.org/a#b", false),
            ("https://example.org/a b", false),
            ("example.org", false),
        ] {
            let endpoint = Endpoint { url: url.to_owned(), profile: EndpointProfile::Web };
            assert_eq!(endpoint.check().is_ok(), good, "{url}");
        }
    }

    #[test]
    fn p56_higher_sequence_or_latest_fetch_wins() {
        let bundle = |sequence, root: &[u8]| {
            let trust_domain = TrustDomain::parse("td").expect("valid trust domain");
            Bundle { sequence, roots: vec![root.to_vec()], ..Bundle::from_authorities(trust_domain, 0, []) }
        };
        for (fetched, stored, newer) in [
            (bundle(2, b"a"), bundle(1, b"b"), true),
            (bundle(1, b"a"), bundle(2, b"b"), false),
            (bundle(2, b"a"), bundle(2, b"b"), false),
            (bundle(0, b"a"), bundle(0, b"b"), true),
            (bundle(0, b"a"), bundle(0, b"a"), false),
            (bundle(0, b"a"), bundle(7, b"b"), true),
        ] {
            assert_eq!(is_newer(&fetched, &stored), newer, "{} {}", fetched.sequence, stored.sequence);
        }
    }
}
