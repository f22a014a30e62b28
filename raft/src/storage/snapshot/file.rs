//! The snapshot file format (docs/spec/raft-files.md): a magic number followed by encrypted records. Each record is
//! bound to the snapshot's position and to its own sequence number. The final record contains the totals, so truncation
//! is detected.

use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use types::limits::SNAPSHOT_CHUNK_BYTES;

use super::summary::ChunkSummary;
use crate::cipher::{FileKind, LocalNode, RecordCipher};
use crate::codec;
use crate::system::fs::{File, OpenOptions};
use crate::type_config::{SnapshotMeta, log_id_parts};

/// Format name and version at the start of the file.
const MAGIC: [u8; 8] = *b"CHsnaps1";
/// Maximum encryption overhead per record.
const CIPHER_OVERHEAD_MAX: usize = 4_096;

/// Number of bytes written between syncs. Syncing a file of hundreds of megabytes only at its end would stall log
/// syncs, because the file system writes data before the journal.
const SYNC_BYTES: usize = 1 << 20;

/// Kind of a record, which is part of its AAD.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordKind {
    Header = 0,
    Chunk = 1,
    Trailer = 2,
}

/// The final record, with the total number of chunks and bytes.
#[derive(Serialize, Deserialize, PartialEq, Eq, Debug, Default, Clone, Copy)]
pub(crate) struct Trailer {
    pub(crate) chunks: u64,
    pub(crate) bytes: u64,
}

/// Encrypts and decrypts snapshot records.
#[derive(Clone)]
pub(crate) struct SnapshotCipher {
    pub(crate) local_node: LocalNode,
    pub(crate) inner: Arc<dyn RecordCipher>,
}

/// Writes one snapshot file. All methods block.
pub(crate) struct SnapshotWriter {
    out: BufWriter<File>,
    cipher: SnapshotCipher,
    /// Term and next index of the snapshot.
    position: [u64; 2],
    buffer: Vec<u8>,
    records: u64,
    /// Bytes written since the last sync.
    unsynced_bytes: usize,
    trailer: Trailer,
}

/// Reads the state from one snapshot file. All methods block.
pub(crate) struct SnapshotReader {
    input: BufReader<File>,
    cipher: SnapshotCipher,
    position: [u64; 2],
    records: u64,
    /// Number of file bytes that have been read and decrypted.
    offset: u64,
    totals: Trailer,
    /// Unread part of the current chunk.
    current: io::Cursor<Vec<u8>>,
    done: bool,
}

/// Returns the position that every record of the snapshot is bound to: the term of the last applied log entry, and that
/// entry's index plus one. The second value is 0 only if no entry was applied.
pub(crate) fn aad_position(meta: &SnapshotMeta) -> [u64; 2] {
    meta.last_log_id.as_ref().map_or([0, 0], |id| {
        let (term, index) = log_id_parts(id);
        [term, index + 1]
    })
}

impl SnapshotCipher {
    fn aad(&self, position: [u64; 2], sequence: u64, record_kind: RecordKind) -> Vec<u8> {
        let [term, next_index] = position;
        self.local_node.aad(FileKind::Snapshot, &[term, next_index, sequence, record_kind as u64])
    }
}

impl SnapshotWriter {
    /// Creates a snapshot file at `path`, overwriting any existing file.
    pub(crate) fn create(path: &Path, cipher: SnapshotCipher, meta: &SnapshotMeta) -> io::Result<Self> {
        let mut out = BufWriter::new(File::create(path)?);
        out.write_all(&MAGIC)?;
        let mut writer = Self {
            out,
            cipher,
            position: aad_position(meta),
            buffer: Vec::with_capacity(SNAPSHOT_CHUNK_BYTES),
            records: 0,
            unsynced_bytes: 0,
            trailer: Trailer::default(),
        };
        writer.write_record(RecordKind::Header, &codec::encode_membership(&meta.last_membership)?)?;
        Ok(writer)
    }

    /// Resumes a file whose first `length` bytes contain the header and the `received` chunks. Anything after them is
    /// truncated.
    pub(crate) fn resume(
        path: &Path,
        cipher: SnapshotCipher,
        meta: &SnapshotMeta,
        length: u64,
        received: ChunkSummary,
    ) -> io::Result<Self> {
        let mut file = OpenOptions::new().write(true).open(path)?;
        file.set_len(length)?;
        file.seek(SeekFrom::Start(length))?;
        Ok(Self {
            out: BufWriter::new(file),
            cipher,
            position: aad_position(meta),
            buffer: Vec::new(),
            // The header is record 0.
            records: received.chunks + 1,
            unsynced_bytes: 0,
            trailer: Trailer { chunks: received.chunks, bytes: received.bytes },
        })
    }

