//! The `[[audit.sinks]]` settings: where the leader delivers audit records (docs/operate/audit-sinks.md).

use std::path::PathBuf;

use bytesize::ByteSize;
use serde::Deserialize;
use transport::Address;
use types::detection::Severity;
use types::limits::{AUDIT_SINK_NAME_BYTES_MAX, AUDIT_SINKS_MAX};
use url::Url;

use crate::loopback::is_loopback;

/// Default for `max_size`.
const FILE_SIZE_DEFAULT: ByteSize = ByteSize::mib(100);
/// Smallest value of `max_size`.
const FILE_SIZE_MIN: ByteSize = ByteSize::kib(1);
/// Default for `keep`.
const KEEP_DEFAULT: u32 = 5;
/// Largest value of `keep`.
const KEEP_MAX: u32 = 1_000;

/// The settings of one sink. They have no environment variables or flags.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SinkSettings {
    /// Identifies the sink's cursors and metrics.
    pub name: String,
    /// The type of the sink, which determines the other settings that apply.
    #[serde(rename = "type")]
    pub kind: SinkKind,
    /// The file to append to.
    pub path: Option<PathBuf>,
    /// The size at which the file is rotated.
    pub max_size: Option<ByteSize>,
    /// The number of rotated files to keep.
    pub keep: Option<u32>,
    /// The syslog receiver, as `host:port`.
    pub address: Option<String>,
    /// How syslog messages are separated.
    pub framing: Option<SyslogFraming>,
    /// The `HOSTNAME` of syslog messages. Defaults to this machine's host name.
    pub hostname: Option<String>,
    /// The URL of the OTLP or webhook receiver.
    pub endpoint: Option<String>,
    /// A file of HTTP headers for the OTLP receiver, one `Name: value` per line.
    pub headers_file: Option<PathBuf>,
    /// A file with the secret that signs a webhook's requests.
    pub secret_file: Option<PathBuf>,
    /// The lowest severity of the findings that a webhook gets.
    pub min_severity: Option<Severity>,
    /// The CAs that authenticate the receiver. Defaults to the system's roots.
    pub ca_file: Option<PathBuf>,
    /// The client certificate chain, for mutual TLS.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`.
    pub key: Option<PathBuf>,
}

/// The type of a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SinkKind {
    /// A local file of JSON lines.
    File,
    /// JSON lines on the node's standard output.
    Stdout,
    /// Syslog over TLS.
    Syslog,
    /// OTLP over HTTP.
    Otlp,
    /// Signed HTTP requests for findings and responses only.
    Webhook,
}

/// How syslog messages are separated on a connection (RFC 6587 §3.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SyslogFraming {
    /// Each message follows its length, as RFC 5425 requires.
    #[default]
    OctetCounting,
    /// Each message ends with a line feed.
    Newline,
}

/// The resolved settings of one sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkConfig {
    /// Identifies the sink's cursors and metrics.
    pub name: String,
    /// Where the events go.
    pub target: SinkTarget,
}

/// The destination of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkTarget {
    /// A local file of JSON lines.
    File {
        /// The file to append to.
        path: PathBuf,
        /// The size at which the file is rotated.
        max_bytes: u64,
        /// The number of rotated files to keep.
        keep: u32,
    },
    /// JSON lines on the node's standard output.
    Stdout,
    /// Syslog over TLS.
    Syslog {
        /// The receiver.
        address: Address,
        /// How messages are separated.
        framing: SyslogFraming,
        /// The `HOSTNAME` of each message.
        hostname: String,
        /// The TLS files.
        tls: SinkTls,
    },
    /// OTLP over HTTP.
    Otlp {
        /// The URL to post to, including the path.
        url: Url,
        /// A file of HTTP headers.
        headers_file: Option<PathBuf>,
        /// The TLS files, or `None` for an `http://` URL.
        tls: Option<SinkTls>,
    },
    /// Signed HTTP requests for findings and responses only.
    Webhook {
        /// The URL to post to.
        url: Url,
        /// A file with the signing secret.
        secret_file: PathBuf,
        /// The lowest severity that is delivered.
        min_severity: Severity,
        /// The TLS files, or `None` for an `http://` URL.
        tls: Option<SinkTls>,
    },
}

/// The TLS files of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkTls {
    /// The CAs that authenticate the receiver, or `None` for the system's roots.
    pub ca_file: Option<PathBuf>,
    /// The client certificate chain and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

