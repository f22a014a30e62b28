//! Reads and writes a credentials directory.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use crypto::sign::{P256Signer, POINT_BYTES};
use serde::{Deserialize, Serialize};
use types::limits::PREVIOUS_KEY_SETS_MAX;
use types::{ClusterId, SpkiHash};

use super::key_file::{PassphraseSource, Protection, decode_key, encode_key};
use super::{CredentialsError, OperatorKey};
use crate::Address;
use crate::private_file::{self, FileError};
use crate::ssh_agent::{self, SshAgentKey};
use crate::trust::{TrustCache, TrustDocument, TrustError};

const KEY_FILE: &str = "operator.key";
const LOGIN_FILE: &str = "login.token";
const PROFILE_FILE: &str = "identity.json";
const PUBLIC_KEY_FILE: &str = "operator.pub";
const REPLACED_PINS_FILE: &str = "replaced.json";
const TRUST_FILE: &str = "trust.json";

/// A credentials directory whose owner and permissions have been checked.
#[derive(Clone, Debug)]
pub struct CredentialsDir(PathBuf);

/// The contents of `identity.json`: the principal's name and its cluster. It is not secret, but it determines which
/// cluster the client trusts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// The principal's name, for example `operators/root` or `agents/dev`.
    pub name: String,
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// SHA-256 hash of the cluster key's SubjectPublicKeyInfo. This is the client's only trust anchor.
    pub cluster_key_hash: SpkiHash,
    /// Default API addresses.
    pub endpoints: Vec<Address>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredProfile {
    name: String,
    cluster_id: String,
    cluster_key_hash: String,
    endpoints: Vec<Address>,
}

