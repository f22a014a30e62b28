//! Finds PEM blocks (RFC 7468) in text, and decodes them into memory that is wiped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::UTF8_BOM;
use crate::SecretBytes;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// A PEM block that has not been decoded.
pub(super) struct Block<'a> {
    pub(super) label: &'a [u8],
    /// The text between the boundaries, or `None` if the end boundary is missing.
    body: Option<&'a [u8]>,
}

/// Returns every block that starts a line or directly follows another block, which happens when files without a final
/// newline are concatenated. A block that is commented out with `#` is therefore skipped.
pub(super) fn blocks(mut text: &[u8]) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    while !text.is_empty() {
        text = text.trim_ascii_start();
        text = text.strip_prefix(UTF8_BOM).unwrap_or(text).trim_ascii_start();
        let Some(after_begin) = text.strip_prefix(BEGIN) else {
            let line_length = text.iter().position(|byte| matches!(byte, b'\r' | b'\n')).unwrap_or(text.len());
            text = text.get(line_length..).unwrap_or_default();
            continue;
        };
        let (label, after_label) = split_at_dashes(after_begin);
        let (body, after_body) = split_at_dashes(after_label.strip_prefix(DASHES).unwrap_or_default());
        let after_end = [END, label, DASHES].into_iter().try_fold(after_body, |rest, part| rest.strip_prefix(part));
        blocks.push(Block { label, body: after_end.map(|_| body) });
        text = after_end.unwrap_or(after_body);
    }
    blocks
}

impl Block<'_> {
    /// Whether the block has the header of OpenSSL's traditional key encryption (RFC 1421 section 4.6.1.1).
    pub(super) fn is_encrypted(&self) -> bool {
        self.body.is_some_and(|body| body.trim_ascii_start().starts_with(b"Proc-Type:"))
    }

    /// Decodes the base64 body, ignoring whitespace.
    pub(super) fn decode(&self) -> Option<SecretBytes> {
        decode(self.body?)
    }
}

/// Decodes base64, ignoring whitespace.
pub(super) fn decode(text: &[u8]) -> Option<SecretBytes> {
    let mut encoded = SecretBytes::with_capacity(text.len());
    text.split(u8::is_ascii_whitespace).for_each(|part| encoded.extend_from_slice(part));
    let mut decoded = SecretBytes::from_vec(vec![0; encoded.len()]);
    let length = STANDARD.decode_slice(encoded.expose(), decoded.expose_mut()).ok()?;
    decoded.truncate(length);
    Some(decoded)
}

/// Splits before the next run of five dashes, or at the end.
fn split_at_dashes(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.windows(DASHES.len()).position(|window| window == DASHES).unwrap_or(text.len()))
}
