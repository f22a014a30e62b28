//! Moves a ciphertext to the primary version of a key, without revealing its plaintext.

use kms::CiphertextKind;
use kms::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeHeader};
use proto::kms::v1::ReEncryptRequest;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use types::{Reason, Refusal};

use super::decrypt::MAX_UNARY_BYTES;
use super::encrypt::{read_up_to, write_error};
use super::kms_provider::context_map;
use super::{AssociatedData, BUFFER_BYTES, EnvelopeError, check_not_vault, invalid_ciphertext};
use crate::{Client, Error};

/// Summary of a completed rewrap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewrapSummary {
    /// The kind of the input.
    pub source_kind: CiphertextKind,
    /// The key of the input, `namespaces/{ns}/keys/{key}`.
    pub source_key: String,
    /// The key version of the input.
    pub source_version: u32,
    /// The key of the output.
    pub key: String,
    /// The key version of the output.
    pub version: u32,
}

/// Rewraps a ciphertext in place, under the primary version of its own key or of `to`, which is the full resource name
/// of a key or alias.
///
/// Of an envelope file, only the first [`ENVELOPE_HEADER_BYTES`] are used and changed, so the rest may be left out. Its
/// segments are not verified.
///
/// # Errors
/// Fails if the ciphertext does not authenticate, or if the service refuses the request or is unreachable. The
/// ciphertext is then unchanged.
pub async fn rewrap_value(
    client: &Client,
    associated_data: &AssociatedData,
    to: Option<&str>,
    ciphertext: &mut [u8],
) -> Result<RewrapSummary, EnvelopeError> {
    let source_kind = super::kind_of(ciphertext)?;
    let call = Rewrap { client, associated_data, to, source_kind };
    let (old, (new, summary)) = match source_kind {
        CiphertextKind::Unary if ciphertext.len() <= MAX_UNARY_BYTES => {
            let rewrapped = call.re_encrypt(ciphertext).await?;
            (ciphertext, rewrapped)
        }
        CiphertextKind::Unary => return Err(invalid_ciphertext()), // Too long for a unary ciphertext.
        CiphertextKind::EnvelopeFile(_) => {
            let old = ciphertext.get_mut(..ENVELOPE_HEADER_BYTES).ok_or_else(invalid_ciphertext)?;
            let header = EnvelopeHeader::parse(old)?;
            let (wrapped, summary) = call.re_encrypt(header.wrapped_data_key()).await?;
            (old, (header.rewrap(&wrapped)?.to_bytes(), summary))
        }
        CiphertextKind::Stream => {
            let message = "this ciphertext was produced by EncryptStream and has no data key to rewrap: decrypt it with \
                           DecryptStream and encrypt it again";
            return Err(Refusal::new(Reason::Unimplemented, message).into());
        }
    };
    if new.len() != old.len() {
        return Err(Error::Setup("the service returned a ciphertext of the wrong length".to_owned()).into());
    }
    old.copy_from_slice(&new);
    Ok(summary)
}

/// Like [`rewrap_value`], but copies `input` to `output`. `progress` is called with the number of bytes written so far.
///
/// # Errors
/// Fails in the same cases as [`rewrap_value`], or on an I/O error. Discard any partial output.
pub async fn rewrap(
    client: &Client,
    associated_data: &AssociatedData,
    to: Option<&str>,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut progress: impl FnMut(u64),
) -> Result<RewrapSummary, EnvelopeError> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut filled = read_up_to(&mut input, &mut buffer, BUFFER_BYTES).await?;
    let summary = rewrap_value(client, associated_data, to, buffer.get_mut(..filled).unwrap_or_default()).await?;
    let mut bytes = 0_u64;
    while filled > 0 {
        output.write_all(buffer.get(..filled).unwrap_or_default()).await.map_err(write_error())?;
        bytes += filled as u64;
        progress(bytes);
        filled = read_up_to(&mut input, &mut buffer, BUFFER_BYTES).await?;
    }
    output.flush().await.map_err(write_error())?;
    Ok(summary)
}

/// The arguments of one rewrap. Each method returns the new bytes and the summary.
struct Rewrap<'a> {
    client: &'a Client,
    associated_data: &'a AssociatedData,
    to: Option<&'a str>,
    source_kind: CiphertextKind,
}

impl Rewrap<'_> {
    async fn re_encrypt(&self, ciphertext: &[u8]) -> Result<(Vec<u8>, RewrapSummary), EnvelopeError> {
        let Self { client, associated_data, to, source_kind } = *self;
        let request = ReEncryptRequest {
            parent: format!("namespaces/{}", associated_data.namespace),
            ciphertext: ciphertext.to_vec(),
            source_context: context_map(associated_data),
            source_additional_authenticated_data: associated_data.aad.clone(),
            destination_name: to.unwrap_or_default().to_owned(),
            destination_context: context_map(associated_data),
            destination_additional_authenticated_data: associated_data.aad.clone(),
            ..Default::default()
        };
        let response = client.crypto().re_encrypt(request).await?;
        check_not_vault(&response.ciphertext)?;
        let summary = RewrapSummary {
            source_kind,
            source_key: response.source_key,
            source_version: response.source_version,
            key: response.key,
            version: response.version,
        };
        Ok((response.ciphertext, summary))
    }
}
