//! Stores a partially received snapshot on disk, encrypted, so that an interrupted transfer can resume.
//!
//! The file has the normal snapshot format without the trailer. After a restart, the valid chunks at its start are kept
//! and the rest is truncated.

use std::io;
use std::path::PathBuf;

use super::file::{SnapshotCipher, SnapshotReader, SnapshotWriter, aad_position};
use super::store::SnapshotFile;
use super::summary::{ChunkSummary, ChunkSummaryBuilder};
use crate::type_config::SnapshotMeta;

/// A partially received snapshot. All methods block.
pub(crate) struct IncomingSnapshot {
    path: PathBuf,
    cipher: SnapshotCipher,
    meta: SnapshotMeta,
    writer: SnapshotWriter,
    summary: ChunkSummaryBuilder,
}

impl IncomingSnapshot {
    /// Resumes the file if it belongs to the snapshot described by `meta`, and starts a new one otherwise.
    pub(crate) fn open(path: PathBuf, cipher: SnapshotCipher, meta: &SnapshotMeta) -> io::Result<Self> {
        match Self::resume(path.clone(), cipher.clone(), aad_position(meta)) {
            Ok(resumed) if resumed.meta == *meta => Ok(resumed),
            Ok(_) => Self::create(path, cipher, meta.clone()),
            Err(error) if is_missing_or_invalid(&error) => Self::create(path, cipher, meta.clone()),
            Err(error) => Err(error),
        }
    }

    /// Resumes the partial snapshot with the given position.
    pub(crate) fn resume(path: PathBuf, cipher: SnapshotCipher, position: [u64; 2]) -> io::Result<Self> {
        let (mut reader, meta) = SnapshotReader::open(&path, cipher.clone(), position)?;
        let mut summary = ChunkSummaryBuilder::default();
        let mut end = reader.offset();
        // Treat an unreadable chunk as the end of the file.
        while let Ok(Some(chunk)) = reader.next_chunk() {
            summary.add(&chunk);
            end = reader.offset();
        }
        let writer = SnapshotWriter::resume(&path, cipher.clone(), &meta, end, summary.current())?;
        Ok(Self { path, cipher, meta, writer, summary })
    }

    fn create(path: PathBuf, cipher: SnapshotCipher, meta: SnapshotMeta) -> io::Result<Self> {
        let writer = SnapshotWriter::create(&path, cipher.clone(), &meta)?;
        Ok(Self { path, cipher, meta, writer, summary: ChunkSummaryBuilder::default() })
    }

    /// Discards all received chunks.
    pub(crate) fn restart(self) -> io::Result<Self> {
        let Self { path, cipher, meta, writer, .. } = self;
        drop(writer);
        Self::create(path, cipher, meta)
    }

    pub(crate) fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns a summary of the chunks received so far.
    pub(crate) fn received(&self) -> ChunkSummary {
        self.summary.current()
    }

    /// Appends the next chunk.
    pub(crate) fn append_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.writer.write_chunk(chunk)?;
        self.summary.add(chunk);
        Ok(())
    }

    /// Finishes and syncs the file. The caller must still verify it and add it to the snapshot store.
    pub(crate) fn finish(self) -> io::Result<SnapshotFile> {
        self.writer.finish()?;
        Ok(SnapshotFile::new(self.path, self.meta))
    }
}

/// Returns whether the error indicates a missing or invalid partial file, as opposed to a disk failure.
fn is_missing_or_invalid(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}
