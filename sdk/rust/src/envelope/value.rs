//! Encrypts and decrypts values held in memory.

use crypto::SecretBytes;
use kms::CiphertextKind;
use kms::envelope::{ENVELOPE_HEADER_BYTES, encrypt_file};
use types::limits::{SEGMENT_BYTES, UNARY_PLAINTEXT_BYTES_MAX};
use zeroize::Zeroizing;

use super::decrypt::decryptor_from_header;
use super::{AssociatedData, DataKey, DecryptOutput, EnvelopeError, KeyProvider, invalid_ciphertext};

/// Encrypts a value of any length. The output has the same format as that of [`super::encrypt`].
///
/// # Errors
/// Fails if the service refuses the request or is unreachable.
pub async fn encrypt_value<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    plaintext: &[u8],
) -> Result<Vec<u8>, EnvelopeError> {
    if plaintext.len() <= UNARY_PLAINTEXT_BYTES_MAX {
        return Ok(keys.encrypt(plaintext, associated_data).await?.0);
    }
    let data_key = keys.generate_data_key(associated_data).await?;
    data_key.meter.add(plaintext.len());
    encrypt_in_memory(&data_key, plaintext)
}

/// Decrypts a value of any length. Plaintext is returned only after all of it is authenticated.
///
/// # Errors
/// Fails if the ciphertext does not authenticate, or if the service refuses the request or is unreachable.
pub async fn decrypt_value<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    ciphertext: &[u8],
) -> Result<SecretBytes, EnvelopeError> {
    let decrypted = match super::kind_of(ciphertext)? {
        CiphertextKind::EnvelopeFile(_) => decrypt_in_memory(keys, associated_data, ciphertext).await,
        CiphertextKind::Unary => keys.decrypt(ciphertext, associated_data).await,
        CiphertextKind::Stream => Err(super::server_stream_error()),
    };
    Ok(decrypted?.plaintext)
}

/// Encrypts a value into an envelope file in memory.
pub(super) fn encrypt_in_memory(data_key: &DataKey, plaintext: &[u8]) -> Result<Vec<u8>, EnvelopeError> {
    let tag_bytes = 16 * (1 + plaintext.len() / SEGMENT_BYTES);
    let mut file = Vec::with_capacity(ENVELOPE_HEADER_BYTES + plaintext.len() + tag_bytes);
    let salt = crypto::entropy::array();
    let mut stream = encrypt_file(&data_key.plaintext, &data_key.wrapped, salt, &mut file)?;
    stream.update(plaintext, &mut file)?;
    stream.finish(&mut file)?;
    Ok(file)
}

/// Decrypts an envelope file in memory.
pub(super) async fn decrypt_in_memory<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    file: &[u8],
) -> Result<DecryptOutput, EnvelopeError> {
    let (header, segments) = file.split_first_chunk::<ENVELOPE_HEADER_BYTES>().ok_or_else(invalid_ciphertext)?;
    let (mut stream, key, version) = decryptor_from_header(keys, associated_data, header).await?;
    // Reserve the full size up front: reallocation would leave plaintext in freed memory.
    let mut plaintext = Zeroizing::new(Vec::with_capacity(segments.len()));
    stream.update(segments, &mut plaintext)?;
    stream.finish(&mut plaintext)?;
    Ok(DecryptOutput { plaintext: SecretBytes::from_vec(std::mem::take(&mut *plaintext)), key, version })
}
