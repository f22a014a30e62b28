//! Running totals of a snapshot transfer, which the sender and the receiver each compute and then compare.
//!
//! The CRC-32 only distinguishes the chunks of different snapshots. Tampering is detected by TLS in transit and by the
//! record cipher on disk.

/// Count, total size and checksum of the leading chunks of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ChunkSummary {
    pub(crate) chunks: u64,
    pub(crate) bytes: u64,
    /// CRC-32 (IEEE 802.3) of the concatenated chunks.
    pub(crate) checksum: u32,
}

/// Computes a [`ChunkSummary`] incrementally.
#[derive(Clone, Default, Debug)]
pub(crate) struct ChunkSummaryBuilder {
    chunks: u64,
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl ChunkSummaryBuilder {
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        self.chunks += 1;
        self.bytes = self.bytes.saturating_add(u64::try_from(chunk.len()).unwrap_or(u64::MAX));
        self.crc.update(chunk);
    }

    pub(crate) fn current(&self) -> ChunkSummary {
        ChunkSummary { chunks: self.chunks, bytes: self.bytes, checksum: self.crc.clone().finalize() }
    }
}

/// Returns the CRC-32 of one chunk.
pub(crate) fn checksum(chunk: &[u8]) -> u32 {
    crc32fast::hash(chunk)
}
