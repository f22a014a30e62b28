//! Deterministic authenticated encryption with AES-SIV (RFC 5297).
//!
//! Equal inputs give equal ciphertexts, and nothing else leaks except the length. A key has 64 bytes for AES-256, or 32
//! bytes for AES-128, which the RFC's examples use. Each element of `associated_data` is a separate input of S2V, so an
//! empty element differs from no element.

use aes_siv::KeyInit;
use aes_siv::siv::{Aes128Siv, Aes256Siv};

use crate::VerificationError;

/// Length of the synthetic IV that starts a ciphertext.
pub const IV_BYTES: usize = 16;

/// Returns the synthetic IV followed by the encrypted plaintext.
///
/// # Errors
/// Fails if the key has an invalid length, or if there are more than 126 elements of associated data.
pub fn encrypt(key: &[u8], associated_data: &[&[u8]], plaintext: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let result = match Aes256Siv::new_from_slice(key) {
        Ok(mut cipher) => cipher.encrypt(associated_data, plaintext),
        Err(_) => Aes128Siv::new_from_slice(key).map_err(|_| VerificationError)?.encrypt(associated_data, plaintext),
    };
    result.map_err(|_| VerificationError)
}

/// Verifies and decrypts the output of [`encrypt`].
///
/// # Errors
/// Fails if the ciphertext, the key or the associated data is wrong.
pub fn decrypt(key: &[u8], associated_data: &[&[u8]], ciphertext: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let result = match Aes256Siv::new_from_slice(key) {
        Ok(mut cipher) => cipher.decrypt(associated_data, ciphertext),
        Err(_) => Aes128Siv::new_from_slice(key).map_err(|_| VerificationError)?.decrypt(associated_data, ciphertext),
    };
    result.map_err(|_| VerificationError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(key: &str, associated_data: &[&str], plaintext: &str, ciphertext: &str) {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        let key = bytes(key);
        let plaintext = bytes(plaintext);
        let ciphertext = bytes(ciphertext);
        let elements: Vec<_> = associated_data.iter().copied().map(bytes).collect();
        let elements: Vec<_> = elements.iter().map(Vec::as_slice).collect();
        assert_eq!(encrypt(&key, &elements, &plaintext).as_ref(), Ok(&ciphertext));
        assert_eq!(decrypt(&key, &elements, &ciphertext), Ok(plaintext));
        assert_eq!(decrypt(&key, &elements[1..], &ciphertext), Err(VerificationError));
        assert_eq!(decrypt(&key, &elements, &ciphertext[..IV_BYTES - 1]), Err(VerificationError));
        assert_eq!(encrypt(&key[1..], &elements, b""), Err(VerificationError));
    }

    #[test]
    fn matches_rfc_5297_appendix_a() {
        check(
            "fffefdfcfbfaf9f8f7f6f5f4f3f2f1f0f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff",
            &["101112131415161718191a1b1c1d1e1f2021222324252627"],
            "112233445566778899aabbccddee",
            "85632d07c6e8f37f950acd320a2ecc9340c02b9690c4dc04daef7f6afe5c",
        );
        check(
            "7f7e7d7c7b7a79787776757473727170404142434445464748494a4b4c4d4e4f",
            &[
                "00112233445566778899aabbccddeeffdeaddadadeaddadaffeeddccbbaa99887766554433221100",
                "102030405060708090a0",
                "09f911029d74e35bd84156c5635688c0",
            ],
            "7468697320697320736f6d6520706c61696e7465787420746f20656e6372797074207573696e67205349562d414553",
            "7bdb6e3b432667eb06f4d14bff2fbd0fcb900f2fddbe404326601965c889bf17\
             dba77ceb094fa663b7a3f748ba8af829ea64ad544a272e9c485b62a3fd5c0d",
        );
    }
}
