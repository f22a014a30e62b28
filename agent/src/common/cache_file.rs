//! The encrypted files that preserve the agent's state across restarts.
//!
//! The files are encrypted with a key derived from the agent's private key, so an agent that enrolls again with a new
//! private key cannot read them. The files and the private key are in the same directory, so they are equally well
//! protected.

use std::path::PathBuf;
use std::sync::Arc;

use crypto::{Secret, SecretBytes, kdf, wrap};
use parking_lot::Mutex;
use transport::private_file;

use crate::limits::AGENT_CACHE_BYTES_MAX;

const PURPOSE: &[u8] = b"chancery agent cache v1";

/// One file of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CacheFile {
    /// Entries, bundles and X.509-SVIDs.
    State,
    /// JWT-SVIDs.
    Tokens,
    /// The mesh policy.
    Mesh,
    /// Decisions about traffic that have not been reported.
    Traffic,
}

/// The encrypted files that preserve the agent's state across restarts.
#[derive(Debug)]
pub struct Cache {
    path: PathBuf,
    key: Mutex<Secret<32>>,
    /// Set while the cluster rejects this agent, which disables writes. The lock is held while the file is modified.
    disabled: Mutex<bool>,
}

impl Cache {
    /// Creates a cache at `path` and in files beside it, encrypted with a key derived from the agent's private key.
    #[must_use]
    pub fn new(path: PathBuf, agent_key: &SecretBytes) -> Self {
        Self { path, key: Mutex::new(Self::derive_key(agent_key)), disabled: Mutex::default() }
    }

    /// Switches later writes to an encryption key derived from the agent's new private key.
    pub(crate) fn set_agent_key(&self, agent_key: &SecretBytes) {
        *self.key.lock() = Self::derive_key(agent_key);
    }

    fn derive_key(agent_key: &SecretBytes) -> Secret<32> {
        // The agent's key is already random, so no random salt is needed. `PURPOSE` provides domain separation.
        kdf::extract_sha512(PURPOSE, agent_key.expose()).expand(&[PURPOSE])
    }

    /// Returns a file's path, and the associated data that keeps it from being read as another file.
    fn locate(&self, file: CacheFile) -> (PathBuf, Vec<u8>) {
        let name = match file {
            CacheFile::State => return (self.path.clone(), PURPOSE.to_vec()),
            CacheFile::Tokens => "tokens.sealed",
            CacheFile::Mesh => "mesh.sealed",
            CacheFile::Traffic => "traffic.sealed",
        };
        (self.path.with_extension(name), [PURPOSE, name.as_bytes()].concat())
    }

    /// Decrypts the file and parses it with `decode`. Returns `None` if the file is missing, unreadable or was written
    /// with another key.
    pub(crate) fn load<T>(&self, file: CacheFile, decode: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let (path, purpose) = self.locate(file);
        let ciphertext = match private_file::read_up_to(&path, AGENT_CACHE_BYTES_MAX) {
            Ok(ciphertext) => ciphertext,
            Err(error) if error.is_missing() => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the cache file; starting without cached state");
                return None;
            }
        };
        let decrypted = wrap::unwrap(self.key.lock().expose(), &purpose, &ciphertext).ok();
        let cached = decrypted.and_then(|plaintext| decode(plaintext.expose()));
        if cached.is_none() {
            tracing::warn!(path = %path.display(), "cannot decode the cache file, which another agent or version wrote; starting without cached state");
        }
        cached
    }

    /// Deletes the files and disables writes until `enable` is called. Used when the cluster rejects this agent. SVIDs
    /// in memory are not affected here; they last at most until they expire or the agent stops.
    pub(crate) fn invalidate(&self) {
        let mut disabled = self.disabled.lock();
        *disabled = true;
        for file in [CacheFile::State, CacheFile::Tokens, CacheFile::Mesh, CacheFile::Traffic] {
            if let Err(error) = private_file::remove(&self.locate(file).0) {
                tracing::warn!(%error, "cannot delete the cache file");
            }
        }
    }

    /// Replaces a file with what `encode` returns, or deletes it durably if that is `None`. Runs on a blocking thread.
    /// Returns whether it succeeded, and logs any failure.
    pub(crate) async fn update(
        self: &Arc<Self>,
        file: CacheFile,
        encode: impl FnOnce() -> Result<Option<SecretBytes>, String> + Send + 'static,
    ) -> bool {
        let cache = Arc::clone(self);
        let update = move || encode()?.map_or_else(|| cache.delete(file), |plaintext| cache.save(file, &plaintext));
        let result = tokio::task::spawn_blocking(update).await.unwrap_or_else(|error| Err(error.to_string()));
        result.inspect_err(|error| tracing::warn!(error, ?file, "cannot write the cache file")).is_ok()
    }

    fn delete(&self, file: CacheFile) -> Result<(), String> {
        let (path, _) = self.locate(file);
        private_file::remove(&path).map_err(|error| error.to_string())?;
        let synced = path.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all());
        synced.map_err(|error| error.to_string())
    }

    /// Enables writes again, because the cluster has accepted this agent.
    pub(crate) fn enable(&self) {
        *self.disabled.lock() = false;
    }

    /// Encrypts `plaintext` and replaces the file. Does nothing if writes are disabled.
    pub(crate) fn save(&self, file: CacheFile, plaintext: &SecretBytes) -> Result<(), String> {
        let (path, purpose) = self.locate(file);
        let disabled = self.disabled.lock();
        if *disabled {
            return Ok(());
        }
        let ciphertext = wrap::wrap(self.key.lock().expose(), crypto::entropy::array(), &purpose, plaintext.expose());
        let ciphertext = ciphertext.map_err(|error| error.to_string())?;
        if ciphertext.len() as u64 > AGENT_CACHE_BYTES_MAX {
            return Err(format!(
                "the cache has {} bytes, which exceeds the limit of {AGENT_CACHE_BYTES_MAX}",
                ciphertext.len()
            ));
        }
        private_file::write(&path, &ciphertext).map_err(|error| error.to_string())
    }
}
