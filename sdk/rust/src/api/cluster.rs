//! Clients for the cluster, seal, recovery, backup, namespace, operator, approval and audit services.

use super::service;

service! {
    /// Client for cluster membership and settings.
    Cluster in cluster, from cluster;
    /// Returns the status of the cluster and of each node.
    read status(GetStatusRequest) -> ClusterStatus;
    /// Creates a single-use join token.
    mutate create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse;
    /// Lists the join tokens that can still be used.
    read list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse;
    /// Revokes an unused join token.
    mutate revoke_join_token(RevokeJoinTokenRequest) -> RevokeJoinTokenResponse;
    /// Redeems a join token to add the node that holds this client's key.
    mutate redeem_node_token(RedeemNodeTokenRequest) -> RedeemNodeTokenResponse;
    /// Transfers leadership to another voter.
    local transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    /// Starts or stops draining a node. A draining node sends its clients to other nodes.
    local drain_node(DrainNodeRequest) -> DrainNodeResponse;
    /// Permanently removes a node from the cluster.
    mutate remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
    /// Promotes a learner to a voter.
    mutate promote_node(PromoteNodeRequest) -> PromoteNodeResponse;
    /// Upgrades the state machine version.
    mutate upgrade(UpgradeRequest) -> UpgradeResponse;
    /// Sets the duration of node leases.
    mutate set_lease(SetLeaseRequest) -> SetLeaseResponse;
    /// Changes the limits on agents, registration entries and role bindings.
    mutate set_limits(SetLimitsRequest) -> ClusterLimits;
    /// Moves cluster time back to the median of the nodes' clocks, after incorrect clocks have advanced it.
    mutate reset_time(ResetTimeRequest) -> ResetTimeResponse;
    /// Confirms a large jump in cluster time.
    mutate confirm_time(ConfirmTimeRequest) -> ConfirmTimeResponse;
    /// Returns the caller's authenticated identity.
    read who_am_i(WhoAmIRequest) -> WhoAmIResponse;
}

service! {
    /// Client for sealing and the root key. Seal operations apply to the node that responds, so select one with
    /// [`crate::Client::for_endpoint`].
    Seal in cluster, from seal;
    /// Unseals the node.
    local unseal(UnsealRequest) -> SealStatus;
    /// Seals the node.
    local seal(SealRequest) -> SealStatus;
    /// Returns the node's seal status.
    local status(SealServiceGetStatusRequest) -> SealStatus;
    /// Adds a seal to the node.
    local add(AddSealRequest) -> SealStatus;
    /// Removes a seal from the node.
    local remove(DeleteSealRequest) -> SealStatus;
    /// Rotates the cluster's root key.
    mutate rotate_root_key(RotateRootKeyRequest) -> RootKey;
    /// Cancels a pending root key rotation.
    mutate cancel_root_key_rotation(CancelRootKeyRotationRequest) -> RootKey;
    /// Enables or disables unsealing of nodes by their peers.
    mutate set_peer_unseal(SetPeerUnsealRequest) -> SetPeerUnsealResponse;
    /// Allows a voter to get the root key from another node once.
    mutate approve_unseal(ApproveUnsealRequest) -> ApproveUnsealResponse;
    /// Cancels the one-time permission to unseal that `approve_unseal` gave a voter.
    mutate cancel_unseal_grant(CancelUnsealGrantRequest) -> CancelUnsealGrantResponse;
    /// Returns the active root key's status and what a pending rotation is waiting for.
    read get_root_key(GetRootKeyRequest) -> RootKey;
}

service! {
    /// Client for recovery from a compromised node.
    Recovery in cluster, from recovery;
    /// Starts replacing the cluster's secrets, without removing a node.
    mutate start(StartRecoveryRequest) -> CompromiseRecovery;
    /// Returns the progress of the latest recovery.
    read get(GetRecoveryRequest) -> CompromiseRecovery;
    /// Stops using the previous cluster keys and API root.
    mutate finish(FinishRecoveryRequest) -> CompromiseRecovery;
}

