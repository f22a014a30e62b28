//! Clients for the cluster, seal, recovery, backup, namespace, operator, approval and audit services.

use proto::audit::v1::audit_service_client::AuditServiceClient;
use proto::audit::v1::{
    ConsistencyProof, GetConsistencyProofRequest, GetHeadsRequest, GetHeadsResponse, GetInclusionProofRequest,
    InclusionProof, ListRecordsRequest, ListRecordsResponse, ReadLeavesRequest, ReadLeavesResponse, SearchRequest,
    SearchResponse, TailRequest, TailResponse,
};
use proto::cluster::v1::approval_service_client::ApprovalServiceClient;
use proto::cluster::v1::backup_service_client::BackupServiceClient;
use proto::cluster::v1::cluster_service_client::ClusterServiceClient;
use proto::cluster::v1::namespace_service_client::NamespaceServiceClient;
use proto::cluster::v1::operator_service_client::OperatorServiceClient;
use proto::cluster::v1::recovery_service_client::RecoveryServiceClient;
use proto::cluster::v1::seal_service_client::SealServiceClient;
use proto::cluster::v1::{
    AddSealRequest, Approval, ApprovalRules, ApproveRequest, ApproveUnsealRequest, ApproveUnsealResponse, Binding,
    CancelRootKeyRotationRequest, CancelUnsealGrantRequest, CancelUnsealGrantResponse, ClusterStatus,
    ConfirmTimeRequest, ConfirmTimeResponse, CreateApprovalRequest, CreateBackupRequest, CreateBackupResponse,
    CreateJoinTokenRequest, CreateJoinTokenResponse, CreateNamespaceRequest, DeleteApprovalRequest,
    DeleteApprovalResponse, DeleteSealRequest, DestroyNamespaceRequest, DrainNodeRequest, DrainNodeResponse,
    EnrollOperatorRequest, GetApprovalRequest, GetApprovalRulesRequest, GetNamespaceRequest, GetRootKeyRequest,
    GetStatusRequest, GrantRoleRequest, ListApprovalsRequest, ListApprovalsResponse, ListBackupsRequest,
    ListBackupsResponse, ListBindingsRequest, ListBindingsResponse, ListNamespacesRequest, ListNamespacesResponse,
    ListOperatorsRequest, ListOperatorsResponse, Namespace, Operator, PromoteNodeRequest, PromoteNodeResponse,
    RedeemNodeTokenRequest, RedeemNodeTokenResponse, ReleaseNamespaceRequest, RemoveNodeRequest, RemoveNodeResponse,
    RenewOperatorRequest, ResetTimeRequest, ResetTimeResponse, RestoreNamespaceRequest, ResumeOperatorRequest,
    RevokeOperatorRequest, RevokeRoleRequest, RevokeRoleResponse, RootKey, RotateRootKeyRequest, SealRequest,
    SealServiceGetStatusRequest, SealStatus, SetApprovalRulesRequest, SetLeaseRequest, SetLeaseResponse,
    SetPeerUnsealRequest, SetPeerUnsealResponse, SuspendOperatorRequest, TransferLeaderRequest, TransferLeaderResponse,
    UnsealRequest, UpdateNamespaceRequest, UpgradeRequest, UpgradeResponse, WhoAmIRequest, WhoAmIResponse,
};
use proto::cluster::v1::{ClusterLimits, SetLimitsRequest};
use proto::cluster::v1::{CompromiseRecovery, FinishRecoveryRequest, GetRecoveryRequest, StartRecoveryRequest};
use proto::cluster::v1::{
    ListJoinTokensRequest, ListJoinTokensResponse, RevokeJoinTokenRequest, RevokeJoinTokenResponse,
};

use super::service;

