//! The 90-byte ciphertext header, which identifies the key, version and ciphertext kind. Parsing is strict: each value
//! has exactly one encoding.

use crypto::aead::Cipher;
use types::{KeyId, Refusal};

use crate::refusals;

/// Length of the header.
pub const HEADER_BYTES: usize = 90;
/// Length of the salt.
pub const SALT_BYTES: usize = 32;
/// Length of the key commitment.
pub const COMMITMENT_BYTES: usize = 32;
/// Length of the header prefix (magic through version), which is used verbatim in key derivation.
pub(crate) const PREFIX_BYTES: usize = 26;

const MAGIC: [u8; 4] = *b"CHCY";

/// The cipher suite of a ciphertext. All suites have a key for each message, and a 32-byte key commitment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suite {
    /// Suite 1: AES-256-GCM.
    Aes256Gcm,
    /// Suite 2: ChaCha20-Poly1305.
    ChaCha20Poly1305,
}

/// The layout of a ciphertext's body, which also determines the key that decrypts it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CiphertextKind {
    /// A single message encrypted under a key version.
    Unary,
    /// A sequence of segments encrypted under a key version.
    Stream,
    /// A wrapped data key, followed by segments encrypted under that data key.
    EnvelopeFile(EnvelopeFormat),
}

/// How an envelope file derives its segment encryption key from its data key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EnvelopeFormat {
    /// The key is derived from the data key, however that is wrapped. New files have this format.
    Standard,
    /// The key is the data key itself. Only development builds wrote this format.
    Converted,
}

/// A parsed ciphertext header. Its fields are not authenticated until the body has been decrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// The cipher suite.
    pub suite: Suite,
    /// The layout of the body.
    pub kind: CiphertextKind,
    /// ID of the encrypting key.
    pub key_id: KeyId,
    /// Version of the encrypting key, at least 1.
    pub version: u32,
    pub(crate) salt: [u8; SALT_BYTES],
    pub(crate) commitment: [u8; COMMITMENT_BYTES],
}

/// The header fields that precede the salt and the commitment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeaderPrefix {
    pub(crate) suite: Suite,
    pub(crate) kind: CiphertextKind,
    pub(crate) key_id: KeyId,
    pub(crate) version: u32,
}

/// A ciphertext split into its header and body.
#[derive(Clone, Debug)]
pub struct Ciphertext<'a> {
    /// The parsed header.
    pub header: Header,
    /// The bytes after the header.
    pub body: &'a [u8],
}

impl<'a> Ciphertext<'a> {
    /// Parses the header without validating the body.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if `bytes` does not start with a canonically encoded v1 header.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(refusals::invalid_ciphertext)?;
        Ok(Self { header: Header::parse(header)?, body })
    }
}

impl Header {
    /// Parses a header.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if `bytes` is not a canonically encoded v1 header.
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Self, Refusal> {
        Self::read(bytes).ok_or_else(refusals::invalid_ciphertext)
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (&magic, rest) = bytes.split_first_chunk::<4>()?;
        let (&[suite, flags], rest) = rest.split_first_chunk::<2>()?;
        let (&key_id, rest) = rest.split_first_chunk::<16>()?;
        let (&version, rest) = rest.split_first_chunk::<4>()?;
        let (&salt, rest) = rest.split_first_chunk::<SALT_BYTES>()?;
        let commitment: [u8; COMMITMENT_BYTES] = rest.try_into().ok()?;
        let version = u32::from_be_bytes(version);
        let suite = Suite::from_number(suite)?;
        let kind = CiphertextKind::from_flags(flags)?;
        let is_valid = magic == MAGIC && version >= 1;
        is_valid.then_some(Self { suite, kind, key_id: KeyId(key_id), version, salt, commitment })
    }

    pub(crate) const fn prefix(&self) -> HeaderPrefix {
        HeaderPrefix { suite: self.suite, kind: self.kind, key_id: self.key_id, version: self.version }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.prefix().to_bytes());
        out.extend_from_slice(&self.salt);
        out.extend_from_slice(&self.commitment);
    }
}

impl HeaderPrefix {
    /// Encodes the first 26 bytes of the header.
    pub(crate) fn to_bytes(self) -> [u8; PREFIX_BYTES] {
        let Self { suite, kind, key_id, version } = self;
        let mut out = [0; PREFIX_BYTES];
        out[..4].copy_from_slice(&MAGIC);
        out[4..6].copy_from_slice(&[suite.number(), kind.flags()]);
        out[6..22].copy_from_slice(&key_id.0);
        out[22..].copy_from_slice(&version.to_be_bytes());
        out
    }

