//! The settings that a client connects with.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use transport::Address;
use transport::credentials::{CredentialsDir, CredentialsError, PassphraseSource};
use transport::tls::{self, KeepAlive};
use transport::trust::TrustCache;
use types::SpkiHash;

use crate::{Credentials, Error, clock};

/// Default timeout for a call, including retries. Long enough to outlast a failover.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Configuration for a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// API addresses, in the order in which they are first tried. Must not be empty.
    pub endpoints: Vec<Address>,
    /// The client's site. Endpoints that the trust document lists in this site are tried first, and the client returns
    /// to them after a failover. If there is none, the client logs a warning and uses the others.
    pub site: Option<String>,
    /// The certificate or bearer token that the client authenticates with.
    pub credentials: Credentials,
    /// SHA-256 hash of the cluster key's SubjectPublicKeyInfo. This is the client's only trust anchor.
    pub cluster_key_hash: SpkiHash,
    /// Stores the trust document between runs. If `None`, the client fetches the document when it connects.
    pub trust_cache: Option<TrustCache>,
    /// Timeout for a call, including all retries. [`with_timeout`](crate::Client::with_timeout) overrides it.
    pub timeout: Duration,
    /// How connections notice that a node is gone.
    pub keep_alive: KeepAlive,
    /// The local IP address of the connections. If `None`, the operating system chooses it.
    pub source: Option<IpAddr>,
}

impl Config {
    /// Creates a configuration with a 30-second timeout and no on-disk trust cache.
    #[must_use]
    pub fn new(endpoints: Vec<Address>, credentials: impl Into<Credentials>, cluster_key_hash: SpkiHash) -> Self {
        Self {
            endpoints,
            site: None,
            credentials: credentials.into(),
            cluster_key_hash,
            trust_cache: None,
            timeout: DEFAULT_TIMEOUT,
            keep_alive: KeepAlive::default(),
            source: None,
        }
    }

    /// Loads a configuration from the credentials directory of an operator key, with a 30-second timeout. The endpoints
    /// are the nodes in the cached trust document, followed by those that the key was enrolled with.
    ///
    /// `passphrase` is called only if the key is encrypted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, the key cannot be decrypted, or the credentials have not joined a
    /// cluster.
    pub fn from_credentials_dir(path: impl AsRef<Path>, passphrase: &dyn PassphraseSource) -> Result<Self, Error> {
        let setup_error = |error: CredentialsError| Error::Setup(error.to_string());
        let dir = CredentialsDir::open(path.as_ref()).map_err(|error| setup_error(error.into()))?;
        let Some(profile) = dir.profile().map_err(|error| setup_error(error.into()))? else {
            let path = dir.path().display();
            return Err(Error::Setup(format!(
                "the credentials in `{path}` have not joined a cluster: run `chancery auth operator key join`"
            )));
        };
        let signer = dir.read_key(passphrase).map_err(setup_error)?;
        let credentials = tls::Identity::self_signed(&signer, &profile.name, clock::now())
            .map_err(|error| Error::Setup(error.to_string()))?;
        let config = Self::new(dir.endpoints(&profile), credentials, profile.cluster_key_hash);
        Ok(Self { trust_cache: Some(dir.trust_cache()), ..config })
    }
}

#[cfg(test)]
mod tests {
    use transport::credentials::{Profile, Protection};
    use types::ClusterId;

    use super::*;

    #[test]
    fn config_loads_key_and_endpoints_from_dir() {
        let base = tempfile::tempdir().expect("create temp dir");
        let dir = CredentialsDir::create(base.path().join("app")).expect("creates");
        let signer = dir.create_key(&Protection::DangerousUnencrypted).expect("creates");
        let no_passphrase = || Err("the key is not encrypted".to_owned());
        let error = Config::from_credentials_dir(dir.path(), &no_passphrase).expect_err("not enrolled").to_string();
        assert!(error.ends_with("have not joined a cluster: run `chancery auth operator key join`"), "{error}");
        let profile = Profile {
            name: "operators/app".to_owned(),
            cluster_id: ClusterId([1; 16]),
            cluster_key_hash: SpkiHash([2; 32]),
            endpoints: vec![Address::parse("127.0.0.1:7443").expect("valid address")],
        };
        dir.write_profile(&profile).expect("writes");
        let config = Config::from_credentials_dir(dir.path(), &no_passphrase).expect("complete credentials");
        assert_eq!((config.endpoints, config.cluster_key_hash), (profile.endpoints, profile.cluster_key_hash));
        assert_eq!(config.credentials.spki(), ca::spki_hash(&signer.spki_der()));
    }
}