service! {
    /// Client for cluster membership and settings.
    Cluster over ClusterServiceClient, from cluster;
    /// Returns the status of the cluster and of each node.
    read status(GetStatusRequest) -> ClusterStatus = get_status;
    /// Creates a single-use join token.
    mutate create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse = create_join_token;
    /// Lists the join tokens that can still be used.
    read list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse = list_join_tokens;
    /// Revokes an unused join token.
    mutate revoke_join_token(RevokeJoinTokenRequest) -> RevokeJoinTokenResponse = revoke_join_token;
    /// Redeems a join token to add the node that holds this client's key.
    mutate redeem_node_token(RedeemNodeTokenRequest) -> RedeemNodeTokenResponse = redeem_node_token;
    /// Transfers leadership to another voter.
    local transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = transfer_leader;
    /// Starts or stops draining a node. A draining node sends its clients to other nodes.
    local drain_node(DrainNodeRequest) -> DrainNodeResponse = drain_node;
    /// Permanently removes a node from the cluster.
    mutate remove_node(RemoveNodeRequest) -> RemoveNodeResponse = remove_node;
    /// Promotes a learner to a voter.
    mutate promote_node(PromoteNodeRequest) -> PromoteNodeResponse = promote_node;
    /// Upgrades the state machine version.
    mutate upgrade(UpgradeRequest) -> UpgradeResponse = upgrade;
    /// Sets the duration of node leases.
    mutate set_lease(SetLeaseRequest) -> SetLeaseResponse = set_lease;
    /// Changes the limits on agents, registration entries and role bindings.
    mutate set_limits(SetLimitsRequest) -> ClusterLimits = set_limits;
    /// Moves cluster time back to the median of the nodes' clocks, after incorrect clocks have advanced it.
    mutate reset_time(ResetTimeRequest) -> ResetTimeResponse = reset_time;
    /// Confirms a large jump in cluster time.
    mutate confirm_time(ConfirmTimeRequest) -> ConfirmTimeResponse = confirm_time;
    /// Returns the caller's authenticated identity.
    read who_am_i(WhoAmIRequest) -> WhoAmIResponse = who_am_i;
}

service! {
    /// Client for sealing and the root key. Seal operations apply to the node that responds, so select one with
    /// [`crate::Client::for_endpoint`].
    Seal over SealServiceClient, from seal;
    /// Unseals the node.
    local unseal(UnsealRequest) -> SealStatus = unseal;
    /// Seals the node.
    local seal(SealRequest) -> SealStatus = seal;
    /// Returns the node's seal status.
    local status(SealServiceGetStatusRequest) -> SealStatus = get_status;
    /// Adds a seal to the node.
    local add(AddSealRequest) -> SealStatus = add_seal;
    /// Removes a seal from the node.
    local remove(DeleteSealRequest) -> SealStatus = delete_seal;
    /// Rotates the cluster's root key.
    mutate rotate_root_key(RotateRootKeyRequest) -> RootKey = rotate_root_key;
    /// Cancels a pending root key rotation.
    mutate cancel_root_key_rotation(CancelRootKeyRotationRequest) -> RootKey = cancel_root_key_rotation;
    /// Enables or disables unsealing of nodes by their peers.
    mutate set_peer_unseal(SetPeerUnsealRequest) -> SetPeerUnsealResponse = set_peer_unseal;
    /// Allows a voter to get the root key from another node once.
    mutate approve_unseal(ApproveUnsealRequest) -> ApproveUnsealResponse = approve_unseal;
    /// Cancels the one-time permission to unseal that `approve_unseal` gave a voter.
    mutate cancel_unseal_grant(CancelUnsealGrantRequest) -> CancelUnsealGrantResponse = cancel_unseal_grant;
    /// Returns the active root key's status and what a pending rotation is waiting for.
    read get_root_key(GetRootKeyRequest) -> RootKey = get_root_key;
}

service! {
    /// Client for recovery from a compromised node.
    Recovery over RecoveryServiceClient, from recovery;
    /// Starts replacing the cluster's secrets, without removing a node.
    mutate start(StartRecoveryRequest) -> CompromiseRecovery = start_recovery;
    /// Returns the progress of the latest recovery.
    read get(GetRecoveryRequest) -> CompromiseRecovery = get_recovery;
    /// Stops using the previous cluster keys and API root.
    mutate finish(FinishRecoveryRequest) -> CompromiseRecovery = finish_recovery;
}

service! {
    /// Client for backups. Each backup is created by the node that serves the call.
    Backups over BackupServiceClient, from backups;
    /// Creates a backup and streams its content.
    stream create(CreateBackupRequest) -> CreateBackupResponse = create_backup;
    /// Lists one page of the node's scheduled backups, newest first.
    local list(ListBackupsRequest) -> ListBackupsResponse = list_backups;
}

