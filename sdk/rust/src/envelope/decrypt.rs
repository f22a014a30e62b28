//! Decrypts from an async reader to an async writer.

use std::io::SeekFrom;

use crypto::Secret;
use kms::envelope::{DATA_KEY_BYTES, ENVELOPE_HEADER_BYTES, EnvelopeHeader};
use kms::{CiphertextKind, HEADER_BYTES, StreamDecryptor};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, AsyncWrite, AsyncWriteExt};
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use zeroize::Zeroizing;

use super::encrypt::{read_error, read_up_to, write_error};
use super::{
    AssociatedData, BUFFER_BYTES, DecryptOutput, EnvelopeError, KeyProvider, invalid_ciphertext, server_stream_error,
};

/// Maximum size of a unary ciphertext: header, plaintext and tag.
pub(super) const MAX_UNARY_BYTES: usize = HEADER_BYTES + UNARY_PLAINTEXT_BYTES_MAX + 16;

/// Summary of a completed decryption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecryptSummary {
    /// The key's name, `namespaces/{ns}/keys/{key}`.
    pub key: String,
    /// The key version that encrypted the data.
    pub version: u32,
    /// Plaintext length in bytes.
    pub bytes: u64,
}

/// Decrypts a unary ciphertext or an envelope file from `input` to `output`.
///
/// **The output can be trusted only after this returns `Ok`.** If it could be read earlier, use
/// [`super::decrypt_to_file`] or [`verify_then_decrypt`].
///
/// # Errors
/// Fails if the data does not authenticate, if the service refuses the request, or on an I/O error.
pub async fn decrypt<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut progress: impl FnMut(u64),
) -> Result<DecryptSummary, EnvelopeError> {
    let mut prefix = vec![0; MAX_UNARY_BYTES + 1];
    let filled = read_up_to(&mut input, &mut prefix, MAX_UNARY_BYTES + 1).await?;
    prefix.truncate(filled);
    let summary = match super::kind_of(&prefix)? {
        CiphertextKind::Unary if filled <= MAX_UNARY_BYTES => {
            let decrypted = keys.decrypt(&prefix, associated_data).await?;
            output.write_all(decrypted.plaintext.expose()).await.map_err(write_error())?;
            let bytes = decrypted.plaintext.len() as u64;
            progress(bytes);
            DecryptSummary { key: decrypted.key, version: decrypted.version, bytes }
        }
        CiphertextKind::Unary => return Err(invalid_ciphertext()), // Too long for a unary ciphertext.
        CiphertextKind::EnvelopeFile(_) => {
            let (header, segments) = prefix.split_first_chunk().ok_or_else(invalid_ciphertext)?;
            let (decryptor, key, version) = decryptor_from_header(keys, associated_data, header).await?;
            let bytes = decrypt_segments(decryptor, segments, &mut input, &mut output, &mut progress).await?;
            DecryptSummary { key, version, bytes }
        }
        CiphertextKind::Stream => return Err(server_stream_error()),
    };
    output.flush().await.map_err(write_error())?;
    Ok(summary)
}

/// Like [`decrypt`], but authenticates the whole input in a first pass before writing anything. The second pass
/// authenticates it again, so input that changes in between causes an error, never forged plaintext. The key
/// provider is called only once.
///
/// # Errors
/// Fails in the same cases as [`decrypt`].
pub async fn verify_then_decrypt<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    mut input: impl AsyncRead + AsyncSeek + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut progress: impl FnMut(u64),
) -> Result<DecryptSummary, EnvelopeError> {
    let mut prefix = vec![0; ENVELOPE_HEADER_BYTES];
    let filled = read_up_to(&mut input, &mut prefix, ENVELOPE_HEADER_BYTES).await?;
    prefix.truncate(filled);
    if !matches!(super::kind_of(&prefix), Ok(CiphertextKind::EnvelopeFile(_))) {
        // Only an envelope file has plaintext that `decrypt` writes before it has authenticated the whole input.
        return decrypt(keys, associated_data, prefix.as_slice().chain(input), output, progress).await;
    }
    let header = EnvelopeHeader::parse(&prefix)?;
    let (data_key, key, version) = decrypt_data_key(keys, associated_data, &header).await?;
    let verifier = header.decryptor(&data_key)?;
    let decryptor = header.decryptor(&data_key)?;
    let start = input.stream_position().await.map_err(read_error())?;
    decrypt_segments(verifier, &[], &mut input, &mut tokio::io::sink(), &mut |_| {}).await?;
    input.seek(SeekFrom::Start(start)).await.map_err(read_error())?;
    let bytes = decrypt_segments(decryptor, &[], &mut input, &mut output, &mut progress).await?;
    output.flush().await.map_err(write_error())?;
    Ok(DecryptSummary { key, version, bytes })
}

/// Decrypts `segments`, followed by the rest of `input`. Returns the length of the plaintext.
async fn decrypt_segments(
    mut decryptor: StreamDecryptor,
    segments: &[u8],
    input: &mut (impl AsyncRead + Unpin),
    output: &mut (impl AsyncWrite + Unpin),
    progress: &mut impl FnMut(u64),
) -> Result<u64, EnvelopeError> {
    let mut buffer = vec![0; BUFFER_BYTES];
    // Reserve the maximum up front: reallocation would leave plaintext in freed memory.
    let mut plaintext = Zeroizing::new(Vec::with_capacity(2 * BUFFER_BYTES));
    decryptor.update(segments, &mut plaintext)?;
    let mut bytes = 0_u64;
    loop {
        output.write_all(&plaintext).await.map_err(write_error())?;
        bytes += plaintext.len() as u64;
        progress(bytes);
        plaintext.clear();
        let bytes_read = input.read(&mut buffer).await.map_err(read_error())?;
        if bytes_read == 0 {
            break;
        }
        decryptor.update(buffer.get(..bytes_read).unwrap_or_default(), &mut plaintext)?;
    }
    decryptor.finish(&mut plaintext)?;
    output.write_all(&plaintext).await.map_err(write_error())?;
    bytes += plaintext.len() as u64;
    progress(bytes);
    Ok(bytes)
}

/// Decrypts the data key in an envelope header. Returns the segment decryptor, and the name and version of the wrapping
/// key.
pub(super) async fn decryptor_from_header<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    header: &[u8; ENVELOPE_HEADER_BYTES],
) -> Result<(StreamDecryptor, String, u32), EnvelopeError> {
    let header = EnvelopeHeader::parse(header)?;
    let (data_key, key, version) = decrypt_data_key(keys, associated_data, &header).await?;
    Ok((header.decryptor(&data_key)?, key, version))
}

async fn decrypt_data_key<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    header: &EnvelopeHeader,
) -> Result<(Secret<DATA_KEY_BYTES>, String, u32), EnvelopeError> {
    let DecryptOutput { plaintext, key, version } =
        keys.decrypt_data_key(header.wrapped_data_key(), associated_data).await?;
    let data_key = Secret::<DATA_KEY_BYTES>::from_slice(plaintext.expose()).ok_or_else(invalid_ciphertext)?;
    Ok((data_key, key, version))
}
