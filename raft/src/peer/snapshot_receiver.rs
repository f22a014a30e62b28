//! Receives snapshots, one at a time. A partial snapshot stays on disk if the connection breaks, and any sender can
//! resume it.
//!
//! Each chunk and the complete snapshot are verified by checksum. The caller decides whether to install the snapshot.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use proto::raft::v1 as wire;
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use types::limits::SNAPSHOT_CHUNK_BYTES;
use wire::snapshot_part::Part;

use super::convert;
use crate::storage::snapshot::{ChunkSummary, IncomingSnapshot, SnapshotFile, SnapshotStore, checksum};
use crate::system::blocking;
use crate::type_config::{LogId, SnapshotMeta, Vote};

/// Receives snapshots from peers. Clones share the same state.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    snapshots: SnapshotStore,
    slot: Arc<tokio::sync::Mutex<Option<IncomingSnapshot>>>,
    /// Cancels the current transfer when a new one replaces it.
    active_transfer: Arc<Mutex<CancellationToken>>,
}

/// Lock on the partial snapshot. The writing thread owns it, so a cancelled request releases it only after the write
/// completes.
type Slot = OwnedMutexGuard<Option<IncomingSnapshot>>;

/// A fully received and synced snapshot, with the sender's vote.
pub(super) struct ReceivedSnapshot {
    pub(super) vote: Option<Vote>,
    pub(super) file: SnapshotFile,
}

impl SnapshotReceiver {
    pub(crate) fn new(snapshots: SnapshotStore) -> Self {
        Self { snapshots, slot: Arc::default(), active_transfer: Arc::default() }
    }

    /// Returns how much of the given snapshot has been received. Discards any other partial snapshot.
    pub(super) async fn received_so_far(&self, meta: SnapshotMeta) -> Result<ChunkSummary, Status> {
        let (slot, _) = self.acquire_slot().await;
        let (_, received) = self.prepare(slot, meta).await?;
        Ok(received)
    }

    /// Returns the last log ID and the progress of the partial snapshot, if there is one.
    pub(super) async fn partial_snapshot(&self) -> Result<Option<(Option<LogId>, ChunkSummary)>, Status> {
        let (slot, _) = self.acquire_slot().await;
        let snapshots = self.snapshots.clone();
        let (_, partial) = run_blocking(slot, move |slot| {
            if slot.is_none() {
                **slot = snapshots.resume_incoming()?;
            }
            Ok(slot.as_ref().map(|incoming| (incoming.meta().last_log_id, incoming.received())))
        })
        .await?;
        Ok(partial)
    }

    /// Receives a snapshot from a stream of parts. If the stream breaks, the chunks received so far are kept.
    pub(super) async fn receive<S>(&self, parts: &mut S) -> Result<ReceivedSnapshot, Status>
    where
        S: Stream<Item = Result<wire::SnapshotPart, Status>> + Unpin,
    {
        let Some(Part::Header(head)) = next_part(parts).await? else {
            return Err(convert::missing_field("snapshot header"));
        };
        let wire::SnapshotHeader { ballot, last_log_id: last, membership: members, skipped_chunks: skip, checksum } =
            head;
        let ballot = ballot.map(|ballot| convert::from_ballot(Some(ballot))).transpose()?;
        let meta = convert::from_snapshot_meta(last, &members)?;
        let (slot, replaced) = self.acquire_slot().await;
        let (slot, received) = self.prepare(slot, meta).await?;
        let slot = if skip == 0 && received.chunks > 0 {
            restart(slot).await?
        } else if (skip, checksum) == (received.chunks, received.checksum) {
            slot
        } else {
            return Err(Status::aborted("the chunks that the sender skipped do not match those already received"));
        };
        tokio::select! {
            file = receive_chunks(slot, parts) => Ok(ReceivedSnapshot { vote: ballot, file: file? }),
            () = replaced.cancelled() => Err(Status::aborted("the transfer was replaced by a newer one")),
        }
    }

