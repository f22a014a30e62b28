//! Blocking [`std::io`] adapters for envelope encryption. Only their constructors are async and call the service.

use std::io::{self, Read, Write};

use kms::envelope::{ENVELOPE_HEADER_BYTES, encrypt_file};
use kms::{CiphertextKind, StreamDecryptor, StreamEncryptor};
use zeroize::Zeroizing;

use super::decrypt::{MAX_UNARY_BYTES, decryptor_from_header};
use super::{
    AssociatedData, BUFFER_BYTES, EncryptSummary, EnvelopeError, KeyProvider, UsageMeter, invalid_ciphertext,
    server_stream_error,
};

/// A writer that encrypts its input into an envelope file, in constant memory.
///
/// **You must call [`EncryptingWriter::finish`].** Otherwise the file is truncated and fails to decrypt, so an
/// interrupted program never leaves a file that looks complete.
#[derive(Debug)]
pub struct EncryptingWriter<W> {
    /// `None` after a failed write, because continuing would leave a gap in the file.
    cipher: Option<StreamEncryptor>,
    /// Ciphertext that has not been written yet.
    ciphertext: Vec<u8>,
    output: W,
    meter: UsageMeter,
    summary: EncryptSummary,
}

/// A reader that decrypts the output of [`super::encrypt`], [`EncryptingWriter`] or [`super::encrypt_value`], in
/// constant memory.
///
/// **The plaintext is complete only after a read returns `Ok(0)`.** If the file was truncated or reordered, that read
/// and every later one return an error instead. Every byte is authenticated before it is returned, and the last bytes
/// are returned only after the end of the file is verified.
#[derive(Debug)]
pub struct DecryptingReader<R> {
    state: ReaderState,
    input: R,
    buffer: Vec<u8>,
    /// Authenticated plaintext. The bytes before `position` have already been returned.
    plaintext: Zeroizing<Vec<u8>>,
    position: usize,
    key: String,
    version: u32,
}

#[derive(Debug)]
enum ReaderState {
    Reading(StreamDecryptor),
    Finished,
    Failed,
}

impl<W: Write> EncryptingWriter<W> {
    /// Generates a data key and creates the writer. Nothing is written yet.
    ///
    /// # Errors
    /// Fails if the key provider cannot generate a data key.
    pub async fn new<K: KeyProvider>(
        keys: &K,
        associated_data: &AssociatedData,
        output: W,
    ) -> Result<Self, EnvelopeError> {
        let data_key = keys.generate_data_key(associated_data).await?;
        let mut ciphertext = Vec::with_capacity(ENVELOPE_HEADER_BYTES + BUFFER_BYTES);
        let salt = crypto::entropy::array();
        let cipher = encrypt_file(&data_key.plaintext, &data_key.wrapped, salt, &mut ciphertext)?;
        let summary = EncryptSummary { version: data_key.version, bytes: 0 };
        Ok(Self { cipher: Some(cipher), ciphertext, output, meter: data_key.meter, summary })
    }

    /// Writes the final segment, which decryption requires, and returns the inner writer.
    ///
    /// # Errors
    /// Fails if this write or an earlier one failed.
    pub fn finish(mut self) -> io::Result<(W, EncryptSummary)> {
        self.cipher.take().ok_or_else(earlier_write_error)?.finish(&mut self.ciphertext).map_err(io::Error::other)?;
        self.output.write_all(&self.ciphertext)?;
        self.output.flush()?;
        Ok((self.output, self.summary))
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, plaintext: &[u8]) -> io::Result<usize> {
        let chunk = plaintext.get(..BUFFER_BYTES).unwrap_or(plaintext);
        let mut cipher = self.cipher.take().ok_or_else(earlier_write_error)?;
        cipher.update(chunk, &mut self.ciphertext).map_err(io::Error::other)?;
        self.output.write_all(&self.ciphertext)?;
        self.ciphertext.clear();
        self.meter.add(chunk.len());
        self.summary.bytes += chunk.len() as u64;
        self.cipher = Some(cipher);
        Ok(chunk.len())
    }

