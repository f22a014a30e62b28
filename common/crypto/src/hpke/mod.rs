//! Single-shot HPKE (RFC 9180) in base mode with HKDF-SHA256. A message is `enc | ciphertext | tag(16)`.
//!
//! There are two KEMs. `xwing` is the post-quantum hybrid behind [`crate::sealed_box`] and [`crate::recipients`].
//! [`x25519`] is for callers who bring their own key. Base mode does not authenticate the sender.
//!
//! The key schedule is written out here because rustls's HPKE has no post-quantum KEM, and frees copies of the
//! plaintext and the shared secret without zeroizing them, which would leave the root key in the memory of a sealed
//! node. The tests check interoperability with rustls, age and Python's `cryptography`.

pub mod x25519;
pub(crate) mod xwing;

use aws_lc_rs::hmac;
use zeroize::Zeroizing;

use crate::{Secret, SecretBytes, VerificationError, aead};

const VERSION: &[u8] = b"HPKE-v1";
const MODE_BASE: u8 = 0;
const KDF_HKDF_SHA256: u16 = 0x0001;

/// The key and nonce of the first and only message of an HPKE context.
pub(crate) struct Context {
    key: aead::Key,
    nonce: [u8; aead::NONCE_BYTES],
}

impl Context {
    /// Runs the key schedule of base mode (RFC 9180 §5.1).
    fn new(
        kem_id: u16,
        cipher: aead::Cipher,
        shared_secret: &Secret<32>,
        info: &[u8],
    ) -> Result<Self, VerificationError> {
        let aead_id: u16 = match cipher {
            aead::Cipher::Aes256Gcm => 0x0002,
            aead::Cipher::ChaCha20Poly1305 => 0x0003,
        };
        let ids = [kem_id, KDF_HKDF_SHA256, aead_id].map(u16::to_be_bytes);
        let suite_id = [b"HPKE", ids.as_flattened()].concat();
        let psk_id_hash = labeled_extract(&suite_id, &[], b"psk_id_hash", &[])?;
        let info_hash = labeled_extract(&suite_id, &[], b"info_hash", info)?;
        let context = [[MODE_BASE].as_slice(), psk_id_hash.expose(), info_hash.expose()].concat();
        let secret = labeled_extract(&suite_id, shared_secret.expose(), b"secret", &[])?;
        let key = labeled_expand(&suite_id, &secret, b"key", &context)?;
        let nonce = labeled_expand(&suite_id, &secret, b"base_nonce", &context)?;
        Ok(Self { key: aead::Key::with_cipher(cipher, key.expose()), nonce: *nonce.expose() })
    }

    /// Encrypts `secret` and appends the ciphertext and tag to `prefix`.
    pub(crate) fn seal(self, mut prefix: Vec<u8>, aad: &[u8], secret: &[u8]) -> Result<Vec<u8>, VerificationError> {
        prefix.reserve_exact(secret.len().saturating_add(aead::TAG_BYTES));
        self.key.seal_into(self.nonce, aad, secret, &mut prefix).map_err(|_| VerificationError)?;
        Ok(prefix)
    }

    /// Decrypts a ciphertext and tag.
    pub(crate) fn open(self, aad: &[u8], ciphertext: &[u8]) -> Result<SecretBytes, VerificationError> {
        // Allocate up front, so that no reallocation leaves a copy of the plaintext behind.
        let mut secret = Vec::with_capacity(ciphertext.len());
        self.key.open_into(self.nonce, aad, ciphertext, &mut secret)?;
        Ok(SecretBytes::from_vec(secret))
    }
}

/// `LabeledExtract` of RFC 9180 §4.
fn labeled_extract(suite_id: &[u8], salt: &[u8], label: &[u8], ikm: &[u8]) -> Result<Secret<32>, VerificationError> {
    hmac_sha256(salt, &[VERSION, suite_id, label, ikm])
}

/// `LabeledExpand` of RFC 9180 §4, for at most one HKDF block of 32 bytes.
fn labeled_expand<const N: usize>(
    suite_id: &[u8],
    prk: &Secret<32>,
    label: &[u8],
    info: &[u8],
) -> Result<Secret<N>, VerificationError> {
    let length = u16::try_from(N).map_err(|_| VerificationError)?.to_be_bytes();
    let block = hmac_sha256(prk.expose(), &[&length, VERSION, suite_id, label, info, &[1]])?;
    block.expose().get(..N).and_then(Secret::from_slice).ok_or(VerificationError)
}

/// Like [`crate::mac::hmac_sha256`], but the message and the output are zeroized on drop.
fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> Result<Secret<32>, VerificationError> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let message = Zeroizing::new(parts.concat());
    let mut digest = Secret::<32>::zeroed();
    hmac::sign_to_buffer(&key, &message, digest.expose_mut()).map_err(|_| VerificationError)?;
    Ok(digest)
}