    /// Encodes the magic, suite and flags, which stay the same when an envelope file is rewrapped.
    pub(crate) fn format_bytes(self) -> [u8; 6] {
        let [a, b, c, d, suite, flags, ..] = self.to_bytes();
        [a, b, c, d, suite, flags]
    }
}

impl Suite {
    const ALL: [Self; 2] = [Self::Aes256Gcm, Self::ChaCha20Poly1305];

    const fn number(self) -> u8 {
        match self {
            Self::Aes256Gcm => 1,
            Self::ChaCha20Poly1305 => 2,
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|suite| suite.number() == number)
    }

    pub(crate) const fn cipher(self) -> Cipher {
        match self {
            Self::Aes256Gcm => Cipher::Aes256Gcm,
            Self::ChaCha20Poly1305 => Cipher::ChaCha20Poly1305,
        }
    }
}

impl CiphertextKind {
    const ALL: [Self; 4] = [
        Self::Unary,
        Self::Stream,
        Self::EnvelopeFile(EnvelopeFormat::Standard),
        Self::EnvelopeFile(EnvelopeFormat::Converted),
    ];

    const fn flags(self) -> u8 {
        match self {
            Self::Unary => 0b00,
            Self::Stream => 0b01,
            Self::EnvelopeFile(EnvelopeFormat::Standard) => 0b111,
            Self::EnvelopeFile(EnvelopeFormat::Converted) => 0b1111,
        }
    }

    fn from_flags(flags: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.flags() == flags)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header(kind: CiphertextKind) -> Header {
        let suite = Suite::Aes256Gcm;
        Header { suite, kind, key_id: KeyId([7; 16]), version: 0x0102_0304, salt: [8; 32], commitment: [9; 32] }
    }

    fn encode_header(kind: CiphertextKind) -> Vec<u8> {
        let mut out = Vec::new();
        header(kind).write(&mut out);
        out
    }

    #[test]
    fn header_layout_matches_spec() {
        let bytes = encode_header(CiphertextKind::EnvelopeFile(EnvelopeFormat::Standard));
        assert_eq!(bytes.len(), HEADER_BYTES);
        assert_eq!(&bytes[..6], b"CHCY\x01\x07");
        assert_eq!(&bytes[6..22], &[7; 16]);
        assert_eq!(&bytes[22..26], &[1, 2, 3, 4]);
        assert_eq!((&bytes[26..58], &bytes[58..]), (&[8; 32][..], &[9; 32][..]));
        let mut other = Vec::new();
        Header { suite: Suite::ChaCha20Poly1305, ..header(CiphertextKind::Unary) }.write(&mut other);
        assert_eq!(&other[..6], b"CHCY\x02\x00");
    }

    #[test]
    fn only_canonical_headers_parse() {
        for kind in CiphertextKind::ALL {
            let valid = encode_header(kind);
            assert_eq!(Ciphertext::parse(&valid).expect("parses").header, header(kind));
            for len in 0..HEADER_BYTES {
                assert!(Ciphertext::parse(&valid[..len]).is_err());
            }
            for (offset, byte) in [(0, b'c'), (3, 0), (4, 0), (4, 3), (5, 2), (5, 3), (5, 4), (5, 0x80), (5, 0xff)] {
                let mut corrupted = valid.clone();
                corrupted[offset] = byte;
                assert!(Ciphertext::parse(&corrupted).is_err(), "byte {offset} = {byte}");
            }
            let mut corrupted = valid.clone();
            corrupted[22..26].copy_from_slice(&[0; 4]);
            assert!(Ciphertext::parse(&corrupted).is_err(), "version 0");
        }
    }

    proptest! {
        #[test]
        fn parsed_headers_round_trip(mut bytes in prop::collection::vec(any::<u8>(), 0..200), valid_magic: bool) {
            if valid_magic {
                bytes.splice(0..bytes.len().min(6), *b"CHCY\x01\x01");
            }
            if let Ok(Ciphertext { header, body }) = Ciphertext::parse(&bytes) {
                let mut reencoded = Vec::new();
                header.write(&mut reencoded);
                reencoded.extend_from_slice(body);
                prop_assert_eq!(reencoded, bytes);
            }
        }
    }
}
