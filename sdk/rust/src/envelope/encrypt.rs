//! Encrypts from an async reader to an async writer.

use kms::envelope::{ENVELOPE_HEADER_BYTES, encrypt_file};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use zeroize::Zeroizing;

use super::{AssociatedData, BUFFER_BYTES, EnvelopeError, KeyProvider};

/// Summary of a completed encryption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EncryptSummary {
    /// The key version that encrypted the data.
    pub version: u32,
    /// Plaintext length in bytes.
    pub bytes: u64,
}

/// Encrypts `input` to `output`. Up to 64 KiB becomes a unary ciphertext, and anything larger an envelope file.
/// `progress` is called after each chunk with the number of plaintext bytes so far.
///
/// # Errors
/// Fails if the service refuses the request, or on an I/O error. Discard any partial output.
pub async fn encrypt<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut progress: impl FnMut(u64),
) -> Result<EncryptSummary, EnvelopeError> {
    let mut buffer = Zeroizing::new(vec![0; BUFFER_BYTES]);
    let filled = read_up_to(&mut input, &mut buffer, UNARY_PLAINTEXT_BYTES_MAX + 1).await?;
    let prefix = buffer.get(..filled).unwrap_or_default();
    if filled <= UNARY_PLAINTEXT_BYTES_MAX {
        let (ciphertext, version) = keys.encrypt(prefix, associated_data).await?;
        output.write_all(&ciphertext).await.map_err(write_error())?;
        output.flush().await.map_err(write_error())?;
        progress(filled as u64);
        return Ok(EncryptSummary { version, bytes: filled as u64 });
    }

    let data_key = keys.generate_data_key(associated_data).await?;
    let mut encrypted = Vec::with_capacity(ENVELOPE_HEADER_BYTES + BUFFER_BYTES + BUFFER_BYTES / 64);
    let salt = crypto::entropy::array();
    let mut encryptor = encrypt_file(&data_key.plaintext, &data_key.wrapped, salt, &mut encrypted)?;
    let mut bytes = 0_u64;
    let mut bytes_read = filled;
    while bytes_read > 0 {
        data_key.meter.add(bytes_read);
        encryptor.update(buffer.get(..bytes_read).unwrap_or_default(), &mut encrypted)?;
        output.write_all(&encrypted).await.map_err(write_error())?;
        encrypted.clear();
        bytes += bytes_read as u64;
        progress(bytes);
        bytes_read = input.read(&mut buffer).await.map_err(read_error())?;
    }
    encryptor.finish(&mut encrypted)?;
    output.write_all(&encrypted).await.map_err(write_error())?;
    output.flush().await.map_err(write_error())?;
    Ok(EncryptSummary { version: data_key.version, bytes })
}

/// Reads until `buffer` holds `limit` bytes or the input ends. Returns the number of bytes read.
pub(crate) async fn read_up_to(
    input: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
    limit: usize,
) -> Result<usize, EnvelopeError> {
    let mut filled = 0;
    while filled < limit {
        let Some(unfilled) = buffer.get_mut(filled..limit) else { break };
        match input.read(unfilled).await.map_err(read_error())? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

pub(super) fn read_error() -> impl FnOnce(std::io::Error) -> EnvelopeError {
    EnvelopeError::io("cannot read the input")
}

pub(crate) fn write_error() -> impl FnOnce(std::io::Error) -> EnvelopeError {
    EnvelopeError::io("cannot write the output")
}
