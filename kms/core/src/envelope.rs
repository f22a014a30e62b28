//! Envelope encryption for files. The service wraps a 32-byte data key once, and the client uses it to encrypt any
//! amount of data locally.

use crypto::{Secret, aead};
use types::Refusal;

use crate::{
    Ciphertext, StreamDecryptor, StreamEncryptor,
    derive::MessageKeys,
    header::{CiphertextKind, EnvelopeFormat, HEADER_BYTES, Header, HeaderPrefix, SALT_BYTES},
    refusals,
};

/// Length of a file's data key.
pub const DATA_KEY_BYTES: usize = 32;
/// Length of a wrapped data key, which is a unary ciphertext of 32 bytes of plaintext.
pub const WRAPPED_BYTES: usize = HEADER_BYTES + DATA_KEY_BYTES + aead::TAG_BYTES;
/// Length of the data that precedes the first segment of an envelope file.
pub const ENVELOPE_HEADER_BYTES: usize = HEADER_BYTES + 4 + WRAPPED_BYTES;

/// `WRAPPED_BYTES` encoded as a length prefix.
const WRAPPED_PREFIX: [u8; 4] = 138_u32.to_be_bytes();
const _: () = assert!(WRAPPED_BYTES == 138);

/// The header of an envelope file, including the wrapped data key.
#[derive(Clone, Debug)]
pub struct EnvelopeHeader {
    header: Header,
    wrapped_data_key: Vec<u8>,
}

impl EnvelopeHeader {
    /// Parses the start of an envelope file. `bytes` must be exactly [`ENVELOPE_HEADER_BYTES`] long.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if the bytes are not a canonically encoded envelope header, or if the wrapped data
    /// key has a different key or version than the file.
    pub fn parse(bytes: &[u8]) -> Result<Self, Refusal> {
        let Ciphertext { header, body } = Ciphertext::parse(bytes)?;
        let wrapped = body.strip_prefix(&WRAPPED_PREFIX).ok_or_else(refusals::invalid_ciphertext)?;
        let inner = parse_wrapped(wrapped)?;
        let is_envelope = matches!(header.kind, CiphertextKind::EnvelopeFile(_));
        if !is_envelope || (inner.key_id, inner.version) != (header.key_id, header.version) {
            return Err(refusals::invalid_ciphertext());
        }
        Ok(Self { header, wrapped_data_key: wrapped.to_vec() })
    }

    /// Returns the ciphertext header, which identifies the key and version that wrapped the data key.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the wrapped data key. To unwrap it, call the service's Decrypt with the file's context and AAD.
    #[must_use]
    pub fn wrapped_data_key(&self) -> &[u8] {
        &self.wrapped_data_key
    }

    /// Returns the [`ENVELOPE_HEADER_BYTES`] bytes of the header.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENVELOPE_HEADER_BYTES);
        self.header.write(&mut out);
        out.extend_from_slice(&WRAPPED_PREFIX);
        out.extend_from_slice(&self.wrapped_data_key);
        out
    }

    /// Returns a decryptor for the file's segments. Unwrapping `data_key` is what checks the file's context and AAD.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if the header does not commit to the data key.
    pub fn decryptor(&self, data_key: &Secret<DATA_KEY_BYTES>) -> Result<StreamDecryptor, Refusal> {
        let key = derive(data_key, self.header.prefix(), &self.header.salt).verify(&self.header)?;
        Ok(StreamDecryptor::with_key(aead::Key::with_cipher(self.header.suite.cipher(), key.expose())))
    }

    /// Returns a header for the same segments. `wrapped_data_key` is the service's re-encryption of
    /// [`Self::wrapped_data_key`].
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if `wrapped_data_key` is not a wrapped 32-byte data key.
    pub fn rewrap(&self, wrapped_data_key: &[u8]) -> Result<Self, Refusal> {
        let Header { key_id, version, .. } = parse_wrapped(wrapped_data_key)?;
        let header = Header { key_id, version, ..self.header.clone() };
        Ok(Self { header, wrapped_data_key: wrapped_data_key.to_vec() })
    }
}

/// Appends an envelope header to `out` and returns an encryptor for the file's segments.
///
/// `wrapped_data_key` is the ciphertext that the service returned with the data key. It binds the file to a namespace,
/// context and AAD. `salt` must be 32 fresh random bytes.
///
/// # Errors
/// Returns `InvalidCiphertext` if `wrapped_data_key` is not a wrapped 32-byte data key.
pub fn encrypt_file(
    data_key: &Secret<DATA_KEY_BYTES>,
    wrapped_data_key: &[u8],
    salt: [u8; SALT_BYTES],
    out: &mut Vec<u8>,
) -> Result<StreamEncryptor, Refusal> {
    // The segments use the same suite as the wrapped data key.
    let kind = CiphertextKind::EnvelopeFile(EnvelopeFormat::Standard);
    let mut header = Header { kind, salt, ..parse_wrapped(wrapped_data_key)? };
    let MessageKeys { key, commitment } = derive(data_key, header.prefix(), &salt);
    header.commitment = commitment;
    let key = aead::Key::with_cipher(header.suite.cipher(), key.expose());
    out.extend(EnvelopeHeader { header, wrapped_data_key: wrapped_data_key.to_vec() }.to_bytes());
    Ok(StreamEncryptor::with_key(key))
}

/// Derives the keys of a file. They depend on nothing that rewrapping changes.
fn derive(data_key: &Secret<DATA_KEY_BYTES>, prefix: HeaderPrefix, salt: &[u8; SALT_BYTES]) -> MessageKeys {
    let mut keys = MessageKeys::derive(data_key.expose(), salt, &prefix.format_bytes(), &[]);
    if prefix.kind == CiphertextKind::EnvelopeFile(EnvelopeFormat::Converted) {
        keys.key = Secret::from_bytes(*data_key.expose());
    }
    keys
}

/// Returns the header of `wrapped`, which must be a unary ciphertext of a 32-byte key.
fn parse_wrapped(wrapped: &[u8]) -> Result<Header, Refusal> {
    let header = Ciphertext::parse(wrapped)?.header;
    let is_valid = header.kind == CiphertextKind::Unary && wrapped.len() == WRAPPED_BYTES;
    is_valid.then_some(header).ok_or_else(refusals::invalid_ciphertext)
}
