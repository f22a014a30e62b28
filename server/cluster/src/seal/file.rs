//! The file seal. Its private key is stored in the data directory, so access to the disk gives access to all keys. For
//! development only.

use crypto::{Secret, sealed_box};
use kernel::common::data_dir::DataDir;
use serde::{Deserialize, Serialize};
use transport::private_file::FileError;

use super::SealError;
use super::hex::Hex;

const KEY_FILE: &str = "seal.key";

/// The parameters of a file seal in `seal.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileSeal {
    pub(super) recipient: Hex<{ sealed_box::PUBLIC_KEY_BYTES }>,
}

impl FileSeal {
    /// Generates a key and stores it in a private file.
    pub(super) fn generate(dir: &DataDir) -> Result<Self, SealError> {
        let key = crypto::entropy::secret::<32>();
        let seal = Self::from_key(&key)?;
        dir.write_private(KEY_FILE, key.expose())?;
        Ok(seal)
    }

    /// Creates a seal whose key is discarded, for dry runs.
    pub(super) fn ephemeral() -> Result<Self, SealError> {
        Self::from_key(&crypto::entropy::secret::<32>())
    }

    fn from_key(key: &Secret<32>) -> Result<Self, SealError> {
        let recipient = sealed_box::public_key(key).map_err(|_| SealError::UnsealFailed)?;
        Ok(Self { recipient: Hex(recipient) })
    }

    /// Deletes the key file. Call this once no seal in `seal.json` uses it.
    pub(super) fn delete_key(dir: &DataDir) -> Result<(), SealError> {
        Ok(dir.remove(KEY_FILE)?)
    }

    /// Reads the private key from the key file, and checks that it is this seal's.
    pub(super) fn read_key(&self, dir: &DataDir) -> Result<Secret<32>, SealError> {
        let bytes = dir.read_private(KEY_FILE)?.map(crypto::SecretBytes::from_vec);
        let key = bytes.and_then(|bytes| Secret::<32>::from_slice(bytes.expose()));
        let key = key.filter(|key| Self::from_key(key).is_ok_and(|seal| seal.recipient == self.recipient));
        let damaged = || FileError::damaged(&dir.join(KEY_FILE), "it is missing, or does not match seal.json");
        key.ok_or_else(|| SealError::DataDir(damaged().into()))
    }
}