service! {
    /// Client for namespaces (tenants).
    Namespaces over NamespaceServiceClient, from namespaces;
    /// Creates a namespace.
    mutate create(CreateNamespaceRequest) -> Namespace = create_namespace;
    /// Updates a namespace's settings.
    mutate update(UpdateNamespaceRequest) -> Namespace = update_namespace;
    /// Ends the quarantine of a namespace restored from a backup, so that its keys and registration entries can be
    /// used.
    mutate release(ReleaseNamespaceRequest) -> Namespace = release_namespace;
    /// Disables a namespace and schedules destruction of its key after the waiting period.
    mutate destroy(DestroyNamespaceRequest) -> Namespace = destroy_namespace;
    /// Cancels a namespace's scheduled destruction.
    mutate restore(RestoreNamespaceRequest) -> Namespace = restore_namespace;
    /// Returns a namespace.
    read get(GetNamespaceRequest) -> Namespace = get_namespace;
    /// Lists one page of namespaces, ordered by name.
    read list(ListNamespacesRequest) -> ListNamespacesResponse = list_namespaces;
}

service! {
    /// Client for operators and role bindings.
    Operators over OperatorServiceClient, from operators;
    /// Enrolls an operator's key.
    mutate enroll(EnrollOperatorRequest) -> Operator = enroll_operator;
    /// Revokes an operator.
    mutate revoke(RevokeOperatorRequest) -> Operator = revoke_operator;
    /// Suspends an operator for a limited time.
    mutate suspend(SuspendOperatorRequest) -> Operator = suspend_operator;
    /// Ends a suspension early.
    mutate resume(ResumeOperatorRequest) -> Operator = resume_operator;
    /// Extends an operator's credential.
    mutate renew(RenewOperatorRequest) -> Operator = renew_operator;
    /// Lists one page of operators, ordered by name.
    read list(ListOperatorsRequest) -> ListOperatorsResponse = list_operators;
    /// Grants a role.
    mutate grant_role(GrantRoleRequest) -> Binding = grant_role;
    /// Revokes a role.
    mutate revoke_role(RevokeRoleRequest) -> RevokeRoleResponse = revoke_role;
    /// Lists one page of role bindings.
    read list_bindings(ListBindingsRequest) -> ListBindingsResponse = list_bindings;
}

service! {
    /// Client for changes that need the approval of more than one admin.
    Approvals over ApprovalServiceClient, from approvals;
    /// Requests approval for a change without attempting it. This is optional: attempting a change that needs approval
    /// also creates the approval request.
    mutate create(CreateApprovalRequest) -> Approval = create_approval;
    /// Approves another operator's request.
    mutate approve(ApproveRequest) -> Approval = approve;
    /// Deletes an approval request before it expires.
    mutate delete(DeleteApprovalRequest) -> DeleteApprovalResponse = delete_approval;
    /// Returns an approval request.
    read get(GetApprovalRequest) -> Approval = get_approval;
    /// Lists one page of approval requests, oldest first.
    read list(ListApprovalsRequest) -> ListApprovalsResponse = list_approvals;
    /// Sets the rules that define which changes need approval.
    mutate set_rules(SetApprovalRulesRequest) -> ApprovalRules = set_approval_rules;
    /// Returns the approval rules.
    read get_rules(GetApprovalRulesRequest) -> ApprovalRules = get_approval_rules;
}

service! {
    /// Client for the audit logs stored on the node that responds.
    Audit over AuditServiceClient, from audit;
    /// Lists audit records by index.
    local list(ListRecordsRequest) -> ListRecordsResponse = list_records;
    /// Streams the records of all logs. To resume after an error, call it again with the last message's cursor.
    stream tail(TailRequest) -> TailResponse = tail;
    /// Searches all logs, newest first.
    local search(SearchRequest) -> SearchResponse = search;
    /// Returns the size, Merkle root and signed checkpoint of each log.
    local get_heads(GetHeadsRequest) -> GetHeadsResponse = get_heads;
    /// Returns a record with its inclusion proof.
    local get_inclusion_proof(GetInclusionProofRequest) -> InclusionProof = get_inclusion_proof;
    /// Returns the proof that a log extends an earlier tree head.
    local get_consistency_proof(GetConsistencyProofRequest) -> ConsistencyProof = get_consistency_proof;
    /// Returns consecutive raw leaves of a log.
    local read_leaves(ReadLeavesRequest) -> ReadLeavesResponse = read_leaves;
}
