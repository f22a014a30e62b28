//! Streaming encryption and decryption in constant memory. The API works on byte buffers and does no I/O.
//!
//! Input chunks may have any length and are split into 64 KiB segments. Each segment that a decryptor outputs is
//! authenticated, but the stream is known to be complete only after [`StreamDecryptor::finish`] succeeds. Until then,
//! write the plaintext to a temporary location.

use crypto::{SecretBytes, aead};
use types::Refusal;

use crate::limits::SEGMENT_BYTES;
use crate::{
    Binding, Header, KeyMaterial, derive,
    header::{CiphertextKind, SALT_BYTES},
    refusals,
    segment::{ENCRYPTED_SEGMENT_BYTES, SegmentCounter, SegmentPosition},
};

/// Encrypts a stream. The output cannot be fully decrypted unless [`StreamEncryptor::finish`] is called.
pub struct StreamEncryptor {
    key: aead::Key,
    counter: SegmentCounter,
    /// Up to one plaintext segment, buffered until it is known whether it is the last.
    pending: SecretBytes,
}

/// Decrypts a stream.
pub struct StreamDecryptor {
    /// Set to `None` after a segment fails authentication, so that no further plaintext is output.
    key: Option<aead::Key>,
    counter: SegmentCounter,
    /// Up to one encrypted segment, buffered until it is known whether it is the last.
    pending: Vec<u8>,
}

impl StreamEncryptor {
    /// Starts a stream and appends its header to `out`. `salt` must be 32 fresh random bytes.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if the key is not a symmetric encryption key.
    pub fn new(
        material: &KeyMaterial,
        binding: &Binding<'_>,
        salt: [u8; SALT_BYTES],
        out: &mut Vec<u8>,
    ) -> Result<Self, Refusal> {
        let (prefix, secret) = material.encryption_inputs(CiphertextKind::Stream)?;
        let (header, key) = derive::for_encryption(secret, prefix, salt, &binding.digest());
        header.write(out);
        Ok(Self::with_key(key))
    }

    pub(crate) fn with_key(key: aead::Key) -> Self {
        Self { key, counter: SegmentCounter::default(), pending: SecretBytes::with_capacity(SEGMENT_BYTES) }
    }

    /// Consumes plaintext and appends any completed segments to `out`.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the stream exceeds 2^32 − 1 segments (256 TiB).
    pub fn update(&mut self, mut plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
        while !plaintext.is_empty() {
            if self.pending.len() == SEGMENT_BYTES {
                let Self { key, counter, pending } = self;
                encrypt_segment(key, counter, SegmentPosition::Inner, pending.expose(), out)?;
                pending.wipe();
            }
            let free_bytes = SEGMENT_BYTES.saturating_sub(self.pending.len());
            let (chunk, rest) = plaintext.split_at(free_bytes.min(plaintext.len()));
            if self.pending.is_empty() && chunk.len() == SEGMENT_BYTES && !rest.is_empty() {
                encrypt_segment(&self.key, &mut self.counter, SegmentPosition::Inner, chunk, out)?;
            } else {
                self.pending.extend_from_slice(chunk);
            }
            plaintext = rest;
        }
        Ok(())
    }

    /// Appends the last segment to `out`.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the stream exceeds 2^32 − 1 segments (256 TiB).
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), Refusal> {
        encrypt_segment(&self.key, &mut self.counter, SegmentPosition::Last, self.pending.expose(), out)
    }
}

impl StreamDecryptor {
    /// Starts decrypting a stream. `material` must be the key version named in the header.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if the ciphertext kind, key material or binding does not match.
    pub fn new(material: &KeyMaterial, binding: &Binding<'_>, header: &Header) -> Result<Self, Refusal> {
        let secret = material.decryption_secret(CiphertextKind::Stream, header)?;
        Ok(Self::with_key(derive::for_decryption(secret, header, &binding.digest())?))
    }

    pub(crate) fn with_key(key: aead::Key) -> Self {
        Self {
            key: Some(key),
            counter: SegmentCounter::default(),
            pending: Vec::with_capacity(ENCRYPTED_SEGMENT_BYTES),
        }
    }

    /// Consumes bytes of the body and appends the plaintext of any completed segments to `out`.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if a segment fails authentication. All later segments then fail too, and no more
    /// plaintext is output.
    pub fn update(&mut self, mut ciphertext: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
        while !ciphertext.is_empty() {
            if self.pending.len() == ENCRYPTED_SEGMENT_BYTES {
                self.decrypt_segment(SegmentPosition::Inner, out)?;
                self.pending.clear();
            }
            let free_bytes = ENCRYPTED_SEGMENT_BYTES.saturating_sub(self.pending.len());
            let (chunk, rest) = ciphertext.split_at(free_bytes.min(ciphertext.len()));
            self.pending.extend_from_slice(chunk);
            ciphertext = rest;
        }
        Ok(())
    }

    /// Decrypts the last segment and appends its plaintext to `out`. Success authenticates the whole stream.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if the last segment fails authentication, is missing, or is empty but not the only
    /// segment.
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), Refusal> {
        if !self.counter.is_first() && self.pending.len() <= aead::TAG_BYTES {
            return Err(refusals::invalid_ciphertext());
        }
        self.decrypt_segment(SegmentPosition::Last, out)
    }

    fn decrypt_segment(&mut self, position: SegmentPosition, out: &mut Vec<u8>) -> Result<(), Refusal> {
        let key = self.key.take().ok_or_else(refusals::invalid_ciphertext)?;
        let nonce = self.counter.next_nonce(position).map_err(|_| refusals::invalid_ciphertext())?;
        key.open_into(nonce, &[], &self.pending, out).map_err(|_| refusals::invalid_ciphertext())?;
        self.key = Some(key);
        Ok(())
    }
}

fn encrypt_segment(
    key: &aead::Key,
    counter: &mut SegmentCounter,
    position: SegmentPosition,
    segment: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Refusal> {
    let nonce = counter.next_nonce(position)?;
    key.seal_into(nonce, &[], segment, out).map_err(|_| refusals::too_long("a segment", SEGMENT_BYTES))
}

impl std::fmt::Debug for StreamEncryptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StreamEncryptor({:?})", self.counter)
    }
}

impl std::fmt::Debug for StreamDecryptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StreamDecryptor({:?})", self.counter)
    }
}
