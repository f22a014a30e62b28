//! Reads and writes `vault:vN:BASE64`, the text in which Vault's clients store ciphertexts, signatures and MACs.
//!
//! For a key with a `VAULT_` algorithm, this text is the ciphertext. For any other key, it contains the ciphertext.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::envelope::{HEADER_BYTES, Header};
use cli_common::input::values::decode_base64;
use types::limits::VAULT_MESSAGE_BYTES_MAX;

/// More than the length of the longest ciphertext.
pub(crate) const TEXT_BYTES_MAX: usize = 2 * VAULT_MESSAGE_BYTES_MAX;

/// Returns true if `bytes` start like Vault's text.
pub(crate) fn has_prefix(bytes: &[u8]) -> bool {
    bytes.starts_with(b"vault:v")
}

/// Returns the version and the decoded bytes. `text` may end with a line break.
pub(crate) fn decode(text: &[u8]) -> Option<(u32, Vec<u8>)> {
    let (version, base64) = ::kms::vault::parse(str::from_utf8(text).ok()?.trim_ascii_end())?;
    Some((version, decode_base64(base64)?))
}

/// Returns the ciphertext that the native API takes for `text`, or `None` if `text` is malformed.
pub(crate) fn to_ciphertext(text: &[u8]) -> Option<Vec<u8>> {
    let (version, bytes) = decode(text)?;
    let header = bytes.first_chunk::<HEADER_BYTES>().and_then(|start| Header::parse(start).ok());
    // Vault's own ciphertexts start with random bytes, which match a header and its version less than once in 2^72.
    Some(if header.is_some_and(|header| header.version == version) { bytes } else { text.trim_ascii_end().to_vec() })
}

/// Returns the text for a ciphertext that the native API returned.
pub(crate) fn from_ciphertext(version: u32, ciphertext: &[u8]) -> String {
    if has_prefix(ciphertext) {
        return String::from_utf8_lossy(ciphertext).into_owned();
    }
    ::kms::vault::format(version, &STANDARD.encode(ciphertext))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphertexts_of_both_kinds_of_key_round_trip() {
        let native = [&b"CHCY\x01\x00"[..], &[0xab; 16], &[0, 0, 0, 7], &[0; 80]].concat();
        let vault = format!("vault:v7:{}", STANDARD.encode([9; 120])).into_bytes();
        for ciphertext in [native, vault] {
            let text = from_ciphertext(7, &ciphertext);
            assert!(text.starts_with("vault:v7:"), "{text}");
            assert_eq!(to_ciphertext(format!("{text}\r\n").as_bytes()), Some(ciphertext));
        }
    }

    #[test]
    fn malformed_text_is_refused() {
        for text in ["", "AAAA", "vault:v:AAAA", "vault:v1", "vault:v1:!", "vault:v1:AAAA\nvault:v1:AAAA"] {
            assert_eq!(to_ciphertext(text.as_bytes()), None, "{text}");
        }
    }
}
