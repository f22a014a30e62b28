//! The cluster, its seal, tenants, operators and audit logs.

use proto::audit::v1::audit_service_client::AuditServiceClient;
use proto::audit::v1::{
    GetHeadsRequest, GetHeadsResponse, GetInclusionProofRequest, InclusionProof, ListRecordsRequest,
    ListRecordsResponse, Record, SearchRequest, SearchResponse, TailRequest,
};
use proto::cluster::v1::approval_service_client::ApprovalServiceClient;
use proto::cluster::v1::backup_service_client::BackupServiceClient;
use proto::cluster::v1::cluster_service_client::ClusterServiceClient;
use proto::cluster::v1::namespace_service_client::NamespaceServiceClient;
use proto::cluster::v1::operator_service_client::OperatorServiceClient;
use proto::cluster::v1::seal_service_client::SealServiceClient;
use proto::cluster::v1::{
    AddSealRequest, Approval, ApprovalRules, ApproveRequest, ApproveUnsealRequest, ApproveUnsealResponse, Binding,
    CancelApprovalRequest, CancelApprovalResponse, CancelRekeyRequest, ClusterStatus, ConfirmTimeRequest,
    ConfirmTimeResponse, CreateApprovalRequest, CreateBackupRequest, CreateBackupResponse, CreateJoinTokenRequest,
    CreateJoinTokenResponse, CreateNamespaceRequest, DeleteApprovalRequest, DeleteApprovalResponse,
    DestroyNamespaceRequest, DrainNodeRequest, DrainNodeResponse, DropSealRequest, EnrolOperatorRequest,
    GetApprovalRequest, GetApprovalRulesRequest, GetNamespaceRequest, GetRootKeyRequest, GetSealStatusRequest,
    GetStatusRequest, GrantRoleRequest, ListApprovalsRequest, ListApprovalsResponse, ListBackupsRequest,
    ListBackupsResponse, ListBindingsRequest, ListBindingsResponse, ListNamespacesRequest, ListNamespacesResponse,
    ListOperatorsRequest, ListOperatorsResponse, Namespace, Operator, PromoteNodeRequest, PromoteNodeResponse,
    RedeemNodeTokenRequest, RedeemNodeTokenResponse, RekeyRequest, ReleaseNamespaceRequest, RemoveNodeRequest,
    RemoveNodeResponse, RenewOperatorRequest, ResetTimeRequest, ResetTimeResponse, RestoreNamespaceRequest,
    ResumeOperatorRequest, RevokeOperatorRequest, RevokeRoleRequest, RevokeRoleResponse, RootKey, SealRequest,
    SealStatus, SetApprovalRulesRequest, SetLeaseRequest, SetLeaseResponse, SetPeerUnsealRequest,
    SetPeerUnsealResponse, SuspendOperatorRequest, TransferLeaderRequest, TransferLeaderResponse, UnsealRequest,
    UpdateNamespaceRequest, UpgradeRequest, UpgradeResponse, WhoAmIRequest, WhoAmIResponse,
};
use proto::cluster::v1::{
    ListJoinTokensRequest, ListJoinTokensResponse, RevokeJoinTokenRequest, RevokeJoinTokenResponse,
};

use super::service;

service! {
    /// Formation and members.
    Cluster over ClusterServiceClient, from cluster;
    /// What each member is doing.
    read status(GetStatusRequest) -> ClusterStatus = get_status;
    /// Makes a one-time join token.
    mutate create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse = create_join_token;
    /// Lists the join tokens that can still be used.
    read list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse = list_join_tokens;
    /// Revokes an unused join token.
    mutate revoke_join_token(RevokeJoinTokenRequest) -> RevokeJoinTokenResponse = revoke_join_token;
    /// Admits the node whose identity key this client uses.
    mutate redeem_node_token(RedeemNodeTokenRequest) -> RedeemNodeTokenResponse = redeem_node_token;
    /// Hands leadership to another voter.
    local transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = transfer_leader;
    /// Sends a node's callers elsewhere, or takes it back.
    local drain_node(DrainNodeRequest) -> DrainNodeResponse = drain_node;
    /// Takes a member out of the cluster for good.
    mutate remove_node(RemoveNodeRequest) -> RemoveNodeResponse = remove_node;
    /// Makes a learner a voter.
    mutate promote_node(PromoteNodeRequest) -> PromoteNodeResponse = promote_node;
    /// Raises the version of the state machine.
    mutate upgrade(UpgradeRequest) -> UpgradeResponse = upgrade;
    /// Sets the length of the nodes' leases.
    mutate set_lease(SetLeaseRequest) -> SetLeaseResponse = set_lease;
    /// Sets state time back to what most members' clocks say.
    mutate reset_time(ResetTimeRequest) -> ResetTimeResponse = reset_time;
    /// Confirms a large step of state time.
    mutate confirm_time(ConfirmTimeRequest) -> ConfirmTimeResponse = confirm_time;
    /// Who is calling.
    read who_am_i(WhoAmIRequest) -> WhoAmIResponse = who_am_i;
}

