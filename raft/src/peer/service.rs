//! Handles Raft RPCs from peers: appends, votes, snapshots, leadership transfers and read index requests.
//!
//! Each request is authenticated by [`PeerAdmission`] first. The Raft logic itself is in openraft.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, ReadPolicy};
use proto::raft::v1 as wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wire::peer_service_server::PeerServiceServer;

use super::admission::PeerAdmission;
use super::convert;
use super::snapshot_receiver::{ReceivedSnapshot, SnapshotReceiver};
use super::snapshot_sender::{self, PART_BUFFER_SIZE, ResumePoint};
use crate::apply::Applier;
use crate::config::PEER_MESSAGE_BYTES_MAX;
use crate::machine::Machine;
use crate::storage::disk_monitor::{DiskMonitor, DiskSpace};
use crate::storage::snapshot::SnapshotStore;
use crate::system::blocking;
use crate::type_config::{Snapshot, TypeConfig};

/// The Raft gRPC service on the peer port.
pub(crate) struct PeerService<M: Machine> {
    pub(crate) raft: Raft<TypeConfig, Applier<M>>,
    pub(crate) admission: PeerAdmission,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) snapshot_receiver: SnapshotReceiver,
    pub(crate) disk_monitor: DiskMonitor,
}

impl<M: Machine> PeerService<M> {
    /// Wraps the service in a tonic server with message size limits.
    pub(crate) fn into_server(self) -> PeerServiceServer<Self> {
        PeerServiceServer::new(self)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }
}

impl<M: Machine> wire::peer_service_server::PeerService for PeerService<M> {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<wire::AppendResponse, Status>> + Send>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let from = self.admission.admit(&request)?;
        let disk_monitor = self.disk_monitor.clone();
        let full = Arc::new(AtomicBool::new(false));
        let is_full = Arc::clone(&full);
        // An invalid request or a broken connection ends the stream. Earlier requests are still processed.
        let requests = request.into_inner().map(move |request| {
            let request = request?;
            let bytes = request.entries.iter().map(|entry| entry.payload.len() as u64).sum();
            // Always accept heartbeats, so that a node with a full disk still tracks its leader and can vote.
            if bytes > 0 && !disk_monitor.try_reserve(bytes) {
                full.store(true, Ordering::Relaxed);
                return Err(disk_full_error());
            }
            convert::from_append(request)
        });
        let requests = requests.take_while(move |request| {
            if let Err(status) = request {
                tracing::debug!(%from, %status, "an append stream ended");
            }
            futures::future::ready(request.is_ok())
        });
        let requests = requests.filter_map(|request| futures::future::ready(request.ok()));
        let replies = self.raft.stream_append(requests).map(|reply| match reply {
            Ok(result) => Ok(convert::to_append_reply(&result)),
            Err(fatal) => Err(stopped_error(fatal)),
        });
        // Tell the leader why the stream ended, or it would retry immediately.
        let refusal = futures::stream::iter([()]).filter_map(move |()| {
            futures::future::ready(is_full.load(Ordering::Relaxed).then(|| Err(disk_full_error())))
        });
        Ok(self.admission.respond(from, Box::pin(replies.chain(refusal))))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteResponse>, Status> {
        let from = self.admission.admit(&request)?;
        let request = convert::from_vote(request.into_inner())?;
        let response = self.raft.vote(request).await.map_err(stopped_error)?;
        Ok(self.admission.respond(from, convert::to_vote_reply(&response)))
    }

    async fn pre_vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteResponse>, Status> {
        let from = self.admission.admit(&request)?;
        let request = convert::from_vote(request.into_inner())?;
        let response = self.raft.pre_vote(request).await.map_err(stopped_error)?;
        Ok(self.admission.respond(from, convert::to_vote_reply(&response)))
    }

