//! The HPKE KEM MLKEM768-X25519 (draft-ietf-hpke-pq), also known as X-Wing (draft-connolly-cfrg-xwing-kem).
//!
//! The shared secret stays secret as long as either ML-KEM-768 or X25519 is unbroken. A private key is any 32 bytes.

use aws_lc_rs::kem::{DecapsulationKey, EncapsulationKey, ML_KEM_768, SharedSecret};
use zeroize::Zeroizing;

use super::{Context, x25519};
use crate::aead::Cipher;
use crate::aws_lc::{self, ML_KEM_PUBLIC_BYTES};
use crate::{Secret, VerificationError, entropy};

/// Length of a public key: the ML-KEM encapsulation key, then the X25519 key.
pub(crate) const PUBLIC_KEY_BYTES: usize = ML_KEM_PUBLIC_BYTES + x25519::PUBLIC_KEY_BYTES;
/// Length of an encapsulated key: the ML-KEM ciphertext, then the ephemeral X25519 key.
pub(crate) const ENC_BYTES: usize = 1_088 + x25519::PUBLIC_KEY_BYTES;

const KEM_ID: u16 = 0x647a;
const LABEL: &[u8] = br"\.//^\";

/// The two key pairs that a private key expands to.
pub(crate) struct KeyPair {
    ml_kem: DecapsulationKey,
    ml_kem_public: [u8; ML_KEM_PUBLIC_BYTES],
    x25519: Secret<32>,
    x25519_public: [u8; x25519::PUBLIC_KEY_BYTES],
}

impl KeyPair {
    /// Expands a private key. This fails only if AWS-LC cannot allocate memory.
    pub(crate) fn expand(private: &Secret<32>) -> Result<Self, VerificationError> {
        let expanded = aws_lc::shake256::<96>(private.expose())?;
        let (ml_kem_seed, x25519) = expanded.expose().split_first_chunk().ok_or(VerificationError)?;
        let (ml_kem, ml_kem_public) = aws_lc::ml_kem_768_key_pair(ml_kem_seed)?;
        let ml_kem = DecapsulationKey::new(&ML_KEM_768, ml_kem.expose()).map_err(|_| VerificationError)?;
        let x25519 = Secret::from_slice(x25519).ok_or(VerificationError)?;
        Ok(Self { ml_kem, ml_kem_public, x25519_public: x25519::public_key(&x25519)?, x25519 })
    }

    pub(crate) fn public_key(&self) -> [u8; PUBLIC_KEY_BYTES] {
        let mut public = [0; PUBLIC_KEY_BYTES];
        let (ml_kem, x25519) = public.split_at_mut(ML_KEM_PUBLIC_BYTES);
        ml_kem.copy_from_slice(&self.ml_kem_public);
        x25519.copy_from_slice(&self.x25519_public);
        public
    }

    /// `SetupBaseR` of RFC 9180 §5.1.1. Fails if `enc` ends in a small-order point. With any other wrong `enc`, the
    /// context fails to decrypt.
    pub(crate) fn setup_recipient(
        &self,
        enc: &[u8; ENC_BYTES],
        cipher: Cipher,
        info: &[u8],
    ) -> Result<Context, VerificationError> {
        let (ciphertext, ephemeral) = enc.split_last_chunk().ok_or(VerificationError)?;
        let ml_kem_secret = self.ml_kem.decapsulate(ciphertext.into()).map_err(|_| VerificationError)?;
        let x25519_secret = x25519::agree(&self.x25519, ephemeral)?;
        Context::new(KEM_ID, cipher, &combine(&ml_kem_secret, &x25519_secret, ephemeral, &self.x25519_public)?, info)
    }
}

/// `SetupBaseS` of RFC 9180 §5.1.1: returns `enc` and the context. Fails if the ML-KEM key fails the modulus check
/// (FIPS 203 §7.2), or the X25519 key is a small-order point.
pub(crate) fn setup_sender(
    recipient: &[u8; PUBLIC_KEY_BYTES],
    cipher: Cipher,
    info: &[u8],
) -> Result<(Vec<u8>, Context), VerificationError> {
    let (ml_kem, x25519_public) = recipient.split_last_chunk().ok_or(VerificationError)?;
    let ml_kem = EncapsulationKey::new(&ML_KEM_768, ml_kem).map_err(|_| VerificationError)?;
    let (ciphertext, ml_kem_secret) = ml_kem.encapsulate().map_err(|_| VerificationError)?;
    let ephemeral_private = entropy::secret();
    let ephemeral = x25519::public_key(&ephemeral_private)?;
    let x25519_secret = x25519::agree(&ephemeral_private, x25519_public)?;
    let shared_secret = combine(&ml_kem_secret, &x25519_secret, &ephemeral, x25519_public)?;
    Ok(([ciphertext.as_ref(), &ephemeral].concat(), Context::new(KEM_ID, cipher, &shared_secret, info)?))
}

/// Derives the KEM's shared secret from those of its two parts.
fn combine(
    ml_kem_secret: &SharedSecret,
    x25519_secret: &Secret<32>,
    ephemeral: &[u8; 32],
    x25519_public: &[u8; 32],
) -> Result<Secret<32>, VerificationError> {
    let parts = [ml_kem_secret.as_ref(), x25519_secret.expose(), ephemeral, x25519_public, LABEL];
    aws_lc::sha3_256(&Zeroizing::new(parts.concat()))
}
