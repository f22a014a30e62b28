//! AES-CBC and AES-GCM with a key of 128, 192 or 256 bits and the caller's IV, as KMIP's clients request them.
//!
//! CBC is not authenticated, and a chosen IV can repeat. Offer these only to a caller that may also read the key.

use aws_lc_rs::aead::{AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    AES_128, AES_192, AES_256, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext,
    PaddedBlockDecryptingKey, PaddedBlockEncryptingKey, UnboundCipherKey,
};
use aws_lc_rs::error::Unspecified;

use crate::VerificationError;

/// Length of the tag that ends a GCM ciphertext.
pub const TAG_BYTES: usize = 16;

/// A mode of operation (NIST SP 800-38A and 800-38D).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// CBC on whole blocks.
    Cbc,
    /// CBC with the padding of PKCS#5 and PKCS#7.
    CbcPadded,
    /// GCM. The ciphertext ends with the tag.
    Gcm,
}

impl Mode {
    /// Returns the length of the IV in bytes.
    #[must_use]
    pub const fn iv_bytes(self) -> usize {
        match self {
            Self::Cbc | Self::CbcPadded => 16,
            Self::Gcm => 12,
        }
    }

    /// Encrypts `data` in place. Only GCM reads `aad`.
    ///
    /// # Errors
    /// Fails if the key, the IV or unpadded data has a wrong length.
    pub fn encrypt(self, key: &[u8], iv: &[u8], aad: &[u8], data: &mut Vec<u8>) -> Result<(), VerificationError> {
        let mut run = || {
            let context = || iv.try_into().map(EncryptionContext::Iv128);
            match self {
                Self::Cbc => EncryptingKey::cbc(block_key(key)?)?.less_safe_encrypt(data, context()?).map(drop),
                Self::CbcPadded => {
                    PaddedBlockEncryptingKey::cbc_pkcs7(block_key(key)?)?.less_safe_encrypt(data, context()?).map(drop)
                }
                Self::Gcm => {
                    gcm_key(key)?.seal_in_place_append_tag(Nonce::try_assume_unique_for_key(iv)?, Aad::from(aad), data)
                }
            }
        };
        run().map_err(|Unspecified| VerificationError)
    }

    /// Reverses [`Self::encrypt`].
    ///
    /// # Errors
    /// Fails if a length, the padding or the tag is wrong.
    pub fn decrypt(self, key: &[u8], iv: &[u8], aad: &[u8], data: &mut Vec<u8>) -> Result<(), VerificationError> {
        let mut run = || {
            let context = || iv.try_into().map(DecryptionContext::Iv128);
            let plaintext = match self {
                Self::Cbc => DecryptingKey::cbc(block_key(key)?)?.decrypt(data, context()?),
                Self::CbcPadded => PaddedBlockDecryptingKey::cbc_pkcs7(block_key(key)?)?.decrypt(data, context()?),
                Self::Gcm => gcm_key(key)?.open_in_place(Nonce::try_assume_unique_for_key(iv)?, Aad::from(aad), data),
            };
            plaintext.map(|plaintext| plaintext.len())
        };
        let length = run().map_err(|Unspecified| VerificationError)?;
        data.truncate(length);
        Ok(())
    }
}

fn block_key(key: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    let algorithm = match key.len() {
        16 => &AES_128,
        24 => &AES_192,
        _ => &AES_256,
    };
    UnboundCipherKey::new(algorithm, key)
}

fn gcm_key(key: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let algorithm = match key.len() {
        16 => &AES_128_GCM,
        24 => &AES_192_GCM,
        _ => &AES_256_GCM,
    };
    UnboundKey::new(algorithm, key).map(LessSafeKey::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CBC rows are from NIST SP 800-38A F.2.1 and F.2.3, and the GCM row is test case 2 of its specification.
    #[test]
    fn modes_match_the_published_vectors() {
        let iv = "000102030405060708090a0b0c0d0e0f";
        let block = "6bc1bee22e409f96e93d7e117393172a";
        let zeros = "00".repeat(16);
        let sealed = "0388dace60b6a392f328c2b971b2fe78ab6e47d42cec13bdf53a67b21257bddf";
        let key_192 = "8e73b0f7da0e6452c810f32b809079e562f8ead2522c6b7b";
        for (mode, row) in [
            (Mode::Cbc, ["2b7e151628aed2a6abf7158809cf4f3c", iv, block, "7649abac8119b246cee98e9b12e9197d"]),
            (Mode::Cbc, [key_192, iv, block, "4f021db243bc633d7178183a9fa071e8"]),
            (Mode::Gcm, [&zeros, &zeros[..24], &zeros, sealed]),
        ] {
            let [key, iv, plaintext, ciphertext] = row.map(|text| hex::decode(text).expect("hex"));
            let mut data = plaintext.clone();
            assert_eq!((mode.encrypt(&key, &iv, &[], &mut data), &data), (Ok(()), &ciphertext));
            assert_eq!((mode.decrypt(&key, &iv, &[], &mut data), &data), (Ok(()), &plaintext));
        }
    }

    #[test]
    fn wrong_lengths_are_errors() {
        for mode in [Mode::Cbc, Mode::CbcPadded, Mode::Gcm] {
            let iv = vec![0; mode.iv_bytes()];
            assert!(mode.encrypt(&[0; 20], &iv, &[], &mut vec![0; 16]).is_err());
            assert!(mode.encrypt(&[0; 16], &iv[1..], &[], &mut vec![0; 16]).is_err());
            assert!(mode.decrypt(&[0; 16], &iv, &[], &mut vec![0; 15]).is_err());
            assert_eq!(mode.decrypt(&[0; 16], &iv, &[], &mut Vec::new()).is_ok(), mode == Mode::Cbc);
        }
    }
}
