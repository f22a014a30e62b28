//! Fetches documents from other organizations over HTTPS, for `federation` and `issuer_keys`.

use std::sync::Arc;

use ca::federation::parse_bundle;
use ca::{AcceptedPeers, Bundles, Endpoint, EndpointProfile, SpiffeVerifier};
use chancery_client::https::{self, GetRequest};
use rustls::ClientConfig;
use state::{Command, State};
use types::limits::{BUNDLE_REDIRECTS_MAX, FEDERATED_BUNDLE_BYTES_MAX, FETCH_ERROR_BYTES_MAX};

use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Fetches a document over HTTPS. Redirects are followed but not remembered, and each target must pass the same
/// checks as the endpoint.
pub(super) async fn fetch(node: &Node, state: &State, endpoint: &Endpoint) -> Result<String, String> {
    let tls = tls_config_for(node, state, &endpoint.profile)?;
    let mut target = endpoint.clone();
    for _ in 0..=BUNDLE_REDIRECTS_MAX {
        let request = GetRequest {
            url: &target.url,
            tls: Arc::clone(&tls),
            bearer_token: None,
            max_bytes: FEDERATED_BUNDLE_BYTES_MAX,
        };
        let response = https::get(request).await.map_err(|error| error.to_string())?;
        match (response.status, response.location) {
            (200, _) => {
                return String::from_utf8(response.body).map_err(|_| "the response is not valid UTF-8".to_owned());
            }
            (301 | 302 | 303 | 307 | 308, Some(next)) => {
                // The location may be a relative reference (RFC 9110 §10.2.2).
                let is_path = next.starts_with('/') && !next.starts_with("//");
                target.url = if is_path { origin(&target.url) + &next } else { next };
                target.check().map_err(|refusal| refusal.message)?;
            }
            (status, _) => return Err(format!("the server returned HTTP status {status}")),
        }
    }
    Err("too many redirects".to_owned())
}

/// Proposes a `SetFetchError` change. If that fails, the next fetch proposes it again.
pub(super) async fn store_fetch_error(unsealed: &UnsealedNode, command: Command) {
    if let Err(refusal) = unsealed.propose_as_leader(command).await {
        tracing::debug!(%refusal, "failed to store the status of a fetch");
    }
}

/// Prepares an error for storage and display. It may quote the remote server, so it is shortened and only printable
/// ASCII is kept.
pub(super) fn fetch_error(reason: &str) -> String {
    reason.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' }).take(FETCH_ERROR_BYTES_MAX).collect()
}

fn tls_config_for(node: &Node, state: &State, profile: &EndpointProfile) -> Result<Arc<ClientConfig>, String> {
    match (profile, &node.config.web.authorities) {
        (EndpointProfile::Web, Some(file)) => https::tls_from_file(file),
        (EndpointProfile::Web, None) => {
            let native = rustls_native_certs::load_native_certs();
            https::tls_from_roots(native.certs).map_err(|error| error.to_string())
        }
        // Verify against the newest stored bundle of the endpoint's trust domain, which may be a third trust
        // domain.
        (EndpointProfile::Spiffe(id), _) => {
            let trust_domain = id.trust_domain();
            let foreign = || parse_bundle(trust_domain, &state.federation(trust_domain)?.document).ok();
            let own = state.bundle().filter(|own| own.trust_domain == *trust_domain);
            let bundle = own.or_else(foreign).ok_or_else(|| format!("no bundle is stored for `{trust_domain}`"))?;
            let verifier =
                SpiffeVerifier::new(Arc::new(Bundles::new([bundle])), AcceptedPeers::Ids([id.clone()].into()));
            https::tls_from_verifier(verifier).map_err(|error| error.to_string())
        }
    }
}

/// Returns the `https://host[:port]` part of a URL.
fn origin(url: &str) -> String {
    url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_strips_path() {
        for (url, expected) in [
            ("https://other.example/bundle", "https://other.example"),
            ("https://other.example:8443/a/b", "https://other.example:8443"),
            ("https://other.example", "https://other.example"),
        ] {
            assert_eq!(origin(url), expected);
        }
    }
}
