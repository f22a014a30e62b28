//! The `[[signals.poll]]` settings: where the leader fetches security events (docs/operate/sso.md).

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use types::{IdentityProviderName, Millis};
use url::Url;

use crate::loopback::is_loopback;

const INTERVAL_DEFAULT: Millis = Millis::from_secs(5);
const INTERVAL_MIN: Millis = Millis(100);
const INTERVAL_MAX: Millis = Millis::from_hours(1);

/// The settings of the Shared Signals receiver. They have no environment variables or flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SignalSettings {
    /// The event streams to poll.
    pub poll: Vec<PollSettings>,
}

/// The settings of one event stream with poll delivery (RFC 8936).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PollSettings {
    /// The name of the identity provider that signs the events.
    pub identity_provider: String,
    /// The stream's poll endpoint.
    pub url: String,
    /// The time between polls, for example `5s`.
    pub interval: Option<String>,
    /// The CAs that authenticate the endpoints. Defaults to the system's roots.
    pub ca_file: Option<PathBuf>,
    /// A file with the bearer token for the poll endpoint.
    pub token_file: Option<PathBuf>,
    /// The OAuth 2.0 token endpoint, for the client credentials grant.
    pub token_url: Option<String>,
    /// The OAuth 2.0 client ID.
    pub client_id: Option<String>,
    /// A file with the OAuth 2.0 client secret.
    pub client_secret_file: Option<PathBuf>,
    /// The OAuth 2.0 scopes to request, separated by spaces.
    pub scope: Option<String>,
}

/// A validated event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PollConfig {
    /// The identity provider that signs the events.
    pub provider: IdentityProviderName,
    /// The poll endpoint.
    pub url: Url,
    /// The time between polls.
    pub interval: Duration,
    /// The CAs that authenticate the endpoints, or `None` for the system's roots.
    pub ca_file: Option<PathBuf>,
    /// How the node authenticates to the poll endpoint.
    pub credentials: PollCredentials,
}

/// The source of the bearer token for a poll endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PollCredentials {
    /// A file that holds the token.
    TokenFile(PathBuf),
    /// The client credentials grant (RFC 6749 §4.4).
    Client {
        /// The token endpoint.
        token_url: Url,
        /// The client ID.
        id: String,
        /// The file that holds the client secret.
        secret_file: PathBuf,
        /// The scopes to request.
        scope: Option<String>,
    },
}

impl SignalSettings {
    pub(crate) fn resolve(self) -> Result<Vec<PollConfig>, String> {
        let mut streams: Vec<PollConfig> = Vec::new();
        for settings in self.poll {
            let stream = settings.resolve()?;
            if streams.iter().any(|other| other.url == stream.url) {
                return Err("two streams have the same `url`: remove one".to_owned());
            }
            streams.push(stream);
        }
        Ok(streams)
    }
}

impl PollSettings {
    fn resolve(self) -> Result<PollConfig, String> {
        let provider = IdentityProviderName::parse(&self.identity_provider)
            .map_err(|error| format!("`identity_provider`: {error}"))?;
        let interval = crate::parse_duration("interval", self.interval.as_deref())?.unwrap_or(INTERVAL_DEFAULT);
        if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
            return Err(format!("`interval` must be between {INTERVAL_MIN} and {INTERVAL_MAX}"));
        }
        let credentials = match (self.token_file, self.token_url, self.client_id, self.client_secret_file, self.scope) {
            (Some(file), None, None, None, None) => PollCredentials::TokenFile(file),
            (None, Some(token_url), Some(id), Some(secret_file), scope) => {
                PollCredentials::Client { token_url: parse_url("token_url", &token_url)?, id, secret_file, scope }
            }
            _ => {
                let advice = "set either `token_file`, or `token_url`, `client_id`, `client_secret_file` and \
                              optionally `scope`";
                return Err(advice.to_owned());
            }
        };
        let url = parse_url("url", &self.url)?;
        let token_uses_tls =
            matches!(&credentials, PollCredentials::Client { token_url, .. } if token_url.scheme() == "https");
        if self.ca_file.is_some() && url.scheme() != "https" && !token_uses_tls {
            return Err("`ca_file` needs an https URL".to_owned());
        }
        Ok(PollConfig { provider, url, interval: interval.to_std(), ca_file: self.ca_file, credentials })
    }
}

/// Parses a URL that receives a secret, and so must use TLS unless it is on this host.
fn parse_url(setting: &str, text: &str) -> Result<Url, String> {
    let is_secure =
        |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && url.host_str().is_some_and(is_loopback));
    let url =
        Url::parse(text).ok().filter(|url| is_secure(url) && url.username().is_empty() && url.password().is_none());
    url.ok_or_else(|| format!("`{setting}` must be an https URL without a password, or an http URL on this host"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_needs_tls_and_one_kind_of_credentials() {
        let client = "token_url = 'https://idp.example/token'\nclient_id = 'c'\nclient_secret_file = 's'";
        for (url, rest, is_valid) in [
            ("https://idp.example/poll", "token_file = 't'", true),
            ("http://127.0.0.1:8080/poll", client, true),
            ("http://idp.example/poll", "token_file = 't'", false),
            ("https://idp.example/poll", "", false),
            ("https://idp.example/poll", "token_file = 't'\nscope = 'ssf.read'", false),
            ("https://idp.example/poll", "token_file = 't'\ninterval = '0s'", false),
        ] {
            let text = format!("[[poll]]\nidentity_provider = 'corp'\nurl = '{url}'\n{rest}");
            let settings: SignalSettings = toml::from_str(&text).expect("valid TOML");
            assert_eq!(settings.resolve().is_ok(), is_valid, "{text}");
        }
    }
}
