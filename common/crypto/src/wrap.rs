//! Wraps a secret under a key-encryption key: `format(1) | salt(32) | ciphertext ‖ tag`. Specified in
//! `docs/spec/wrapping.md`.
//!
//! The caller's AAD identifies the secret's purpose and location, so a wrapped secret cannot be unwrapped after being
//! moved elsewhere. The AAD is authenticated but not stored.

use crate::{LengthError, SecretBytes, VerificationError, aead, kdf};

/// Format version, the first byte of every wrapped secret. Increment it for a new format.
pub const FORMAT: u8 = 1;
/// Salt length in bytes.
pub const SALT_BYTES: usize = 32;
/// Number of bytes that wrapping adds to a secret.
pub const OVERHEAD_BYTES: usize = 1 + SALT_BYTES + aead::TAG_BYTES;

const INFO: &[u8] = b"chancery wrap v1";

/// Wraps `secret` under `kek`. The caller must generate a new random salt for each call.
///
/// # Errors
/// Fails if the secret is longer than AES-GCM allows.
pub fn wrap(kek: &[u8; 32], salt: [u8; SALT_BYTES], aad: &[u8], secret: &[u8]) -> Result<Vec<u8>, LengthError> {
    let mut out = Vec::with_capacity(secret.len().saturating_add(OVERHEAD_BYTES));
    out.push(FORMAT);
    out.extend_from_slice(&salt);
    derive_key(kek, &salt).seal_into(aead::SINGLE_USE_NONCE, aad, secret, &mut out)?;
    Ok(out)
}

/// Unwraps the output of [`wrap`] with the same key and AAD.
///
/// # Errors
/// Fails if authentication fails, the format is unknown or the input is too short. These cases are indistinguishable.
pub fn unwrap(kek: &[u8; 32], aad: &[u8], wrapped: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (&FORMAT, rest) = wrapped.split_first().ok_or(VerificationError)? else {
        return Err(VerificationError);
    };
    let (salt, sealed) = rest.split_first_chunk::<SALT_BYTES>().ok_or(VerificationError)?;
    // Allocate up front, so that no reallocation leaves a copy of the plaintext behind.
    let mut secret = Vec::with_capacity(sealed.len());
    derive_key(kek, salt).open_into(aead::SINGLE_USE_NONCE, aad, sealed, &mut secret)?;
    Ok(SecretBytes::from_vec(secret))
}

/// Derives the single-use key for one secret.
///
/// A fresh salt gives a fresh key, so the zero nonce is never reused and the 2^32 message limit of random nonces does
/// not apply. Key commitment is unnecessary: only the cluster chooses a `kek`, so an attacker cannot craft a ciphertext
/// that is valid under two different keys.
fn derive_key(kek: &[u8; 32], salt: &[u8; SALT_BYTES]) -> aead::Key {
    aead::Key::new(kdf::extract_sha512(salt, kek).expand(&[INFO]).expose())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwrap_requires_same_key_and_aad() {
        let wrapped = wrap(&[1; 32], [2; 32], b"place", b"secret").expect("wraps");
        assert_eq!(wrapped.len(), b"secret".len() + OVERHEAD_BYTES);
        assert_eq!(unwrap(&[1; 32], b"place", &wrapped).expect("opens").expose(), b"secret");
        assert!(unwrap(&[3; 32], b"place", &wrapped).is_err());
        assert!(unwrap(&[1; 32], b"elsewhere", &wrapped).is_err());
    }

    #[test]
    fn modified_or_truncated_input_is_rejected() {
        let wrapped = wrap(&[1; 32], [2; 32], b"place", b"secret").expect("wraps");
        for at in 0..wrapped.len() {
            let mut bad = wrapped.clone();
            bad[at] ^= 0x80;
            assert!(unwrap(&[1; 32], b"place", &bad).is_err(), "byte {at}");
            assert!(unwrap(&[1; 32], b"place", &wrapped[..at]).is_err(), "truncated at {at}");
        }
        assert!(unwrap(&[1; 32], b"place", &[&wrapped[..], b"x"].concat()).is_err());
    }
}
