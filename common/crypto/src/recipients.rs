//! Stream encryption to offline recipients with age (age-encryption.org/v1). Only X25519 recipients are supported.
//!
//! A recipient is a public key and may appear in configuration. The matching age identity (the private key) is kept
//! elsewhere. Both use the formats of `age` and `age-keygen`, so a backup can be decrypted without Chancery. age does
//! not authenticate the sender: anyone who knows a recipient can encrypt to it, so the caller must add authentication.
//!
//! age wraps a random 128-bit file key to each recipient (ephemeral X25519, HKDF-SHA-256, ChaCha20-Poly1305) and
//! authenticates the header with an HMAC under that key. The payload uses STREAM (Hoang et al. 2015) with 64 KiB
//! segments and a flag on the last one, so truncation and reordering are detected.

use std::io::{self, BufRead, Read, Write};

use age::secrecy::ExposeSecret as _;

use crate::SecretBytes;

/// Maximum number of recipients of one stream. It keeps the header far below the size that [`decrypt`] accepts.
pub const RECIPIENTS_MAX: usize = 16;
/// Maximum header size that is read. A header with [`RECIPIENTS_MAX`] recipients is much smaller.
const HEADER_BYTES_MAX: u64 = 16 * 1_024;
/// Prefix of an identity line.
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-1";

/// An age public key: `age1…`.
#[derive(Clone, PartialEq, Eq)]
pub struct Recipient(age::x25519::Recipient);

/// An age private key: `AGE-SECRET-KEY-1…`.
pub struct Identity(age::x25519::Identity);

/// An error from parsing a recipient or an identity file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AgeKeyError {
    /// The text is not an X25519 recipient (`age1…`).
    #[error("invalid age recipient: expected `age1…`, as printed by `chancery backup keygen` or `age-keygen`")]
    Recipient,
    /// The text contains no X25519 identity.
    #[error("no age identity found: expected a line that starts with `AGE-SECRET-KEY-1`")]
    Identity,
}

/// An error from starting to decrypt a stream.
#[derive(Debug, thiserror::Error)]
pub enum AgeDecryptError {
    /// None of the identities matches a recipient of the stream.
    #[error("none of the age identities matches a recipient of the file")]
    NoMatchingIdentity,
    /// The input is not an age stream, or its header was modified.
    #[error("the age header is missing or corrupt")]
    Header,
    /// Reading the input failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A writer that encrypts. Call [`EncryptingWriter::finish`], or the output cannot be decrypted.
pub struct EncryptingWriter<W: Write>(age::stream::StreamWriter<W>);

/// A reader that decrypts. Do not trust its output until it has reached the end of the stream without an error.
pub struct DecryptingReader<R: BufRead>(age::stream::StreamReader<HeaderLimiter<R>>);

impl Recipient {
    /// Parses a recipient.
    ///
    /// # Errors
    /// Fails if the text is not an X25519 age recipient.
    pub fn parse(text: &str) -> Result<Self, AgeKeyError> {
        text.parse().map(Self).map_err(|_| AgeKeyError::Recipient)
    }
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Recipient({})", self.0)
    }
}

impl Identity {
    /// Generates a new identity.
    #[must_use]
    pub fn generate() -> Self {
        Self(age::x25519::Identity::generate())
    }

    /// Parses an identity file in `age-keygen` format: one identity per line, with `#` comments.
    ///
    /// # Errors
    /// Fails if the file contains no valid identity.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, AgeKeyError> {
        let lines = text.lines().map(str::trim).filter(|line| line.starts_with(IDENTITY_PREFIX));
        let identities: Vec<_> = lines.filter_map(|line| line.parse().ok().map(Self)).collect();
        if identities.is_empty() { Err(AgeKeyError::Identity) } else { Ok(identities) }
    }

    /// Returns the identity's public key.
    #[must_use]
    pub fn recipient(&self) -> Recipient {
        Recipient(self.0.to_public())
    }

    /// Encodes the identity as a line of an identity file.
    #[must_use]
    pub fn to_line(&self) -> SecretBytes {
        SecretBytes::from_vec(self.0.to_string().expose_secret().as_bytes().to_vec())
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Identity(redacted)")
    }
}

/// Starts an encrypted stream that any of the recipients can decrypt.
///
/// # Errors
/// Fails if there are no recipients or more than [`RECIPIENTS_MAX`], or if writing to `out` fails.
pub fn encrypt<W: Write>(recipients: &[Recipient], out: W) -> io::Result<EncryptingWriter<W>> {
    if recipients.len() > RECIPIENTS_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too many recipients"));
    }
    let keys = recipients.iter().map(|recipient| &recipient.0 as &dyn age::Recipient);
    let encryptor = age::Encryptor::with_recipients(keys).map_err(|error| io::Error::other(error.to_string()))?;
    encryptor.wrap_output(out).map(EncryptingWriter)
}

impl<W: Write> EncryptingWriter<W> {
    /// Writes the final segment and returns the underlying writer.
    ///
    /// # Errors
    /// Returns any error from the underlying writer.
    pub fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<W: Write> std::fmt::Debug for EncryptingWriter<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EncryptingWriter(redacted)")
    }
}

