//! The location of objects in an S3 bucket, as the audit archive and backups configure it.
//!
//! Errors do not quote URLs, which could contain credentials.

use std::fmt;
use std::path::{Path, PathBuf};

/// A key prefix in an S3 bucket. Credentials come from the environment, never from the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    /// The bucket's name.
    pub bucket: String,
    /// The key prefix, without leading or trailing slashes. It may be empty.
    pub prefix: String,
    /// URL of an S3-compatible service, starting with `https://` or `http://`.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM file with the CAs that verify the endpoint.
    pub ca_file: Option<PathBuf>,
}

impl S3Location {
    /// Validates a section's `url`, `endpoint`, `region` and `ca_file`. Returns `None` if none of them is set.
    pub(crate) fn resolve(
        url: Option<&str>,
        endpoint: Option<String>,
        region: Option<String>,
        ca_file: Option<PathBuf>,
    ) -> Result<Option<Self>, String> {
        let Some(url) = url else {
            if endpoint.is_some() || region.is_some() || ca_file.is_some() {
                return Err("`endpoint`, `region` and `ca_file` apply only to an s3:// URL".to_owned());
            }
            return Ok(None);
        };
        let (bucket, prefix) = parse_url(url)?;
        let endpoint = parse_endpoint(endpoint, ca_file.as_deref())?;
        Ok(Some(Self { bucket, prefix, endpoint, region, ca_file }))
    }

    /// Parses a command's argument, or returns `None` if it is a local path. The other settings come from
    /// `AWS_ENDPOINT_URL`, `AWS_REGION` and `AWS_CA_BUNDLE`.
    pub fn from_argument(argument: &Path) -> Result<Option<Self>, String> {
        let Some(url) = argument.to_str().filter(|text| text.starts_with("s3://")) else { return Ok(None) };
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let endpoint = variable("AWS_ENDPOINT_URL");
        // The variable is often set for a whole machine, and the AWS CLI also ignores it without TLS.
        let uses_tls = endpoint.as_ref().is_none_or(|endpoint| !endpoint.starts_with("http://"));
        let ca_file = variable("AWS_CA_BUNDLE").filter(|_| uses_tls).map(PathBuf::from);
        Self::resolve(Some(url), endpoint, variable("AWS_REGION"), ca_file)
    }
}

impl fmt::Display for S3Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "s3://{}{separator}{}", self.bucket, self.prefix)
    }
}

/// Checks the endpoint of an AWS service, and adds `https://` if it has no scheme.
pub(super) fn parse_endpoint(text: Option<String>, ca_file: Option<&Path>) -> Result<Option<String>, String> {
    let Some(text) = text else { return Ok(None) };
    let url = if text.contains("://") { text } else { format!("https://{text}") };
    let is_http = url.starts_with("https://") || url.starts_with("http://");
    let is_url = url.parse::<http::Uri>().is_ok() && url::Url::parse(&url).is_ok();
    if !is_http || !is_url || url.contains(['@', '?', '#']) {
        return Err("`endpoint` must be a URL without credentials, such as https://storage.example.org:9000".to_owned());
    }
    if ca_file.is_some() && url.starts_with("http://") {
        return Err("`ca_file` does not apply to an http:// endpoint".to_owned());
    }
    Ok(Some(url))
}

/// Splits `s3://bucket/prefix`.
fn parse_url(url: &str) -> Result<(String, String), String> {
    let text = url.strip_prefix("s3://").unwrap_or_default();
    let text = text.strip_suffix('/').unwrap_or(text);
    let is_valid = |part: &str| {
        !matches!(part, "" | "." | "..") && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.=".contains(c))
    };
    if !text.split('/').all(is_valid) {
        return Err("`url` must be s3://bucket/prefix, with only letters, digits and `-_.=` in names".to_owned());
    }
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    Ok((bucket.to_owned(), prefix.to_owned()))
}
