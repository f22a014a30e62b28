//! Builds a client configuration, directly or from a credentials directory.

use std::time::Duration;

use types::SpkiHash;

use super::dir::{CredentialsDir, Profile};
use super::{CredentialsError, PassphraseSource};
use crate::tls::Identity;
use crate::{Address, Config, Error, clock};

/// Default timeout for a call, including retries. Long enough to outlast a failover.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

impl Config {
    /// Creates a configuration with a 30-second timeout and no on-disk trust cache.
    #[must_use]
    pub const fn new(endpoints: Vec<Address>, identity: Identity, cluster_key_hash: SpkiHash) -> Self {
        Self { endpoints, identity, cluster_key_hash, trust_cache: None, timeout: DEFAULT_TIMEOUT }
    }

    /// Loads a configuration from a credentials directory, with a 30-second timeout. The endpoints are those of
    /// [`CredentialsDir::endpoints`].
    ///
    /// `passphrase` is called only if the key is encrypted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, the key cannot be decrypted, or the credentials have not joined a
    /// cluster.
    pub fn from_credentials_dir(dir: &CredentialsDir, passphrase: &dyn PassphraseSource) -> Result<Self, Error> {
        let setup_error = |error: CredentialsError| Error::Setup(error.to_string());
        let Some(profile) = dir.profile().map_err(|error| setup_error(error.into()))? else {
            let path = dir.path().display();
            return Err(Error::Setup(format!(
                "the credentials in `{path}` have not joined a cluster: run `chancery auth operator key join`"
            )));
        };
        let signer = dir.read_key(passphrase).map_err(setup_error)?;
        let identity = Identity::self_signed(&signer, &profile.name, clock::now())
            .map_err(|error| Error::Setup(error.to_string()))?;
        let config = Self::new(dir.endpoints(&profile), identity, profile.cluster_key_hash);
        Ok(Self { trust_cache: Some(dir.trust_cache()), ..config })
    }
}

impl CredentialsDir {
    /// Returns the cluster's addresses: the nodes in the cached trust document, followed by the profile's endpoints.
    #[must_use]
    pub fn endpoints(&self, profile: &Profile) -> Vec<Address> {
        // Ignore a corrupt cache here. The client reports it when it loads the cache.
        let cached = self.trust_cache().load(profile.cluster_key_hash).ok().flatten();
        let cached_addresses =
            cached.iter().flat_map(|document| &document.statement().nodes).map(|node| &node.api_address);
        let mut endpoints = Vec::new();
        for address in cached_addresses.chain(&profile.endpoints) {
            if !endpoints.contains(address) {
                endpoints.push(address.clone());
            }
        }
        endpoints
    }
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, SpkiHash};

    use super::super::Protection;
    use super::*;

    #[test]
    fn config_loads_identity_and_endpoints_from_dir() {
        let base = tempfile::tempdir().expect("create temp dir");
        let dir = CredentialsDir::create(base.path().join("app")).expect("creates");
        let signer = dir.create_key(&Protection::DangerousUnencrypted).expect("creates");
        let no_passphrase = || Err("the key is not encrypted".to_owned());
        let error = Config::from_credentials_dir(&dir, &no_passphrase).expect_err("not enrolled").to_string();
        assert!(error.ends_with("have not joined a cluster: run `chancery auth operator key join`"), "{error}");
        let profile = Profile {
            name: "operators/app".to_owned(),
            cluster_id: ClusterId([1; 16]),
            cluster_key_hash: SpkiHash([2; 32]),
            endpoints: vec![Address::parse("127.0.0.1:7443").expect("valid address")],
        };
        dir.write_profile(&profile).expect("writes");
        let config = Config::from_credentials_dir(&dir, &no_passphrase).expect("complete credentials");
        assert_eq!((config.endpoints, config.cluster_key_hash), (profile.endpoints, profile.cluster_key_hash));
        assert_eq!(config.identity.spki(), ca::spki_hash(&signer.spki_der()));
    }
}
