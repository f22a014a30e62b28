//! The location of objects in S3, Google Cloud Storage or Azure Blob Storage, as the audit archive and backups
//! configure it (docs/operate/object-storage.md).
//!
//! Errors do not quote URLs, which could contain credentials.

use std::fmt;
use std::path::{Path, PathBuf};

/// The forms of a bucket's URL, for messages.
pub(crate) const URL_FORMS: &str = "s3://bucket/prefix, gs://bucket/prefix or az://container/prefix";
/// The values of `encryption`. All but the first use a KMS key.
const ENCRYPTION_TYPES: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];
/// The variables that can name an Azure storage account. The Azure CLI uses the second.
const ACCOUNT_VARIABLES: [&str; 2] = ["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"];

/// Returns the value of an environment variable.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The API of an object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageApi {
    /// Amazon S3, or a compatible service.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

/// A key prefix in a bucket. Credentials come from the environment, never from the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketLocation {
    /// The API that the URL's scheme selects.
    pub api: StorageApi,
    /// The name of the bucket, which Azure calls a container.
    pub bucket: String,
    /// The key prefix, without leading or trailing slashes. It may be empty.
    pub prefix: String,
    /// How to reach the bucket.
    pub options: BucketOptions,
}

/// The optional settings beside a bucket's URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketOptions {
    /// URL of the service, if it is not the cloud's public endpoint.
    pub endpoint: Option<String>,
    /// PEM file with the CAs that verify the endpoint.
    pub ca_file: Option<PathBuf>,
    /// S3 only: the bucket's region.
    pub region: Option<String>,
    /// S3 only: the value of `x-amz-server-side-encryption` in each upload.
    pub encryption: Option<String>,
    /// S3 only: the AWS KMS key that each upload asks for.
    pub kms_key_id: Option<String>,
    /// S3 only: whether the bucket's name is part of the host name instead of the path.
    pub virtual_hosted: Option<bool>,
    /// Azure only: the storage account.
    pub account: Option<String>,
}

impl StorageApi {
    /// Returns the name of the cloud's own service. It is also that service's site, and is not a valid site of a node.
    pub(crate) fn service_name(self) -> &'static str {
        match self {
            Self::S3 => "Amazon S3",
            Self::Gcs => "Google Cloud Storage",
            Self::Azure => "Azure Blob Storage",
        }
    }

    /// Returns the API of a URL, and the text after the scheme.
    pub(crate) fn split_url(url: &str) -> Option<(Self, &str)> {
        let (scheme, rest) = url.split_once("://")?;
        [Self::S3, Self::Gcs, Self::Azure].into_iter().find(|api| api.scheme() == scheme).map(|api| (api, rest))
    }

    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }

    /// Returns the variables that can name an endpoint, in order of precedence.
    fn endpoint_variables(self) -> &'static [&'static str] {
        match self {
            Self::S3 => &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
            Self::Gcs => &["GOOGLE_BASE_URL"],
            Self::Azure => &["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"],
        }
    }
}

impl BucketLocation {
    /// Parses a command's argument, or returns `None` if it is a local path. The other settings come from the
    /// environment.
    ///
    /// # Errors
    /// Fails if the URL or a variable is invalid.
    pub fn from_argument(argument: &Path) -> Result<Option<Self>, String> {
        let Some(url) = argument.to_str().filter(|_| Self::is_url(argument)) else { return Ok(None) };
        let mut location = Self::parse(url, BucketOptions::default(), &variable)?;
        // The variable is often set for a whole machine, and the AWS CLI also ignores it without TLS.
        let uses_tls = location.options.endpoint.as_ref().is_none_or(|endpoint| !endpoint.starts_with("http://"));
        if location.api == StorageApi::S3 && uses_tls {
            location.options.ca_file = variable("AWS_CA_BUNDLE").map(PathBuf::from);
        }
        Ok(Some(location))
    }

    /// Whether a command's argument is a URL of any scheme, and not a local path.
    #[must_use]
    pub fn is_url(argument: &Path) -> bool {
        let parts = argument.to_str().and_then(|text| text.split_once("://"));
        parts.is_some_and(|(scheme, _)| !scheme.contains('/'))
    }

