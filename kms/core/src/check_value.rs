//! Key check values, which let two parties confirm that they have the same key without revealing it
//! (`docs/spec/import.md` §5).

use crypto::{hash, mac};
use serde::{Deserialize, Serialize};

use crate::{Algorithm, Primitive, Suite};

/// Length of a check value. HSMs commonly show 3 bytes; ANSI X9.24-1:2017 allows up to 5.
const CHECK_VALUE_BYTES: usize = 3;

/// A short fingerprint that distinguishes keys without revealing them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckValue([u8; CHECK_VALUE_BYTES]);

impl CheckValue {
    /// Computes the check value of a symmetric key. Returns `None` for key pairs, which use
    /// [`CheckValue::from_public_key`].
    #[must_use]
    pub fn from_secret(algorithm: Algorithm, secret: &[u8]) -> Option<Self> {
        match algorithm.primitive() {
            // Match HSMs, which show the CMAC of one zero block for an AES key.
            Primitive::Encrypt(Suite::Aes256Gcm) => {
                Self::from_prefix(&mac::aes_cmac(secret.try_into().ok()?, &[0; 16]).ok()?)
            }
            Primitive::Encrypt(Suite::ChaCha20Poly1305) | Primitive::Mac(_) | Primitive::VaultEncrypt(_) => {
                Self::from_prefix(&hash::sha256(secret))
            }
            // The CMAC of a zero block is a secret intermediate value of AES-SIV, so masking keys use a hash instead.
            Primitive::Ff1 | Primitive::Siv | Primitive::Token => Self::from_prefix(&hash::sha256(secret)),
            // Secret data can be a password, which a check value would help to guess.
            Primitive::Kmip => Self::from_prefix(&hash::sha256(secret)).filter(|_| algorithm == Algorithm::KmipAes),
            Primitive::Sign(..) | Primitive::Oaep(_) | Primitive::KeyWrap(_) => None,
        }
    }

    /// Computes the check value of a public key, given as a DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn from_public_key(public: &[u8]) -> Option<Self> {
        Self::from_prefix(&hash::sha256(public))
    }

    /// Formats the check value as six hex digits.
    #[must_use]
    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn from_prefix(digest: &[u8]) -> Option<Self> {
        digest.first_chunk().copied().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from `openssl mac -cipher AES-256-CBC -macopt hexkey:… CMAC` over 16 zero bytes, and
    /// from `sha256sum`.
    #[test]
    fn check_values_match_external_tools() {
        let check_value = |algorithm, secret: &[u8]| CheckValue::from_secret(algorithm, secret).map(CheckValue::to_hex);
        let key = hex::decode("603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4").expect("hex");
        assert_eq!(check_value(Algorithm::Aes256Gcm, &key).as_deref(), Some("1a0b2d"));
        assert_eq!(check_value(Algorithm::ChaCha20Poly1305, &key).as_deref(), Some("b93c72"));
        assert_eq!(check_value(Algorithm::HmacSha256, &key).as_deref(), Some("b93c72"));
        for algorithm in [Algorithm::Ff1Aes256, Algorithm::Aes256Siv, Algorithm::HmacSha256Token] {
            assert_eq!(check_value(algorithm, &key).as_deref(), Some("b93c72"), "{algorithm}");
        }
        assert_eq!(check_value(Algorithm::Aes256Gcm, &key[1..]), None, "invalid key length");
        assert_eq!(check_value(Algorithm::Ed25519, &key), None, "key pairs use the public key's check value");
        assert_eq!(CheckValue::from_public_key(&key).map(CheckValue::to_hex).as_deref(), Some("b93c72"));
    }
}
