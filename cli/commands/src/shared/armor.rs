//! The text form of a ciphertext: standard base64 (RFC 4648 §4), as in the JSON API.
//!
//! It needs no header or checksum, because a ciphertext starts with a magic number and is authenticated. Decoding also
//! accepts the URL-safe alphabet, and ignores white space, quotes and padding.

use std::io::{self, Cursor};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio_util::io::StreamReader;

use super::vault_text;

/// The first bytes of a native ciphertext (docs/spec/ciphertext.md).
pub(crate) const MAGIC: &[u8] = b"CHCY";
/// Bytes per line, which then has 960 characters: a short secret is one line, and terminals and mail keep a line whole.
pub(crate) const LINE_BYTES: usize = 720;
/// How much text is decoded at a time.
const CHUNK_BYTES: u64 = 1_024 * 1_024;

/// Returns true if `start` is the beginning of a ciphertext in base64.
pub(crate) fn is_text(start: &[u8]) -> bool {
    let bytes = decode_start(start.get(..512).unwrap_or(start));
    bytes.starts_with(MAGIC) || vault_text::has_prefix(&bytes)
}

/// Like [`is_text`], but false if anything else follows, as in a row of a table that starts with a ciphertext.
pub(crate) fn is_only_text(start: &[u8]) -> bool {
    is_text(start) && symbols(start).all(is_symbol)
}

/// Returns the lines of text for `bytes`. To encode a stream, pass multiples of [`LINE_BYTES`] until its end.
pub(crate) fn encode(bytes: &[u8]) -> String {
    bytes.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect()
}

/// Decodes text that may have been cut anywhere, up to the first character that is not base64.
pub(crate) fn decode_start(text: &[u8]) -> Vec<u8> {
    let symbols: Vec<u8> = symbols(text).take_while(|symbol| is_symbol(*symbol)).collect();
    let whole_groups = || STANDARD_NO_PAD.decode(symbols.get(..symbols.len() / 4 * 4).unwrap_or_default());
    STANDARD_NO_PAD.decode(&symbols).or_else(|_| whole_groups()).unwrap_or_default()
}

/// Returns `text` with the same length and layout, but encoding `bytes`, which are as long as [`decode_start`] of it.
pub(crate) fn replace_start(text: &[u8], bytes: &[u8]) -> Vec<u8> {
    let is_url_safe = text.iter().any(|byte| matches!(byte, b'-' | b'_'));
    let mut new = if is_url_safe { URL_SAFE_NO_PAD.encode(bytes) } else { STANDARD_NO_PAD.encode(bytes) }.into_bytes();
    new.reverse();
    text.iter().map(|old| if is_ignored(*old) { *old } else { new.pop().unwrap_or(*old) }).collect()
}

/// Returns a reader of the bytes that `text` encodes. It fails with `InvalidData` if the text is not base64.
pub(crate) fn decode(text: impl AsyncRead + Unpin + Send) -> impl AsyncRead + Unpin + Send {
    let chunks = futures::stream::try_unfold((text, Vec::new()), |(mut text, mut pending)| async move {
        let mut chunk = Vec::new();
        (&mut text).take(CHUNK_BYTES).read_to_end(&mut chunk).await?;
        pending.extend(symbols(&chunk));
        if chunk.is_empty() && pending.is_empty() {
            return Ok(None);
        }
        let rest = if chunk.is_empty() { Vec::new() } else { pending.split_off(pending.len() / 4 * 4) };
        let bytes = STANDARD_NO_PAD.decode(pending).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
        io::Result::Ok(Some((Cursor::new(bytes), (text, rest))))
    });
    StreamReader::new(Box::pin(chunks))
}

/// Returns the characters that carry data, in the standard alphabet.
fn symbols(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().filter(|byte| !is_ignored(**byte)).map(|byte| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    })
}

const fn is_symbol(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/')
}

const fn is_ignored(byte: u8) -> bool {
    byte.is_ascii_whitespace() || matches!(byte, b'=' | b'"')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(length: usize, seed: u8) -> Vec<u8> {
        MAGIC.iter().copied().chain((0..=250).cycle().map(|byte: u8| byte.wrapping_mul(seed))).take(length).collect()
    }

    /// Returns the text of `bytes` as several tools and ways of pasting leave it.
    fn layouts(bytes: &[u8]) -> [String; 4] {
        let narrow: String = bytes.chunks(57).map(|line| ["  ", &STANDARD.encode(line), "\r\n"].concat()).collect();
        [encode(bytes), narrow, format!("\n\"{}\"\n", STANDARD.encode(bytes)), URL_SAFE_NO_PAD.encode(bytes)]
    }

    async fn decode_all(text: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        decode(text).read_to_end(&mut bytes).await.map(|_| bytes)
    }

    #[tokio::test]
    async fn every_layout_decodes() {
        for bytes in [106, 107, 720, 721, 800_000].map(|length| sample(length, 7)) {
            for text in layouts(&bytes) {
                assert!(is_text(text.as_bytes()) && !is_text(&bytes));
                assert!(decode_all(text.as_bytes()).await.expect("decodes") == bytes, "{}", bytes.len());
            }
        }
        for damaged in ["Q0hDWQEA!AAA", "Q0hDWQEAA"] {
            assert_eq!(decode_all(damaged.as_bytes()).await.expect_err(damaged).kind(), io::ErrorKind::InvalidData);
        }
        assert!(!is_text(b"hello, world") && !is_text(b""));
        assert!(is_only_text(b"Q0hDWQEA\n") && !is_only_text(b"Q0hDWQEA,Q0hDWQEA\n"));
    }

    #[tokio::test]
    async fn replacing_the_start_keeps_the_layout_and_the_rest() {
        let old = sample(1_000, 7);
        let header = sample(232, 11);
        for text in layouts(&old) {
            for cut in (500..512).chain([text.len()]) {
                let (start, rest) = text.as_bytes().split_at(cut);
                let mut bytes = decode_start(start);
                bytes[..232].copy_from_slice(&header);
                let new = [&replace_start(start, &bytes), rest].concat();
                assert_eq!(new.len(), text.len());
                assert_eq!(decode_all(&new).await.expect("decodes"), [&header, &old[232..]].concat(), "{cut}");
            }
        }
    }
}
