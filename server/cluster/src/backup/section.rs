//! Sections of a backup's body. A section is a sequence of length-prefixed chunks that ends with a zero length. Readers
//! and writers buffer at most one chunk.

use std::io::{self, Read, Write};

/// Maximum length of a chunk.
pub(crate) const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Writes `bytes` as a complete section. They are not copied into a buffer, so they may be secret.
pub(crate) fn write_section(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    bytes.chunks(CHUNK_BYTES_MAX).try_for_each(|chunk| write_chunk(out, chunk))?;
    out.write_all(&0_u32.to_be_bytes())
}

fn write_chunk(out: &mut dyn Write, chunk: &[u8]) -> io::Result<()> {
    let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(chunk)
}

/// Writes one section in pieces, through a buffer that is not zeroized. Call [`SectionWriter::finish`] to
/// terminate it.
pub(crate) struct SectionWriter<'a> {
    out: &'a mut dyn Write,
    buffer: Vec<u8>,
}

impl<'a> SectionWriter<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Self {
        Self { out, buffer: Vec::with_capacity(CHUNK_BYTES_MAX) }
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let space = CHUNK_BYTES_MAX - self.buffer.len();
            let (head, rest) = bytes.split_at(space.min(bytes.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
            if self.buffer.len() == CHUNK_BYTES_MAX {
                write_chunk(self.out, &self.buffer)?;
                self.buffer.clear();
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        write_section(self.out, &self.buffer)
    }
}

/// Reads one section without consuming any input after its end.
pub(crate) struct SectionReader<'a> {
    input: &'a mut dyn Read,
    /// Unread bytes in the current chunk.
    remaining: usize,
    ended: bool,
}

impl<'a> SectionReader<'a> {
    pub(crate) fn new(input: &'a mut dyn Read) -> Self {
        Self { input, remaining: 0, ended: false }
    }

    /// Discards the rest of the section.
    pub(crate) fn skip(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink()).map(drop)
    }
}

impl Read for SectionReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 && !self.ended && !out.is_empty() {
            let mut length = [0; 4];
            self.input.read_exact(&mut length)?;
            self.remaining = usize::try_from(u32::from_be_bytes(length)).map_err(io::Error::other)?;
            self.ended = self.remaining == 0;
            if self.remaining > CHUNK_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a section chunk is too long"));
            }
        }
        let max_len = self.remaining.min(out.len());
        let target = out.get_mut(..max_len).unwrap_or_default();
        let read = self.input.read(target)?;
        if read == 0 && max_len > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.remaining -= read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_section(bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut section = SectionWriter::new(&mut out);
        bytes.chunks(7_777).for_each(|chunk| section.append(chunk).expect("writes"));
        section.finish().expect("should finish");
        out
    }

    #[test]
    fn section_round_trips_and_stops_at_end() {
        for length in [0, 1, CHUNK_BYTES_MAX - 1, CHUNK_BYTES_MAX, 2 * CHUNK_BYTES_MAX + 1] {
            let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut file = encode_section(&bytes);
            file.extend_from_slice(b"next");
            let mut input = file.as_slice();
            let mut read = Vec::new();
            SectionReader::new(&mut input).read_to_end(&mut read).expect("reads");
            assert!(read == bytes, "{length} bytes");
            assert_eq!(input, b"next");
        }
    }

    #[test]
    fn rejects_oversized_chunk_and_truncation() {
        let huge = [&u32::to_be_bytes(1 << 21)[..], &vec![7; 1 << 21], &[0; 4]].concat();
        let error = SectionReader::new(&mut huge.as_slice()).skip().expect_err("chunk is too long");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let encoded = encode_section(&[7; 100]);
        for length in 0..encoded.len() {
            assert!(SectionReader::new(&mut &encoded[..length]).skip().is_err(), "truncated at {length}");
        }
    }

    #[test]
    fn write_section_does_not_copy_its_input() {
        /// Records the output, and the address of each write.
        struct Recorder(Vec<u8>, Vec<*const u8>);
        impl Write for Recorder {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.1.push(bytes.as_ptr());
                self.0.write(bytes)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let secret = vec![7; CHUNK_BYTES_MAX + 1];
        let mut out = Recorder(Vec::new(), Vec::new());
        write_section(&mut out, &secret).expect("writes");
        assert!(out.0 == encode_section(&secret));
        assert!(secret.chunks(CHUNK_BYTES_MAX).all(|chunk| out.1.contains(&chunk.as_ptr())));
    }
}
