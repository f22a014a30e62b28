//! Ed25519 (RFC 8032) with raw keys, for the cluster's signatures on audit checkpoints. Application keys are in
//! [`asymmetric`](crate::asymmetric).

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::{Secret, VerificationError};

/// An Ed25519 private key. AWS-LC zeroizes it on drop.
pub struct Ed25519Signer {
    pair: Ed25519KeyPair,
    public_key: [u8; 32],
}

impl Ed25519Signer {
    /// Derives the key pair from a seed.
    ///
    /// # Errors
    /// Fails only if AWS-LC cannot allocate the key.
    pub fn from_seed(seed: &Secret<32>) -> Result<Self, VerificationError> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed.expose()).map_err(|_| VerificationError)?;
        let public_key = <[u8; 32]>::try_from(pair.public_key().as_ref()).map_err(|_| VerificationError)?;
        Ok(Self { pair, public_key })
    }

    /// Returns the public key.
    #[must_use]
    pub const fn public_key(&self) -> [u8; 32] {
        self.public_key
    }

    /// Returns the 64-byte signature of `message`. Signing is deterministic.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(message).as_ref().to_vec()
    }
}

impl std::fmt::Debug for Ed25519Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ed25519Signer").finish_non_exhaustive()
    }
}

/// Verifies a signature.
///
/// # Errors
/// Fails if `signature` is not a signature of `message` by `public_key`.
pub fn verify(public_key: &[u8; 32], message: &[u8], signature: &[u8]) -> Result<(), VerificationError> {
    UnparsedPublicKey::new(&ED25519, public_key).verify(message, signature).map_err(|_| VerificationError)
}
