//! AES-256-GCM (NIST SP 800-38D) and ChaCha20-Poly1305 (RFC 8439). The caller is responsible for nonce uniqueness.
//!
//! Both ciphers use 32-byte keys, 12-byte nonces and 16-byte tags. Both fail catastrophically if a nonce is reused
//! under a key, and neither is key-committing. Callers therefore never use random nonces with a long-lived key: they
//! derive either a key per message and use a zero nonce or that of [`crate::xaes`], or a key per writer and use that
//! writer's counter. Formats in which an attacker may choose keys add their own commitment (see `kms`). The exception
//! is Vault's format, whose keys must rotate before random nonces can collide.
//!
//! The implementation is AWS-LC, because it zeroizes the expanded key, which starts with the key itself, on drop.

use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

use crate::{LengthError, VerificationError};

/// Key length in bytes.
pub const KEY_BYTES: usize = 32;
/// Nonce length in bytes.
pub const NONCE_BYTES: usize = 12;
/// Tag length in bytes. Tags are never truncated, because that weakens GCM by more than the lost bits (SP 800-38D
/// appendix C).
pub const TAG_BYTES: usize = 16;

/// The nonce to use with a key that encrypts exactly one message.
pub const SINGLE_USE_NONCE: [u8; NONCE_BYTES] = [0; NONCE_BYTES];

/// An AEAD algorithm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cipher {
    /// AES-256-GCM.
    Aes256Gcm,
    /// ChaCha20-Poly1305, which stays fast and constant-time on processors without AES instructions.
    ChaCha20Poly1305,
}

/// An expanded key, for encrypting many segments or records with different nonces.
pub struct Key(LessSafeKey);

impl Key {
    /// Expands an AES-256-GCM key, so that the key schedule runs only once for all segments.
    #[must_use]
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self::with_cipher(Cipher::Aes256Gcm, key)
    }

    /// Expands a key for the given cipher.
    #[must_use]
    #[expect(clippy::expect_used, reason = "only the key length is checked, and both ciphers use 32 bytes")]
    pub fn with_cipher(cipher: Cipher, key: &[u8; KEY_BYTES]) -> Self {
        let algorithm = match cipher {
            Cipher::Aes256Gcm => &AES_256_GCM,
            Cipher::ChaCha20Poly1305 => &CHACHA20_POLY1305,
        };
        Self(LessSafeKey::new(UnboundKey::new(algorithm, key).expect("32 bytes is a valid key length")))
    }

    /// Expands an AES-128-GCM key, which only other products' formats use.
    #[must_use]
    #[expect(clippy::expect_used, reason = "only the key length is checked")]
    pub fn aes_128(key: &[u8; 16]) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key).expect("16 bytes is a valid key length")))
    }

    /// Encrypts `buffer` in place and appends the tag. The nonce must not have been used with this key before.
    ///
    /// # Errors
    /// Fails if the plaintext is longer than the cipher allows.
    pub fn seal(&self, nonce: [u8; NONCE_BYTES], aad: &[u8], buffer: &mut Vec<u8>) -> Result<(), LengthError> {
        self.0.seal_in_place_append_tag(assume_unique(nonce), Aad::from(aad), buffer).map_err(|_| LengthError)
    }

    /// Encrypts `plaintext` and appends ciphertext ‖ tag to `out`. The nonce must not have been used with this key
    /// before.
    ///
    /// # Errors
    /// Fails if the plaintext is longer than the cipher allows, and leaves `out` unchanged.
    pub fn seal_into(
        &self,
        nonce: [u8; NONCE_BYTES],
        aad: &[u8],
        plaintext: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), LengthError> {
        let start = out.len();
        // Reserve first: reallocating after the copy would leave plaintext in freed memory.
        out.reserve(plaintext.len().saturating_add(TAG_BYTES));
        out.extend_from_slice(plaintext);
        let body = out.get_mut(start..).unwrap_or_default();
        match self.0.seal_in_place_separate_tag(assume_unique(nonce), Aad::from(aad), body) {
            Ok(tag) => {
                out.extend_from_slice(tag.as_ref());
                Ok(())
            }
            Err(_) => {
                zeroize::Zeroize::zeroize(body);
                out.truncate(start);
                Err(LengthError)
            }
        }
    }

    /// Decrypts ciphertext ‖ tag in place, leaving the plaintext in `buffer`.
    ///
    /// # Errors
    /// Fails if authentication fails. `buffer` is then empty, so no unauthenticated data is exposed.
    pub fn open(&self, nonce: [u8; NONCE_BYTES], aad: &[u8], buffer: &mut Vec<u8>) -> Result<(), VerificationError> {
        match self.0.open_in_place(assume_unique(nonce), Aad::from(aad), buffer) {
            Ok(plaintext) => {
                let len = plaintext.len();
                buffer.truncate(len);
                Ok(())
            }
            Err(_) => {
                zeroize::Zeroize::zeroize(buffer);
                Err(VerificationError)
            }
        }
    }

    /// Decrypts ciphertext ‖ tag and appends the plaintext to `out`.
    ///
    /// # Errors
    /// Fails if authentication fails, and leaves `out` unchanged.
    pub fn open_into(
        &self,
        nonce: [u8; NONCE_BYTES],
        aad: &[u8],
        sealed: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), VerificationError> {
        let start = out.len();
        out.extend_from_slice(sealed);
        let body = out.get_mut(start..).unwrap_or_default();
        let opened = self.0.open_in_place(assume_unique(nonce), Aad::from(aad), body).map(|plaintext| plaintext.len());
        match opened {
            Ok(len) => {
                out.truncate(start.saturating_add(len));
                Ok(())
            }
            Err(_) => {
                zeroize::Zeroize::zeroize(body);
                out.truncate(start);
                Err(VerificationError)
            }
        }
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("aead::Key(redacted)")
    }
}

