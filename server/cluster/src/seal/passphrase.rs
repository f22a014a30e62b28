//! The passphrase seal. Its private key is derived from a passphrase with argon2id and is never stored.

use crypto::password::{self, Params};
use crypto::{Secret, sealed_box};
use serde::{Deserialize, Serialize};

use super::SealError;
use super::hex::Hex;

/// Minimum passphrase length. NIST SP 800-63B §3.1.1.2 requires 8 characters against online guessing, but a stolen disk
/// allows offline guessing.
pub(super) const CHARACTERS_MIN: usize = 12;

/// The parameters of a passphrase seal in `seal.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PassphraseSeal {
    pub(super) recipient: Hex<{ sealed_box::PUBLIC_KEY_BYTES }>,
    argon2id: Argon2id,
}

/// argon2id's salt and cost (RFC 9106).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Argon2id {
    salt: Hex<16>,
    /// Memory in KiB.
    memory_kib: u32,
    /// Number of passes.
    iterations: u32,
    /// Parallel lanes.
    lanes: u32,
}

impl PassphraseSeal {
    /// Creates a seal by deriving a key from `passphrase` with a fresh salt.
    pub(super) fn generate(passphrase: &[u8]) -> Result<Self, SealError> {
        check(passphrase)?;
        let cost = Params::RECOMMENDED;
        let argon2id = Argon2id {
            salt: Hex(crypto::entropy::array::<{ password::SALT_BYTES }>()),
            memory_kib: cost.memory_kib(),
            iterations: cost.iterations(),
            lanes: cost.lanes(),
        };
        let key = argon2id.derive(passphrase)?;
        let recipient = sealed_box::public_key(&key).map_err(|_| SealError::UnsealFailed)?;
        Ok(Self { recipient: Hex(recipient), argon2id })
    }

    /// Derives the private key from `passphrase`.
    pub(super) fn derive_key(&self, passphrase: &[u8]) -> Result<Secret<32>, SealError> {
        self.argon2id.derive(passphrase)
    }
}

impl Argon2id {
    fn derive(&self, passphrase: &[u8]) -> Result<Secret<32>, SealError> {
        let Self { salt, memory_kib, iterations, lanes } = self;
        // `Params` enforces limits, so a tampered file cannot request too much or too little memory.
        let cost = Params::new(*memory_kib, *iterations, *lanes).map_err(|_| SealError::UnsealFailed)?;
        Ok(password::derive(passphrase, &salt.0, cost))
    }
}

/// Rejects a passphrase that is empty or too short.
pub(super) fn check(passphrase: &[u8]) -> Result<(), SealError> {
    if passphrase.is_empty() {
        return Err(SealError::PassphraseMissing);
    }
    if String::from_utf8_lossy(passphrase).chars().count() < CHARACTERS_MIN {
        return Err(SealError::PassphraseTooShort);
    }
    Ok(())
}
