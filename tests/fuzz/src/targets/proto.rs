//! Fuzz target for the protobuf messages of all services. Any message that decodes must round-trip.

use ::proto::{
    access::v1 as access, audit::v1 as audit, ca::v1 as ca, cluster::v1 as cluster, envoy, kms::v1 as kms,
    member::v1 as member, workload,
};
use prost::Message;

use crate::Target;

/// One byte that selects the message type, followed by the encoded message.
pub(super) const MESSAGE: Target = Target::new("proto-message", message, || {
    let request = kms::EncryptRequest {
        name: "namespaces/default/keys/orders".into(),
        plaintext: b"attack at dawn".to_vec(),
        context: [("tenant".to_owned(), "acme".to_owned())].into(),
        ..Default::default()
    };
    let encoded = request.encode_to_vec();
    (0..MESSAGES.len()).map(|index| [&[index as u8][..], &encoded].concat()).collect()
});

/// A function that decodes and checks one message type.
type Decode = fn(&[u8]);

macro_rules! messages {
    ($($module:ident: $($name:ident)*;)*) => {
        const MESSAGES: &[Decode] = &[$($(again::<$module::$name>,)*)*];
    };
}

messages! {
    kms: CreateKeyRequest ListKeysRequest GetKeyRequest ListKeyVersionsRequest UpdateKeyRequest RotateKeyRequest EnableKeyRequest
        DisableKeyRequest DestroyKeyRequest GetPublicKeyRequest EncryptRequest DecryptRequest GenerateDataKeyRequest ReEncryptRequest
        SignRequest VerifyRequest GenerateMacRequest VerifyMacRequest AsymmetricDecryptRequest Key PublicKey
        ImportKeyRequest ImportKeyVersionRequest ExportKeyVersionRequest ExportKeyVersionResponse;
    ca: CreateEntryRequest UpdateEntryRequest DeleteEntryRequest GetEntryRequest ListEntriesRequest RedeemTokenRequest ListAgentsRequest
        RevokeAgentRequest WatchRequest WatchResponse AckBundleRequest IssueX509SvidRequest IssueX509SvidResponse GetBundleRequest;
    cluster: InitRequest GetStatusRequest ClusterStatus CreateJoinTokenRequest ListJoinTokensRequest RevokeJoinTokenRequest RedeemNodeTokenRequest RedeemNodeTokenResponse SetLeaseRequest
        TrustDocument TrustStatement TransferLeaderRequest DrainNodeRequest RemoveNodeRequest PromoteNodeRequest UpgradeRequest
        UnsealRequest SealRequest AddSealRequest DeleteSealRequest RotateRootKeyRequest RecoverOperatorRequest SetPeerUnsealRequest ApproveUnsealRequest
        CreateNamespaceRequest UpdateNamespaceRequest ReleaseNamespaceRequest CreateBackupRequest EnrollOperatorRequest RevokeOperatorRequest
        GrantRoleRequest RevokeRoleRequest ListBindingsRequest;
    audit: ListRecordsRequest TailRequest SearchRequest Record GetHeadsRequest GetInclusionProofRequest InclusionProof
        GetConsistencyProofRequest ReadLeavesRequest;
    member: HelloRequest HelloResponse ListMembersResponse ForwardRequest ForwardResponse FetchInitialRootKeyRequest FetchStagedRootKeyRequest UnsealPeerRequest
        RenewLeaseRequest RenewLeaseResponse AwaitAppliedRequest FetchAuditLeavesRequest FetchAuditLeavesResponse ProposeRequest ProposeResponse DecommissionRequest;
    workload: X509svidRequest X509svidResponse X509BundlesResponse JwtsvidRequest ValidateJwtsvidRequest;
    kms: BatchEncryptRequest BatchDecryptRequest BatchGenerateDataKeysRequest BatchReEncryptRequest BatchSignRequest BatchVerifyRequest
        BatchGenerateMacsRequest BatchVerifyMacsRequest BatchAsymmetricDecryptRequest BatchEncryptResponse BatchDecryptResponse
        GenerateRandomRequest EncryptStreamRequest DecryptStreamRequest MaskRequest UnmaskRequest RemaskRequest UnmaskResponse;
    ca: IssueJwtSvidRequest IssueJwtSvidResponse RotateAuthoritiesRequest TaintAuthorityRequest SetAttestorRequest AttestRequest
        QuarantineIdentityRequest ReleaseIdentityRequest RevokeSvidsRequest ListRevocationsResponse SetRelationshipRequest ListRelationshipsResponse
        WatchEntriesResponse DeleteAgentRequest BatchWriteEntriesRequest;
    envoy: DiscoveryRequest DeltaDiscoveryRequest Secret;
    cluster: SuspendOperatorRequest ResumeOperatorRequest RenewOperatorRequest;
    cluster: StartRecoveryRequest GetRecoveryRequest FinishRecoveryRequest GetPinsRequest;
    cluster: ValidatePlanRequest CreateApprovalRequest ApproveRequest SetApprovalRulesRequest Approval;
    kms: ActivateKeyVersionRequest RestoreKeyRequest CreateAliasRequest UpdateAliasRequest DeleteAliasRequest GetAliasRequest
        ListAliasesRequest;
    ca: WatchEntriesRequest ListRevocationsRequest DeleteAttestorRequest ListAttestorsRequest ListAuthoritiesRequest
        DeleteRelationshipRequest ListRelationshipsRequest GetExternalAuthoritiesRequest SetExternalAuthoritiesRequest
        SyncExternalAuthoritiesRequest DeleteExternalAuthoritiesRequest;
    cluster: DeleteApprovalRequest GetApprovalRequest ListApprovalsRequest GetApprovalRulesRequest ListBackupsRequest ListOperatorsRequest
        WhoAmIRequest GetTrustDocumentRequest SealServiceGetStatusRequest CancelUnsealGrantRequest CancelRootKeyRotationRequest
        GetRootKeyRequest DestroyNamespaceRequest RestoreNamespaceRequest GetNamespaceRequest ListNamespacesRequest;
    member: ListMembersRequest FindAgentRequest ListMeshAgentsRequest FlushActivityRequest CommitAuditHeadRequest;
    member: ListAuditRangesRequest;
    audit: AcceptGapRequest;
    ca: GetApiTlsRequest PrepareApiRootRequest ActivateApiRootRequest SetApiNamesRequest GetSvidRootRequest
        SetSvidRootRequest;
    member: SignNodeSvidRequest RefreshIdentityProviderKeysRequest FetchDetectorCheckpointRequest;
    access: ApplyPoliciesRequest ListPoliciesRequest CreateGroupRequest UpdateGroupRequest DeleteGroupRequest
        GetGroupRequest ListGroupsRequest EvaluatePoliciesRequest SetIdentityProviderRequest
        DeleteIdentityProviderRequest ListIdentityProvidersRequest CreateScimTokenRequest GetLoginOptionsRequest
        LoginRequest LogoutRequest CreateAccessTokenRequest ListAccessTokensRequest RevokeAccessTokensRequest
        CreateAwsCredentialsRequest CreateLoginLinkRequest RedeemLoginLinkRequest RenewAccessTokenRequest
        SetLoginRoleRequest DeleteLoginRoleRequest ListLoginRolesRequest CreateLoginSecretRequest LoginWithRoleRequest
        PutUserRequest DeleteUserRequest ListUsersRequest PutScimGroupRequest DeleteScimGroupRequest
        ListScimGroupsRequest ReceiveSecurityEventRequest SetRiskRequest ListSignalsRequest ReportPostureRequest
        WatchMeshRequest WatchMeshResponse ReportTrafficRequest GetPolicyStatusRequest ListAccessRequest;
}

fn again<M: Message + Default + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    if let Ok(message) = M::decode(bytes) {
        assert_eq!(M::decode(message.encode_to_vec().as_slice()).as_ref(), Ok(&message));
        assert_eq!(message.encoded_len(), message.encode_to_vec().len());
    }
}

fn message(input: &[u8]) {
    if let Some((variant, bytes)) = input.split_first() {
        MESSAGES[usize::from(*variant) % MESSAGES.len()](bytes);
    }
}
