//! Stream encryption to offline recipients with age (c2sp.org/age).
//!
//! New keys have the post-quantum hybrid type `mlkem768x25519`. `X25519` keys are supported too.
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
use bech32::{Bech32, Checksum, Hrp};

pub use self::payload::{DecryptingReader, EncryptingWriter};
use crate::hpke::{x25519, xwing};
use crate::{Secret, SecretBytes, aead, entropy};

/// Maximum number of recipients of one stream. It keeps the header below the size that [`decrypt`] accepts.
pub const RECIPIENTS_MAX: usize = 16;
/// Prefix of an identity line of either type.
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-";
const HYBRID_IDENTITY_HRP: Hrp = Hrp::parse_unchecked("AGE-SECRET-KEY-PQ-");
const HYBRID_RECIPIENT_HRP: Hrp = Hrp::parse_unchecked("age1pq");
const X25519_IDENTITY_HRP: Hrp = Hrp::parse_unchecked("AGE-SECRET-KEY-");
const X25519_RECIPIENT_HRP: Hrp = Hrp::parse_unchecked("age");

/// The random key of one file, from which the header's MAC key and the payload key are derived.
type FileKey = Secret<16>;

/// An age public key. `Display` writes all of it; use [`abbreviate`] in messages.
#[derive(Clone, PartialEq, Eq)]
pub enum Recipient {
    /// An ML-KEM-768 and an X25519 key: `age1pq1…`, 1,959 characters.
    Hybrid(Box<[u8; xwing::PUBLIC_KEY_BYTES]>),
    /// An X25519 key: `age1…`, 62 characters. It is not quantum-safe.
    X25519([u8; x25519::PUBLIC_KEY_BYTES]),
}

/// An age private key.
pub enum Identity {
    /// `AGE-SECRET-KEY-PQ-1…`
    Hybrid(Secret<32>),
    /// `AGE-SECRET-KEY-1…`
    X25519(Secret<32>),
}

/// An error from parsing or checking recipients or an identity file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AgeKeyError {
    /// The text is not a recipient of a supported type.
    #[error("invalid age recipient: expected `age1…`, as printed by `chancery backup keygen` or `age-keygen`")]
    Recipient,
    /// The text contains no identity of a supported type.
    #[error("no age identity found: expected a line that starts with `AGE-SECRET-KEY-`")]
    Identity,
    /// A list has recipients of both types.
    #[error(
        "post-quantum recipients (`age1pq1…`) cannot be mixed with X25519 recipients, which would let a quantum \
         computer decrypt the backup: replace the X25519 ones with keys from `chancery backup keygen`"
    )]
    MixedRecipients,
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
    /// Fails if the text is not a hybrid or X25519 age recipient.
    pub fn parse(text: &str) -> Result<Self, AgeKeyError> {
        let hybrid = decode_key(HYBRID_RECIPIENT_HRP, text).map(|key| Self::Hybrid(Box::new(*key.expose())));
        let x25519 = || decode_key(X25519_RECIPIENT_HRP, text).map(|key| Self::X25519(*key.expose()));
        hybrid.or_else(x25519).ok_or(AgeKeyError::Recipient)
    }
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (prefix, key) = match self {
            Self::Hybrid(key) => (HYBRID_RECIPIENT_HRP, key.as_slice()),
            Self::X25519(key) => (X25519_RECIPIENT_HRP, key.as_slice()),
        };
        bech32::encode_lower_to_fmt::<LongBech32, _>(f, prefix, key).map_err(|_| std::fmt::Error)
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Recipient({})", abbreviate(&self.to_string()))
    }
}

impl Identity {
    /// Generates a new hybrid identity.
    #[must_use]
    pub fn generate() -> Self {
        Self::Hybrid(entropy::secret())
    }

