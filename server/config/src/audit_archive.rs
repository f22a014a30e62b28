//! The `[audit.archive]` settings (docs/operate/audit.md).

use std::path::{Path, PathBuf};

use serde::Deserialize;
use types::Millis;

use crate::S3Location;
use crate::files::is_inside;

/// Default for `audit.archive.interval`.
const INTERVAL_DEFAULT: Millis = Millis::from_secs(600);

/// Where and how often audit records are archived. Credentials come from the environment, never from this file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveSettings {
    /// `file:///path`, an absolute path, or `s3://bucket/prefix`.
    pub url: String,
    /// URL of an S3-compatible service. Defaults to AWS.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM file with the CAs that verify the endpoint. Defaults to the system trust store.
    pub ca_file: Option<PathBuf>,
    /// Age of the oldest unarchived record at which a log is uploaded, for example `10m`.
    pub interval: Option<String>,
}

/// Resolved archive settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// Where the objects are stored.
    pub location: ArchiveLocation,
    /// Age of the oldest unarchived record at which a log is uploaded.
    pub interval: Millis,
}

/// Where the archive is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveLocation {
    /// An existing directory that all voters share.
    Directory(PathBuf),
    /// An S3 bucket.
    S3(S3Location),
}

impl ArchiveSettings {
    /// Validates the settings. Errors do not quote the URLs, which could contain credentials.
    pub(crate) fn resolve(self, data_dir: &Path) -> Result<ArchiveConfig, String> {
        let Self { url, endpoint, region, ca_file, interval } = self;
        let interval = crate::parse_duration("archive.interval", interval.as_deref())?.unwrap_or(INTERVAL_DEFAULT);
        if interval < Millis::from_secs(1) {
            return Err("`archive.interval` must be at least 1s".to_owned());
        }
        let s3_url = Some(url.as_str()).filter(|url| url.starts_with("s3://"));
        let bucket = S3Location::resolve(s3_url, endpoint, region, ca_file);
        let location = match bucket.map_err(|reason| format!("`archive`: {reason}"))? {
            Some(bucket) => ArchiveLocation::S3(bucket),
            None => ArchiveLocation::Directory(parse_directory(&url, data_dir)?),
        };
        Ok(ArchiveConfig { location, interval })
    }
}

/// Rejects a directory inside the data directory, where the archive would be lost together with the logs.
fn parse_directory(url: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let dir = PathBuf::from(url.strip_prefix("file://").unwrap_or(url));
    if !dir.is_absolute() {
        return Err("`archive.url` must be file:///path, an absolute path, or s3://bucket/prefix".to_owned());
    }
    if is_inside(&dir, data_dir) {
        return Err("`archive.url` is inside the data directory: use a directory that all voters share".to_owned());
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<ArchiveConfig, String> {
        let settings: ArchiveSettings = toml::from_str(text).map_err(|error| error.to_string())?;
        settings.resolve(Path::new("/data"))
    }

    #[test]
    fn resolves_directories_and_buckets() {
        let location = ArchiveLocation::Directory("/mnt/audit".into());
        let expected = Ok(ArchiveConfig { location, interval: INTERVAL_DEFAULT });
        assert_eq!(resolve("url = 'file:///mnt/audit'"), expected);
        assert_eq!(resolve("url = '/mnt/audit'"), expected);
        let location = ArchiveLocation::S3(S3Location {
            bucket: "logs".to_owned(),
            prefix: "a/b".to_owned(),
            endpoint: Some("https://s3.example.org:9000".to_owned()),
            region: None,
            ca_file: None,
        });
        assert_eq!(
            resolve("url = 's3://logs/a/b/'\nendpoint = 's3.example.org:9000'\ninterval = '1s'"),
            Ok(ArchiveConfig { location, interval: Millis::from_secs(1) })
        );
    }

    #[test]
    fn rejects_invalid_settings_without_quoting_credentials() {
        for (text, expected) in [
            ("interval = '1m'", "missing field `url`"),
            ("url = 'file://mnt/audit'", "must be file:///path"),
            ("url = 'gs://logs'", "must be file:///path"),
            ("url = '/data/archive'", "inside the data directory"),
            ("url = '/mnt/audit'\nregion = 'eu-west-1'", "only to an s3:// URL"),
            ("url = '/mnt/audit'\ninterval = '999ms'", "at least 1s"),
            ("url = 's3://'", "must be s3://bucket/prefix"),
            ("url = 's3://id:hunter2@logs'", "must be s3://bucket/prefix"),
            ("url = 's3://logs'\nendpoint = 'https://id:hunter2@s3.example.org'", "without credentials"),
            ("url = 's3://logs'\nendpoint = 'http://s3.example.org'\nca_file = '/ca.pem'", "does not apply"),
        ] {
            let error = resolve(text).expect_err(text);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
