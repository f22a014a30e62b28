//! The `http-01` challenge (RFC 8555 §8.3).
//!
//! An ACME client controls the addresses and redirects that the leader follows here. Every address is therefore checked
//! before the connection, and errors never quote a response (RFC 8555 §10.4).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use config::AcmeConfig;
use reqwest::header::LOCATION;
use reqwest::{Client, Response, redirect};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use transport::https::tls_from_verifier;
use url::{Host, Url};

use super::Failure;
use super::dns::Resolver;

const REDIRECTS_MAX: usize = 10;
/// A failure names the host of a redirect, and is written to the Raft log.
const LOCATION_BYTES_MAX: usize = 2_048;
/// A key authorization has less than 100 bytes.
const BODY_BYTES_MAX: usize = 1_024;
/// Divided between the addresses of a host.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 8;
const USER_AGENT: &str = concat!("chancery-acme/", env!("CARGO_PKG_VERSION"));

/// Checks that `domain`, which may be an IP address as a URL has it, serves `key_authorization` at the challenge's
/// well-known path.
pub(super) async fn validate(
    config: &AcmeConfig,
    resolver: &Resolver,
    domain: &str,
    token: &str,
    key_authorization: &str,
) -> Result<(), Failure> {
    let url = Url::parse(&format!("http://{domain}:{}/.well-known/acme-challenge/{token}", config.http_port));
    // The URL parser reads a name such as `0x7f.1` as an address.
    let url = url.ok().filter(|url| url.host_str() == Some(domain));
    let mut url = url.ok_or_else(|| Failure::dns(format!("`{domain}` is not a valid host name")))?;
    for _ in 0..=REDIRECTS_MAX {
        let response = get(config, resolver, &url).await?;
        match response.status().as_u16() {
            200 => return check_body(response, domain, key_authorization).await,
            301 | 302 | 303 | 307 | 308 => {
                let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
                if location.is_some_and(|location| location.len() > LOCATION_BYTES_MAX) {
                    return Err(Failure::connection(format!("`{domain}` redirected to a URL that is too long")));
                }
                let target = location.and_then(|location| url.join(location).ok());
                url = target.filter(|target| is_allowed_redirect(config, target)).ok_or_else(|| {
                    Failure::connection(format!("`{domain}` must redirect only to HTTP port 80 or HTTPS port 443"))
                })?;
            }
            status => {
                let detail = format!("the request for the challenge file of `{domain}` returned HTTP status {status}");
                return Err(Failure::incorrect_response(detail));
            }
        }
    }
    Err(Failure::connection(format!("`{domain}` redirected more than {REDIRECTS_MAX} times")))
}

/// Returns the addresses of `host` that validation may connect to, of which there is at least one.
pub(super) async fn allowed_addresses(
    config: &AcmeConfig,
    resolver: &Resolver,
    host: &Host<&str>,
    port: u16,
) -> Result<Vec<SocketAddr>, Failure> {
    let addresses = match *host {
        Host::Domain(name) => resolver.addresses(name).await?,
        Host::Ipv4(ip) => vec![IpAddr::V4(ip)],
        Host::Ipv6(ip) => vec![IpAddr::V6(ip)],
    };
    let allowed = addresses.into_iter().filter(|ip| is_allowed_address(config, *ip));
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = allowed.map(|ip| SocketAddr::new(ip, port)).partition(SocketAddr::is_ipv4);
    let addresses: Vec<_> = ipv6.into_iter().take(ADDRESSES_MAX).chain(ipv4.into_iter().take(ADDRESSES_MAX)).collect();
    if addresses.is_empty() {
        return Err(Failure::connection(format!(
            "`{host}` has only loopback, link-local or metadata addresses: use dns-01, or set `acme.allowed_networks`"
        )));
    }
    Ok(addresses)
}

/// Connects only to addresses that it has checked, so that a second DNS response cannot change them.
async fn get(config: &AcmeConfig, resolver: &Resolver, url: &Url) -> Result<Response, Failure> {
    let host = url.host_str().unwrap_or_default();
    let port = url.port_or_known_default().unwrap_or_default();
    let addresses = allowed_addresses(config, resolver, &url.host().unwrap_or(Host::Domain("")), port).await?;
    let first = addresses.first().map(ToString::to_string).unwrap_or_default();
    let failed = |error: &dyn std::fmt::Debug| {
        tracing::debug!(?error, host, "a request for an ACME challenge failed");
        Failure::connection(format!("no HTTP response from `{host}` at {first}: check the server and any firewall"))
    };
    let tls = tls_from_verifier(Arc::new(AnyCertificate)).map_err(|error| failed(&error))?;
    let client = Client::builder()
        .no_proxy()
        .resolve_to_addrs(host, &addresses)
        .tls_backend_preconfigured(Arc::unwrap_or_clone(tls))
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(USER_AGENT)
        .build()
        .map_err(|error| failed(&error))?;
    let response = client.get(url.clone()).send().await;
    response.map_err(|error| failed(&error))
}

async fn check_body(mut response: Response, domain: &str, key_authorization: &str) -> Result<(), Failure> {
    let truncated = |_: reqwest::Error| Failure::connection(format!("the response from `{domain}` is incomplete"));
    let mut body = Vec::new();
    while body.len() <= BODY_BYTES_MAX {
        match response.chunk().await.map_err(truncated)? {
            Some(chunk) => body.extend_from_slice(&chunk),
            None if body.trim_ascii_end() == key_authorization.as_bytes() => return Ok(()),
            None => break,
        }
    }
    Err(Failure::incorrect_response(format!("the challenge file of `{domain}` is not the key authorization")))
}