    /// Cancels the current transfer, if any, and waits for the lock on the partial snapshot.
    async fn acquire_slot(&self) -> (Slot, CancellationToken) {
        let token = CancellationToken::new();
        let previous = {
            let mut active_transfer = self.active_transfer.lock();
            std::mem::replace(&mut *active_transfer, token.clone())
        };
        previous.cancel();
        (Arc::clone(&self.slot).lock_owned().await, token)
    }

    /// Starts or resumes receiving the given snapshot under the lock `slot`, and returns how much of it has been
    /// received.
    async fn prepare(&self, slot: Slot, meta: SnapshotMeta) -> Result<(Slot, ChunkSummary), Status> {
        let snapshots = self.snapshots.clone();
        run_blocking(slot, move |slot| {
            let incoming = match slot.take().filter(|incoming| *incoming.meta() == meta) {
                Some(incoming) => incoming,
                None => snapshots.open_incoming(&meta)?,
            };
            let received = incoming.received();
            **slot = Some(incoming);
            Ok(received)
        })
        .await
    }
}

async fn restart(slot: Slot) -> Result<Slot, Status> {
    let (slot, ()) = run_blocking(slot, |slot| {
        let incoming = slot.take().ok_or_else(transfer_ended_error)?;
        **slot = Some(incoming.restart()?);
        Ok(())
    })
    .await?;
    Ok(slot)
}

/// Writes chunks until the end marker arrives, then finishes the file if the totals match.
async fn receive_chunks<S>(mut slot: Slot, parts: &mut S) -> Result<SnapshotFile, Status>
where
    S: Stream<Item = Result<wire::SnapshotPart, Status>> + Unpin,
{
    loop {
        match next_part(parts).await? {
            Some(Part::Chunk(chunk)) => {
                let is_size_valid = (1..=SNAPSHOT_CHUNK_BYTES).contains(&chunk.data.len());
                if !is_size_valid || checksum(&chunk.data) != chunk.checksum {
                    return Err(Status::data_loss("a snapshot chunk has an invalid size or checksum"));
                }
                let write_chunk =
                    move |slot: &mut Slot| slot.as_mut().ok_or_else(transfer_ended_error)?.append_chunk(&chunk.data);
                (slot, ()) = run_blocking(slot, write_chunk).await?;
            }
            Some(Part::Trailer(end)) => {
                let (_, file) = run_blocking(slot, move |slot| finish(slot, &end)).await?;
                return Ok(file);
            }
            Some(Part::Header(_)) => return Err(Status::invalid_argument("the snapshot stream has two headers")),
            None => return Err(Status::data_loss("the snapshot stream ended early")),
        }
    }
}

fn finish(slot: &mut Slot, end: &wire::SnapshotTrailer) -> io::Result<SnapshotFile> {
    let incoming = slot.take().ok_or_else(transfer_ended_error)?;
    let ChunkSummary { chunks, bytes, checksum } = incoming.received();
    if (chunks, bytes, checksum) != (end.chunks, end.bytes, end.checksum) {
        // We cannot tell which chunk is wrong, so discard them all.
        **slot = Some(incoming.restart()?);
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the received snapshot does not match the announced size or checksum",
        ));
    }
    incoming.finish()
}

async fn next_part<S>(parts: &mut S) -> Result<Option<Part>, Status>
where
    S: Stream<Item = Result<wire::SnapshotPart, Status>> + Unpin,
{
    Ok(parts.next().await.transpose()?.and_then(|part| part.part))
}

/// Runs `work` on a blocking thread, which holds the lock on the partial snapshot until `work` is done.
async fn run_blocking<T: Send + 'static>(
    mut slot: Slot,
    work: impl FnOnce(&mut Slot) -> io::Result<T> + Send + 'static,
) -> Result<(Slot, T), Status> {
    let result = blocking(move || work(&mut slot).map(|result| (slot, result))).await;
    result.map_err(|error| Status::internal(format!("failed to store the snapshot: {error}")))
}

fn transfer_ended_error() -> io::Error {
    io::Error::other("the transfer has ended")
}
