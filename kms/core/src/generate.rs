//! Generates key material for new versions. This module uses randomness, so `apply` must never call it.

use crypto::{LockedBytes, SecretBytes, VerificationError, entropy, locked::LockError};

use crate::{Algorithm, CheckValue, Origin};

/// The material of a new key version. The secret is kept in locked memory, because it may be held for some time before
/// its log entry is proposed.
#[derive(Debug)]
pub struct NewMaterial {
    /// The symmetric key, or the private key as PKCS#8. It follows the HMAC key if the algorithm has one.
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
        let (secret, public) = match (algorithm.secret_bytes(), algorithm.key_type()) {
            (Some(bytes), _) => (entropy::secret_bytes(bytes), Vec::new()),
            (None, Some(kind)) => kind.generate().map(|pair| (pair.private, pair.public))?,
            (None, None) => return Err(KeyGenerationError::PrimitiveFailed),
        };
        Ok(Self { secret: with_new_hmac_key(algorithm, secret.expose())?, public, origin: Origin::Generated })
    }

    /// Returns the check value of a symmetric key.
    #[must_use]
    pub fn check_value(&self, algorithm: Algorithm) -> Option<CheckValue> {
        CheckValue::from_secret(algorithm, self.secret.expose().get(algorithm.hmac_key_bytes()..)?)
    }
}

/// Copies a secret into locked memory, after a new HMAC key if the algorithm has one.
pub(crate) fn with_new_hmac_key(algorithm: Algorithm, secret: &[u8]) -> Result<LockedBytes, LockError> {
    if algorithm.hmac_key_bytes() == 0 {
        return LockedBytes::new(secret);
    }
    let hmac_key = entropy::secret_bytes(algorithm.hmac_key_bytes());
    LockedBytes::new(SecretBytes::from_vec([hmac_key.expose(), secret].concat()).expose())
}

impl From<VerificationError> for KeyGenerationError {
    fn from(VerificationError: VerificationError) -> Self {
        Self::PrimitiveFailed
    }
}

#[cfg(test)]
impl NewMaterial {
    /// Like [`Self::generate`], but all RSA algorithms of one size share a key pair, because generating one is slow.
    pub(crate) fn for_test(algorithm: Algorithm) -> Self {
        use std::sync::OnceLock;

        use crypto::asymmetric::KeyType;

        static RSA_KEYS: [OnceLock<(Vec<u8>, Vec<u8>)>; 3] = [const { OnceLock::new() }; 3];

        let generate = || Self::generate(algorithm).expect("key generation should succeed");
        let shared = match algorithm.key_type() {
            Some(KeyType::Rsa2048) => &RSA_KEYS[0],
            Some(KeyType::Rsa3072) => &RSA_KEYS[1],
            Some(KeyType::Rsa4096) => &RSA_KEYS[2],
            _ => return generate(),
        };
        let (private, public) = shared.get_or_init(|| {
            let Self { secret, public, .. } = generate();
            (secret.expose()[algorithm.hmac_key_bytes()..].to_vec(), public)
        });
        let secret = with_new_hmac_key(algorithm, private).expect("locks");
        Self { secret, public: public.clone(), origin: Origin::Generated }
    }
}