fn is_allowed_redirect(config: &AcmeConfig, url: &Url) -> bool {
    let is_allowed_port = match (url.scheme(), url.port_or_known_default()) {
        ("http", Some(port)) => port == 80 || port == config.http_port,
        ("https", Some(port)) => port == 443,
        _ => false,
    };
    is_allowed_port && url.username().is_empty() && url.password().is_none()
}

fn is_allowed_address(config: &AcmeConfig, ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    !is_blocked(ip) || config.allowed_networks.iter().any(|network| network.contains(&ip))
}

/// Returns whether `ip` is local to this host or link, or is a cloud's metadata service. Private networks are allowed,
/// because they hold most of a company's servers.
fn is_blocked(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // Alibaba Cloud, Azure and Oracle Cloud. The other providers use a link-local address.
            let is_metadata = matches!(ip.octets(), [100, 100, 100, 200] | [168, 63, 129, 16] | [192, 0, 0, 192]);
            is_metadata || ip.is_link_local() || matches!(ip.octets(), [0 | 127 | 224..=255, ..])
        }
        IpAddr::V6(ip) => match ip.segments() {
            // NAT64 (RFC 6052) and 6to4 (RFC 3056) addresses contain an IPv4 address.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                is_blocked(IpAddr::V4(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low))))
            }
            // Loopback and unspecified, then the metadata services of AWS and Google Cloud.
            [0, ..] | [0xfd00, 0xec2, ..] | [0xfd20, 0xce, ..] => true,
            _ => ip.is_unicast_link_local() || ip.is_multicast(),
        },
    }
}

/// Accepts any TLS server. The server may not have a valid certificate yet, and the key
/// authorization is the only proof that counts.
#[derive(Debug)]
pub(super) struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto::tls::web_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use axum::response::Redirect;
    use axum::{Router, routing};
    use hickory_resolver::proto::rr::RData;
    use tokio::net::TcpListener;

    use super::super::dns::tests::resolver_with;
    use super::*;

    fn config(http_port: u16, allowed: &[&str]) -> AcmeConfig {
        let allowed_networks = allowed.iter().map(|network| network.parse().expect("a network")).collect();
        AcmeConfig { dns_resolvers: Vec::new(), http_port, tls_port: 443, allowed_networks }
    }

    #[test]
    fn local_and_metadata_addresses_are_blocked() {
        let is_allowed = |ip: &str| is_allowed_address(&config(80, &[]), ip.parse().expect("an address"));
        let ipv4 = ["127.0.0.2", "0.0.0.0", "169.254.169.254", "168.63.129.16", "100.100.100.200", "224.0.0.1"];
        let ipv6 = ["::", "::1", "fe80::1", "fd00:ec2::254", "::ffff:127.0.0.1", "64:ff9b::a9fe:a9fe", "2002:7f00:1::"];
        for ip in ipv4.into_iter().chain(ipv6) {
            assert!(!is_allowed(ip), "{ip}");
        }
        for ip in ["10.0.0.1", "100.64.0.1", "192.0.2.1", "fd12::1", "2001:db8::1", "::ffff:10.0.0.1"] {
            assert!(is_allowed(ip), "{ip}");
        }
    }

    #[tokio::test]
    async fn only_the_key_authorization_from_an_allowed_server_passes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("bound").port();
        let redirect = |target: &'static str| routing::get(move || async move { Redirect::temporary(target) });
        let files = Router::new()
            .route("/good", routing::get(|| async { "expected\r\n" }))
            .route("/wrong", routing::get(|| async { "private" }))
            .route("/long", routing::get(|| async { format!("expected{}", " ".repeat(BODY_BYTES_MAX)) }))
            .route("/moved", redirect("good"))
            .route("/loop", redirect("loop"))
            .route("/port", redirect("http://a.example.org:22/"))
            .route("/huge", routing::get(|| async { Redirect::temporary(&format!("http://{}/", "a".repeat(9_000))) }))
            .route("/blocked", redirect("http://127.0.0.2/"));
        let routes = Router::new().nest("/.well-known/acme-challenge", files);
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let resolver = resolver_with(vec![("a.example.org.", RData::from(Ipv4Addr::LOCALHOST))]).await;

        let allowed = config(port, &["127.0.0.1/32"]);
        for token in ["good", "moved"] {
            assert_eq!(validate(&allowed, &resolver, "a.example.org", token, "expected").await, Ok(()));
        }
        assert_eq!(validate(&allowed, &resolver, "127.0.0.1", "good", "expected").await, Ok(()));
        for (config, domain, token, expected) in [
            (&allowed, "[::1]", "good", "only loopback"),
            (&allowed, "a.example.org", "wrong", "is not the key authorization"),
            (&allowed, "a.example.org", "long", "is not the key authorization"),
            (&allowed, "a.example.org", "missing", "status 404"),
            (&allowed, "a.example.org", "loop", "more than 10 times"),
            (&allowed, "a.example.org", "port", "must redirect only"),
            (&allowed, "a.example.org", "huge", "too long"),
            (&allowed, "a.example.org", "blocked", "only loopback"),
            (&allowed, "b.example.org", "good", "no A or AAAA record"),
            (&allowed, "0x7f.1", "good", "not a valid host name"),
            (&config(port, &[]), "a.example.org", "good", "only loopback"),
        ] {
            let Failure { detail, .. } = validate(config, &resolver, domain, token, "expected").await.expect_err(token);
            assert!(detail.contains(expected) && !detail.contains("private"), "{token}: {detail}");
        }
    }
}