    /// Flushes the inner writer. Up to 64 KiB stay buffered until the next write or [`EncryptingWriter::finish`],
    /// because a segment can be encrypted only when it is known whether it is the last.
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl<R: Read> DecryptingReader<R> {
    /// Reads the start of the input and decrypts its data key.
    ///
    /// # Errors
    /// Fails if the data does not authenticate, if the service refuses the request, or on an I/O error.
    pub async fn new<K: KeyProvider>(
        keys: &K,
        associated_data: &AssociatedData,
        mut input: R,
    ) -> Result<Self, EnvelopeError> {
        let mut prefix = Vec::with_capacity(MAX_UNARY_BYTES + 1);
        let limit = MAX_UNARY_BYTES as u64 + 1;
        input.by_ref().take(limit).read_to_end(&mut prefix).map_err(EnvelopeError::io("cannot read the input"))?;
        let (state, plaintext, key, version) = match super::kind_of(&prefix)? {
            CiphertextKind::Unary if prefix.len() <= MAX_UNARY_BYTES => {
                let decrypted = keys.decrypt(&prefix, associated_data).await?;
                let plaintext = Zeroizing::new(decrypted.plaintext.expose().to_vec());
                (ReaderState::Finished, plaintext, decrypted.key, decrypted.version)
            }
            CiphertextKind::Unary => return Err(invalid_ciphertext()), // Too long for a unary ciphertext.
            CiphertextKind::EnvelopeFile(_) => {
                let (header, segments) =
                    prefix.split_first_chunk::<ENVELOPE_HEADER_BYTES>().ok_or_else(invalid_ciphertext)?;
                let (mut cipher, key, version) = decryptor_from_header(keys, associated_data, header).await?;
                // Reserve the maximum up front: reallocation would leave plaintext in freed memory.
                let mut plaintext = Zeroizing::new(Vec::with_capacity(2 * BUFFER_BYTES));
                cipher.update(segments, &mut plaintext)?;
                (ReaderState::Reading(cipher), plaintext, key, version)
            }
            CiphertextKind::Stream => return Err(server_stream_error()),
        };
        Ok(Self { state, input, buffer: vec![0; BUFFER_BYTES], plaintext, position: 0, key, version })
    }

    /// Returns the name (`namespaces/{ns}/keys/{key}`) and version of the key that encrypted the data.
    #[must_use]
    pub fn key(&self) -> (&str, u32) {
        (&self.key, self.version)
    }

    /// Reads and authenticates the next chunk. An I/O error can be retried, but an authentication failure is permanent.
    fn fill_buffer(&mut self) -> io::Result<()> {
        self.plaintext.clear();
        self.position = 0;
        let bytes_read = self.input.read(&mut self.buffer)?;
        let ReaderState::Reading(mut cipher) = std::mem::replace(&mut self.state, ReaderState::Failed) else {
            return Ok(());
        };
        let verify = || {
            if bytes_read == 0 {
                cipher.finish(&mut self.plaintext)?;
                return Ok(ReaderState::Finished);
            }
            cipher.update(self.buffer.get(..bytes_read).unwrap_or_default(), &mut self.plaintext)?;
            Ok(ReaderState::Reading(cipher))
        };
        self.state = verify().map_err(|refusal: types::Refusal| {
            self.plaintext.clear(); // Return no more plaintext after an error.
            io::Error::new(io::ErrorKind::InvalidData, refusal)
        })?;
        Ok(())
    }
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut available = self.plaintext.get(self.position..).unwrap_or_default();
            if !available.is_empty() || out.is_empty() {
                let count = available.read(out)?;
                self.position += count;
                return Ok(count);
            }
            match self.state {
                ReaderState::Finished => return Ok(0),
                ReaderState::Reading(_) => self.fill_buffer()?,
                ReaderState::Failed => return Err(io::Error::new(io::ErrorKind::InvalidData, invalid_ciphertext())),
            }
        }
    }
}

