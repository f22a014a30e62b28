//! The `[seal.awskms]` section: the AWS KMS key that the awskms seal uses.

use std::path::PathBuf;

use serde::Deserialize;

use crate::bucket::parse_endpoint;
use crate::loopback::is_loopback;

/// AWS KMS settings. Credentials come from the environment, never from this file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AwsKmsSettings {
    /// The ID, ARN or alias of a symmetric encryption key.
    pub key_id: Option<String>,
    /// The key's region. Defaults to the region in an ARN, or else to `AWS_REGION`.
    pub region: Option<String>,
    /// URL of the service. Defaults to the region's public endpoint.
    pub endpoint: Option<String>,
    /// PEM file with the CAs that verify the endpoint. Defaults to the system trust store.
    pub ca_file: Option<PathBuf>,
}

/// Resolved AWS KMS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsKmsConfig {
    /// The key that encrypts new seals. An existing seal keeps the key that it was created with.
    pub key_id: String,
    /// The region that requests are signed for.
    pub region: String,
    /// URL of the service.
    pub endpoint: String,
    /// PEM file with the CAs that verify the endpoint.
    pub ca_file: Option<PathBuf>,
}

impl AwsKmsSettings {
    /// Validates the settings. Returns `None` if none of them is set.
    pub(crate) fn resolve(self, default_region: Option<String>) -> Result<Option<AwsKmsConfig>, String> {
        if self == Self::default() {
            return Ok(None);
        }
        let Self { key_id, region, endpoint, ca_file } = self;
        let key_id = key_id.filter(|id| !id.is_empty());
        let key_id = key_id.ok_or("`key_id` is missing: set it to the key's ID, ARN or alias")?;
        let arn_region = key_id.strip_prefix("arn:").and_then(|rest| rest.split(':').nth(2)).map(str::to_owned);
        let is_name = |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let region = region.or(arn_region).or(default_region).filter(is_name);
        let region = region.ok_or("`region` must be the key's region, such as eu-west-1")?;
        let endpoint = endpoint.map(|text| parse_endpoint("endpoint", &text, ca_file.as_deref())).transpose()?;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://kms.{region}.amazonaws.com"));
        if endpoint.starts_with("http://")
            && !url::Url::parse(&endpoint).is_ok_and(|url| url.host_str().is_some_and(is_loopback))
        {
            return Err("`endpoint` must use https:// unless it is on loopback: it carries the seal's key".to_owned());
        }
        Ok(Some(AwsKmsConfig { key_id, region, endpoint, ca_file }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_the_endpoint_or_names_the_problem() {
        for (text, expected) in [
            ("key_id = 'alias/seal'", "https://kms.us-east-2.amazonaws.com"),
            ("key_id = 'arn:aws:kms:eu-west-1:111122223333:key/k'", "https://kms.eu-west-1.amazonaws.com"),
            ("key_id = 'k'\nendpoint = 'http://127.0.0.1:5000'", "http://127.0.0.1:5000"),
            ("key_id = 'k'\nendpoint = 'http://kms.example.org'", "must use https://"),
            ("key_id = 'k'\nregion = 'example.org/'", "`region` must be"),
            ("region = 'eu-west-1'", "`key_id` is missing"),
        ] {
            let settings: AwsKmsSettings = toml::from_str(text).expect("parses");
            let resolved = settings.resolve(Some("us-east-2".to_owned()));
            let found = resolved.map_or_else(|error| error, |config| config.expect("is configured").endpoint);
            assert!(found.contains(expected), "{text}: {found}");
        }
    }
}
