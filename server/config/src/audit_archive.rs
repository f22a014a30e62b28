//! The `[audit.archive]` settings (docs/operate/audit.md).

use std::path::{Path, PathBuf};

use serde::Deserialize;
use types::Millis;

use crate::bucket::{BucketLocation, BucketOptions, StorageApi, URL_FORMS};
use crate::files::is_inside;

/// Default for `audit.archive.interval`.
const INTERVAL_DEFAULT: Millis = Millis::from_secs(600);

/// Where and how often audit records are archived. Credentials come from the environment, never from this file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveSettings {
    /// `file:///path`, an absolute path, or an `s3://`, `gs://` or `az://` URL.
    pub url: String,
    /// URL of the storage service. Defaults to the cloud's public endpoint.
    pub endpoint: Option<String>,
    /// S3 only: the bucket's region.
    pub region: Option<String>,
    /// S3 only: the server-side encryption that each upload asks for.
    pub encryption: Option<String>,
    /// S3 only: the AWS KMS key that each upload asks for.
    pub kms_key_id: Option<String>,
    /// S3 only: whether the bucket's name is part of the host name instead of the path.
    pub virtual_hosted: Option<bool>,
    /// Azure only: the storage account.
    pub account: Option<String>,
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
    /// A bucket of an object store.
    Bucket(BucketLocation),
}

impl ArchiveSettings {
    /// Validates the settings. Errors do not quote the URLs, which could contain credentials.
    pub(crate) fn resolve(self, data_dir: &Path) -> Result<ArchiveConfig, String> {
        let Self { url, endpoint, region, encryption, kms_key_id, virtual_hosted, account, ca_file, interval } = self;
        let interval = crate::parse_duration("archive.interval", interval.as_deref())?.unwrap_or(INTERVAL_DEFAULT);
        if interval < Millis::from_secs(1) {
            return Err("`archive.interval` must be at least 1s".to_owned());
        }
        let bucket_url = Some(url.as_str()).filter(|url| StorageApi::split_url(url).is_some());
        let options = BucketOptions { endpoint, ca_file, region, encryption, kms_key_id, virtual_hosted, account };
        let bucket = BucketLocation::resolve(bucket_url, options);
        let location = match bucket.map_err(|reason| format!("`archive`: {reason}"))? {
            Some(bucket) => ArchiveLocation::Bucket(bucket),
            None => ArchiveLocation::Directory(parse_directory(&url, data_dir)?),
        };
        Ok(ArchiveConfig { location, interval })
    }
}

/// Rejects a directory inside the data directory, where the archive would be lost together with the logs.
fn parse_directory(url: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let dir = PathBuf::from(url.strip_prefix("file://").unwrap_or(url));
    if !dir.is_absolute() {
        return Err(format!("`archive.url` must be file:///path, an absolute path, {URL_FORMS}"));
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
        let location = ArchiveLocation::Bucket(BucketLocation {
            api: StorageApi::S3,
            bucket: "logs".to_owned(),
            prefix: "a/b".to_owned(),
            options: BucketOptions {
                endpoint: Some("https://s3.example.org:9000".to_owned()),
                ..BucketOptions::default()
            },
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
            ("url = 'ftp://logs'", "must be file:///path"),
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