pub(super) fn resolve(settings: Vec<SinkSettings>) -> Result<Vec<SinkConfig>, String> {
    if settings.len() > AUDIT_SINKS_MAX {
        return Err(format!("at most {AUDIT_SINKS_MAX} sinks are allowed"));
    }
    let mut sinks = Vec::new();
    for (position, sink) in settings.iter().enumerate() {
        let error = |reason: &str| format!("sink `{}`: {reason}", sink.name);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=AUDIT_SINK_NAME_BYTES_MAX).contains(&sink.name.len()) || !sink.name.bytes().all(is_allowed) {
            return Err(error(&format!(
                "`name` must be 1 to {AUDIT_SINK_NAME_BYTES_MAX} letters, digits, `-`, `_` or `.`"
            )));
        }
        let target = sink.target().map_err(|reason| error(&reason))?;
        for earlier in settings.iter().take(position) {
            if earlier.name == sink.name {
                return Err(error("another sink has the same `name`"));
            }
            if sink.path.is_some() && earlier.path == sink.path {
                return Err(error("another sink has the same `path`"));
            }
        }
        sinks.push(SinkConfig { name: sink.name.clone(), target });
    }
    Ok(sinks)
}

/// Returns whether `name` fits the `HOSTNAME` field (RFC 5424 §6).
fn is_syslog_hostname(name: &str) -> bool {
    (1..=255).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
}

fn own_hostname() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim_end().to_owned()).filter(|name| is_syslog_hostname(name))
}

