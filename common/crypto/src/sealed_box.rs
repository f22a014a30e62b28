//! Anonymous, post-quantum public-key encryption of root keys: [HPKE](crate::hpke) with MLKEM768-X25519, HKDF-SHA256
//! and AES-256-GCM. A box is `enc(1120) | ciphertext | tag(16)`. Specified in `docs/spec/wrapping.md`.
//!
//! A sealed box does not authenticate its sender. As in [`crate::wrap`], the AAD binds the secret to its purpose and
//! location.

use crate::aead::Cipher;
use crate::hpke::xwing::{self, KeyPair};
use crate::{Secret, SecretBytes, VerificationError};

/// Public key length in bytes.
pub const PUBLIC_KEY_BYTES: usize = xwing::PUBLIC_KEY_BYTES;

/// An ML-KEM-768 encapsulation key followed by an X25519 public key.
pub type PublicKey = [u8; PUBLIC_KEY_BYTES];

const INFO: &[u8] = b"chancery sealed box v2";

/// Returns the public key for a private key. Any 32 bytes are a valid private key.
///
/// # Errors
/// Fails only if AWS-LC cannot allocate memory.
pub fn public_key(private: &Secret<32>) -> Result<PublicKey, VerificationError> {
    Ok(KeyPair::expand(private)?.public_key())
}

/// Encrypts a secret to the public key `recipient`.
///
/// # Errors
/// Fails if the ML-KEM part of `recipient` is malformed, or its X25519 part is a small-order point.
pub fn seal(recipient: &PublicKey, aad: &[u8], secret: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let (enc, context) = xwing::setup_sender(recipient, Cipher::Aes256Gcm, INFO)?;
    context.seal(enc, aad, secret)
}

/// Decrypts the output of [`seal`] with the recipient's private key and the same AAD.
///
/// # Errors
/// Fails if authentication fails. A wrong key and a modified box are indistinguishable.
pub fn open(private: &Secret<32>, aad: &[u8], sealed: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (enc, ciphertext) = sealed.split_first_chunk().ok_or(VerificationError)?;
    KeyPair::expand(private)?.setup_recipient(enc, Cipher::Aes256Gcm, INFO)?.open(aad, ciphertext)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy;

    /// The example in `docs/spec/wrapping.md`.
    #[test]
    fn opens_box_from_python() {
        let sealed = std::fs::read("../../tests/fixtures/sealed-box/box.bin").expect("fixture exists");
        assert_eq!(open(&Secret::from_bytes([7; 32]), b"aad", &sealed).expect("opens").expose(), b"secret");
    }

    #[test]
    fn open_requires_recipient_key_and_matching_aad() {
        let private = entropy::secret::<32>();
        let other = entropy::secret::<32>();
        let public = public_key(&private).expect("valid key");
        let sealed = seal(&public, b"aad", b"secret").expect("seals");
        assert_eq!(open(&private, b"aad", &sealed).expect("opens").expose(), b"secret");
        assert!(open(&other, b"aad", &sealed).is_err());
        assert!(open(&private, b"other aad", &sealed).is_err());
        // The first and last bytes of the ML-KEM ciphertext, the X25519 key, the ciphertext and the tag.
        for at in [0, 1_087, 1_088, 1_119, 1_120, 1_125, 1_126, 1_141] {
            let mut changed = sealed.clone();
            changed[at] ^= 0x80;
            assert!(open(&private, b"aad", &changed).is_err(), "byte {at}");
            assert!(open(&private, b"aad", &sealed[..at]).is_err(), "truncated at {at}");
        }
        let again = seal(&public, b"aad", b"secret").expect("seals");
        for part in [0..1_088, 1_088..1_120] {
            assert_ne!(sealed[part.clone()], again[part], "both KEMs must use new randomness for each box");
        }
    }

    #[test]
    fn public_key_with_an_invalid_part_is_rejected() {
        let valid = public_key(&entropy::secret()).expect("valid key");
        // An ML-KEM coefficient above the modulus, and a small-order X25519 point.
        for (part, byte) in [(0..2, 0xff), (1_184..1_216, 0)] {
            let mut public = valid;
            public[part].fill(byte);
            assert!(seal(&public, b"", b"secret").is_err(), "{byte}");
        }
    }
}
