//! A root key with its epoch and public ID (docs/spec/seal.md).

use crypto::kdf::{self, Prk};
use crypto::locked::LockError;
use crypto::{LockedSecret, Secret};
use types::RootId;

use crate::limits;

/// The epoch of the first root key.
pub const FIRST_EPOCH: u32 = 1;

/// A root key.
#[derive(Debug)]
pub struct Root {
    /// The key's position in the sequence of root keys.
    pub epoch: u32,
    /// A public identifier derived from the key.
    pub id: RootId,
    key: LockedSecret,
}

impl Root {
    /// Generates a root key.
    ///
    /// # Errors
    /// Fails if memory for the key cannot be locked.
    pub fn generate(epoch: u32) -> Result<Self, LockError> {
        Ok(Self::from_locked(epoch, crypto::entropy::locked()?))
    }

    /// Copies an existing root key into locked memory.
    ///
    /// # Errors
    /// Fails if memory for the key cannot be locked.
    pub fn new(epoch: u32, key: &Secret<32>) -> Result<Self, LockError> {
        Ok(Self::from_locked(epoch, LockedSecret::new(key.expose())?))
    }

    /// Creates a root key from a secret that is already in locked memory, and derives its ID.
    pub fn from_locked(epoch: u32, key: LockedSecret) -> Self {
        let id_bytes = prk(&key).expand(&[b"root id"]);
        let id = RootId(id_bytes.expose().first_chunk::<16>().copied().unwrap_or_default());
        Self { epoch, id, key }
    }

    /// Returns the raw key, for wrapping other keys or for being encrypted by a seal.
    pub fn dangerous_bytes(&self) -> &[u8; 32] {
        self.key.expose()
    }

    /// Derives a subkey for a purpose other than wrapping.
    #[must_use]
    pub fn derive(&self, info: &[&[u8]]) -> Secret<32> {
        prk(&self.key).expand(info)
    }
}

/// Returns whether a node that has `count` root keys may store another.
pub fn can_add_epoch(count: usize) -> bool {
    count < limits::ROOT_EPOCHS_MAX
}

fn prk(key: &LockedSecret) -> Prk {
    kdf::extract_sha512(b"chancery root v1", key.expose())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_id_is_deterministic_and_hides_key() {
        let key = crypto::entropy::secret::<32>();
        let one = Root::new(1, &key).expect("locks");
        let again = Root::new(2, &key).expect("locks");
        assert_eq!(one.id, again.id);
        assert_ne!(one.id, Root::generate(1).expect("locks").id);
        assert!(!key.expose().windows(8).any(|part| one.id.0.windows(8).any(|name| name == part)));
        assert!(!format!("{one:?}").contains(&hex::encode(key.expose())));
    }
}
