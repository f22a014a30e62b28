//! Streams a snapshot from disk in chunks, skipping those that the receiver already has.

use std::io;

use proto::raft::v1 as wire;
use tokio::sync::mpsc;
use tonic::Status;

use super::convert;
use crate::codec;
use crate::storage::snapshot::{
    ChunkSummary, ChunkSummaryBuilder, SnapshotFile, SnapshotReader, SnapshotStore, checksum, is_corruption,
};
use crate::system::blocking;
use crate::type_config::Vote;

/// Number of parts buffered ahead of the connection.
pub(super) const PART_BUFFER_SIZE: usize = 2;

/// The chunks that the receiver reports it already has.
#[derive(Clone, Copy, Default)]
pub(super) struct ResumePoint {
    pub(super) chunks: u64,
    pub(super) checksum: u32,
}

impl From<wire::SnapshotProgress> for ResumePoint {
    fn from(resume_point: wire::SnapshotProgress) -> Self {
        Self { chunks: resume_point.chunks, checksum: resume_point.checksum }
    }
}

/// Channel for outgoing snapshot parts. An error ends the stream.
pub(super) type PartSender = mpsc::Sender<Result<wire::SnapshotPart, Status>>;

/// Streams a snapshot into `parts`, with backpressure. A read error is sent to the receiver, and a corrupt snapshot
/// file is renamed to `.damaged`.
pub(super) async fn send(
    snapshots: SnapshotStore,
    file: SnapshotFile,
    vote: Option<Vote>,
    resume_point: ResumePoint,
    parts: PartSender,
) -> io::Result<()> {
    let Err(error) = stream_parts(&snapshots, &file, vote, resume_point, &parts).await else { return Ok(()) };
    let status = if is_corruption(&error) {
        let cause = io::Error::new(error.kind(), error.to_string());
        blocking(move || snapshots.quarantine_file(&file, &cause)).await?;
        Status::data_loss("the sender's snapshot is corrupt; request another one")
    } else {
        Status::unavailable("the sender cannot read its snapshot; try again")
    };
    // The receiver may already be gone.
    let _ = parts.send(Err(status)).await;
    Err(error)
}

async fn stream_parts(
    snapshots: &SnapshotStore,
    file: &SnapshotFile,
    vote: Option<Vote>,
    resume_point: ResumePoint,
    parts: &PartSender,
) -> io::Result<()> {
    use wire::snapshot_part::Part;
    let send = async |part| {
        let part = wire::SnapshotPart { part: Some(part) };
        parts.send(Ok(part)).await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    let mut source = open_at_resume_point(snapshots, file, resume_point).await?;
    let meta = file.meta();
    send(Part::Header(wire::SnapshotHeader {
        ballot: vote.as_ref().map(convert::to_ballot),
        last_log_id: meta.last_log_id.as_ref().map(convert::to_log_id),
        membership: codec::encode_membership(&meta.last_membership)?,
        skipped_chunks: source.summary.current().chunks,
        checksum: source.summary.current().checksum,
    }))
    .await?;
    loop {
        let (chunk, rest) = blocking(move || source.next_chunk().map(|chunk| (chunk, source))).await?;
        source = rest;
        let Some(data) = chunk else { break };
        let checksum = checksum(&data);
        send(Part::Chunk(wire::SnapshotChunk { data, checksum })).await?;
    }
    let ChunkSummary { chunks, bytes, checksum } = source.summary.current();
    send(Part::Trailer(wire::SnapshotTrailer { chunks, bytes, checksum })).await
}

/// A snapshot reader with a running summary of the chunks read.
struct ChunkSource {
    reader: SnapshotReader,
    summary: ChunkSummaryBuilder,
}

impl ChunkSource {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let chunk = self.reader.next_chunk()?;
        if let Some(chunk) = &chunk {
            self.summary.add(chunk);
        }
        Ok(chunk)
    }
}

/// Opens the snapshot and skips the chunks that the receiver has. Starts from the beginning if their checksum does not
/// match.
async fn open_at_resume_point(
    snapshots: &SnapshotStore,
    file: &SnapshotFile,
    resume_point: ResumePoint,
) -> io::Result<ChunkSource> {
    let snapshots = snapshots.clone();
    let file = file.clone();
    blocking(move || {
        let open = || {
            io::Result::Ok(ChunkSource { reader: snapshots.reader(&file)?, summary: ChunkSummaryBuilder::default() })
        };
        let mut source = open()?;
        while source.summary.current().chunks < resume_point.chunks {
            if source.next_chunk()?.is_none() {
                break;
            }
        }
        let ChunkSummary { chunks, checksum, .. } = source.summary.current();
        if (chunks, checksum) == (resume_point.chunks, resume_point.checksum) { Ok(source) } else { open() }
    })
    .await
}
