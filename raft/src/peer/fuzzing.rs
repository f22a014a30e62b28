//! Entry points for `tests/fuzz/` that convert each peer message to its openraft type and back.

use proto::raft::v1 as wire;

use super::convert;

/// Round-trips an append request.
#[must_use]
pub fn append(message: wire::AppendRequest) -> Option<wire::AppendRequest> {
    convert::to_append(&convert::from_append(message).ok()?).ok()
}

/// Round-trips an append reply.
#[must_use]
pub fn append_response(message: wire::AppendResponse) -> Option<wire::AppendResponse> {
    convert::from_append_reply(message).ok().map(|reply| convert::to_append_reply(&reply))
}

/// Round-trips a vote request.
#[must_use]
pub fn vote(message: wire::VoteRequest) -> Option<wire::VoteRequest> {
    convert::from_vote(message).ok().map(|request| convert::to_vote(&request))
}

/// Round-trips a vote reply.
#[must_use]
pub fn vote_reply(message: wire::VoteResponse) -> Option<wire::VoteResponse> {
    convert::from_vote_reply(message).ok().map(|reply| convert::to_vote_reply(&reply))
}

/// Round-trips a snapshot offer.
#[must_use]
pub fn snapshot_offer(message: wire::OfferSnapshotRequest) -> Option<wire::OfferSnapshotRequest> {
    let (vote, meta, bytes) = convert::from_snapshot_offer(message).ok()?;
    convert::to_snapshot_offer(&vote, &meta, bytes).ok()
}

/// Round-trips a leadership transfer request.
#[must_use]
pub fn transfer(message: wire::TransferLeaderRequest) -> Option<wire::TransferLeaderRequest> {
    convert::from_transfer(message).ok().map(|request| convert::to_transfer(&request))
}

/// Round-trips a leadership transfer reply.
#[must_use]
pub fn transfer_reply(message: wire::TransferLeaderResponse) -> Option<wire::TransferLeaderResponse> {
    convert::from_transfer_reply(message).ok().map(|reply| convert::to_transfer_reply(&reply))
}
