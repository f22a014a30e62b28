//! Encryption and decryption of single messages.

use crypto::{SecretBytes, aead};
use types::Refusal;

use crate::limits::UNARY_PLAINTEXT_BYTES_MAX;
use crate::{
    Binding, Ciphertext, KeyMaterial, derive,
    header::{CiphertextKind, HEADER_BYTES, Header, SALT_BYTES},
    refusals,
    xaes::XaesKeys,
};

/// Encrypts or decrypts the messages of one request. Consecutive messages with the same key version and binding share
/// most of the XAES derivation. The shared key is not in locked memory, so do not keep this between requests.
#[derive(Default)]
pub struct UnaryCipher {
    xaes: XaesKeys,
}

impl UnaryCipher {
    /// Encrypts a message of at most 64 KiB. `salt` must be 32 fresh random bytes. For longer data, use a stream or a
    /// data key. An AES key uses the XAES derivation, and any other key the HKDF derivation.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the message is too long, and `WrongPurpose` if the key is not a symmetric encryption
    /// key.
    pub fn encrypt(
        &mut self,
        material: &KeyMaterial,
        binding: &Binding<'_>,
        salt: [u8; SALT_BYTES],
        plaintext: &[u8],
    ) -> Result<Vec<u8>, Refusal> {
        let (prefix, secret) = material.encryption_inputs(CiphertextKind::Unary)?;
        match self.xaes.for_encryption(secret, prefix, salt, binding) {
            Some((header, (key, nonce))) => seal(&header, &key, nonce, plaintext),
            None => encrypt(material, binding, salt, plaintext),
        }
    }

    /// Decrypts a unary ciphertext. `material` must be the key version named in the header.
    ///
    /// # Errors
    /// Returns the same `InvalidCiphertext` error if the kind, key material or binding does not match, or if the
    /// ciphertext was modified.
    pub fn decrypt(
        &mut self,
        material: &KeyMaterial,
        binding: &Binding<'_>,
        ciphertext: &Ciphertext<'_>,
    ) -> Result<SecretBytes, Refusal> {
        let Ciphertext { header, body } = ciphertext;
        if body.len() > UNARY_PLAINTEXT_BYTES_MAX + aead::TAG_BYTES {
            return Err(refusals::invalid_ciphertext());
        }
        let secret = material.decryption_secret(CiphertextKind::Unary, header)?;
        let (key, nonce) = match self.xaes.for_decryption(secret, header, binding) {
            Some(body_key) => body_key,
            // This includes a random salt that happens to start with the XAES marker.
            None => (derive::for_decryption(secret, header, &binding.digest())?, aead::SINGLE_USE_NONCE),
        };
        // Allocate the full buffer up front, so that reallocation cannot leave an unwiped copy of the plaintext.
        let mut plaintext = Vec::with_capacity(body.len());
        key.open_into(nonce, &[], body, &mut plaintext).map_err(|_| refusals::invalid_ciphertext())?;
        Ok(SecretBytes::from_vec(plaintext))
    }
}

/// Encrypts one message with the HKDF derivation, whatever the key.
///
/// # Errors
/// Fails like [`UnaryCipher::encrypt`].
pub fn encrypt(
    material: &KeyMaterial,
    binding: &Binding<'_>,
    salt: [u8; SALT_BYTES],
    plaintext: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let (prefix, secret) = material.encryption_inputs(CiphertextKind::Unary)?;
    let (header, key) = derive::for_encryption(secret, prefix, salt, &binding.digest());
    // A fixed nonce is safe because the fresh salt makes the key unique to this message.
    seal(&header, &key, aead::SINGLE_USE_NONCE, plaintext)
}

/// Decrypts one unary ciphertext.
///
/// # Errors
/// Fails like [`UnaryCipher::decrypt`].
pub fn decrypt(
    material: &KeyMaterial,
    binding: &Binding<'_>,
    ciphertext: &Ciphertext<'_>,
) -> Result<SecretBytes, Refusal> {
    UnaryCipher::default().decrypt(material, binding, ciphertext)
}

fn seal(
    header: &Header,
    key: &aead::Key,
    nonce: [u8; aead::NONCE_BYTES],
    plaintext: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let too_long = || refusals::too_long("the plaintext", UNARY_PLAINTEXT_BYTES_MAX);
    if plaintext.len() > UNARY_PLAINTEXT_BYTES_MAX {
        return Err(too_long());
    }
    let mut out = Vec::with_capacity(plaintext.len().saturating_add(HEADER_BYTES + aead::TAG_BYTES));
    header.write(&mut out);
    // The AEAD's AAD is empty because the header and binding are already part of the key derivation.
    key.seal_into(nonce, &[], plaintext, &mut out).map_err(|_| too_long())?;
    Ok(out)
}

impl std::fmt::Debug for UnaryCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UnaryCipher(redacted)")
    }
}
