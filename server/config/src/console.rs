//! The `[console]` section: whether and where this node serves the web console.

use std::net::SocketAddr;

use serde::Deserialize;
use url::Url;

use crate::loopback::is_loopback;

/// Console settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleSettings {
    /// Whether this node serves the console. Defaults to true.
    pub enabled: Option<bool>,
    /// The URL at which browsers reach the console. Defaults to the host that each request names.
    pub url: Option<String>,
    /// A loopback address and port that also serves the console, without TLS.
    pub listen: Option<SocketAddr>,
}

/// Resolved console settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsoleConfig {
    /// Whether this node serves the console.
    pub enabled: bool,
    /// The configured URL as `scheme://host[:port]`, as a browser sends it in `Origin`.
    pub origin: Option<String>,
    /// The address of the listener without TLS.
    pub listen: Option<SocketAddr>,
}

impl ConsoleSettings {
    pub(crate) fn resolve(self) -> Result<ConsoleConfig, String> {
        let Self { enabled, url, listen } = self;
        let enabled = enabled.unwrap_or(true);
        match listen {
            Some(_) if !enabled => Err("`listen` is set, but `enabled` is false: remove one of them".to_owned()),
            None if !enabled && url.is_some() => {
                Err("`url` is set, but `enabled` is false: remove one of them".to_owned())
            }
            Some(address) if !address.ip().is_loopback() => {
                Err(format!("`listen` has no TLS, so it must be a loopback address such as 127.0.0.1, not {address}"))
            }
            _ => Ok(ConsoleConfig { enabled, origin: url.as_deref().map(parse_origin).transpose()?, listen }),
        }
    }
}

fn parse_origin(text: &str) -> Result<String, String> {
    let url = Url::parse(text).ok().filter(|url| {
        let is_secure = url.scheme() == "https" || (url.scheme() == "http" && url.host_str().is_some_and(is_loopback));
        let rest = url.as_str().strip_prefix(url.origin().ascii_serialization().as_str());
        is_secure && matches!(rest, Some("/" | "/console" | "/console/"))
    });
    url.map(|url| url.origin().ascii_serialization()).ok_or_else(|| {
        format!("`url`: `{text}` must have the form https://host[:port], or http://127.0.0.1:PORT for `listen`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_an_origin_with_tls_or_on_loopback() {
        for (text, expected) in [
            ("https://KMS.example:443", Some("https://kms.example")),
            ("https://kms.example:7443/console/", Some("https://kms.example:7443")),
            ("http://127.0.0.1:7447", Some("http://127.0.0.1:7447")),
            ("http://kms.example", None),
            ("https://kms.example/prefix", None),
            ("https://user@kms.example", None),
            ("https://kms.example/?a", None),
            ("kms.example", None),
        ] {
            assert_eq!(parse_origin(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn listener_needs_loopback_and_an_enabled_console() {
        let accepts = |address: &str, enabled| {
            ConsoleSettings { enabled, url: None, listen: Some(address.parse().expect("an address")) }.resolve().is_ok()
        };
        assert!(accepts("127.0.0.1:7447", None) && accepts("[::1]:0", Some(true)));
        assert!(!accepts("0.0.0.0:7447", None) && !accepts("127.0.0.1:7447", Some(false)));
    }
}
