//! The age payload: STREAM (Hoang et al. 2015) with ChaCha20-Poly1305 and 64 KiB segments. A nonce holds the segment's
//! position and a flag on the last one, so truncation and reordering are detected.

use std::io::{self, BufRead, Read, Write};

use zeroize::Zeroizing;

use crate::aead::{self, NONCE_BYTES, TAG_BYTES};

const SEGMENT_BYTES: usize = 64 * 1_024;
const SEALED_BYTES: usize = SEGMENT_BYTES + TAG_BYTES;

/// A writer that encrypts. Call [`EncryptingWriter::finish`], or the output cannot be decrypted.
pub struct EncryptingWriter<W> {
    out: W,
    key: aead::Key,
    index: u64,
    /// The plaintext of the current segment. It never reallocates, so no copy is left in freed memory.
    segment: Zeroizing<Vec<u8>>,
}

/// A reader that decrypts. Do not trust its output until it has reached the end of the stream without an error.
pub struct DecryptingReader<R> {
    input: R,
    key: aead::Key,
    index: u64,
    /// The ciphertext of the next segment. It is kept after an error, so that reading again cannot skip a segment.
    sealed: Vec<u8>,
    /// The plaintext of the current segment. It never reallocates, so no copy is left in freed memory.
    segment: Zeroizing<Vec<u8>>,
    /// How much of `segment` has been returned.
    position: usize,
    is_last: bool,
}

impl<W: Write> EncryptingWriter<W> {
    pub(super) fn new(key: aead::Key, out: W) -> Self {
        Self { out, key, index: 0, segment: Zeroizing::new(Vec::with_capacity(SEALED_BYTES)) }
    }

    /// Writes the final segment and returns the underlying writer.
    ///
    /// # Errors
    /// Returns any error from the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_segment(true)?;
        Ok(self.out)
    }

    fn write_segment(&mut self, is_last: bool) -> io::Result<()> {
        let nonce = nonce(self.index, is_last);
        // Advance even if the write fails, so that a nonce is never used twice.
        self.index += 1;
        let sealed = self.key.seal(nonce, &[], &mut self.segment).map_err(io::Error::other);
        let written = sealed.and_then(|()| self.out.write_all(&self.segment));
        self.segment.clear();
        written
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        // A full segment is written only when more data follows, because it may be the last one.
        if self.segment.len() == SEGMENT_BYTES && !bytes.is_empty() {
            self.write_segment(false)?;
        }
        bytes = bytes.get(..SEGMENT_BYTES - self.segment.len()).unwrap_or(bytes);
        self.segment.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<R: BufRead> DecryptingReader<R> {
    pub(super) fn new(key: aead::Key, input: R) -> Self {
        let segment = Zeroizing::new(Vec::with_capacity(SEALED_BYTES));
        Self { input, key, index: 0, sealed: Vec::new(), segment, position: 0, is_last: false }
    }

    fn read_segment(&mut self) -> io::Result<()> {
        let missing = SEALED_BYTES - self.sealed.len();
        (&mut self.input).take(missing as u64).read_to_end(&mut self.sealed)?;
        let is_last = self.sealed.len() < SEALED_BYTES || self.input.fill_buf()?.is_empty();
        self.segment.clear();
        self.position = 0;
        // Only an empty payload may end with an empty segment.
        if (self.index > 0 && self.sealed.len() == TAG_BYTES)
            || self.key.open_into(nonce(self.index, is_last), &[], &self.sealed, &mut self.segment).is_err()
        {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the encrypted data is truncated or corrupt"));
        }
        self.sealed.clear();
        self.index += 1;
        self.is_last = is_last;
        Ok(())
    }
}

impl<R: BufRead> Read for DecryptingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.position == self.segment.len() && !self.is_last {
            self.read_segment()?;
        }
        let count = self.segment.get(self.position..).unwrap_or_default().read(out)?;
        self.position += count;
        Ok(count)
    }
}

/// Returns an 11-byte big-endian counter, followed by the flag.
fn nonce(index: u64, is_last: bool) -> [u8; NONCE_BYTES] {
    let [_, _, _, _, nonce @ ..] = (u128::from(index) << 8 | u128::from(is_last)).to_be_bytes();
    nonce
}