service! {
    /// Client for backups. Each backup is created by the node that serves the call.
    Backups in cluster, from backups;
    /// Creates a backup and streams its content.
    stream create(CreateBackupRequest) -> CreateBackupResponse;
    /// Lists one page of the node's scheduled backups, newest first.
    local list(ListBackupsRequest) -> ListBackupsResponse;
}

service! {
    /// Client for namespaces (tenants).
    Namespaces in cluster, from namespaces;
    /// Creates a namespace.
    mutate create(CreateNamespaceRequest) -> Namespace;
    /// Updates a namespace's settings.
    mutate update(UpdateNamespaceRequest) -> Namespace;
    /// Ends the quarantine of a namespace restored from a backup, so that its keys and registration entries can be
    /// used.
    mutate release(ReleaseNamespaceRequest) -> Namespace;
    /// Disables a namespace and schedules destruction of its key after the waiting period.
    mutate destroy(DestroyNamespaceRequest) -> Namespace;
    /// Cancels a namespace's scheduled destruction.
    mutate restore(RestoreNamespaceRequest) -> Namespace;
    /// Returns a namespace.
    read get(GetNamespaceRequest) -> Namespace;
    /// Lists one page of namespaces, ordered by name.
    read list(ListNamespacesRequest) -> ListNamespacesResponse;
}

service! {
    /// Client for operators and role bindings.
    Operators in cluster, from operators;
    /// Enrolls an operator's key.
    mutate enroll(EnrollOperatorRequest) -> Operator;
    /// Revokes an operator.
    mutate revoke(RevokeOperatorRequest) -> Operator;
    /// Suspends an operator for a limited time.
    mutate suspend(SuspendOperatorRequest) -> Operator;
    /// Ends a suspension early.
    mutate resume(ResumeOperatorRequest) -> Operator;
    /// Extends an operator's credential.
    mutate renew(RenewOperatorRequest) -> Operator;
    /// Lists one page of operators, ordered by name.
    read list(ListOperatorsRequest) -> ListOperatorsResponse;
    /// Grants a role.
    mutate grant_role(GrantRoleRequest) -> Binding;
    /// Revokes a role.
    mutate revoke_role(RevokeRoleRequest) -> RevokeRoleResponse;
    /// Lists one page of role bindings.
    read list_bindings(ListBindingsRequest) -> ListBindingsResponse;
}

service! {
    /// Client for changes that need the approval of more than one admin.
    Approvals in cluster, from approvals;
    /// Requests approval for a change without attempting it. This is optional: attempting a change that needs approval
    /// also creates the approval request.
    mutate create(CreateApprovalRequest) -> Approval;
    /// Approves another operator's request.
    mutate approve(ApproveRequest) -> Approval;
    /// Deletes an approval request before it expires.
    mutate delete(DeleteApprovalRequest) -> DeleteApprovalResponse;
    /// Returns an approval request.
    read get(GetApprovalRequest) -> Approval;
    /// Lists one page of approval requests, oldest first.
    read list(ListApprovalsRequest) -> ListApprovalsResponse;
    /// Sets the rules that define which changes need approval.
    mutate set_rules(SetApprovalRulesRequest) -> ApprovalRules;
    /// Returns the approval rules.
    read get_rules(GetApprovalRulesRequest) -> ApprovalRules;
}

service! {
    /// Client for the audit logs stored on the node that responds.
    Audit in audit, from audit;
    /// Lists audit records by index.
    local list(ListRecordsRequest) -> ListRecordsResponse;
    /// Streams the records of all logs. To resume after an error, call it again with the last message's cursor.
    stream tail(TailRequest) -> TailResponse;
    /// Searches all logs, newest first.
    local search(SearchRequest) -> SearchResponse;
    /// Returns the size, Merkle root and signed checkpoint of each log.
    local get_heads(GetHeadsRequest) -> GetHeadsResponse;
    /// Returns a record with its inclusion proof.
    local get_inclusion_proof(GetInclusionProofRequest) -> InclusionProof;
    /// Returns the proof that a log extends an earlier tree head.
    local get_consistency_proof(GetConsistencyProofRequest) -> ConsistencyProof;
    /// Returns consecutive raw leaves of a log.
    local read_leaves(ReadLeavesRequest) -> ReadLeavesResponse;
}