    /// Appends bytes of the serialized state.
    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let remaining = SNAPSHOT_CHUNK_BYTES - self.buffer.len();
            let (fitting, rest) = bytes.split_at(remaining.min(bytes.len()));
            self.buffer.extend_from_slice(fitting);
            bytes = rest;
            if self.buffer.len() == SNAPSHOT_CHUNK_BYTES {
                self.flush_buffer()?;
            }
        }
        Ok(())
    }

    /// Writes the trailer and syncs the file. The caller must still rename it.
    pub(crate) fn finish(mut self) -> io::Result<Trailer> {
        if !self.buffer.is_empty() {
            self.flush_buffer()?;
        }
        let trailer = postcard::to_stdvec(&self.trailer).map_err(io::Error::other)?;
        self.write_record(RecordKind::Trailer, &trailer)?;
        self.out.flush()?;
        self.out.get_ref().sync_all()?;
        Ok(self.trailer)
    }

    /// Writes `chunk` as one record, without buffering. It must be at most [`SNAPSHOT_CHUNK_BYTES`] long.
    pub(crate) fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.write_record(RecordKind::Chunk, chunk)?;
        self.trailer.chunks += 1;
        self.trailer.bytes += u64::try_from(chunk.len()).map_err(io::Error::other)?;
        Ok(())
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.buffer);
        self.write_chunk(&chunk)?;
        self.buffer = chunk;
        self.buffer.clear();
        Ok(())
    }

    fn write_record(&mut self, record_kind: RecordKind, plaintext: &[u8]) -> io::Result<()> {
        let aad = self.cipher.aad(self.position, self.records, record_kind);
        let ciphertext = self.cipher.inner.encrypt(FileKind::Snapshot, &aad, plaintext);
        let length = u32::try_from(ciphertext.len()).map_err(io::Error::other)?;
        self.out.write_all(&[record_kind as u8])?;
        self.out.write_all(&length.to_be_bytes())?;
        self.out.write_all(&ciphertext)?;
        self.records += 1;
        self.unsynced_bytes += ciphertext.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.out.flush()?;
            self.out.get_ref().sync_data()?;
        }
        Ok(())
    }
}

impl SnapshotReader {
    /// Opens the snapshot with the given position and reads its header.
    pub(crate) fn open(path: &Path, cipher: SnapshotCipher, position: [u64; 2]) -> io::Result<(Self, SnapshotMeta)> {
        let mut input = BufReader::new(File::open(path)?);
        let mut magic = [0; MAGIC.len()];
        input.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(corrupt_snapshot_error("not a version 1 snapshot file"));
        }
        let mut reader = Self {
            input,
            cipher,
            position,
            records: 0,
            offset: MAGIC.len() as u64,
            totals: Trailer::default(),
            current: io::Cursor::default(),
            done: false,
        };
        let (record_kind, header) = reader.read_record()?;
        if record_kind != RecordKind::Header {
            return Err(corrupt_snapshot_error("the first record is not a header"));
        }
        let [term, next_index] = position;
        let meta = SnapshotMeta {
            last_log_id: next_index.checked_sub(1).map(|index| crate::type_config::log_id(term, index)),
            last_membership: codec::decode_membership(&header)?,
        };
        Ok((reader, meta))
    }

    /// Returns the next chunk, of at most [`SNAPSHOT_CHUNK_BYTES`], or `None` once the trailer has been read and
    /// verified.
    pub(crate) fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.done {
            return Ok(None);
        }
        let (record_kind, bytes) = self.read_record()?;
        match record_kind {
            RecordKind::Chunk => {
                self.totals.chunks += 1;
                self.totals.bytes += u64::try_from(bytes.len()).map_err(io::Error::other)?;
                Ok(Some(bytes))
            }
            RecordKind::Trailer => {
                let trailer: Trailer = postcard::from_bytes(&bytes).map_err(corrupt_snapshot_error)?;
                if trailer != self.totals || self.input.read(&mut [0])? != 0 {
                    return Err(corrupt_snapshot_error("the trailer does not match the contents, or data follows it"));
                }
                self.done = true;
                Ok(None)
            }
            RecordKind::Header => Err(corrupt_snapshot_error("duplicate header")),
        }
    }

    /// Returns the file offset after the last record read.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads and verifies the rest of the file. After an error, the file must not be used.
    pub(crate) fn verify(mut self) -> io::Result<Trailer> {
        while self.next_chunk()?.is_some() {}
        Ok(self.totals)
    }

    fn read_record(&mut self) -> io::Result<(RecordKind, Vec<u8>)> {
        let mut frame = [0; 5];
        self.input.read_exact(&mut frame)?;
        let [kind, length @ ..] = frame;
        let record_kind = match kind {
            0 => RecordKind::Header,
            1 => RecordKind::Chunk,
            2 => RecordKind::Trailer,
            _ => return Err(corrupt_snapshot_error("unknown record kind")),
        };
        let length = usize::try_from(u32::from_be_bytes(length)).map_err(io::Error::other)?;
        if length > SNAPSHOT_CHUNK_BYTES + CIPHER_OVERHEAD_MAX {
            return Err(corrupt_snapshot_error("a record is too long"));
        }
        let mut ciphertext = vec![0; length];
        self.input.read_exact(&mut ciphertext)?;
        let aad = self.cipher.aad(self.position, self.records, record_kind);
        let plaintext =
            self.cipher.inner.decrypt(FileKind::Snapshot, &aad, &ciphertext).map_err(corrupt_snapshot_error)?;
        self.records += 1;
        self.offset += u64::try_from(frame.len() + ciphertext.len()).map_err(io::Error::other)?;
        Ok((record_kind, plaintext))
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.current.read(out)?;
            if read > 0 || out.is_empty() {
                return Ok(read);
            }
            match self.next_chunk()? {
                Some(chunk) => self.current = io::Cursor::new(chunk),
                None => return Ok(0),
            }
        }
    }
}

/// Returns whether a read error means that the file is corrupt: its contents are invalid or truncated, or the disk or
/// file system reports damage. Other errors, such as running out of file descriptors, say nothing about the file.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

fn corrupt_snapshot_error(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot is corrupt: {reason}"))
}
