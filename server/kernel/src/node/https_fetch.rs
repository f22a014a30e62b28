//! Fetches documents from other organizations over HTTPS, for `federation`, `provider_keys` and console logins.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ca::federation::parse_bundle;
use ca::{AcceptedPeers, Bundles, Endpoint, EndpointProfile, SpiffeVerifier};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use serde_json::{Map, Value};
use state::{Command, State};
use transport::https::{self, GetRequest, HttpResponse};
use url::{Host, Url};

use crate::limits::{BUNDLE_REDIRECTS_MAX, FEDERATED_BUNDLE_BYTES_MAX, FETCH_ERROR_BYTES_MAX};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Timeout for resolving a host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches the documents of one OpenID Connect identity provider. The provider chooses the URL of its keys and any
/// redirects, so only its own host, which an admin chose, may have an internal address.
pub struct ProviderFetcher {
    tls: Arc<ClientConfig>,
    provider: Url,
}

impl ProviderFetcher {
    /// Uses the node's CAs for the Web PKI unless `ca_certificates` has any.
    pub fn new(node: &Node, state: &State, url: &str, ca_certificates: &[Vec<u8>]) -> Result<Self, String> {
        let tls = if ca_certificates.is_empty() {
            tls_config_for(node, state, &EndpointProfile::Web)?
        } else {
            let roots = ca_certificates.iter().cloned().map(CertificateDer::from);
            https::tls_from_roots(roots).map_err(|error| error.to_string())?
        };
        Ok(Self { tls, provider: Url::parse(url).map_err(|error| format!("invalid issuer URL: {error}"))? })
    }

    /// Fetches a document like [`fetch`].
    pub async fn fetch(&self, url: &str) -> Result<String, String> {
        follow_redirects(&self.tls, &web_endpoint(url)?, Some(&self.provider)).await
    }

    /// Returns the claims that the identity provider's UserInfo endpoint has for an access token (OpenID Connect Core
    /// §5.3), or none if its discovery document names no such endpoint. Redirects are not followed.
    pub async fn user_info(&self, url: &str, access_token: &str) -> Result<Map<String, Value>, String> {
        let parse = |json: &[u8]| {
            let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
            serde_json::from_slice::<Map<String, Value>>(json).map_err(|_| "the response is not a JSON object")
        };
        let location = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
        let document = parse(self.fetch(&location).await?.as_bytes())?;
        if document.get("issuer").and_then(Value::as_str) != Some(url) {
            return Err("the discovery document belongs to another issuer".to_owned());
        }
        let Some(url) = document.get("userinfo_endpoint").and_then(Value::as_str) else { return Ok(Map::new()) };
        web_endpoint(url)?;
        let tls = Arc::clone(&self.tls);
        let bearer_token = Some(access_token);
        let request = GetRequest { url, tls, bearer_token, max_bytes: FEDERATED_BUNDLE_BYTES_MAX };
        let response = send_for_provider(request, None, &self.provider).await?;
        if response.status != 200 {
            return Err(format!("the server returned HTTP status {}", response.status));
        }
        Some(parse(&response.body)?)
            .filter(|claims| claims.contains_key("sub"))
            .ok_or_else(|| "the response has no `sub`".to_owned())
    }

    /// Posts a form, and returns the response whatever its status. Redirects are not followed.
    pub async fn post_form(&self, url: &str, form: Vec<u8>) -> Result<HttpResponse, String> {
        web_endpoint(url)?;
        let tls = Arc::clone(&self.tls);
        let request = GetRequest { url, tls, bearer_token: None, max_bytes: FEDERATED_BUNDLE_BYTES_MAX };
        send_for_provider(request, Some(form), &self.provider).await
    }
}

/// Fetches a document over HTTPS. Redirects are followed but not remembered, and each target must pass the same
/// checks as the endpoint.
pub async fn fetch(node: &Node, state: &State, endpoint: &Endpoint) -> Result<String, String> {
    let tls = tls_config_for(node, state, &endpoint.profile)?;
    follow_redirects(&tls, endpoint, None).await
}

fn web_endpoint(url: &str) -> Result<Endpoint, String> {
    let endpoint = Endpoint { url: url.to_owned(), profile: EndpointProfile::Web };
    endpoint.check().map_err(|_| "the URL must be https://host/path, without user info")?;
    Ok(endpoint)
}

