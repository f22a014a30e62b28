//! The feature's RPCs. One line here gives an RPC its gRPC method, its HTTP route and its forwarding.

use kernel::pipeline::operation::{Operation, mutation, query, server_streaming};
use proto::audit::v1 as audit;

#[rustfmt::skip]
pub(crate) static OPERATIONS: &[Operation] = &[
    // Audit logs
    query::<_, audit::ListRecordsRequest>().http("GET /v1/audit/records"),
    query::<_, audit::SearchRequest>().http("GET /v1/audit/records:search"),
    query::<_, audit::GetHeadsRequest>().http("GET /v1/audit/heads"),
    query::<_, audit::GetInclusionProofRequest>().http("GET /v1/audit/inclusionProof"),
    query::<_, audit::GetConsistencyProofRequest>().http("GET /v1/audit/consistencyProof"),
    query::<_, audit::ReadLeavesRequest>().http("GET /v1/audit/leaves"),
    mutation::<_, audit::AcceptGapRequest>().http("POST /v1/audit:acceptGap"),
    server_streaming::<_, audit::TailRequest, _>(),
];