service! {
    /// The seal of the answering node: use [`crate::Client::only`] to say which.
    Seal over SealServiceClient, from seal;
    /// Unseals it.
    local unseal(UnsealRequest) -> SealStatus = unseal;
    /// Seals it.
    local seal(SealRequest) -> SealStatus = seal;
    /// Whether it is sealed.
    local status(GetSealStatusRequest) -> SealStatus = get_status;
    /// Adds a seal to it.
    local add(AddSealRequest) -> SealStatus = add_seal;
    /// Takes a seal from it.
    local drop(DropSealRequest) -> SealStatus = drop_seal;
    /// Replaces the cluster's root key.
    mutate rekey(RekeyRequest) -> RootKey = rekey;
    /// Gives up a root key that is on its way.
    mutate cancel_rekey(CancelRekeyRequest) -> RootKey = cancel_rekey;
    /// Switches on or off that members open one another.
    mutate set_peer_unseal(SetPeerUnsealRequest) -> SetPeerUnsealResponse = set_peer_unseal;
    /// Lets a voter have the root key from another member once.
    mutate approve_unseal(ApproveUnsealRequest) -> ApproveUnsealResponse = approve_unseal;
    /// Takes that back.
    mutate cancel_approval(CancelApprovalRequest) -> CancelApprovalResponse = cancel_approval;
    /// Which root key is active, and what one on its way waits for.
    read root_key(GetRootKeyRequest) -> RootKey = get_root_key;
}

service! {
    /// Backups, made by the node that answers.
    Backups over BackupServiceClient, from backups;
    /// Streams one.
    stream create(CreateBackupRequest) -> CreateBackupResponse = create_backup;
    /// One page of those that the node has written by itself, newest first.
    local list(ListBackupsRequest) -> ListBackupsResponse = list_backups;
}

service! {
    /// Tenants.
    Namespaces over NamespaceServiceClient, from namespaces;
    /// Creates one.
    mutate create(CreateNamespaceRequest) -> Namespace = create_namespace;
    /// Replaces its settings.
    mutate update(UpdateNamespaceRequest) -> Namespace = update_namespace;
    /// Releases it from restore quarantine.
    mutate release(ReleaseNamespaceRequest) -> Namespace = release_namespace;
    /// Closes it, and destroys its key when the waiting period is over.
    mutate destroy(DestroyNamespaceRequest) -> Namespace = destroy_namespace;
    /// Takes that back before it is over.
    mutate restore(RestoreNamespaceRequest) -> Namespace = restore_namespace;
    /// Describes one.
    read get(GetNamespaceRequest) -> Namespace = get_namespace;
    /// One page of them, by name.
    read list(ListNamespacesRequest) -> ListNamespacesResponse = list_namespaces;
}

service! {
    /// Operators and the roles that principals hold.
    Operators over OperatorServiceClient, from operators;
    /// Enrols an operator's key.
    mutate enrol(EnrolOperatorRequest) -> Operator = enrol_operator;
    /// Revokes an operator.
    mutate revoke(RevokeOperatorRequest) -> Operator = revoke_operator;
    /// Blocks an operator for a limited time.
    mutate suspend(SuspendOperatorRequest) -> Operator = suspend_operator;
    /// Ends a suspension early.
    mutate resume(ResumeOperatorRequest) -> Operator = resume_operator;
    /// Extends an operator's credential.
    mutate renew(RenewOperatorRequest) -> Operator = renew_operator;
    /// One page of them, by name.
    read list(ListOperatorsRequest) -> ListOperatorsResponse = list_operators;
    /// Grants a role.
    mutate grant_role(GrantRoleRequest) -> Binding = grant_role;
    /// Takes a role away.
    mutate revoke_role(RevokeRoleRequest) -> RevokeRoleResponse = revoke_role;
    /// One page of all grants.
    read list_bindings(ListBindingsRequest) -> ListBindingsResponse = list_bindings;
}

service! {
    /// Changes that one admin alone may not make.
    Approvals over ApprovalServiceClient, from approvals;
    /// Asks others to agree to one; whoever sends the change itself need not.
    mutate create(CreateApprovalRequest) -> Approval = create_approval;
    /// Agrees to somebody else's.
    mutate approve(ApproveRequest) -> Approval = approve;
    /// Ends one before its time.
    mutate delete(DeleteApprovalRequest) -> DeleteApprovalResponse = delete_approval;
    /// Describes one.
    read get(GetApprovalRequest) -> Approval = get_approval;
    /// One page of them, the first asked for first.
    read list(ListApprovalsRequest) -> ListApprovalsResponse = list_approvals;
    /// Says what needs approvals.
    mutate set_rules(SetApprovalRulesRequest) -> ApprovalRules = set_approval_rules;
    /// What needs approvals.
    read rules(GetApprovalRulesRequest) -> ApprovalRules = get_approval_rules;
}

service! {
    /// The audit logs of the answering node.
    Audit over AuditServiceClient, from audit;
    /// Records by index.
    local list(ListRecordsRequest) -> ListRecordsResponse = list_records;
    /// The newest records, then each as it comes.
    stream tail(TailRequest) -> Record = tail;
    /// Searches, newest first.
    local search(SearchRequest) -> SearchResponse = search;
    /// Sizes and roots of the logs.
    local heads(GetHeadsRequest) -> GetHeadsResponse = get_heads;
    /// A record, and what proves that it is in a log.
    local prove(GetInclusionProofRequest) -> InclusionProof = get_inclusion_proof;
}