impl CredentialsDir {
    /// Opens an existing directory.
    ///
    /// # Errors
    /// Fails if the directory is missing, owned by another user, or accessible to other users.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, FileError> {
        let path = path.into();
        private_file::check_dir(&path)?;
        Ok(Self(path))
    }

    /// Creates the directory with mode 0700, or opens it if it exists.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or in the same cases as [`CredentialsDir::open`].
    pub fn create(path: impl Into<PathBuf>) -> Result<Self, FileError> {
        let path = path.into();
        private_file::create_dir(&path)?;
        Ok(Self(path))
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns whether the directory has a key file, or names a key in ssh-agent.
    #[must_use]
    pub fn has_key(&self) -> bool {
        self.has_key_file() || self.0.join(PUBLIC_KEY_FILE).exists()
    }

    /// Returns whether the key file exists.
    #[must_use]
    pub fn has_key_file(&self) -> bool {
        self.0.join(KEY_FILE).exists()
    }

    /// Generates and stores a key. An existing key is never overwritten.
    ///
    /// # Errors
    /// Fails if a key already exists or the file cannot be written.
    pub fn create_key(&self, protection: &Protection<'_>) -> Result<P256Signer, CredentialsError> {
        let signer = P256Signer::generate();
        let text = encode_key(&signer, protection)?;
        private_file::write_new(&self.0.join(KEY_FILE), text.as_bytes())?;
        Ok(signer)
    }

    /// Generates a key and atomically replaces the stored one with it.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The old key is then unchanged.
    pub fn replace_key(&self, protection: &Protection<'_>) -> Result<P256Signer, CredentialsError> {
        let signer = P256Signer::generate();
        self.write_key(&signer, protection)?;
        Ok(signer)
    }

    /// Atomically replaces the key file, for example to encrypt the same key with another passphrase.
    ///
    /// # Errors
    /// Fails if the file cannot be written. It is then unchanged.
    pub fn write_key(&self, signer: &P256Signer, protection: &Protection<'_>) -> Result<(), CredentialsError> {
        Ok(private_file::write(&self.0.join(KEY_FILE), encode_key(signer, protection)?.as_bytes())?)
    }

    /// Reads the private key, decrypting it if necessary.
    ///
    /// # Errors
    /// Fails if the file is missing, is accessible to other users, or cannot be decoded or decrypted.
    pub fn read_key(&self, passphrase: &dyn PassphraseSource) -> Result<P256Signer, CredentialsError> {
        let text = zeroize::Zeroizing::new(private_file::read(&self.0.join(KEY_FILE))?);
        Ok(decode_key(&text, passphrase)?)
    }

    /// Returns the key in ssh-agent if the agent has it, and otherwise reads the key file.
    ///
    /// # Errors
    /// Fails like [`CredentialsDir::read_key`], or with the agent's error if there is no key file.
    pub fn operator_key(&self, passphrase: &dyn PassphraseSource) -> Result<OperatorKey, CredentialsError> {
        match self.ssh_public_key()?.map(SshAgentKey::find) {
            Some(Ok(key)) => Ok(OperatorKey::SshAgent(key)),
            Some(Err(error)) if !self.has_key_file() => Err(error.into()),
            _ => self.read_key(passphrase).map(OperatorKey::from),
        }
    }

    /// Returns the uncompressed point of the key to look for in ssh-agent, if there is one.
    ///
    /// # Errors
    /// Fails if the file is corrupt or accessible to other users.
    pub fn ssh_public_key(&self) -> Result<Option<[u8; POINT_BYTES]>, FileError> {
        let path = self.0.join(PUBLIC_KEY_FILE);
        let Some(line) = private_file::read_if_exists(&path)? else { return Ok(None) };
        let point = ssh_agent::parse_public_key(&String::from_utf8_lossy(&line));
        point.map(Some).map_err(|reason| FileError::damaged(&path, reason))
    }

    /// Records which key to look for in ssh-agent.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_ssh_public_key(&self, key: &SshAgentKey) -> Result<(), FileError> {
        private_file::write(&self.0.join(PUBLIC_KEY_FILE), format!("{}\n", key.public_key_line()).as_bytes())
    }

    /// Copies the key of `other` as it is stored, so an encrypted key stays encrypted and one in ssh-agent stays there.
    ///
    /// # Errors
    /// Fails if this directory already has a key, or a file cannot be read or written.
    pub fn copy_key_from(&self, other: &Self) -> Result<(), FileError> {
        for name in [KEY_FILE, PUBLIC_KEY_FILE] {
            if let Some(content) = private_file::read_if_exists(&other.0.join(name))?.map(zeroize::Zeroizing::new) {
                private_file::write_new(&self.0.join(name), &content)?;
            }
        }
        Ok(())
    }

    /// Returns whether a login is saved. It may have expired.
    #[must_use]
    pub fn has_login(&self) -> bool {
        self.0.join(LOGIN_FILE).exists()
    }

    /// Reads the token of the saved login, if there is one, and converts it with `parse`.
    ///
    /// # Errors
    /// Fails if the file is corrupt or accessible to other users.
    pub fn read_login<T, E: Display>(&self, parse: fn(&[u8]) -> Result<T, E>) -> Result<Option<T>, FileError> {
        let path = self.0.join(LOGIN_FILE);
        let Some(token) = private_file::read_if_exists(&path)?.map(zeroize::Zeroizing::new) else { return Ok(None) };
        parse(&token).map(Some).map_err(|error| FileError::damaged(&path, error))
    }

    /// Saves the token of a login, replacing the previous one.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_login(&self, token: &str) -> Result<(), FileError> {
        private_file::write(&self.0.join(LOGIN_FILE), token.as_bytes())
    }

    /// Deletes the saved login, if there is one. This does not revoke it.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn remove_login(&self) -> Result<(), FileError> {
        private_file::remove(&self.0.join(LOGIN_FILE))
    }

    /// Reads `identity.json`. Returns `None` if the key has not been enrolled yet.
    ///
    /// # Errors
    /// Fails if the file is corrupt or accessible to other users.
    pub fn profile(&self) -> Result<Option<Profile>, FileError> {
        let path = self.0.join(PROFILE_FILE);
        let Some(content) = private_file::read_if_exists(&path)? else { return Ok(None) };
        let stored: StoredProfile =
            serde_json::from_slice(&content).map_err(|error| FileError::damaged(&path, error))?;
        let invalid_hex = |field: &str| FileError::damaged(&path, format!("`{field}` is not lowercase hexadecimal"));
        Ok(Some(Profile {
            name: stored.name,
            cluster_id: ClusterId::from_hex(&stored.cluster_id).ok_or_else(|| invalid_hex("cluster_id"))?,
            cluster_key_hash: SpkiHash::from_hex(&stored.cluster_key_hash)
                .ok_or_else(|| invalid_hex("cluster_key_hash"))?,
            endpoints: stored.endpoints,
        }))
    }

    /// Writes `identity.json`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_profile(&self, profile: &Profile) -> Result<(), FileError> {
        let path = self.0.join(PROFILE_FILE);
        let stored = StoredProfile {
            name: profile.name.clone(),
            cluster_id: profile.cluster_id.to_hex(),
            cluster_key_hash: profile.cluster_key_hash.to_hex(),
            endpoints: profile.endpoints.clone(),
        };
        let text = serde_json::to_vec_pretty(&stored).map_err(|error| FileError::damaged(&path, error))?;
        private_file::write(&path, &text)
    }

    /// Checks that [`CredentialsDir::set_pin`] may pin the key that signed `document`.
    ///
    /// # Errors
    /// Fails if the document is from another cluster, or if this directory has pinned that key before and replaced it.
    pub fn check_pin(&self, profile: &Profile, document: &TrustDocument) -> Result<(), TrustError> {
        let found = document.statement().cluster_id;
        let expected = profile.cluster_id;
        if found != expected {
            return Err(TrustError::WrongClusterId { found, expected });
        }
        let key = ca::spki_hash(&document.wire().cluster_spki);
        if key != profile.cluster_key_hash && self.replaced_pins()?.contains(&key.to_hex()) {
            return Err(TrustError::ReplacedPin { key, path: self.0.join(REPLACED_PINS_FILE) });
        }
        Ok(())
    }

    /// Pins the key that signed `document`, and returns the new profile. Use it after a compromise recovery, with a
    /// document that was fetched with a pin obtained out of band. Repeating an interrupted call completes it.
    ///
    /// A cached document of another key is discarded without comparing sequence numbers, because an attacker who has
    /// that key may have signed it.
    ///
    /// # Errors
    /// Fails like [`CredentialsDir::check_pin`], if the document is older than a cached one of the same key, or if a
    /// file cannot be written.
    pub fn set_pin(&self, profile: &Profile, document: &TrustDocument) -> Result<Profile, TrustError> {
        self.check_pin(profile, document)?;
        let cache = self.trust_cache();
        let cluster_key_hash = ca::spki_hash(&document.wire().cluster_spki);
        if cluster_key_hash != profile.cluster_key_hash {
            self.add_replaced_pin(profile.cluster_key_hash)?;
        }
        if matches!(cache.load(cluster_key_hash), Err(TrustError::WrongCluster { .. })) {
            cache.remove()?;
        }
        // The profile is written last, so that it never has the new pin while the cache has an old document.
        cache.store(document, cluster_key_hash)?;
        let profile = Profile { cluster_key_hash, ..profile.clone() };
        self.write_profile(&profile)?;
        Ok(profile)
    }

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

    /// Returns the trust document cache in this directory.
    #[must_use]
    pub fn trust_cache(&self) -> TrustCache {
        TrustCache::new(self.0.join(TRUST_FILE))
    }

    /// Returns the hashes that were pinned earlier, in hexadecimal, oldest first.
    fn replaced_pins(&self) -> Result<Vec<String>, FileError> {
        let path = self.0.join(REPLACED_PINS_FILE);
        let Some(content) = private_file::read_if_exists(&path)? else { return Ok(Vec::new()) };
        serde_json::from_slice(&content).map_err(|error| FileError::damaged(&path, error))
    }

    fn add_replaced_pin(&self, key: SpkiHash) -> Result<(), FileError> {
        let path = self.0.join(REPLACED_PINS_FILE);
        let key = key.to_hex();
        let mut pins = self.replaced_pins()?;
        pins.retain(|pin| *pin != key);
        pins.push(key);
        let pins = pins.split_off(pins.len().saturating_sub(PREVIOUS_KEY_SETS_MAX));
        let text = serde_json::to_vec_pretty(&pins).map_err(|error| FileError::damaged(&path, error))?;
        private_file::write(&path, &text)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn chmod(path: &Path, mode: u32) {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("chmod");
    }

    fn no_passphrase() -> Result<crypto::SecretBytes, String> {
        Err("none".to_owned())
    }

    #[test]
    fn key_and_profile_round_trip() {
        let base = tempfile::tempdir().expect("create temp dir");
        let dir = CredentialsDir::create(base.path().join("admin")).expect("creates");
        assert!(!dir.has_key());
        assert_eq!(dir.profile().expect("a missing profile is not an error"), None);
        let signer = dir.create_key(&Protection::DangerousUnencrypted).expect("creates");
        assert!(dir.create_key(&Protection::DangerousUnencrypted).is_err(), "an existing key must not be overwritten");
        let profile = Profile {
            name: "operators/root".to_owned(),
            cluster_id: ClusterId([1; 16]),
            cluster_key_hash: SpkiHash([2; 32]),
            endpoints: vec![Address::parse("127.0.0.1:7443").expect("valid address")],
        };
        dir.write_profile(&profile).expect("writes");

        let reopened = CredentialsDir::open(dir.path()).expect("opens");
        assert_eq!(reopened.read_key(&no_passphrase).expect("reads").spki_der(), signer.spki_der());
        assert_eq!(reopened.profile().expect("reads"), Some(profile));
    }

    #[test]
    fn insecure_permissions_are_rejected() {
        let base = tempfile::tempdir().expect("create temp dir");
        let dir = CredentialsDir::create(base.path().join("admin")).expect("creates");
        dir.create_key(&Protection::DangerousUnencrypted).expect("creates");
        chmod(&dir.path().join(KEY_FILE), 0o644);
        let error = dir.read_key(&no_passphrase).expect_err("the key is readable by others");
        assert!(matches!(error, CredentialsError::File(FileError::InsecurePermissions { .. })), "{error}");
        chmod(dir.path(), 0o755);
        assert!(matches!(CredentialsDir::open(dir.path()), Err(FileError::InsecurePermissions { .. })));
        assert!(matches!(CredentialsDir::create(dir.path()), Err(FileError::InsecurePermissions { .. })));
    }

    #[test]
    fn corrupt_profile_error_names_file() {
        let base = tempfile::tempdir().expect("create temp dir");
        let dir = CredentialsDir::create(base.path().join("admin")).expect("creates");
        private_file::write(&dir.path().join(PROFILE_FILE), b"{\"name\": 1}").expect("writes");
        let error = dir.profile().expect_err("damaged").to_string();
        assert!(error.contains("identity.json") && error.contains("damaged"), "{error}");
    }
}
