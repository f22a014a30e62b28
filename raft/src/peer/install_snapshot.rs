//! Sends a snapshot to a lagging peer: first an offer, then the chunks that the peer does not have yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{NetSnapshot, RPCOption};
use openraft::raft::SnapshotResponse;
use openraft::{OptionalSend, RPCTypes};
use proto::raft::v1 as wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::convert;
use super::network::Network;
use super::snapshot_sender::{self, PART_BUFFER_SIZE, ResumePoint};
use crate::storage::snapshot::SnapshotFile;
use crate::type_config::{Snapshot, TypeConfig, Vote};

/// Timeout multiplier that applies after the last part is sent, while the peer verifies and loads the whole file.
const INSTALL_TIMEOUT_FACTOR: u32 = 12;

/// Progress of a snapshot transfer.
#[derive(Default)]
struct TransferProgress {
    parts_sent: AtomicU64,
    end_sent: AtomicBool,
}

impl NetSnapshot<TypeConfig> for Network {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let timeout = option.hard_ttl();
        let file = snapshot.snapshot;
        tokio::select! {
            result = self.offer_and_send(vote, file, timeout) => result,
            closed = cancel => Err(closed.into()),
        }
    }
}

impl Network {
    async fn offer_and_send(
        &self,
        vote: Vote,
        file: SnapshotFile,
        timeout: Duration,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let read_error = |error: std::io::Error| Unreachable::from_string(error);
        let bytes = file.size().map_err(read_error)?;
        let offer = convert::to_snapshot_offer(&vote, file.meta(), bytes).map_err(read_error)?;
        let mut client = self.bulk_client();
        let resume_point = match tokio::time::timeout(timeout, client.offer_snapshot(self.request(offer))).await {
            Ok(Ok(resume_point)) => resume_point.into_inner(),
            Ok(Err(status)) => return Err(self.rpc_error(RPCTypes::InstallSnapshot, timeout, &status).into()),
            Err(_) => return Err(self.timeout_error(RPCTypes::InstallSnapshot, timeout).into()),
        };
        let peer_vote = self.parse_vote(resume_point.ballot, timeout)?;
        if peer_vote > vote {
            return Ok(SnapshotResponse::new(peer_vote));
        }
        self.send_snapshot(vote, file, resume_point.into(), timeout).await
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        file: SnapshotFile,
        resume_point: ResumePoint,
        timeout: Duration,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (parts, receiver) = mpsc::channel(PART_BUFFER_SIZE);
        let snapshots = self.factory.snapshots.clone();
        let read_task = tokio::spawn(snapshot_sender::send(snapshots, file, Some(vote), resume_point, parts));
        let progress = Arc::new(TransferProgress::default());
        let counter = Arc::clone(&progress);
        // A read error ends the stream without an end marker, which the peer detects.
        let parts = ReceiverStream::new(receiver).filter_map(|part| futures::future::ready(part.ok()));
        let parts = parts.inspect(move |part| {
            counter.parts_sent.fetch_add(1, Ordering::Relaxed);
            let is_end = matches!(part.part, Some(wire::snapshot_part::Part::Trailer(_)));
            counter.end_sent.fetch_or(is_end, Ordering::Relaxed);
        });
        let mut client = self.bulk_client();
        let reply = tokio::select! {
            reply = client.install_snapshot(self.request(parts)) => reply,
            () = wait_for_stall(&progress, timeout) => {
                return Err(self.timeout_error(RPCTypes::InstallSnapshot, timeout).into());
            }
        };
        let response = reply.map_err(|status| self.rpc_error(RPCTypes::InstallSnapshot, timeout, &status).into());
        let response = response.and_then(|reply| self.parse_vote(reply.into_inner().ballot, timeout));
        match (response, read_task.await) {
            (Ok(vote), _) => Ok(SnapshotResponse::new(vote)),
            // The local file was unreadable. Report that error, since the peer only saw a truncated stream.
            (Err(_), Ok(Err(error))) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                Err(Unreachable::from_string(error).into())
            }
            (Err(error), _) => Err(error),
        }
    }

    fn parse_vote(&self, ballot: Option<wire::Ballot>, timeout: Duration) -> Result<Vote, StreamingError<TypeConfig>> {
        let to_error = |status: Status| self.rpc_error(RPCTypes::InstallSnapshot, timeout, &status).into();
        convert::from_ballot(ballot).map_err(to_error)
    }
}

/// Completes when no part has been sent for `timeout`, or when the peer has not responded for
/// [`INSTALL_TIMEOUT_FACTOR`] times as long after the last part.
async fn wait_for_stall(progress: &TransferProgress, timeout: Duration) {
    let mut last_count = 0;
    let mut idle_periods = 0;
    loop {
        tokio::time::sleep(timeout).await;
        let count = progress.parts_sent.load(Ordering::Relaxed);
        idle_periods = if count == last_count { idle_periods + 1 } else { 0 };
        last_count = count;
        let max_idle_periods = if progress.end_sent.load(Ordering::Relaxed) { INSTALL_TIMEOUT_FACTOR } else { 1 };
        if idle_periods >= max_idle_periods {
            return;
        }
    }
}