    /// Validates a section's `url` and the settings beside it. Returns `None` if none of them is set.
    pub(crate) fn resolve(url: Option<&str>, options: BucketOptions) -> Result<Option<Self>, String> {
        match url {
            Some(url) => Self::parse(url, options, &variable).map(Some),
            None => options.check_applies_to(None).map(|()| None),
        }
    }

    /// Returns the site of the cloud's own service, or `None` if the bucket has another endpoint.
    pub(crate) fn cloud_site(&self) -> Option<&'static str> {
        self.options.endpoint.is_none().then(|| self.api.service_name())
    }

    fn parse(url: &str, mut options: BucketOptions, lookup: Lookup<'_>) -> Result<Self, String> {
        let (api, bucket, prefix) = parse_url(url)?;
        options.check_applies_to(Some(api))?;
        options.check_encryption()?;
        let endpoint = options.endpoint.take().map(|text| ("endpoint", text));
        if let Some((name, text)) = endpoint.or_else(|| first_variable(api.endpoint_variables(), lookup)) {
            options.endpoint = Some(parse_endpoint(name, &text, options.ca_file.as_deref())?);
        }
        // A missing account is reported when the container is opened: `chancery doctor` lacks the node's variables.
        if api == StorageApi::Azure {
            let account = options.account.take().map(|text| ("account", text));
            let account = account.or_else(|| first_variable(&ACCOUNT_VARIABLES, lookup));
            options.account = account.map(|(name, text)| parse_account(name, text)).transpose()?;
        }
        Ok(Self { api, bucket, prefix, options })
    }
}

impl fmt::Display for BucketLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "{}://{}{separator}{}", self.api.scheme(), self.bucket, self.prefix)
    }
}

impl BucketOptions {
    /// Fails if a setting would have no effect with this API, or with a directory.
    fn check_applies_to(&self, api: Option<StorageApi>) -> Result<(), String> {
        let any = (api.is_some(), "an s3://, gs:// or az:// URL");
        let s3 = (api == Some(StorageApi::S3), "an s3:// URL");
        let azure = (api == Some(StorageApi::Azure), "an az:// URL");
        for (name, is_set, (applies, urls)) in [
            ("endpoint", self.endpoint.is_some(), any),
            ("ca_file", self.ca_file.is_some(), any),
            ("region", self.region.is_some(), s3),
            ("encryption", self.encryption.is_some(), s3),
            ("kms_key_id", self.kms_key_id.is_some(), s3),
            ("virtual_hosted", self.virtual_hosted.is_some(), s3),
            ("account", self.account.is_some(), azure),
        ] {
            if is_set && !applies {
                return Err(format!("`{name}` applies only to {urls}"));
            }
        }
        Ok(())
    }