impl SinkSettings {
    fn target(&self) -> Result<SinkTarget, String> {
        self.check_keys_apply()?;
        match self.kind {
            SinkKind::File => {
                let path = self.path.clone().ok_or("`path` is required")?;
                if !path.is_absolute() {
                    return Err("`path` must be an absolute path".to_owned());
                }
                if ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"].iter().any(|prefix| path.starts_with(prefix)) {
                    return Err(
                        "`path` must be a regular file: for standard output, set `type = \"stdout\"`".to_owned()
                    );
                }
                let max_size = self.max_size.unwrap_or(FILE_SIZE_DEFAULT);
                let keep = self.keep.unwrap_or(KEEP_DEFAULT);
                if max_size < FILE_SIZE_MIN {
                    return Err(format!("`max_size` must be at least {FILE_SIZE_MIN}"));
                }
                if !(1..=KEEP_MAX).contains(&keep) {
                    return Err(format!("`keep` must be between 1 and {KEEP_MAX}"));
                }
                Ok(SinkTarget::File { path, max_bytes: max_size.as_u64(), keep })
            }
            SinkKind::Stdout => Ok(SinkTarget::Stdout),
            SinkKind::Syslog => {
                let text = self.address.as_deref().ok_or("`address` is required")?;
                // Without a port, `Address` would add that of Chancery's API.
                let address = Address::parse(text).ok().filter(|address| address.as_str().eq_ignore_ascii_case(text));
                let address = address.ok_or("`address` must be `host:port`, such as `siem.example.org:6514`")?;
                if self.hostname.as_ref().is_some_and(|name| !is_syslog_hostname(name)) {
                    return Err("`hostname` must be 1 to 255 printable ASCII characters, without spaces".to_owned());
                }
                let hostname = self.hostname.clone().or_else(own_hostname).unwrap_or_else(|| "-".to_owned());
                Ok(SinkTarget::Syslog {
                    address,
                    framing: self.framing.unwrap_or_default(),
                    hostname,
                    tls: self.tls()?,
                })
            }
            SinkKind::Otlp => {
                let (mut url, tls) = self.http_endpoint()?;
                if url.path() == "/" {
                    url.set_path("/v1/logs");
                }
                Ok(SinkTarget::Otlp { url, headers_file: self.headers_file.clone(), tls })
            }
            SinkKind::Webhook => {
                let (url, tls) = self.http_endpoint()?;
                let host = url.host_str().unwrap_or_default();
                if tls.is_none() && !is_loopback(host) {
                    return Err("`endpoint` must use `https://`, unless it is a loopback address".to_owned());
                }
                let secret_file = self.secret_file.clone().ok_or("`secret_file` is required")?;
                Ok(SinkTarget::Webhook {
                    url,
                    secret_file,
                    min_severity: self.min_severity.unwrap_or(Severity::Low),
                    tls,
                })
            }
        }
    }

    /// Returns the URL, and the TLS files if it is an `https://` URL.
    fn http_endpoint(&self) -> Result<(Url, Option<SinkTls>), String> {
        let url = Url::parse(self.endpoint.as_deref().ok_or("`endpoint` is required")?).ok();
        let url = url.filter(|url| matches!(url.scheme(), "https" | "http"));
        let url = url.ok_or("`endpoint` must be a URL, such as `https://collector.example.org:4318`")?;
        if !url.username().is_empty() || url.password().is_some() {
            let advice = if self.kind == SinkKind::Otlp { "put them in `headers_file`" } else { "requests are signed" };
            return Err(format!("`endpoint` must not contain credentials: {advice}"));
        }
        let tls = self.tls()?;
        let is_https = url.scheme() == "https";
        if !is_https && (tls.ca_file.is_some() || tls.identity.is_some()) {
            return Err("`ca_file`, `certificate` and `key` need an `https://` endpoint".to_owned());
        }
        Ok((url, is_https.then_some(tls)))
    }

    fn check_keys_apply(&self) -> Result<(), String> {
        let is_file = self.kind == SinkKind::File;
        let is_remote = !is_file && self.kind != SinkKind::Stdout;
        let keys = [
            ("path", self.path.is_some(), is_file),
            ("max_size", self.max_size.is_some(), is_file),
            ("keep", self.keep.is_some(), is_file),
            ("address", self.address.is_some(), self.kind == SinkKind::Syslog),
            ("framing", self.framing.is_some(), self.kind == SinkKind::Syslog),
            ("hostname", self.hostname.is_some(), self.kind == SinkKind::Syslog),
            ("endpoint", self.endpoint.is_some(), matches!(self.kind, SinkKind::Otlp | SinkKind::Webhook)),
            ("headers_file", self.headers_file.is_some(), self.kind == SinkKind::Otlp),
            ("secret_file", self.secret_file.is_some(), self.kind == SinkKind::Webhook),
            ("min_severity", self.min_severity.is_some(), self.kind == SinkKind::Webhook),
            ("ca_file", self.ca_file.is_some(), is_remote),
            ("certificate", self.certificate.is_some(), is_remote),
            ("key", self.key.is_some(), is_remote),
        ];
        match keys.into_iter().find(|&(_, is_set, applies)| is_set && !applies) {
            Some((key, ..)) => Err(format!("`{key}` does not apply to this `type`: remove it")),
            None => Ok(()),
        }
    }

    fn tls(&self) -> Result<SinkTls, String> {
        if self.certificate.is_some() != self.key.is_some() {
            return Err("set both `certificate` and `key`, or neither".to_owned());
        }
        Ok(SinkTls { ca_file: self.ca_file.clone(), identity: self.certificate.clone().zip(self.key.clone()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AuditSettings;

    fn check(sinks: &str) -> Result<Vec<SinkConfig>, String> {
        let settings: AuditSettings = toml::from_str(&format!("sinks = [{sinks}]")).unwrap();
        resolve(settings.sinks)
    }

    #[test]
    fn otlp_path_is_added_only_if_absent() {
        for (endpoint, expected) in [("https://a:4318", "https://a:4318/v1/logs"), ("http://a/in", "http://a/in")] {
            let sinks = check(&format!("{{name='a', type='otlp', endpoint='{endpoint}'}}")).unwrap();
            assert!(matches!(&sinks[0].target, SinkTarget::Otlp { url, .. } if url.as_str() == expected), "{sinks:?}");
        }
    }

    #[test]
    fn invalid_sinks_are_refused() {
        for (sinks, expected) in [
            ("{name='a b', type='file', path='/a'}", "`name` must be"),
            ("{name='a', type='file', path='a'}", "must be an absolute path"),
            ("{name='a', type='file'}", "`path` is required"),
            ("{name='a', type='file', path='/a', keep=0}", "`keep` must be"),
            ("{name='a', type='file', path='/a', ca_file='b'}", "`ca_file` does not apply"),
            ("{name='a', type='file', path='/a'}, {name='a', type='file', path='/b'}", "same `name`"),
            ("{name='a', type='file', path='/a'}, {name='b', type='file', path='/a'}", "same `path`"),
            ("{name='a', type='syslog', address='host'}", "`host:port`"),
            ("{name='a', type='syslog', address='host:1', key='k'}", "set both"),
            ("{name='a', type='otlp', endpoint='host:4318'}", "must be a URL"),
            ("{name='a', type='otlp', endpoint='https://user:secret@host'}", "must not contain credentials"),
            ("{name='a', type='otlp', endpoint='http://host', ca_file='b'}", "need an `https://` endpoint"),
            ("{name='a', type='otlp', endpoint='http://host', min_severity='high'}", "`min_severity` does not apply"),
            ("{name='a', type='webhook', endpoint='http://host', secret_file='b'}", "must use `https://`"),
            ("{name='a', type='webhook', endpoint='http://[::1]:80'}", "`secret_file` is required"),
        ] {
            let error = check(sinks).unwrap_err();
            assert!(error.contains(expected), "{sinks}: {error}");
        }
    }
}