/// Starts decrypting a stream. This does not authenticate the sender.
///
/// # Errors
/// Fails if no identity matches a recipient, or the header is corrupt or too long.
pub fn decrypt<R: BufRead>(input: R, identities: &[Identity]) -> Result<DecryptingReader<R>, AgeDecryptError> {
    let limited = HeaderLimiter { input, remaining: HEADER_BYTES_MAX, in_header: true };
    let decryptor = age::Decryptor::new_buffered(limited).map_err(map_decrypt_error)?;
    if decryptor.is_scrypt() {
        // Reject passphrase headers: their author chooses the scrypt cost that the reader must pay.
        return Err(AgeDecryptError::NoMatchingIdentity);
    }
    let keys = identities.iter().map(|identity| &identity.0 as &dyn age::Identity);
    decryptor.decrypt(keys).map(DecryptingReader).map_err(map_decrypt_error)
}

impl<R: BufRead> Read for DecryptingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out)
    }
}

impl<R: BufRead> std::fmt::Debug for DecryptingReader<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DecryptingReader(redacted)")
    }
}

fn map_decrypt_error(error: age::DecryptError) -> AgeDecryptError {
    match error {
        age::DecryptError::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => AgeDecryptError::Io(error),
        age::DecryptError::NoMatchingKeys => AgeDecryptError::NoMatchingIdentity,
        _ => AgeDecryptError::Header,
    }
}

/// Limits the size of the age header, which age buffers in memory. Only reads through `BufRead` are limited: age reads
/// the header that way, and the payload through `read`.
struct HeaderLimiter<R> {
    input: R,
    remaining: u64,
    in_header: bool,
}

impl<R: BufRead> Read for HeaderLimiter<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        // Only the data after the header is read through this method.
        self.in_header = false;
        self.input.read(out)
    }
}

impl<R: BufRead> BufRead for HeaderLimiter<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if !self.in_header {
            return self.input.fill_buf();
        }
        let max = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        let buffer = self.input.fill_buf()?;
        Ok(buffer.get(..max.min(buffer.len())).unwrap_or_default())
    }

    fn consume(&mut self, count: usize) {
        self.remaining = self.remaining.saturating_sub(count as u64);
        self.input.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encrypt_bytes(recipients: &[Recipient], plain: &[u8]) -> Vec<u8> {
        let mut encryptor = encrypt(recipients, Vec::new()).expect("encrypt should succeed");
        encryptor.write_all(plain).expect("writes");
        encryptor.finish().expect("should finish")
    }

    fn decrypt_bytes(ciphertext: &[u8], identity: &Identity) -> Result<Vec<u8>, AgeDecryptError> {
        let identity = Identity::parse_all(std::str::from_utf8(identity.to_line().expose()).expect("text"));
        let mut plain = Vec::new();
        decrypt(ciphertext, &identity.expect("parses"))?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn only_recipients_can_decrypt() {
        let [one, two, other] = [Identity::generate(), Identity::generate(), Identity::generate()];
        let plain = vec![7; 200_000];
        let bytes = encrypt_bytes(&[one.recipient(), two.recipient()], &plain);
        assert_eq!(decrypt_bytes(&bytes, &one).expect("opens"), plain);
        assert_eq!(decrypt_bytes(&bytes, &two).expect("opens"), plain);
        assert!(matches!(decrypt_bytes(&bytes, &other), Err(AgeDecryptError::NoMatchingIdentity)));
    }

    #[test]
    fn detects_truncation_reordering_and_bit_flips() {
        let identity = Identity::generate();
        let bytes = encrypt_bytes(&[identity.recipient()], &vec![7; 200_000]);
        let payload = bytes.len() - 200_000 - 4 * 16;
        let segment = 64 * 1_024 + 16;
        assert!(decrypt_bytes(&bytes[..bytes.len() - 1], &identity).is_err());
        // Truncation at a segment boundary is detectable only by the missing last-segment flag.
        assert!(decrypt_bytes(&bytes[..payload + 2 * segment], &identity).is_err());
        let mut swapped = bytes.clone();
        swapped[payload..payload + segment].copy_from_slice(&bytes[payload + segment..payload + 2 * segment]);
        swapped[payload + segment..payload + 2 * segment].copy_from_slice(&bytes[payload..payload + segment]);
        assert!(decrypt_bytes(&swapped, &identity).is_err());
        for at in (0..bytes.len()).step_by(997) {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(decrypt_bytes(&changed, &identity).is_err(), "byte {at}");
        }
    }

    #[test]
    fn oversized_header_is_rejected_early() {
        let identity = Identity::generate();
        let line = format!("-> X25519 {}\n{}\n", "A".repeat(43), "A".repeat(43));
        let endless = format!("age-encryption.org/v1\n{}", line.repeat(1_000_000));
        let mut input = io::BufReader::new(endless.as_bytes());
        assert!(matches!(decrypt(&mut input, &[identity]), Err(AgeDecryptError::Header)));
        let mut rest = Vec::new();
        input.read_to_end(&mut rest).expect("reads");
        assert!(rest.len() > endless.len() - 64 * 1_024, "{} of {} bytes remain unread", rest.len(), endless.len());
    }

    #[test]
    fn key_encodings_match_age() {
        let identity = Identity::generate();
        let text = identity.recipient().to_string();
        assert!(text.starts_with("age1"));
        assert_eq!(Recipient::parse(&text), Ok(identity.recipient()));
        assert_eq!(Recipient::parse("age1nothing"), Err(AgeKeyError::Recipient));
        assert_eq!(Identity::parse_all("# a comment\n").map(|identities| identities.len()), Err(AgeKeyError::Identity));
        assert_eq!(format!("{identity:?}"), "Identity(redacted)");
        assert!(encrypt(&[], Vec::new()).is_err());
        assert!(encrypt(&vec![identity.recipient(); RECIPIENTS_MAX + 1], Vec::new()).is_err());
    }
}