    fn check_encryption(&self) -> Result<(), String> {
        match self.encryption.as_deref() {
            Some(name) if !ENCRYPTION_TYPES.contains(&name) => {
                Err(format!("`encryption` must be one of {}", ENCRYPTION_TYPES.join(", ")))
            }
            Some("AES256") if self.kms_key_id.is_some() => {
                Err("`kms_key_id` does not apply to AES256: remove it, or set `encryption` to aws:kms".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Checks the endpoint in the setting or variable `name`. Adds `https://` if it has no scheme, and removes a final
/// slash.
pub(super) fn parse_endpoint(name: &str, text: &str, ca_file: Option<&Path>) -> Result<String, String> {
    let url = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    let is_http = url.starts_with("https://") || url.starts_with("http://");
    let is_url = url.parse::<http::Uri>().is_ok() && url::Url::parse(&url).is_ok();
    if !is_http || !is_url || url.contains(['@', '?', '#']) {
        return Err(format!("`{name}` must be a URL without credentials, such as https://storage.example.org:9000"));
    }
    if ca_file.is_some() && url.starts_with("http://") {
        return Err(format!("`ca_file` does not apply to the http:// URL in `{name}`: use https://, or remove one"));
    }
    Ok(url.trim_end_matches('/').to_owned())
}

/// Splits a URL into its API, bucket and prefix.
fn parse_url(url: &str) -> Result<(StorageApi, String, String), String> {
    let invalid = || format!("a URL must be {URL_FORMS}, with only letters, digits and `-_.=` in names");
    let (api, text) = StorageApi::split_url(url).ok_or_else(invalid)?;
    let text = text.strip_suffix('/').unwrap_or(text);
    let is_valid = |part: &str| {
        !matches!(part, "" | "." | "..") && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.=".contains(c))
    };
    if !text.split('/').all(is_valid) {
        return Err(invalid());
    }
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    Ok((api, bucket.to_owned(), prefix.to_owned()))
}

/// Checks the name of a storage account, which becomes part of the host name that receives the credentials.
fn parse_account(name: &str, text: String) -> Result<String, String> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    if is_valid && (3..=24).contains(&text.len()) {
        return Ok(text);
    }
    Err(format!("`{name}` must be the name of a storage account: 3 to 24 lowercase letters and digits"))
}

/// Returns the name and the value of the first variable that is set.
fn first_variable(names: &[&'static str], lookup: Lookup<'_>) -> Option<(&'static str, String)> {
    names.iter().find_map(|name| Some((*name, lookup(name)?)))
}

/// Reads an environment variable. An empty one counts as not set.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a URL with one variable, which is `NAME=value` or empty.
    fn parse(url: &str, options: BucketOptions, variable: &str) -> Result<BucketLocation, String> {
        let lookup = |name: &str| Some(variable.strip_prefix(name)?.strip_prefix('=')?.to_owned());
        BucketLocation::parse(url, options, &lookup)
    }

    #[test]
    fn cloud_is_a_site_of_its_own_unless_there_is_an_endpoint() {
        for (url, variable, site) in [
            ("s3://b/p", "", Some("Amazon S3")),
            ("gs://b/p", "", Some("Google Cloud Storage")),
            ("az://b/p", "", Some("Azure Blob Storage")),
            ("gs://b", "AWS_ENDPOINT_URL=http://s3.example.org", Some("Google Cloud Storage")),
            ("s3://b", "AWS_ENDPOINT_URL=http://s3.example.org", None),
            ("s3://b", "AWS_ENDPOINT_URL_S3=http://s3.example.org", None),
            ("gs://b", "GOOGLE_BASE_URL=http://gcs.example.org", None),
            ("az://b", "AZURE_STORAGE_ENDPOINT=http://azure.example.org", None),
        ] {
            let location = parse(url, BucketOptions::default(), variable).expect(url);
            assert_eq!(location.to_string(), url);
            assert_eq!(location.cloud_site(), site, "{url} with {variable}");
        }
    }

    #[test]
    fn endpoint_in_a_variable_is_checked_like_the_setting() {
        let endpoint = |options, variable| parse("s3://b", options, variable).map(|location| location.options.endpoint);
        for (variable, expected) in [
            ("AWS_ENDPOINT_URL=http://s3.example.org/", "http://s3.example.org"),
            ("AWS_ENDPOINT_URL=s3.example.org:9000", "https://s3.example.org:9000"),
        ] {
            assert_eq!(endpoint(BucketOptions::default(), variable), Ok(Some(expected.to_owned())));
        }
        let pinned = BucketOptions { ca_file: Some("/ca.pem".into()), ..BucketOptions::default() };
        let error = endpoint(pinned, "AWS_ENDPOINT_URL=http://s3.example.org").expect_err("has no TLS");
        assert!(error.contains("http:// URL in `AWS_ENDPOINT_URL`"), "{error}");
        let error = endpoint(BucketOptions::default(), "AWS_ENDPOINT_URL=ftp://a").expect_err("is not HTTP");
        assert!(error.contains("`AWS_ENDPOINT_URL` must be a URL"), "{error}");
    }

    #[test]
    fn account_comes_from_the_setting_or_a_variable() {
        let account = |setting: Option<&str>, variable| {
            let options = BucketOptions { account: setting.map(str::to_owned), ..BucketOptions::default() };
            parse("az://c", options, variable).map(|location| location.options.account)
        };
        assert_eq!(account(Some("first"), "AZURE_STORAGE_ACCOUNT=second"), Ok(Some("first".to_owned())));
        assert_eq!(account(None, "AZURE_STORAGE_ACCOUNT=second"), Ok(Some("second".to_owned())));
        assert_eq!(account(None, ""), Ok(None));
        assert!(account(Some("example.org/"), "").is_err());
    }

    #[test]
    fn argument_with_an_unknown_scheme_is_not_a_path() {
        assert_eq!(BucketLocation::from_argument(Path::new("/mnt/s3://backups")), Ok(None));
        let error = BucketLocation::from_argument(Path::new("abfs://container/backups")).expect_err("is unknown");
        assert!(error.contains(URL_FORMS), "{error}");
    }
}