fn earlier_write_error() -> io::Error {
    io::Error::other("an earlier write failed: encrypt the file again from the start")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LocalKeyProvider, associated_data, test_data};
    use super::*;

    async fn encrypt_in_chunks(plaintext: &[u8], chunk_size: usize) -> Vec<u8> {
        let mut writer = EncryptingWriter::new(&LocalKeyProvider::new(), &associated_data("acme"), Vec::new())
            .await
            .expect("generate data key");
        plaintext.chunks(chunk_size).for_each(|chunk_size| writer.write_all(chunk_size).expect("writes"));
        let (file, summary) = writer.finish().expect("should finish");
        assert_eq!(summary, EncryptSummary { version: 3, bytes: plaintext.len() as u64 });
        file
    }

    async fn reader(file: &[u8]) -> Result<DecryptingReader<&[u8]>, EnvelopeError> {
        DecryptingReader::new(&LocalKeyProvider::new(), &associated_data("acme"), file).await
    }

    #[tokio::test]
    async fn writer_output_decrypts_with_every_api() {
        for len in [0, 1, 65_535, 65_536, 65_537, 131_072, 3 * BUFFER_BYTES + 1] {
            let plaintext = test_data(len);
            let mut async_output = Vec::new();
            super::super::encrypt(
                &LocalKeyProvider::new(),
                &associated_data("acme"),
                &plaintext[..],
                &mut async_output,
                |_| {},
            )
            .await
            .expect("seals");
            for file in [
                encrypt_in_chunks(&plaintext, 70_001).await,
                encrypt_in_chunks(&plaintext, usize::MAX).await,
                async_output,
            ] {
                let mut reader = reader(&file).await.expect("opens");
                let mut out = Vec::new();
                reader.read_to_end(&mut out).expect("read to end");
                assert!(out == plaintext, "{len} bytes");
                assert_eq!(reader.key(), ("namespaces/default/keys/k", 3));
                let value = super::super::decrypt_value(&LocalKeyProvider::new(), &associated_data("acme"), &file)
                    .await
                    .expect("opens");
                assert!(value.expose() == plaintext, "{len} bytes");
            }
        }
    }

    /// Reorders, drops and repeats the segments of a five-segment file, and truncates it near segment boundaries.
    #[tokio::test]
    async fn truncated_or_reordered_file_fails_to_decrypt() {
        let plaintext = test_data(4 * 65_536 + 100);
        let original = encrypt_in_chunks(&plaintext, usize::MAX).await;
        let (header, body) = original.split_at(ENVELOPE_HEADER_BYTES);
        let segments: Vec<&[u8]> = body.chunks(65_552).collect();
        let assemble = |order: &[usize]| {
            let body: Vec<&[u8]> = order.iter().map(|n| segments[*n]).collect();
            [header, &body.concat()].concat()
        };
        assert!(assemble(&[0, 1, 2, 3, 4]) == original);
        let orders: [&[usize]; 7] =
            [&[], &[0, 1, 2, 3], &[0, 2, 1, 3, 4], &[1, 2, 3, 4], &[0, 1, 1, 2, 3, 4], &[0, 4], &[0, 1, 2, 3, 4, 4]];
        let truncated = [1, 16, 17, 100, 116, 117, 65_552].map(|cut| original[..original.len() - cut].to_vec());
        for (n, tampered) in orders.iter().map(|order| assemble(order)).chain(truncated).enumerate() {
            let mut reader = reader(&tampered).await.expect("valid header");
            let mut out = Vec::new();
            let error = reader.read_to_end(&mut out).expect_err("the file was tampered with");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{n}");
            assert!(
                plaintext.starts_with(&out) && out.len() <= 4 * 65_536,
                "{n}: output must be authentic and exclude the last segment"
            );
            assert!(reader.read(&mut [0; 10]).is_err(), "{n}: later reads must also fail");
        }
    }

    #[tokio::test]
    async fn unfinished_or_failed_writer_leaves_undecryptable_file() {
        let mut file = Vec::new();
        let mut writer = EncryptingWriter::new(&LocalKeyProvider::new(), &associated_data("acme"), &mut file)
            .await
            .expect("generate data key");
        writer.write_all(&test_data(200_000)).expect("writes");
        writer.flush().expect("flushes");
        drop(writer);
        assert!(reader(&file).await.expect("valid header").read_to_end(&mut Vec::new()).is_err());

        let mut destination = [0; 100_000];
        let mut writer =
            EncryptingWriter::new(&LocalKeyProvider::new(), &associated_data("acme"), &mut destination[..])
                .await
                .expect("generate data key");
        assert!(writer.write_all(&test_data(200_000)).is_err(), "the output is full");
        assert!(
            writer.write_all(b"more").is_err() && writer.finish().is_err(),
            "writes and finish must fail after a failed write"
        );
    }
}
