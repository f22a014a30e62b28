//! The `[tracing]` settings: where a node sends the traces of requests (docs/operate/monitoring.md).

use std::path::PathBuf;

use serde::Deserialize;
use url::Url;

use crate::SinkTls;

/// The number of values of a `u32`.
const U32_VALUES: u64 = 1 << 32;
/// Default for `sample_ratio`: one request in a thousand.
const SAMPLE_RATIO_DEFAULT: SampleRatio = SampleRatio(U32_VALUES / 1_000);

/// The settings of request tracing. They have no environment variables or flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSettings {
    /// The URL of an OTLP/HTTP receiver. If unset, nothing is traced.
    pub url: Option<String>,
    /// The share of requests without a `traceparent` header that are traced.
    pub sample_ratio: Option<SampleRatio>,
    /// A file of HTTP headers for the receiver, one `Name: value` per line.
    pub headers_file: Option<PathBuf>,
    /// The CAs that authenticate the receiver. Defaults to the system's roots.
    pub ca_file: Option<PathBuf>,
    /// The client certificate chain, for mutual TLS.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`.
    pub key: Option<PathBuf>,
}

/// The resolved settings of request tracing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// The URL to post to, including the path.
    pub url: Url,
    /// The share of requests without a `traceparent` header that are traced.
    pub sample_ratio: SampleRatio,
    /// A file of HTTP headers.
    pub headers_file: Option<PathBuf>,
    /// The TLS files, or `None` for an `http://` URL.
    pub tls: Option<SinkTls>,
}

/// A probability from 0 to 1, stored as a multiple of 2^-32.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "f64")]
pub struct SampleRatio(u64);

impl TracingSettings {
    pub(crate) fn resolve(self) -> Result<Option<TracingConfig>, &'static str> {
        if self == Self::default() {
            return Ok(None);
        }
        let Self { url, sample_ratio, headers_file, ca_file, certificate, key } = self;
        let url = Url::parse(&url.ok_or("`url` is required")?).ok();
        let url = url.filter(|url| matches!(url.scheme(), "https" | "http"));
        let mut url = url.ok_or("`url` must be a URL, such as `https://collector.example.org:4318`")?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err("`url` must not contain credentials: put them in `headers_file`");
        }
        if url.path() == "/" {
            url.set_path("/v1/traces");
        }
        if certificate.is_some() != key.is_some() {
            return Err("set both `certificate` and `key`, or neither");
        }
        let is_https = url.scheme() == "https";
        if !is_https && (ca_file.is_some() || key.is_some()) {
            return Err("`ca_file`, `certificate` and `key` need an `https://` URL");
        }
        let tls = is_https.then_some(SinkTls { ca_file, identity: certificate.zip(key) });
        Ok(Some(TracingConfig { url, sample_ratio: sample_ratio.unwrap_or(SAMPLE_RATIO_DEFAULT), headers_file, tls }))
    }
}

impl SampleRatio {
    /// Returns true with this probability, if `random` is uniformly random.
    pub fn includes(self, random: u32) -> bool {
        u64::from(random) < self.0
    }
}

impl TryFrom<f64> for SampleRatio {
    type Error = &'static str;

    fn try_from(ratio: f64) -> Result<Self, Self::Error> {
        if (0.0..=1.0).contains(&ratio) {
            Ok(Self((ratio * U32_VALUES as f64) as u64))
        } else {
            Err("must be from 0 to 1")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(keys: &str) -> Result<Option<TracingConfig>, String> {
        let settings: TracingSettings = toml::from_str(&keys.replace(' ', "\n")).map_err(|error| error.to_string())?;
        settings.resolve().map_err(str::to_owned)
    }

    #[test]
    fn path_is_added_only_if_absent() {
        assert_eq!(resolve(""), Ok(None));
        for (url, expected) in [("https://a:4318", "https://a:4318/v1/traces"), ("http://a/in", "http://a/in")] {
            assert_eq!(resolve(&format!("url='{url}' sample_ratio=1")).unwrap().unwrap().url.as_str(), expected);
        }
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (keys, expected) in [
            ("sample_ratio=0.5", "`url` is required"),
            ("url='http://a' sample_ratio=1.5", "from 0 to 1"),
            ("url='http://a' sample_ratio=nan", "from 0 to 1"),
            ("url='a:4318'", "must be a URL"),
            ("url='https://user:secret@a'", "must not contain credentials"),
            ("url='https://a' key='k'", "set both"),
            ("url='http://a' ca_file='b'", "need an `https://` URL"),
        ] {
            let error = resolve(keys).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
