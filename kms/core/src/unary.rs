//! Encryption and decryption of single messages.

use crypto::{SecretBytes, aead};
use types::{Refusal, limits::UNARY_PLAINTEXT_BYTES_MAX};

use crate::{
    Binding, Ciphertext, KeyMaterial, derive,
    header::{CiphertextKind, HEADER_BYTES, SALT_BYTES},
    refusals,
};

/// Encrypts a message of at most 64 KiB. `salt` must be 32 fresh random bytes. For longer data, use a stream or a data
/// key.
///
/// # Errors
/// Returns `LimitExceeded` if the message is too long, and `WrongPurpose` if the key is not a symmetric encryption key.
pub fn encrypt(
    material: &KeyMaterial,
    binding: &Binding<'_>,
    salt: [u8; SALT_BYTES],
    plaintext: &[u8],
) -> Result<Vec<u8>, Refusal> {
    if plaintext.len() > UNARY_PLAINTEXT_BYTES_MAX {
        return Err(refusals::too_long("the plaintext", UNARY_PLAINTEXT_BYTES_MAX));
    }
    let (prefix, secret) = material.encryption_inputs(CiphertextKind::Unary)?;
    let (header, key) = derive::for_encryption(secret, prefix, salt, &binding.digest());
    let mut out = Vec::with_capacity(plaintext.len().saturating_add(HEADER_BYTES + aead::TAG_BYTES));
    header.write(&mut out);
    // A fixed nonce is safe because the fresh salt makes the key unique to this message. The AEAD's AAD is empty
    // because the header and binding are already part of the key derivation.
    key.seal_into(aead::SINGLE_USE_NONCE, &[], plaintext, &mut out)
        .map_err(|_| refusals::too_long("the plaintext", UNARY_PLAINTEXT_BYTES_MAX))?;
    Ok(out)
}

/// Decrypts a unary ciphertext. `material` must be the key version named in the header.
///
/// # Errors
/// Returns the same `InvalidCiphertext` error if the kind, key material or binding does not match, or if the ciphertext
/// was modified.
pub fn decrypt(
    material: &KeyMaterial,
    binding: &Binding<'_>,
    ciphertext: &Ciphertext<'_>,
) -> Result<SecretBytes, Refusal> {
    let Ciphertext { header, body } = ciphertext;
    if body.len() > UNARY_PLAINTEXT_BYTES_MAX + aead::TAG_BYTES {
        return Err(refusals::invalid_ciphertext());
    }
    let key =
        derive::for_decryption(material.decryption_secret(CiphertextKind::Unary, header)?, header, &binding.digest())?;
    // Allocate the full buffer up front, so that reallocation cannot leave an unwiped copy of the plaintext.
    let mut plaintext = Vec::with_capacity(body.len());
    key.open_into(aead::SINGLE_USE_NONCE, &[], body, &mut plaintext).map_err(|_| refusals::invalid_ciphertext())?;
    Ok(SecretBytes::from_vec(plaintext))
}
