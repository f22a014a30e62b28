//! Derives the per-message key and key commitment from the key material, salt, header and binding digest D.

use crypto::{Secret, aead, kdf};
use types::Refusal;

use crate::{
    header::{COMMITMENT_BYTES, Header, HeaderPrefix, SALT_BYTES},
    refusals,
};

struct MessageKeys {
    key: Secret<32>,
    commitment: [u8; COMMITMENT_BYTES],
}

/// Returns the header and the encryption key for a new message.
pub(crate) fn for_encryption(
    material: &[u8; 32],
    prefix: HeaderPrefix,
    salt: [u8; SALT_BYTES],
    binding_digest: &[u8; 64],
) -> (Header, aead::Key) {
    let MessageKeys { key, commitment } = derive(material, prefix, &salt, binding_digest);
    let HeaderPrefix { suite, kind, key_id, version } = prefix;
    (Header { suite, kind, key_id, version, salt, commitment }, aead::Key::with_cipher(suite.cipher(), key.expose()))
}

/// Returns the decryption key if the header's commitment matches this key material and binding.
///
/// The commitment is compared first, in constant time. The AEADs are not key-committing, so without this check an
/// attacker with two keys could craft a body that decrypts under both.
pub(crate) fn for_decryption(
    material: &[u8; 32],
    header: &Header,
    binding_digest: &[u8; 64],
) -> Result<aead::Key, Refusal> {
    let derived = derive(material, header.prefix(), &header.salt, binding_digest);
    if !crypto::constant_time::eq(&derived.commitment, &header.commitment) {
        return Err(refusals::invalid_ciphertext());
    }
    Ok(aead::Key::with_cipher(header.suite.cipher(), derived.key.expose()))
}

/// Derives the key and the commitment. The two HKDF labels differ in their first byte and the remaining input has a
/// fixed length, so the info strings never collide. The public commitment therefore reveals nothing about the key
/// (HKDF-Expand is a PRF).
fn derive(
    material: &[u8; 32],
    prefix: HeaderPrefix,
    salt: &[u8; SALT_BYTES],
    binding_digest: &[u8; 64],
) -> MessageKeys {
    let prefix = prefix.to_bytes();
    let prk = kdf::extract_sha512(salt, material);
    let key = prk.expand(&[b"enc", &prefix, binding_digest]);
    let commitment = *prk.expand(&[b"commit", &prefix, binding_digest]).expose();
    MessageKeys { key, commitment }
}
