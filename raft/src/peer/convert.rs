//! Conversions between wire types and openraft types.
//!
//! Incoming messages are only checked for well-formedness here. `admission` and openraft decide whether they are
//! allowed.

use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proto::raft::v1 as wire;
use tonic::Status;

use crate::codec;
use crate::type_config::{Entry, LogId, SnapshotMeta, TypeConfig, Vote, log_id, log_id_parts};

pub(super) fn to_log_id(id: &LogId) -> wire::LogId {
    let (term, index) = log_id_parts(id);
    wire::LogId { term, index }
}

pub(super) fn from_log_id(id: wire::LogId) -> LogId {
    log_id(id.term, id.index)
}

pub(super) fn to_ballot(vote: &Vote) -> wire::Ballot {
    wire::Ballot { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
}

pub(super) fn from_ballot(ballot: Option<wire::Ballot>) -> Result<Vote, Status> {
    let wire::Ballot { term, node, committed } = ballot.ok_or_else(|| missing_field("ballot"))?;
    Ok(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

pub(super) fn to_append(request: &AppendEntriesRequest<TypeConfig>) -> std::io::Result<wire::AppendRequest> {
    let entry = |entry: &Entry| {
        Ok(wire::Entry { log_id: Some(to_log_id(&entry.log_id)), payload: codec::encode_payload(&entry.payload)? })
    };
    Ok(wire::AppendRequest {
        ballot: Some(to_ballot(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(to_log_id),
        entries: request.entries.iter().map(entry).collect::<std::io::Result<_>>()?,
        leader_commit: request.leader_commit.as_ref().map(to_log_id),
    })
}

pub(super) fn from_append(request: wire::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let wire::AppendRequest { ballot, prev_log_id: previous, entries, leader_commit: committed } = request;
    let entry = |entry: wire::Entry| {
        let log_id = from_log_id(entry.log_id.ok_or_else(|| missing_field("entry log id"))?);
        let payload =
            codec::decode_payload(&entry.payload).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Entry { log_id, payload })
    };
    Ok(AppendEntriesRequest {
        vote: from_ballot(ballot)?,
        prev_log_id: previous.map(from_log_id),
        entries: entries.into_iter().map(entry).collect::<Result<_, Status>>()?,
        leader_commit: committed.map(from_log_id),
    })
}

pub(super) fn to_append_reply(result: &StreamAppendResult<TypeConfig>) -> wire::AppendResponse {
    use wire::append_response::Result as R;
    let result = match result {
        Ok(last) => R::Accepted(wire::OptionalLogId { log_id: last.as_ref().map(to_log_id) }),
        Err(StreamAppendError::Conflict(id)) => R::Conflict(to_log_id(id)),
        Err(StreamAppendError::HigherVote(vote)) => R::HigherVote(to_ballot(vote)),
    };
    wire::AppendResponse { result: Some(result) }
}

pub(super) fn from_append_reply(reply: wire::AppendResponse) -> Result<StreamAppendResult<TypeConfig>, Status> {
    use wire::append_response::Result as R;
    Ok(match reply.result.ok_or_else(|| missing_field("result"))? {
        R::Accepted(position) => Ok(position.log_id.map(from_log_id)),
        R::Conflict(id) => Err(StreamAppendError::Conflict(from_log_id(id))),
        R::HigherVote(ballot) => Err(StreamAppendError::HigherVote(from_ballot(Some(ballot))?)),
    })
}

pub(super) fn to_vote(request: &VoteRequest<TypeConfig>) -> wire::VoteRequest {
    wire::VoteRequest {
        ballot: Some(to_ballot(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(to_log_id),
        leadership_transfer: request.leadership_transfer,
    }
}

pub(super) fn from_vote(request: wire::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
    let wire::VoteRequest { ballot, last_log_id: last, leadership_transfer } = request;
    Ok(VoteRequest { vote: from_ballot(ballot)?, last_log_id: last.map(from_log_id), leadership_transfer })
}

pub(super) fn to_vote_reply(response: &VoteResponse<TypeConfig>) -> wire::VoteResponse {
    wire::VoteResponse {
        ballot: Some(to_ballot(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(to_log_id),
    }
}

pub(super) fn from_vote_reply(reply: wire::VoteResponse) -> Result<VoteResponse<TypeConfig>, Status> {
    let wire::VoteResponse { ballot, granted, last_log_id: last } = reply;
    Ok(VoteResponse { vote: from_ballot(ballot)?, vote_granted: granted, last_log_id: last.map(from_log_id) })
}

pub(super) fn to_snapshot_offer(
    vote: &Vote,
    meta: &SnapshotMeta,
    disk_bytes: u64,
) -> std::io::Result<wire::OfferSnapshotRequest> {
    Ok(wire::OfferSnapshotRequest {
        ballot: Some(to_ballot(vote)),
        last_log_id: meta.last_log_id.as_ref().map(to_log_id),
        membership: codec::encode_membership(&meta.last_membership)?,
        disk_bytes,
    })
}

pub(super) fn from_snapshot_offer(offer: wire::OfferSnapshotRequest) -> Result<(Vote, SnapshotMeta, u64), Status> {
    let wire::OfferSnapshotRequest { ballot, last_log_id: last, membership: members, disk_bytes } = offer;
    Ok((from_ballot(ballot)?, from_snapshot_meta(last, &members)?, disk_bytes))
}

pub(super) fn from_snapshot_meta(last: Option<wire::LogId>, members: &[u8]) -> Result<SnapshotMeta, Status> {
    let last_membership =
        codec::decode_membership(members).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(SnapshotMeta { last_log_id: last.map(from_log_id), last_membership })
}

pub(super) fn to_transfer(request: &TransferLeaderRequest<TypeConfig>) -> wire::TransferLeaderRequest {
    wire::TransferLeaderRequest {
        from: Some(to_ballot(request.from_leader())),
        to: *request.to_node_id(),
        last_log_id: request.last_log_id().map(to_log_id),
    }
}

pub(super) fn from_transfer(request: wire::TransferLeaderRequest) -> Result<TransferLeaderRequest<TypeConfig>, Status> {
    let wire::TransferLeaderRequest { from, to, last_log_id: last } = request;
    Ok(TransferLeaderRequest::new(from_ballot(from)?, to, last.map(from_log_id)))
}

pub(super) fn to_transfer_reply(response: &TransferLeaderResponse<TypeConfig>) -> wire::TransferLeaderResponse {
    use wire::transfer_leader_response::Result as R;
    let result = match response {
        Ok(()) => R::Accepted(wire::Empty {}),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            R::VoteChanged(wire::VoteChanged { expected: Some(to_ballot(expected)), actual: Some(to_ballot(actual)) })
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => R::LogNotFlushed(wire::LogNotFlushed {
            expected: expected.as_ref().map(to_log_id),
            actual: actual.as_ref().map(to_log_id),
        }),
    };
    wire::TransferLeaderResponse { result: Some(result) }
}

pub(super) fn from_transfer_reply(
    reply: wire::TransferLeaderResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
    use wire::transfer_leader_response::Result as R;
    Ok(match reply.result.ok_or_else(|| missing_field("result"))? {
        R::Accepted(wire::Empty {}) => Ok(()),
        R::VoteChanged(wire::VoteChanged { expected, actual }) => {
            Err(TransferLeaderError::VoteChanged { expected: from_ballot(expected)?, actual: from_ballot(actual)? })
        }
        R::LogNotFlushed(wire::LogNotFlushed { expected, actual }) => Err(TransferLeaderError::LogNotFlushed {
            expected: expected.map(from_log_id),
            actual: actual.map(from_log_id),
        }),
    })
}

pub(super) fn missing_field(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing"))
}
