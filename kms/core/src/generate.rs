//! Generates key material for new versions. This module uses randomness, so `apply` must never call it.

use crypto::{LockedBytes, VerificationError, entropy, locked::LockError};

use crate::{Algorithm, Origin};

/// The material of a new key version. The secret is kept in locked memory, because it may be held for some time before
/// its log entry is proposed.
#[derive(Debug)]
pub struct NewMaterial {
    /// The symmetric key, or the private key as PKCS#8.
    pub secret: LockedBytes,
    /// The public key as a DER SubjectPublicKeyInfo. Empty for symmetric keys.
    pub public: Vec<u8>,
    /// Whether the material was generated or imported.
    pub origin: Origin,
}

/// A failure to generate key material. This is never caused by the caller.
#[derive(Debug, thiserror::Error)]
pub enum KeyGenerationError {
    /// The cryptographic primitive failed, for example because no randomness was available.
    #[error("key generation failed")]
    PrimitiveFailed,
    /// No more memory can be locked.
    #[error(transparent)]
    NoLockedMemory(#[from] LockError),
}

impl NewMaterial {
    /// Generates key material for the given algorithm.
    ///
    /// # Errors
    /// Returns an error if the primitive fails or no memory can be locked.
    pub fn generate(algorithm: Algorithm) -> Result<Self, KeyGenerationError> {
        match (algorithm.secret_bytes(), algorithm.key_type()) {
            (Some(bytes), _) => {
                let secret = LockedBytes::new(entropy::secret_bytes(bytes).expose())?;
                Ok(Self { secret, public: Vec::new(), origin: Origin::Generated })
            }
            (None, Some(kind)) => {
                let pair = kind.generate()?;
                let secret = LockedBytes::new(pair.private.expose())?;
                Ok(Self { secret, public: pair.public, origin: Origin::Generated })
            }
            (None, None) => Err(KeyGenerationError::PrimitiveFailed),
        }
    }
}

impl From<VerificationError> for KeyGenerationError {
    fn from(VerificationError: VerificationError) -> Self {
        Self::PrimitiveFailed
    }
}