async fn follow_redirects(
    tls: &Arc<ClientConfig>,
    endpoint: &Endpoint,
    provider: Option<&Url>,
) -> Result<String, String> {
    let mut target = endpoint.clone();
    for _ in 0..=BUNDLE_REDIRECTS_MAX {
        let request = GetRequest {
            url: &target.url,
            tls: Arc::clone(tls),
            bearer_token: None,
            max_bytes: FEDERATED_BUNDLE_BYTES_MAX,
        };
        let response = match provider {
            Some(provider) => send_for_provider(request, None, provider).await?,
            None => https::get(request).await.map_err(|error| error.to_string())?,
        };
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

/// Checks the addresses of the request's host and connects only to those, so that a second DNS response cannot change
/// them. Posts `form` if there is one.
async fn send_for_provider(
    request: GetRequest<'_>,
    form: Option<Vec<u8>>,
    provider: &Url,
) -> Result<HttpResponse, String> {
    let url = Url::parse(request.url).map_err(|error| format!("invalid URL: {error}"))?;
    let port = url.port_or_known_default().unwrap_or_default();
    let addresses: Vec<SocketAddr> = match url.host().ok_or("the URL has no host")? {
        Host::Ipv4(ip) => vec![(ip, port).into()],
        Host::Ipv6(ip) => vec![(ip, port).into()],
        // A proxy may be able to resolve a name that this node cannot.
        Host::Domain(name) => match tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, port))).await {
            Ok(Ok(addresses)) => addresses.collect(),
            Ok(Err(_)) | Err(_) => Vec::new(),
        },
    };
    let host = url.host_str().unwrap_or_default();
    let is_provider_host = url.host_str() == provider.host_str();
    if !addresses.iter().all(|address| is_allowed_target(address.ip(), is_provider_host)) {
        return Err(format!(
            "`{host}` has a link-local address, or an internal one and is not the identity provider's host"
        ));
    }
    let response = https::send_to(request, form, host, &addresses).await;
    response.map_err(
        |error| {
            if addresses.is_empty() { format!("cannot resolve `{host}`: {error}") } else { error.to_string() }
        },
    )
}

/// Returns whether an identity provider's documents may be fetched from `ip`. Link-local addresses, which include the
/// metadata services of cloud providers, are never allowed.
fn is_allowed_target(ip: IpAddr, is_provider_host: bool) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            // The IANA registry of special-purpose addresses (RFC 6890).
            let is_reserved =
                matches!(ip.octets(), [0 | 224..=255, ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]);
            !ip.is_link_local() && (is_provider_host || !(ip.is_private() || ip.is_loopback() || is_reserved))
        }
        IpAddr::V6(ip) => match ip.segments() {
            // NAT64 (RFC 6052) and 6to4 (RFC 3056) addresses contain an IPv4 address.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                is_allowed_target(IpAddr::V4(((u32::from(high) << 16) | u32::from(low)).into()), is_provider_host)
            }
            [0x2000..=0x3fff, ..] => true,
            _ => is_provider_host && !ip.is_unicast_link_local(),
        },
    }
}

/// Proposes a `SetFetchError` change. If that fails, the next fetch proposes it again.
pub async fn store_fetch_error(unsealed: &UnsealedNode, command: Command) {
    if let Err(refusal) = unsealed.propose_as_leader(command).await {
        tracing::debug!(%refusal, "failed to store the status of a fetch");
    }
}

/// Prepares an error for storage and display. It may quote the remote server, so it is shortened and only printable
/// ASCII is kept.
pub fn fetch_error(reason: &str) -> String {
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
    fn only_the_provider_host_may_be_internal() {
        let internal = ["127.0.0.1", "10.0.0.1", "100.64.0.1", "0.0.0.0", "::1", "fd00::1", "::ffff:10.0.0.1"];
        let link_local = ["169.254.169.254", "fe80::1", "::ffff:169.254.169.254", "64:ff9b::a9fe:a9fe"];
        let public = ["8.8.8.8", "2600::1", "64:ff9b::808:808"];
        for (ips, expected) in [(&internal[..], [true, false]), (&link_local[..], [false; 2]), (&public[..], [true; 2])]
        {
            for ip in ips {
                let allowed =
                    [true, false].map(|is_provider| is_allowed_target(ip.parse().expect("an IP"), is_provider));
                assert_eq!(allowed, expected, "{ip}");
            }
        }
    }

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