    /// Parses an identity file in `age-keygen` format: one identity per line, with `#` comments.
    ///
    /// # Errors
    /// Fails if the file contains no valid identity.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, AgeKeyError> {
        let lines = text.lines().map(str::trim).filter(|line| line.starts_with(IDENTITY_PREFIX));
        let parse = |line| {
            let hybrid = decode_key(HYBRID_IDENTITY_HRP, line).map(Self::Hybrid);
            hybrid.or_else(|| decode_key(X25519_IDENTITY_HRP, line).map(Self::X25519))
        };
        let identities: Vec<_> = lines.filter_map(parse).collect();
        if identities.is_empty() { Err(AgeKeyError::Identity) } else { Ok(identities) }
    }

    /// Returns the identity's public key.
    #[must_use]
    #[expect(clippy::expect_used, reason = "any 32 bytes are a valid private key of either type")]
    pub fn recipient(&self) -> Recipient {
        let recipient = match self {
            Self::Hybrid(key) => xwing::KeyPair::expand(key).map(|pair| Recipient::Hybrid(Box::new(pair.public_key()))),
            Self::X25519(key) => x25519::public_key(key).map(Recipient::X25519),
        };
        recipient.expect("the private key is valid")
    }

    /// Encodes the identity as a line of an identity file.
    #[must_use]
    #[expect(clippy::expect_used, reason = "only data that is too long for Bech32 fails")]
    pub fn to_line(&self) -> SecretBytes {
        let (prefix, key) = match self {
            Self::Hybrid(key) => (HYBRID_IDENTITY_HRP, key),
            Self::X25519(key) => (X25519_IDENTITY_HRP, key),
        };
        // Allocate up front, so that no reallocation leaves a copy of the key behind.
        let mut line = String::with_capacity(128);
        bech32::encode_upper_to_fmt::<Bech32, _>(&mut line, prefix, key.expose()).expect("32 bytes fit");
        SecretBytes::from_vec(line.into_bytes())
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Identity(redacted)")
    }
}

/// Shortens the text of a hybrid recipient to its start and end, for display. Shorter text is returned unchanged.
///
/// The result tells keys apart, but is not a fingerprint: an attacker can make a key with the same start and end.
#[must_use]
pub fn abbreviate(text: &str) -> String {
    match (text.get(..24), text.get(text.len().saturating_sub(8)..)) {
        (Some(start), Some(end)) if text.len() > 100 => format!("{start}…{end}"),
        _ => text.to_owned(),
    }
}

/// Checks that all recipients have the same type, as age does.
///
/// # Errors
/// Returns [`AgeKeyError::MixedRecipients`] if they do not.
pub fn check_same_type(recipients: &[Recipient]) -> Result<(), AgeKeyError> {
    let hybrid_count = recipients.iter().filter(|recipient| matches!(recipient, Recipient::Hybrid(_))).count();
    if hybrid_count == 0 || hybrid_count == recipients.len() { Ok(()) } else { Err(AgeKeyError::MixedRecipients) }
}

/// Starts an encrypted stream that any of the recipients can decrypt.
///
/// # Errors
/// Fails if there are no recipients or more than [`RECIPIENTS_MAX`], if their types differ, if one is not a usable
/// key, or if writing to `out` fails.
pub fn encrypt<W: Write>(recipients: &[Recipient], mut out: W) -> io::Result<EncryptingWriter<W>> {
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("expected 1 to {RECIPIENTS_MAX} recipients")));
    }
    check_same_type(recipients).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let file_key = entropy::secret();
    let nonce = entropy::array();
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

/// Bech32 without its length limit, as age specifies.
enum LongBech32 {}

impl Checksum for LongBech32 {
    type MidstateRepr = <Bech32 as Checksum>::MidstateRepr;
    const CODE_LENGTH: usize = usize::MAX;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [Self::MidstateRepr; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: Self::MidstateRepr = Bech32::TARGET_RESIDUE;
}

fn decode_key<const N: usize>(prefix: Hrp, text: &str) -> Option<Secret<N>> {
    let decoded = CheckedHrpstring::new::<LongBech32>(text).ok()?;
    if decoded.hrp() != prefix || decoded.byte_iter().count() != N {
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
