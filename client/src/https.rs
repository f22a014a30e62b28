//! One GET over HTTPS, for documents that others publish: the bundles of other trust domains, the pods of a Kubernetes node. It follows no redirect and
//! reads no more than it is told to; who the server must be is said by the TLS configuration.
//!
//! The other side is third-party software, so this module allows TLS 1.2 as well as TLS 1.3.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{ClientBuilder, Url, header, redirect};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// The whole exchange ends within this time.
const PATIENCE: Duration = Duration::from_secs(10);
/// Some servers and proxies reject requests without one.
const USER_AGENT: &str = concat!("chancery/", env!("CARGO_PKG_VERSION"));

/// What is asked for.
#[derive(Debug)]
pub struct Get<'a> {
    /// `https://host[:port]/path`.
    pub url: &'a str,
    /// Whom to believe.
    pub tls: Arc<ClientConfig>,
    /// A token to show.
    pub bearer: Option<&'a str>,
    /// Longer answers are refused.
    pub bytes_max: usize,
}

/// What came back, whatever its status.
#[derive(Debug)]
pub struct Answer {
    /// For example 200.
    pub status: u16,
    /// Where a redirect leads.
    pub location: Option<String>,
    /// The body.
    pub body: Vec<u8>,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    /// Not an address that this can fetch from.
    #[error("`{0}` is not the address of an HTTPS server")]
    Url(String),
    /// DNS, TCP, the proxy or TLS.
    #[error("no connection: {0}")]
    Connect(String),
    /// HTTP.
    #[error("no answer: {0}")]
    Http(String),
    /// The body broke off or is too long.
    #[error("the answer cannot be read: {0}")]
    Body(String),
    /// Nothing in time.
    #[error("no answer within {} s", PATIENCE.as_secs())]
    TimedOut,
}

/// Returns a client configuration that trusts these CAs (DER), checks the host name, and sends no client certificate.
/// CA certificates that cannot be parsed are ignored.
///
/// # Errors
/// If the provider has no usable cipher suite.
pub fn tls_of_roots(
    roots: impl IntoIterator<Item = CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    let config =
        ClientConfig::builder_with_provider(crypto::tls::web_provider()).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_root_certificates(store).with_no_client_auth()))
}

/// Believes whomever that verifier does.
///
/// # Errors
/// If the provider has no usable cipher suite.
pub fn tls_of_verifier(verifier: Arc<dyn ServerCertVerifier>) -> Result<Arc<ClientConfig>, rustls::Error> {
    let config =
        ClientConfig::builder_with_provider(crypto::tls::web_provider()).with_safe_default_protocol_versions()?;
    // rustls' word for every verifier but its own.
    let config = config.dangerous().with_custom_certificate_verifier(verifier);
    Ok(Arc::new(config.with_no_client_auth()))
}

/// Like [`tls_of_roots`], with the CAs in a PEM or DER file.
///
/// # Errors
/// When it cannot be read or holds none.
pub fn tls_of_file(path: &std::path::Path) -> Result<Arc<ClientConfig>, String> {
    let roots = crate::pki_file::certificates(path).map_err(|error| error.to_string())?;
    tls_of_roots(roots).map_err(|error| error.to_string())
}

/// The TLS configuration of a listener for public documents: no client certificates and no session resumption.
///
/// # Errors
/// If the provider has no usable cipher suite.
pub fn server_config(certificate: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig, rustls::Error> {
    let config =
        ServerConfig::builder_with_provider(crypto::tls::web_provider()).with_safe_default_protocol_versions()?;
    let mut config = config.with_no_client_auth().with_cert_resolver(certificate);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Fetches a document, through the proxy in `HTTPS_PROXY` unless `NO_PROXY` lists the host.
///
/// # Errors
/// When there is no answer, or it is too long. A status that is no success is an answer.
pub async fn get(request: Get<'_>) -> Result<Answer, HttpsError> {
    exchange(ClientBuilder::new(), request).await
}

/// Like [`get`], but never uses a proxy. For services on the same host, such as the kubelet.
///
/// # Errors
/// As [`get`].
pub async fn get_direct(request: Get<'_>) -> Result<Answer, HttpsError> {
    exchange(ClientBuilder::new().no_proxy(), request).await
}

async fn exchange(client: ClientBuilder, Get { url, tls, bearer, bytes_max }: Get<'_>) -> Result<Answer, HttpsError> {
    let parsed = Url::parse(url).ok().filter(|url| url.scheme() == "https");
    let url = parsed.ok_or_else(|| HttpsError::Url(url.chars().take(120).collect()))?;
    let client = client
        .tls_backend_preconfigured(Arc::unwrap_or_clone(tls))
        .redirect(redirect::Policy::none())
        .timeout(PATIENCE)
        .user_agent(USER_AGENT)
        .build()
        .map_err(classify)?;
    let mut request = client.get(url).header(header::ACCEPT, "application/json");
    if let Some(token) = bearer {
        request = request.bearer_auth(token);
    }
    let mut response = request.send().await.map_err(classify)?;
    let status = response.status().as_u16();
    let location = response.headers().get(header::LOCATION).and_then(|to| to.to_str().ok()).map(str::to_owned);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(classify)? {
        if chunk.len() > bytes_max - body.len() {
            return Err(HttpsError::Body(format!("it is larger than {bytes_max} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Answer { status, location, body })
}

fn classify(error: reqwest::Error) -> HttpsError {
    // The outer message only names the stage that failed; its sources have the reason.
    let sources = std::iter::successors(error.source(), |&source| source.source());
    let why = sources.map(ToString::to_string).filter(|why| !why.starts_with("client error")).collect::<Vec<_>>();
    let why = if why.is_empty() { error.to_string() } else { why.join(": ") };
    if error.is_timeout() {
        HttpsError::TimedOut
    } else if error.is_connect() {
        HttpsError::Connect(why)
    } else if error.is_body() || error.is_decode() {
        HttpsError::Body(why)
    } else {
        HttpsError::Http(why)
    }
}
