//! Encrypts, decrypts and rewraps to files atomically.
//!
//! The output gets its final name only after all of it is written, authenticated and synced. Until then it is a
//! temporary file with mode 0600 in the same directory, which is removed on failure.

use std::path::Path;

use tempfile::NamedTempFile;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncWriteExt};
use transport::private_file::{self, parent_dir};

use super::{
    AssociatedData, BUFFER_BYTES, DecryptSummary, EncryptSummary, EnvelopeError, KeyProvider, RewrapSummary, decrypt,
    encrypt, rewrap,
};
use crate::Client;

/// Like [`encrypt`], but writes atomically to the file `output`. An existing regular file is replaced; any other file
/// type is rejected.
///
/// # Errors
/// Fails in the same cases as [`encrypt`]. No partial file is left, and an existing file is unchanged.
pub async fn encrypt_to_file<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    input: impl AsyncRead + Unpin,
    output: &Path,
    progress: impl FnMut(u64),
) -> Result<EncryptSummary, EnvelopeError> {
    let (temp_file, mut file) = create_temp_file(output)?;
    let summary = encrypt(keys, associated_data, input, &mut file, progress).await?;
    persist(temp_file, file, output).await?;
    Ok(summary)
}

/// Like [`decrypt`], but writes atomically to the file `output`, with mode 0600. An existing regular file is replaced;
/// any other file type is rejected.
///
/// # Errors
/// Fails in the same cases as [`decrypt`]. No partial file is left, and an existing file is unchanged.
pub async fn decrypt_to_file<K: KeyProvider>(
    keys: &K,
    associated_data: &AssociatedData,
    input: impl AsyncRead + Unpin,
    output: &Path,
    progress: impl FnMut(u64),
) -> Result<DecryptSummary, EnvelopeError> {
    let (temp_file, mut file) = create_temp_file(output)?;
    let summary = decrypt(keys, associated_data, input, &mut file, progress).await?;
    persist(temp_file, file, output).await?;
    Ok(summary)
}

/// Like [`rewrap()`], but writes atomically to the file `output`. An existing regular file is replaced; any other file
/// type is rejected.
///
/// # Errors
/// Fails in the same cases as [`rewrap()`]. No partial file is left, and an existing file is unchanged.
pub async fn rewrap_to_file(
    client: &Client,
    associated_data: &AssociatedData,
    to: Option<&str>,
    input: impl AsyncRead + Unpin,
    output: &Path,
    progress: impl FnMut(u64),
) -> Result<RewrapSummary, EnvelopeError> {
    let (temp_file, mut file) = create_temp_file(output)?;
    let summary = rewrap(client, associated_data, to, input, &mut file, progress).await?;
    persist(temp_file, file, output).await?;
    Ok(summary)
}

fn create_temp_file(output: &Path) -> Result<(NamedTempFile, File), EnvelopeError> {
    let context = format!("cannot write `{}`", output.display());
    private_file::check_replaceable(output)
        .map_err(|error| EnvelopeError::io(context.clone())(std::io::Error::other(error)))?;
    let temp_file = NamedTempFile::new_in(parent_dir(output)).map_err(EnvelopeError::io(context.clone()))?;
    let mut file = File::from_std(temp_file.as_file().try_clone().map_err(EnvelopeError::io(context))?);
    file.set_max_buf_size(2 * BUFFER_BYTES);
    Ok((temp_file, file))
}

async fn persist(temp_file: NamedTempFile, mut file: File, output: &Path) -> Result<(), EnvelopeError> {
    let write_error = || EnvelopeError::io(format!("cannot write `{}`", output.display()));
    file.flush().await.map_err(write_error())?;
    file.sync_all().await.map_err(write_error())?;
    temp_file.persist(output).map_err(|error| write_error()(error.error))?;
    // Sync the directory to make the rename durable.
    std::fs::File::open(parent_dir(output)).and_then(|dir| dir.sync_all()).map_err(write_error())
}