fn assume_unique(nonce: [u8; NONCE_BYTES]) -> Nonce {
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_place_and_appending_agree() {
        let key = Key::new(&[3; 32]);
        let mut in_place = b"plaintext".to_vec();
        key.seal([1; 12], b"aad", &mut in_place).expect("seals");
        let mut appended = b"head".to_vec();
        key.seal_into([1; 12], b"aad", b"plaintext", &mut appended).expect("seals");
        assert_eq!(appended, [b"head", in_place.as_slice()].concat());

        let mut opened = b"head".to_vec();
        key.open_into([1; 12], b"aad", &in_place, &mut opened).expect("opens");
        assert_eq!(opened, b"headplaintext");
        key.open([1; 12], b"aad", &mut in_place).expect("opens");
        assert_eq!(in_place, b"plaintext");
    }

    #[test]
    fn failed_authentication_exposes_no_plaintext() {
        let key = Key::new(&[3; 32]);
        let mut sealed = b"plaintext".to_vec();
        key.seal([1; 12], b"aad", &mut sealed).expect("seals");
        for at in 0..sealed.len() {
            let mut bad = sealed.clone();
            bad[at] ^= 1;
            let mut out = b"head".to_vec();
            assert_eq!(key.open_into([1; 12], b"aad", &bad, &mut out), Err(VerificationError));
            assert_eq!(out, b"head");
            assert_eq!(key.open([1; 12], b"aad", &mut bad), Err(VerificationError));
            assert!(bad.is_empty());
        }
        for (nonce, aad, len) in [([2; 12], &b"aad"[..], 25), ([1; 12], b"add", 25), ([1; 12], b"aad", 15)] {
            assert_eq!(key.open(nonce, aad, &mut sealed[..len].to_vec()), Err(VerificationError));
        }
    }

    /// NIST CAVP vectors. From `gcmEncryptExtIV256.rsp`: Count 0 for (PTlen, AADlen) = (0, 0), (128, 128) and (104,
    /// 160). From `gcmDecrypt256.rsp`: Count 2 for (128, 128), which must fail.
    #[test]
    fn matches_nist_vectors() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        for (key, nonce, aad, ciphertext, tag, plaintext) in [
            (
                "b52c505a37d78eda5dd34f20c22540ea1b58963cf8e5bf8ffa85f9f2492505b4",
                "516c33929df5a3284ff463d7",
                "",
                "",
                "bdc1ac884d332457a1d2664f168c76f0",
                Some(""),
            ),
            (
                "92e11dcdaa866f5ce790fd24501f92509aacf4cb8b1339d50c9c1240935dd08b",
                "ac93a1a6145299bde902f21a",
                "1e0889016f67601c8ebea4943bc23ad6",
                "8995ae2e6df3dbf96fac7b7137bae67f",
                "eca5aa77d51d4a0a14d9c51e1da474ab",
                Some("2d71bcfa914e4ac045b2aa60955fad24"),
            ),
            (
                "69b458f2644af9020463b40ee503cdf083d693815e2659051ae0d039e606a970",
                "8d1da8ab5f91ccd09205944b",
                "036ad5e5494ef817a8af2f5828784a4bfedd1653",
                "c0a62d77e6031bfdc6b13ae217",
                "a794a9aaee48cd92e47761bf1baff0af",
                Some("f3e0e09224256bf21a83a5de8d"),
            ),
            (
                "9a0343f850a6427120f764789ffec6d237447b898fbf51d2182f065d3861497d",
                "3deef6f453dd70d92143adcd",
                "dbb8226a624520863db6897017b2a4f8",
                "e93165935ac18e3a2845d15fe31a9286",
                "f5fc50d18766bc3d9e16dd136d45816b",
                None,
            ),
        ] {
            let key: [u8; KEY_BYTES] = bytes(key).try_into().expect("256 bits");
            let nonce: [u8; NONCE_BYTES] = bytes(nonce).try_into().expect("96 bits");
            let key = Key::new(&key);
            let aad = bytes(aad);
            let sealed = [bytes(ciphertext), bytes(tag)].concat();
            let mut opened = Vec::new();
            let mut resealed = Vec::new();
            let result = key.open_into(nonce, &aad, &sealed, &mut opened);
            let Some(plaintext) = plaintext else {
                assert_eq!(result, Err(VerificationError));
                continue;
            };
            assert_eq!((result, &opened), (Ok(()), &bytes(plaintext)));
            key.seal_into(nonce, &aad, &opened, &mut resealed).expect("seals");
            assert_eq!(resealed, sealed);
        }
    }
}
