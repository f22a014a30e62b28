//! From an identity folder to a client of its cluster.

use std::time::Duration;

use types::SpkiHash;

use super::folder::{Folder, Profile};
use super::{IdentityError, Passphrase};
use crate::tls::Identity;
use crate::{Address, Config, Error, clock};

/// A call with all its retries; it outlasts a fail-over.
const DEADLINE: Duration = Duration::from_secs(30);

impl Config {
    /// For that identity in the cluster of that key, with nothing kept on a disk. A call ends within 30 s; the fields can be changed.
    #[must_use]
    pub const fn new(endpoints: Vec<Address>, identity: Identity, cluster_key_hash: SpkiHash) -> Self {
        Self { endpoints, identity, cluster_key_hash, trust_cache: None, deadline: DEADLINE }
    }

    /// For whoever the folder says we are, in the cluster that it belongs to: every node that was vouched for when it was last used, then those
    /// that it was made with. A call ends within 30 s; the fields can be changed.
    ///
    /// The passphrase is asked for only if the key is encrypted.
    ///
    /// # Errors
    /// When the folder cannot be used, or belongs to no cluster yet.
    pub fn from_folder(folder: &Folder, passphrase: &dyn Passphrase) -> Result<Self, Error> {
        let unusable = |error: IdentityError| Error::Setup(error.to_string());
        let Some(profile) = folder.profile().map_err(|error| unusable(error.into()))? else {
            let path = folder.path().display();
            return Err(Error::Setup(format!(
                "the identity in `{path}` belongs to no cluster yet: run chancery operator key join"
            )));
        };
        let signer = folder.read_key(passphrase).map_err(unusable)?;
        let identity = Identity::self_signed(&signer, &profile.name, clock::now())
            .map_err(|error| Error::Setup(error.to_string()))?;
        let config = Self::new(folder.endpoints(&profile), identity, profile.cluster_key_hash);
        Ok(Self { trust_cache: Some(folder.trust_cache()), ..config })
    }
}

impl Folder {
    /// Where that cluster is reached: every node that was vouched for when the folder was last used, then those that it was made with.
    #[must_use]
    pub fn endpoints(&self, profile: &Profile) -> Vec<Address> {
        // A damaged cache is reported when the client loads it; here it only names no nodes.
        let cached = self.trust_cache().load(profile.cluster_key_hash).ok().flatten();
        let known = cached.iter().flat_map(|document| &document.statement().nodes).map(|node| &node.api_address);
        let mut endpoints = Vec::new();
        for address in known.chain(&profile.endpoints) {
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
    fn a_folder_says_who_we_are_and_where_to_go() {
        let base = tempfile::tempdir().expect("a folder");
        let folder = Folder::create(base.path().join("app")).expect("creates");
        let signer = folder.create_key(&Protection::DangerousUnencrypted).expect("creates");
        let in_clear = || Err("the key lies in clear".to_owned());
        let error = Config::from_folder(&folder, &in_clear).expect_err("not enrolled").to_string();
        assert!(error.ends_with("belongs to no cluster yet: run chancery operator key join"), "{error}");
        let profile = Profile {
            name: "operators/app".to_owned(),
            cluster_id: ClusterId([1; 16]),
            cluster_key_hash: SpkiHash([2; 32]),
            endpoints: vec![Address::parse("127.0.0.1:7443").expect("an address")],
        };
        folder.write_profile(&profile).expect("writes");
        let config = Config::from_folder(&folder, &in_clear).expect("is whole");
        assert_eq!((config.endpoints, config.cluster_key_hash), (profile.endpoints, profile.cluster_key_hash));
        assert_eq!(config.identity.spki(), ca::spki_hash(&signer.spki_der()));
    }
}