    async fn offer_snapshot(
        &self,
        request: Request<wire::OfferSnapshotRequest>,
    ) -> Result<Response<wire::SnapshotProgress>, Status> {
        let from = self.admission.admit(&request)?;
        let (vote, meta, disk_bytes) = convert::from_snapshot_offer(request.into_inner())?;
        let own_vote = self.raft.metrics().borrow_watched().vote;
        let ballot = Some(convert::to_ballot(&own_vote));
        // A stale leader must not discard the partial snapshot from the current leader.
        if own_vote > vote {
            return Ok(self.admission.respond(from, wire::SnapshotProgress { ballot, chunks: 0, checksum: 0 }));
        }
        let received = self.snapshot_receiver.received_so_far(meta).await?;
        if !self.disk_monitor.can_fit(disk_bytes.saturating_sub(received.bytes)) {
            return Err(disk_full_error());
        }
        Ok(self
            .admission
            .respond(from, wire::SnapshotProgress { ballot, chunks: received.chunks, checksum: received.checksum }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPart>>,
    ) -> Result<Response<wire::InstallSnapshotResponse>, Status> {
        let from = self.admission.admit(&request)?;
        let ReceivedSnapshot { vote: ballot, file } = self.snapshot_receiver.receive(&mut request.into_inner()).await?;
        let vote = ballot.ok_or_else(|| convert::missing_field("leader ballot"))?;
        tracing::info!(%from, last = ?file.meta().last_log_id, "installing a snapshot");
        let snapshot = Snapshot { meta: file.meta().clone(), snapshot: file.clone() };
        let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped_error);
        // An installed snapshot has already been renamed. Otherwise, remove the received file.
        SnapshotStore::discard(&file);
        Ok(self
            .admission
            .respond(from, wire::InstallSnapshotResponse { ballot: Some(convert::to_ballot(&response?.vote)) }))
    }

    type FetchSnapshotStream = ReceiverStream<Result<wire::SnapshotPart, Status>>;

    async fn fetch_snapshot(
        &self,
        request: Request<wire::FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let from = self.admission.admit(&request)?;
        let wire::FetchSnapshotRequest { min_log_id, partial_log_id, progress: resume_point } = request.into_inner();
        let min_log_id = min_log_id.map(convert::from_log_id);
        let snapshots = self.snapshots.clone();
        let newest = blocking(move || snapshots.newest()).await.map_err(snapshot_read_error)?;
        let Some(file) = newest.filter(|file| file.meta().last_log_id >= min_log_id) else {
            self.raft.trigger().snapshot().await.map_err(stopped_error)?;
            return Err(Status::unavailable("the peer's newest snapshot is too old; it is writing a newer one"));
        };
        tracing::info!(%from, last = ?file.meta().last_log_id, "sending a snapshot to a peer");
        let is_same_snapshot = partial_log_id.map(convert::from_log_id) == file.meta().last_log_id;
        let resume_point = resume_point.filter(|_| is_same_snapshot).map(ResumePoint::from).unwrap_or_default();
        let (parts, receiver) = mpsc::channel(PART_BUFFER_SIZE);
        let snapshots = self.snapshots.clone();
        tokio::spawn(async move {
            if let Err(error) = snapshot_sender::send(snapshots, file, None, resume_point, parts).await {
                tracing::warn!(%error, "failed to send a snapshot");
            }
        });
        Ok(self.admission.respond(from, ReceiverStream::new(receiver)))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderResponse>, Status> {
        let from = self.admission.admit(&request)?;
        let request = convert::from_transfer(request.into_inner())?;
        let response = self.raft.handle_transfer_leader(request).await.map_err(stopped_error)?;
        Ok(self.admission.respond(from, convert::to_transfer_reply(&response)))
    }

    async fn check_disk_space(
        &self,
        request: Request<wire::CheckDiskSpaceRequest>,
    ) -> Result<Response<wire::CheckDiskSpaceResponse>, Status> {
        let from = self.admission.admit(&request)?;
        Ok(self.admission.respond(
            from,
            wire::CheckDiskSpaceResponse { low: self.disk_monitor.disk_space() != DiskSpace::Sufficient },
        ))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexResponse>, Status> {
        let from = self.admission.admit(&request)?;
        let linearizer = self
            .raft
            .get_read_linearizer(ReadPolicy::ReadIndex)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let read = convert::to_log_id(linearizer.read_log_id().log_id());
        Ok(self.admission.respond(from, wire::ReadIndexResponse { read_log_id: Some(read) }))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn snapshot_read_error(error: io::Error) -> Status {
    Status::internal(format!("cannot read the snapshots: {error}"))
}

fn disk_full_error() -> Status {
    Status::resource_exhausted("this node's disk is full; it accepts no entries until space is freed")
}

fn stopped_error(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("this node has stopped: {error}"))
}
