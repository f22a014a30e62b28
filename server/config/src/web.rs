//! The `[web]` section: the port that publishes this trust domain's public keys, and the CAs trusted when fetching
//! those of other trust domains.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Deserialize;

/// Web port settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebSettings {
    /// Address and port to bind. If unset, the web port is disabled.
    pub listen: Option<SocketAddr>,
    /// The OpenID Connect issuer URL of this trust domain. It must be the same on every node.
    pub issuer: Option<String>,
    /// A publicly trusted certificate chain in PEM, leaf first. If unset, the port presents an X.509-SVID.
    pub certificate: Option<PathBuf>,
    /// The private key of that certificate, PEM.
    pub key: Option<PathBuf>,
    /// PEM CA certificates for verifying foreign bundle endpoints. Defaults to the system's trust store.
    pub authorities: Option<PathBuf>,
}

/// Resolved web port settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebConfig {
    /// Address and port to bind.
    pub listen: Option<SocketAddr>,
    /// The issuer in JWTs, as `https://host[:port][/path]`.
    pub issuer: Option<String>,
    /// Paths of the certificate and its private key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// CA certificates for verifying foreign bundle endpoints.
    pub authorities: Option<PathBuf>,
}

impl WebSettings {
    pub(crate) fn resolve(self) -> Result<WebConfig, String> {
        let Self { listen, issuer, certificate, key, authorities } = self;
        let certificate = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate, key)),
            _ => return Err("set both `certificate` and `key`, or neither".to_owned()),
        };
        if let Some(issuer) = issuer.as_deref().filter(|issuer| !is_valid_issuer(issuer)) {
            return Err(format!(
                "`issuer`: `{issuer}` must have the form https://host/path, without a query or a trailing slash"
            ));
        }
        if listen.is_none() && (issuer.is_some() || certificate.is_some()) {
            return Err(
                "`issuer` and `certificate` need the web port: set `listen` (--web-listen), or remove them".into()
            );
        }
        Ok(WebConfig { listen, issuer, certificate, authorities })
    }
}

/// Validates an issuer URL (OpenID Connect Discovery 1.0 §3). Its path becomes a route, so route pattern syntax is
/// rejected: braces, and the older form of a segment that starts with a colon.
fn is_valid_issuer(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
    let rest = text.strip_prefix("https://").unwrap_or_default();
    !rest.is_empty()
        && !rest.starts_with('/')
        && !rest.ends_with('/')
        && !rest.contains("/:")
        && rest.bytes().all(is_plain)
}
