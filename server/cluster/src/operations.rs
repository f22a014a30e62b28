//! The feature's RPCs. One line here gives an RPC its gRPC method, its HTTP route and its forwarding.

use kernel::pipeline::operation::{Operation, custom, mutation, query, relayed, server_streaming};
use proto::cluster::v1 as cluster;

#[rustfmt::skip]
pub(crate) static OPERATIONS: &[Operation] = &[
    // The cluster and its nodes
    custom::<_, cluster::InitRequest>(),
    query::<_, cluster::GetStatusRequest>().http("GET /v1/cluster"),
    query::<_, cluster::GetExpiriesRequest>().http("GET /v1/cluster/expiries"),
    custom::<_, cluster::GetTrustDocumentRequest>().http("GET /v1/cluster/trustDocument"),
    query::<_, cluster::WhoAmIRequest>().http("GET /v1/whoami"),
    mutation::<_, cluster::CreateJoinTokenRequest>().http("POST /v1/tokens"),
    query::<_, cluster::ListJoinTokensRequest>().http("GET /v1/tokens"),
    mutation::<_, cluster::RevokeJoinTokenRequest>().http("POST /v1/{name=tokens/*}:revoke"),
    mutation::<_, cluster::RedeemNodeTokenRequest>().http("POST /v1/nodes:redeemToken"),
    relayed::<_, cluster::DrainNodeRequest>().http("POST /v1/nodes/{node}:drain"),
    mutation::<_, cluster::PromoteNodeRequest>().http("POST /v1/nodes/{node}:promote"),
    mutation::<_, cluster::RemoveNodeRequest>().http("POST /v1/nodes/{node}:remove"),
    relayed::<_, cluster::TransferLeaderRequest>().http("POST /v1/cluster:transferLeader"),
    mutation::<_, cluster::SetLeaseRequest>().http("POST /v1/cluster:setLease"),
    mutation::<_, cluster::SetLimitsRequest>().http("POST /v1/cluster:setLimits"),
    mutation::<_, cluster::UpgradeRequest>().http("POST /v1/cluster:upgrade"),
    mutation::<_, cluster::StartRecoveryRequest>().http("POST /v1/recovery:start"),
    query::<_, cluster::GetRecoveryRequest>().http("GET /v1/recovery"),
    mutation::<_, cluster::FinishRecoveryRequest>().http("POST /v1/recovery:finish"),
    custom::<_, cluster::GetPinsRequest>(),
    server_streaming::<_, cluster::CreateBackupRequest, _>(),
    query::<_, cluster::ListBackupsRequest>().http("GET /v1/backups"),
    // Seals and the root key
    custom::<_, cluster::SealServiceGetStatusRequest>().http("GET /v1/seal"),
    custom::<_, cluster::SealRequest>().http("POST /v1/seal:seal").forwards::<_, cluster::SealRequest>(),
    custom::<_, cluster::UnsealRequest>().http("POST /v1/seal:unseal"),
    custom::<_, cluster::AddSealRequest>().http("POST /v1/seal/slots").forwards::<_, cluster::AddSealRequest>(),
    custom::<_, cluster::DeleteSealRequest>().http("DELETE /v1/seal/slots/{slot}").forwards::<_, cluster::DeleteSealRequest>(),
    custom::<_, cluster::RecoverOperatorRequest>(),
    mutation::<_, cluster::SetPeerUnsealRequest>().http("POST /v1/cluster:setPeerUnseal"),
    mutation::<_, cluster::ApproveUnsealRequest>().http("POST /v1/nodes/{node}:approveUnseal"),
    mutation::<_, cluster::CancelUnsealGrantRequest>().http("POST /v1/nodes/{node}:cancelUnsealGrant"),
    query::<_, cluster::GetRootKeyRequest>().http("GET /v1/rootKey"),
    mutation::<_, cluster::RotateRootKeyRequest>().http("POST /v1/rootKey:rotate"),
    mutation::<_, cluster::CancelRootKeyRotationRequest>().http("POST /v1/rootKey:cancelRotation"),
];
