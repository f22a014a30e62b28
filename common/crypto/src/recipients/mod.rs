//! Stream encryption to offline recipients with age (c2sp.org/age). Only X25519 recipients are supported.
//!
//! A recipient is a public key and may appear in configuration. The matching age identity (the private key) is kept
//! elsewhere. Both use the formats of `age` and `age-keygen`, so a backup can be decrypted without Chancery. age does
//! not authenticate the sender: anyone who knows a recipient can encrypt to it, so the caller must add authentication.
//!
//! `header` wraps a random file key to each recipient, and `payload` encrypts the data under that key.

mod header;
mod payload;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Write};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};

pub use self::payload::{DecryptingReader, EncryptingWriter};
use crate::{Secret, SecretBytes, aead, entropy, sealed_box};

/// Maximum number of recipients of one stream. It keeps the header far below the size that [`decrypt`] accepts.
pub const RECIPIENTS_MAX: usize = 16;
/// Prefix of an identity line.
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-1";
const IDENTITY_HRP: Hrp = Hrp::parse_unchecked("AGE-SECRET-KEY-");
const RECIPIENT_HRP: Hrp = Hrp::parse_unchecked("age");

/// The random key of one file, from which the header's MAC key and the payload key are derived.
type FileKey = Secret<16>;

/// An age public key: `age1…`.
#[derive(Clone, PartialEq, Eq)]
pub struct Recipient([u8; 32]);

/// An age private key: `AGE-SECRET-KEY-1…`.
pub struct Identity(Secret<32>);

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

impl Recipient {
    /// Parses a recipient.
    ///
    /// # Errors
    /// Fails if the text is not an X25519 age recipient.
    pub fn parse(text: &str) -> Result<Self, AgeKeyError> {
        decode_key(RECIPIENT_HRP, text).map(|key| Self(*key.expose())).ok_or(AgeKeyError::Recipient)
    }
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        bech32::encode_lower_to_fmt::<Bech32, _>(f, RECIPIENT_HRP, &self.0).map_err(|_| std::fmt::Error)
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Recipient({self})")
    }
}

impl Identity {
    /// Generates a new identity.
    #[must_use]
    pub fn generate() -> Self {
        Self(entropy::secret())
    }

    /// Parses an identity file in `age-keygen` format: one identity per line, with `#` comments.
    ///
    /// # Errors
    /// Fails if the file contains no valid identity.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, AgeKeyError> {
        let lines = text.lines().map(str::trim).filter(|line| line.starts_with(IDENTITY_PREFIX));
        let identities: Vec<_> = lines.filter_map(|line| decode_key(IDENTITY_HRP, line).map(Self)).collect();
        if identities.is_empty() { Err(AgeKeyError::Identity) } else { Ok(identities) }
    }

    /// Returns the identity's public key.
    #[must_use]
    #[expect(clippy::expect_used, reason = "any 32 bytes are a valid X25519 private key")]
    pub fn recipient(&self) -> Recipient {
        Recipient(sealed_box::public_key(&self.0).expect("the private key is valid"))
    }

    /// Encodes the identity as a line of an identity file.
    #[must_use]
    #[expect(clippy::expect_used, reason = "only data that is too long for Bech32 fails")]
    pub fn to_line(&self) -> SecretBytes {
        // Allocate up front, so that no reallocation leaves a copy of the key behind.
        let mut line = String::with_capacity(128);
        bech32::encode_upper_to_fmt::<Bech32, _>(&mut line, IDENTITY_HRP, self.0.expose()).expect("32 bytes fit");
        SecretBytes::from_vec(line.into_bytes())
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
/// Fails if there are no recipients or more than [`RECIPIENTS_MAX`], if one is a small-order point, or if writing to
/// `out` fails.
pub fn encrypt<W: Write>(recipients: &[Recipient], mut out: W) -> io::Result<EncryptingWriter<W>> {
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("expected 1 to {RECIPIENTS_MAX} recipients")));
    }
    let (file_key, nonce) = (entropy::secret(), entropy::array());
    out.write_all(header::encode(recipients, &file_key)?.as_bytes())?;
    out.write_all(&nonce)?;
    Ok(EncryptingWriter::new(payload_key(&file_key, &nonce), out))
}

/// Starts decrypting a stream. This does not authenticate the sender.
///
/// # Errors
/// Fails if no identity matches a recipient, or the header is corrupt or too long.
pub fn decrypt<R: BufRead>(mut input: R, identities: &[Identity]) -> Result<DecryptingReader<R>, AgeDecryptError> {
    let file_key = header::read_file_key(&mut input, identities)?;
    let mut nonce = [0; 16];
    match input.read_exact(&mut nonce) {
        Ok(()) => Ok(DecryptingReader::new(payload_key(&file_key, &nonce), input)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(AgeDecryptError::Header),
        Err(error) => Err(error.into()),
    }
}

fn decode_key(prefix: Hrp, text: &str) -> Option<Secret<32>> {
    let decoded = CheckedHrpstring::new::<Bech32>(text).ok()?;
    if decoded.hrp() != prefix || decoded.byte_iter().count() != 32 {
        return None;
    }
    let mut key = Secret::zeroed();
    key.expose_mut().iter_mut().zip(decoded.byte_iter()).for_each(|(slot, byte)| *slot = byte);
    Some(key)
}

fn payload_key(file_key: &FileKey, nonce: &[u8; 16]) -> aead::Key {
    derive_cipher(file_key.expose(), nonce, b"payload")
}

fn derive_cipher(secret: &[u8], salt: &[u8], info: &[u8]) -> aead::Key {
    aead::Key::with_cipher(aead::Cipher::ChaCha20Poly1305, hkdf_sha256(secret, salt, info).expose())
}

#[expect(clippy::expect_used, reason = "one digest is within the HKDF limit")]
fn hkdf_sha256(secret: &[u8], salt: &[u8], info: &[u8]) -> Secret<32> {
    let mut key = Secret::zeroed();
    let prk = Salt::new(HKDF_SHA256, salt).extract(secret);
    prk.expand(&[info], HKDF_SHA256).and_then(|okm| okm.fill(key.expose_mut())).expect("the output is one digest");
    key
}
