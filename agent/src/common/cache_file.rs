//! The encrypted file that preserves the agent's state across restarts. `manager::cached_state` defines its contents.
//!
//! The file is encrypted with a key derived from the agent's private key, so an agent that enrolls again with a new
//! private key cannot read it. The file and the private key are in the same directory, so they are equally well
//! protected.

use std::path::PathBuf;

use chancery_client::private_file;
use crypto::{Secret, SecretBytes, kdf, wrap};
use parking_lot::{Mutex, MutexGuard};
use types::limits::AGENT_CACHE_BYTES_MAX;

const PURPOSE: &[u8] = b"chancery agent cache v1";

/// An encrypted file that preserves the agent's state across restarts.
#[derive(Debug)]
pub struct Cache {
    path: PathBuf,
    key: Mutex<Secret<32>>,
    /// Set while the cluster rejects this agent, which disables writes. The lock is held while the file is modified.
    disabled: Mutex<bool>,
}

impl Cache {
    /// Creates a cache at `path`, encrypted with a key derived from the agent's private key.
    #[must_use]
    pub fn new(path: PathBuf, agent_key: &SecretBytes) -> Self {
        Self { path, key: Mutex::new(Self::derive_key(agent_key)), disabled: Mutex::default() }
    }

    /// Switches later writes to an encryption key derived from the agent's new private key.
    pub(crate) fn set_agent_key(&self, agent_key: &SecretBytes) {
        *self.key() = Self::derive_key(agent_key);
    }

    fn derive_key(agent_key: &SecretBytes) -> Secret<32> {
        // The agent's key is already random, so no random salt is needed. `PURPOSE` provides domain separation.
        kdf::extract_sha512(PURPOSE, agent_key.expose()).expand(&[PURPOSE])
    }

    fn key(&self) -> MutexGuard<'_, Secret<32>> {
        self.key.lock()
    }

    fn disabled(&self) -> MutexGuard<'_, bool> {
        self.disabled.lock()
    }

    /// Decrypts the file and parses it with `decode`. Returns `None` if the file is missing, unreadable or was written
    /// with another key.
    pub(crate) fn load<T>(&self, decode: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let ciphertext = match private_file::read_up_to(&self.path, AGENT_CACHE_BYTES_MAX) {
            Ok(ciphertext) => ciphertext,
            Err(error) if error.is_missing() => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the cache file; starting without cached state");
                return None;
            }
        };
        let decrypted = wrap::unwrap(self.key().expose(), PURPOSE, &ciphertext).ok();
        let cached = decrypted.and_then(|plaintext| decode(plaintext.expose()));
        if cached.is_none() {
            tracing::warn!(path = %self.path.display(), "cannot decode the cache file, which another agent or version wrote; starting without cached state");
        }
        cached
    }

    /// Deletes the file and disables writes until `enable` is called. Used when the cluster rejects this agent. SVIDs
    /// in memory are not affected here; they last at most until they expire or the agent stops.
    pub(crate) fn invalidate(&self) {
        let mut disabled = self.disabled();
        *disabled = true;
        if let Err(error) = private_file::remove(&self.path) {
            tracing::warn!(%error, "cannot delete the cache file");
        }
    }

    /// Enables writes again, because the cluster has accepted this agent.
    pub(crate) fn enable(&self) {
        *self.disabled() = false;
    }

    /// Encrypts `plaintext` and replaces the file. Does nothing if writes are disabled.
    pub(crate) fn save(&self, plaintext: &SecretBytes) -> Result<(), String> {
        let disabled = self.disabled();
        if *disabled {
            return Ok(());
        }
        let ciphertext = wrap::wrap(self.key().expose(), crypto::entropy::array(), PURPOSE, plaintext.expose());
        let ciphertext = ciphertext.map_err(|error| error.to_string())?;
        if ciphertext.len() as u64 > AGENT_CACHE_BYTES_MAX {
            return Err(format!(
                "the cache has {} bytes, which exceeds the limit of {AGENT_CACHE_BYTES_MAX}",
                ciphertext.len()
            ));
        }
        private_file::write(&self.path, &ciphertext).map_err(|error| error.to_string())
    }
}
