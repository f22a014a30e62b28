//! Envelope encryption for files. The service wraps a 32-byte data key once, and the client uses it to encrypt any
//! amount of data locally.

use crypto::{Secret, aead};
use types::Refusal;

use crate::{
    Binding, Ciphertext, StreamDecryptor, StreamEncryptor, derive,
    header::{CiphertextKind, HEADER_BYTES, Header, HeaderPrefix, SALT_BYTES},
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
    /// key has a different suite, key or version than the file.
    pub fn parse(bytes: &[u8]) -> Result<Self, Refusal> {
        let Ciphertext { header, body } = Ciphertext::parse(bytes)?;
        let wrapped = body.strip_prefix(&WRAPPED_PREFIX).ok_or_else(refusals::invalid_ciphertext)?;
        if header.kind != CiphertextKind::EnvelopeFile {
            return Err(refusals::invalid_ciphertext());
        }
        check_wrapped(wrapped, &header)?;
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

    /// Returns a decryptor for the file's segments.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if the data key or the binding does not match.
    pub fn decryptor(
        &self,
        data_key: &Secret<DATA_KEY_BYTES>,
        binding: &Binding<'_>,
    ) -> Result<StreamDecryptor, Refusal> {
        let binding_digest = binding.envelope_digest(&self.wrapped_data_key);
        Ok(StreamDecryptor::with_key(derive::for_decryption(data_key.expose(), &self.header, &binding_digest)?))
    }
}

/// Appends an envelope header to `out` and returns an encryptor for the file's segments.
///
/// `wrapped_data_key` is the ciphertext that the service returned with the data key, for the same namespace, context
/// and AAD. `salt` must be 32 fresh random bytes.
///
/// # Errors
/// Returns `InvalidCiphertext` if `wrapped_data_key` is not a wrapped 32-byte data key.
pub fn encrypt_file(
    data_key: &Secret<DATA_KEY_BYTES>,
    wrapped_data_key: &[u8],
    binding: &Binding<'_>,
    salt: [u8; SALT_BYTES],
    out: &mut Vec<u8>,
) -> Result<StreamEncryptor, Refusal> {
    let wrapped_header = Ciphertext::parse(wrapped_data_key)?.header;
    check_wrapped(wrapped_data_key, &wrapped_header)?;
    let binding_digest = binding.envelope_digest(wrapped_data_key);
    // The segments use the same suite as the wrapped data key.
    let prefix = HeaderPrefix { kind: CiphertextKind::EnvelopeFile, ..wrapped_header.prefix() };
    let (header, key) = derive::for_encryption(data_key.expose(), prefix, salt, &binding_digest);
    header.write(out);
    out.extend_from_slice(&WRAPPED_PREFIX);
    out.extend_from_slice(wrapped_data_key);
    Ok(StreamEncryptor::with_key(key))
}

/// Checks that `wrapped` is a unary ciphertext of a 32-byte key, with the same suite, key and version as `outer`.
fn check_wrapped(wrapped: &[u8], outer: &Header) -> Result<(), Refusal> {
    let inner = Ciphertext::parse(wrapped)?.header;
    let same_key = HeaderPrefix { kind: outer.kind, ..inner.prefix() } == outer.prefix();
    let is_valid = inner.kind == CiphertextKind::Unary && same_key && wrapped.len() == WRAPPED_BYTES;
    is_valid.then_some(()).ok_or_else(refusals::invalid_ciphertext)
}
