//! Other trust domains whose workloads ours may know (SPIFFE Federation §5): where their bundles are fetched, how whoever answers there is recognised,
//! and which of two bundles counts. Fetching them is the edge's work.

use serde::{Deserialize, Serialize};
use types::limits::{ENDPOINT_URL_BYTES_MAX, FEDERATED_BUNDLE_BYTES_MAX};
use types::{Reason, Refusal, SpiffeId, TrustDomain};

use crate::Bundle;

/// Where the bundle of a trust domain is published. Nothing of it follows from anything else (§5.1).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// `https://host/path`.
    pub url: String,
    /// How the server there is recognised.
    pub profile: EndpointProfile,
}

/// The ways to recognise the server of a bundle endpoint (§5.2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EndpointProfile {
    /// `https_web`: by the authorities that everybody believes, under the host's name.
    Web,
    /// `https_spiffe`: by an X.509-SVID of this id, against the bundle of its trust domain as it is held.
    Spiffe(SpiffeId),
}

impl Endpoint {
    /// Whether bundles can be fetched there.
    ///
    /// # Errors
    /// `InvalidArgument`, with what a URL of an endpoint is.
    pub fn check(&self) -> Result<(), Refusal> {
        let https = self.url.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
        let authority = https.map(|(_, rest)| rest.split('/').next().unwrap_or_default());
        // No user and no fragment (§5.1); what is not plain ASCII is written otherwise in a URL.
        let is_plain = self.url.len() <= ENDPOINT_URL_BYTES_MAX && self.url.bytes().all(|byte| byte.is_ascii_graphic());
        let is_host = |host: &str| !host.is_empty() && !host.contains('@') && !host.starts_with(':');
        if authority.is_some_and(is_host) && is_plain && !self.url.contains('#') {
            return Ok(());
        }
        let shown: String = self.url.chars().take(120).collect();
        let message = format!("`{shown}` is not the URL of a bundle endpoint: https://host/path, without a user");
        Err(Refusal::new(Reason::InvalidArgument, message))
    }
}

/// The bundle of another trust domain, as its endpoint or an operator says it.
///
/// # Errors
/// `InvalidArgument` when it is none, or longer than anybody's.
pub fn read_bundle(trust_domain: &TrustDomain, document: &str) -> Result<Bundle, Refusal> {
    if document.len() > FEDERATED_BUNDLE_BYTES_MAX {
        let message = format!("a bundle of another trust domain has at most {FEDERATED_BUNDLE_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    let read = Bundle::from_json(trust_domain.clone(), document);
    read.map_err(|fault| Refusal::new(Reason::InvalidArgument, fault.to_string()))
}

/// Whether a bundle that was fetched takes the place of the one that is held: the higher sequence counts, and of two without one the newer
/// (§5.2.2). One that says the same changes nothing.
#[must_use]
pub fn is_newer(fetched: &Bundle, held: &Bundle) -> bool {
    let says_more = fetched.roots != held.roots || fetched.jwt_keys != held.jwt_keys;
    match (fetched.sequence, held.sequence) {
        (0, _) | (_, 0) => says_more,
        (fetched, held) => fetched > held,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p50_the_url_of_an_endpoint_is_https_without_a_user() {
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
    fn p56_bundles_are_ordered_by_sequence_and_without_one_the_newest_wins() {
        let bundle = |sequence, root: &[u8]| {
            let trust_domain = TrustDomain::parse("td").expect("a name");
            Bundle { sequence, roots: vec![root.to_vec()], ..Bundle::of_authorities(trust_domain, 0, []) }
        };
        for (fetched, held, newer) in [
            (bundle(2, b"a"), bundle(1, b"b"), true),
            (bundle(1, b"a"), bundle(2, b"b"), false),
            (bundle(2, b"a"), bundle(2, b"b"), false),
            (bundle(0, b"a"), bundle(0, b"b"), true),
            (bundle(0, b"a"), bundle(0, b"a"), false),
            (bundle(0, b"a"), bundle(7, b"b"), true),
        ] {
            assert_eq!(is_newer(&fetched, &held), newer, "{} {}", fetched.sequence, held.sequence);
        }
    }
}
