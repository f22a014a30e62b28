//! The list of every API operation. One line here gives an RPC its gRPC method, its HTTP route and its forwarding.

use proto::access::v1 as access;
use proto::audit::v1 as audit;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::compliance::v1 as compliance;
use proto::kms::v1 as kms;
use proto::security::v1 as security;

use crate::pipeline::operation::{Operation, bidirectional, custom, mutation, query, relayed, server_streaming};

/// Every operation of the public API. A test compares this list with the .proto files.
#[rustfmt::skip]
pub(crate) static OPERATIONS: &[Operation] = &[
    // Keys
    mutation::<kms::CreateKeyRequest>().http("POST /v1/{parent=namespaces/*}/keys"),
    query::<kms::ListKeysRequest>().http("GET /v1/{parent=namespaces/*}/keys"),
    query::<kms::GetKeyRequest>().http("GET /v1/{name=namespaces/*/keys/*}"),
    mutation::<kms::UpdateKeyRequest>().http("PATCH /v1/{name=namespaces/*/keys/*}"),
    query::<kms::ListKeyVersionsRequest>().http("GET /v1/{parent=namespaces/*/keys/*}/versions"),
    mutation::<kms::RotateKeyRequest>().http("POST /v1/{name=namespaces/*/keys/*}:rotate"),
    mutation::<kms::ActivateKeyVersionRequest>().http("POST /v1/{name=namespaces/*/keys/*}:activateVersion"),
    mutation::<kms::EnableKeyRequest>().http("POST /v1/{name=namespaces/*/keys/*}:enable"),
    mutation::<kms::DisableKeyRequest>().http("POST /v1/{name=namespaces/*/keys/*}:disable"),
    mutation::<kms::DestroyKeyRequest>().http("POST /v1/{name=namespaces/*/keys/*}:destroy"),
    mutation::<kms::RestoreKeyRequest>().http("POST /v1/{name=namespaces/*/keys/*}:restore"),
    query::<kms::GetPublicKeyRequest>().http("GET /v1/{name=namespaces/*/keys|aliases/*}/publicKey"),
    mutation::<kms::ImportKeyRequest>().http("POST /v1/{key.parent=namespaces/*}/keys:import"),
    mutation::<kms::ImportKeyVersionRequest>().http("POST /v1/{name=namespaces/*/keys/*}:importVersion"),
    custom::<kms::ExportKeyVersionRequest>().http("POST /v1/{name=namespaces/*/keys/*}:exportVersion").forwards_approval_as::<kms::ExportKeyVersionRequest>(),
    mutation::<kms::CreateAliasRequest>().http("POST /v1/{parent=namespaces/*}/aliases"),
    query::<kms::ListAliasesRequest>().http("GET /v1/{parent=namespaces/*}/aliases"),
    query::<kms::GetAliasRequest>().http("GET /v1/{name=namespaces/*/aliases/*}"),
    mutation::<kms::UpdateAliasRequest>().http("PATCH /v1/{name=namespaces/*/aliases/*}"),
    mutation::<kms::DeleteAliasRequest>().http("DELETE /v1/{name=namespaces/*/aliases/*}"),
    // Cryptographic operations
    query::<kms::EncryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:encrypt").inline(),
    query::<kms::DecryptRequest>().http("POST /v1/{parent=namespaces/*}:decrypt").inline(),
    query::<kms::ReEncryptRequest>().http("POST /v1/{parent=namespaces/*}:reEncrypt").inline(),
    query::<kms::GenerateDataKeyRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:generateDataKey").inline(),
    query::<kms::SignRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:sign"),
    query::<kms::VerifyRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:verify"),
    query::<kms::GenerateMacRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:generateMac").inline(),
    query::<kms::VerifyMacRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:verifyMac").inline(),
    query::<kms::AsymmetricDecryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:asymmetricDecrypt"),
    query::<kms::GenerateRandomRequest>().http("POST /v1/{parent=namespaces/*}:generateRandom"),
    query::<kms::BatchEncryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchEncrypt"),
    query::<kms::BatchDecryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchDecrypt"),
    query::<kms::BatchReEncryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchReEncrypt"),
    query::<kms::BatchGenerateDataKeysRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchGenerateDataKeys"),
    query::<kms::BatchSignRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchSign"),
    query::<kms::BatchVerifyRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchVerify"),
    query::<kms::BatchGenerateMacsRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchGenerateMacs"),
    query::<kms::BatchVerifyMacsRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchVerifyMacs"),
    query::<kms::BatchAsymmetricDecryptRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:batchAsymmetricDecrypt"),
    bidirectional::<kms::EncryptStreamRequest, _>(),
    bidirectional::<kms::DecryptStreamRequest, _>(),
    // Masking
    query::<kms::MaskRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:mask"),
    query::<kms::UnmaskRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:unmask"),
    query::<kms::RemaskRequest>().http("POST /v1/{name=namespaces/*/keys|aliases/*}:remask"),
    // Data subjects and legal holds. A subject ID must never be in a URL.
    query::<kms::EncryptForSubjectRequest>().http("POST /v1/{parent=namespaces/*}/subjects:encrypt"),
    query::<kms::DecryptForSubjectRequest>().http("POST /v1/{parent=namespaces/*}/subjects:decrypt"),
    query::<kms::LookupSubjectsRequest>().http("POST /v1/{parent=namespaces/*}/subjects:lookup"),
    query::<kms::ListSubjectsRequest>().http("GET /v1/{parent=namespaces/*}/subjects"),
    mutation::<kms::CreateSubjectsRequest>().http("POST /v1/{parent=namespaces/*}/subjects:create"),
    mutation::<kms::EraseSubjectsRequest>().http("POST /v1/{parent=namespaces/*}/subjects:erase"),
    relayed::<kms::GetErasureReceiptRequest>().http("POST /v1/{name=namespaces/*/subjects/*}:getReceipt"),
    mutation::<kms::PurgeSubjectsRequest>().http("POST /v1/{parent=namespaces/*}/subjects:purge"),
    mutation::<kms::CreateHoldRequest>().http("POST /v1/{name=namespaces/*/holds/*}"),
    query::<kms::ListHoldsRequest>().http("GET /v1/{parent=namespaces/*}/holds"),
    mutation::<kms::DeleteHoldRequest>().http("DELETE /v1/{name=namespaces/*/holds/*}"),
    // ACME. Its clients reach the last seven through `/acme/`.
    mutation::<ca::CreateAcmeKeyRequest>().http("POST /v1/{profile=namespaces/*/certificateProfiles/*}:createAcmeKey"),
    query::<ca::ListAcmeKeysRequest>().http("GET /v1/{parent=namespaces/*}/acmeKeys"),
    mutation::<ca::DeleteAcmeKeyRequest>().http("DELETE /v1/{name=namespaces/*/acmeKeys/*}"),
    query::<ca::ListAcmeAccountsRequest>().http("GET /v1/{parent=namespaces/*}/acmeAccounts"),
    mutation::<ca::DeactivateAcmeAccountRequest>().http("POST /v1/{name=namespaces/*/acmeAccounts/*}:deactivate"),
    mutation::<ca::CreateAcmeAccountRequest>().http("POST /v1/acme:createAccount"),
    mutation::<ca::UpdateAcmeAccountRequest>().http("POST /v1/acme:updateAccount"),
    mutation::<ca::CreateAcmeOrderRequest>().http("POST /v1/acme:createOrder"),
    mutation::<ca::UpdateAcmeAuthorizationRequest>().http("POST /v1/acme:updateAuthorization"),
    mutation::<ca::FinalizeAcmeOrderRequest>().http("POST /v1/acme:finalizeOrder"),
    mutation::<ca::RevokeAcmeCertificateRequest>().http("POST /v1/acme:revokeCertificate"),
    query::<ca::ReadAcmeResourceRequest>().http("POST /v1/acme:read"),
    // Registration entries and revocations
    mutation::<ca::CreateEntryRequest>().http("POST /v1/{parent=namespaces/*}/entries body=entry"),
    query::<ca::ListEntriesRequest>().http("GET /v1/{parent=namespaces/*}/entries"),
    query::<ca::GetEntryRequest>().http("GET /v1/{name=namespaces/*/entries/*}"),
    mutation::<ca::UpdateEntryRequest>().http("PATCH /v1/{entry.name=namespaces/*/entries/*} body=entry"),
    mutation::<ca::DeleteEntryRequest>().http("DELETE /v1/{name=namespaces/*/entries/*}"),
    mutation::<ca::BatchWriteEntriesRequest>().http("POST /v1/{parent=namespaces/*}/entries:batchWrite"),
    server_streaming::<ca::WatchEntriesRequest, _>(),
    mutation::<ca::QuarantineIdentityRequest>().http("POST /v1/{parent=namespaces/*}/identities:quarantine"),
    mutation::<ca::ReleaseIdentityRequest>().http("POST /v1/{parent=namespaces/*}/identities:release"),
    mutation::<ca::RevokeSvidsRequest>().http("POST /v1/{parent=namespaces/*}/svids:revoke"),
    query::<ca::ListRevocationsRequest>().http("GET /v1/{parent=namespaces/*}/revocations"),
    // Agents
    mutation::<ca::SetAttestorRequest>().http("PUT /v1/{attestor.name=attestors/*} body=attestor"),
    query::<ca::ListAttestorsRequest>().http("GET /v1/attestors"),
    mutation::<ca::DeleteAttestorRequest>().http("DELETE /v1/{name=attestors/*}"),
    mutation::<ca::AttestRequest>().http("POST /v1/agents:attest"),
    mutation::<ca::RedeemTokenRequest>().http("POST /v1/agents:redeemToken"),
    mutation::<ca::AckBundleRequest>().http("POST /v1/agents:ackBundle"),
    query::<ca::ListAgentsRequest>().http("GET /v1/agents"),
    mutation::<ca::RevokeAgentRequest>().http("POST /v1/{name=agents/*}:revoke"),
    mutation::<ca::DeleteAgentRequest>().http("DELETE /v1/{name=agents/*}"),
    server_streaming::<ca::WatchRequest, _>(),
    // Issuance, authorities and federation
    relayed::<ca::IssueX509SvidRequest>().http("POST /v1/{entry=namespaces/*/entries/*}:issueX509Svid").inline(),
    relayed::<ca::IssueJwtSvidRequest>().http("POST /v1/{entry=namespaces/*/entries/*}:issueJwtSvid").inline(),
    relayed::<ca::IssueCertificateRequest>().http("POST /v1/{parent=namespaces/*}:issueCertificate").inline(),
    query::<ca::GetBundleRequest>().http("GET /v1/bundle"),
    query::<ca::ListAuthoritiesRequest>().http("GET /v1/authorities"),
    mutation::<ca::RotateAuthoritiesRequest>().http("POST /v1/authorities:rotate"),
    mutation::<ca::TaintAuthorityRequest>().http("POST /v1/{name=authorities/*}:taint"),
    query::<ca::GetApiTlsRequest>().http("GET /v1/apiTls"),
    mutation::<ca::PrepareApiRootRequest>().http("POST /v1/apiTls:prepareRoot"),
    mutation::<ca::ActivateApiRootRequest>().http("POST /v1/apiTls:activateRoot"),
    mutation::<ca::SetApiNamesRequest>().http("POST /v1/apiTls:setNames"),
    mutation::<ca::SetRelationshipRequest>().http("PUT /v1/relationships/{relationship.trust_domain} body=relationship"),
    query::<ca::ListRelationshipsRequest>().http("GET /v1/relationships"),
    mutation::<ca::DeleteRelationshipRequest>().http("DELETE /v1/relationships/{trust_domain}"),
    // Certificate issuers, profiles and certificates
    mutation::<ca::CreateCertificateIssuerRequest>().http("POST /v1/certificateIssuers"),
    query::<ca::ListCertificateIssuersRequest>().http("GET /v1/certificateIssuers"),
    query::<ca::GetCertificateIssuerRequest>().http("GET /v1/{name=certificateIssuers/*}"),
    mutation::<ca::UpdateCertificateIssuerRequest>().http("PATCH /v1/{issuer.name=certificateIssuers/*} body=issuer"),
    mutation::<ca::RenewCertificateIssuerRequest>().http("POST /v1/{name=certificateIssuers/*}:renew"),
    mutation::<ca::ImportCertificateChainRequest>().http("POST /v1/{name=certificateIssuers/*}:importChain"),
    mutation::<ca::DeleteCertificateIssuerRequest>().http("DELETE /v1/{name=certificateIssuers/*}"),
    query::<ca::GetCrlRequest>().http("GET /v1/{name=certificateIssuers/*}/crl"),
    mutation::<ca::SetCertificateProfileRequest>().http("PUT /v1/{profile.name=namespaces/*/certificateProfiles/*} body=profile"),
    query::<ca::ListCertificateProfilesRequest>().http("GET /v1/{parent=namespaces/*}/certificateProfiles"),
    query::<ca::GetCertificateProfileRequest>().http("GET /v1/{name=namespaces/*/certificateProfiles/*}"),
    mutation::<ca::DeleteCertificateProfileRequest>().http("DELETE /v1/{name=namespaces/*/certificateProfiles/*}"),
    mutation::<ca::CreateCertificateRequest>().http("POST /v1/{profile=namespaces/*/certificateProfiles/*}:issue"),
    query::<ca::ListCertificatesRequest>().http("GET /v1/{parent=namespaces/*}/certificates"),
    query::<ca::GetCertificateRequest>().http("GET /v1/{name=namespaces/*/certificates/*}"),
    mutation::<ca::RevokeCertificateRequest>().http("POST /v1/{parent=namespaces/*}/certificates:revoke"),
    // Namespaces, operators and approvals
    mutation::<cluster::CreateNamespaceRequest>().http("POST /v1/namespaces body=namespace"),
    query::<cluster::ListNamespacesRequest>().http("GET /v1/namespaces"),
    query::<cluster::GetNamespaceRequest>().http("GET /v1/{name=namespaces/*}"),
    mutation::<cluster::UpdateNamespaceRequest>().http("PATCH /v1/{namespace.name=namespaces/*} body=namespace"),
    mutation::<cluster::ReleaseNamespaceRequest>().http("POST /v1/{name=namespaces/*}:release"),
    mutation::<cluster::DestroyNamespaceRequest>().http("POST /v1/{name=namespaces/*}:destroy"),
    mutation::<cluster::RestoreNamespaceRequest>().http("POST /v1/{name=namespaces/*}:restore"),
    mutation::<cluster::EnrollOperatorRequest>().http("POST /v1/operators:enroll"),
    query::<cluster::ListOperatorsRequest>().http("GET /v1/operators"),
    mutation::<cluster::RevokeOperatorRequest>().http("POST /v1/{name=operators/*}:revoke"),
    mutation::<cluster::SuspendOperatorRequest>().http("POST /v1/{name=operators/*}:suspend"),
    mutation::<cluster::ResumeOperatorRequest>().http("POST /v1/{name=operators/*}:resume"),
    mutation::<cluster::RenewOperatorRequest>().http("POST /v1/{name=operators/*}:renew"),
    mutation::<cluster::GrantRoleRequest>().http("POST /v1/bindings:grant body=binding"),
    mutation::<cluster::RevokeRoleRequest>().http("POST /v1/bindings:revoke body=binding"),
    query::<cluster::ListBindingsRequest>().http("GET /v1/bindings"),
    mutation::<cluster::CreateApprovalRequest>().http("POST /v1/approvals"),
    query::<cluster::ListApprovalsRequest>().http("GET /v1/approvals"),
    query::<cluster::GetApprovalRequest>().http("GET /v1/{name=approvals/*}"),
    mutation::<cluster::ApproveRequest>().http("POST /v1/{name=approvals/*}:approve"),
    mutation::<cluster::DeleteApprovalRequest>().http("DELETE /v1/{name=approvals/*}"),
    query::<cluster::GetApprovalRulesRequest>().http("GET /v1/approvalRules"),
    mutation::<cluster::SetApprovalRulesRequest>().http("PUT /v1/approvalRules body=rules"),
    // Policies
    mutation::<access::ApplyPoliciesRequest>().http("POST /v1/policies:apply"),
    query::<access::ListPoliciesRequest>().http("GET /v1/policies"),
    // Policy evaluation
    query::<access::EvaluatePoliciesRequest>().http("POST /v1/policies:evaluate"),

    // Groups
    mutation::<access::CreateGroupRequest>().http("POST /v1/groups"),
    query::<access::ListGroupsRequest>().http("GET /v1/groups"),
    query::<access::GetGroupRequest>().http("GET /v1/{name=groups/*}"),
    mutation::<access::UpdateGroupRequest>().http("PATCH /v1/{name=groups/*}"),
    mutation::<access::DeleteGroupRequest>().http("DELETE /v1/{name=groups/*}"),
    // Issuers, logins and access tokens
    mutation::<access::SetIssuerRequest>().http("PUT /v1/{issuer.name=issuers/*} body=issuer"),
    mutation::<access::DeleteIssuerRequest>().http("DELETE /v1/{name=issuers/*}"),
    query::<access::ListIssuersRequest>().http("GET /v1/issuers"),
    mutation::<access::CreateScimTokenRequest>().http("POST /v1/{issuer=issuers/*}:createScimToken"),
    custom::<access::GetLoginOptionsRequest>().http("GET /v1/loginOptions"),
    mutation::<access::LoginRequest>().http("POST /v1/login"),
    mutation::<access::LogoutRequest>().http("POST /v1/logout"),
    mutation::<access::CreateAccessTokenRequest>().http("POST /v1/accessTokens"),
    custom::<access::CreateLoginLinkRequest>().http("POST /v1/loginLinks").wraps::<access::CreateLoginLinkRequest>(),
    mutation::<access::RedeemLoginLinkRequest>().http("POST /v1/loginLinks:redeem"),
    query::<access::ListAccessTokensRequest>().http("GET /v1/accessTokens"),
    mutation::<access::RevokeAccessTokensRequest>().http("POST /v1/accessTokens:revoke"),

    // SCIM and security events
    mutation::<access::PutUserRequest>().http("POST /v1/{parent=issuers/*}/users:put"),
    mutation::<access::DeleteUserRequest>().http("DELETE /v1/{name=issuers/*/users/*}"),
    query::<access::ListUsersRequest>().http("GET /v1/{parent=issuers/*}/users"),
    mutation::<access::PutScimGroupRequest>().http("POST /v1/{parent=issuers/*}/groups:put"),
    mutation::<access::DeleteScimGroupRequest>().http("DELETE /v1/{name=issuers/*/groups/*}"),
    query::<access::ListScimGroupsRequest>().http("GET /v1/{parent=issuers/*}/groups"),
    mutation::<access::ReceiveSecurityEventRequest>().http("POST /v1/{issuer=issuers/*}:receiveSecurityEvent"),
    mutation::<access::SetRiskRequest>().http("POST /v1/signals:setRisk"),
    query::<access::ListSignalsRequest>().http("GET /v1/signals"),

    // Traffic between services
    mutation::<access::ReportPostureRequest>().http("POST /v1/mesh:reportPosture"),
    server_streaming::<access::WatchMeshRequest, _>(),
    query::<access::ReportTrafficRequest>().http("POST /v1/mesh:reportTraffic"),
    query::<access::GetPolicyStatusRequest>().http("GET /v1/policyStatus"),

    // The cluster and its nodes
    custom::<cluster::InitRequest>(),
    query::<cluster::GetStatusRequest>().http("GET /v1/cluster"),
    custom::<cluster::GetTrustDocumentRequest>().http("GET /v1/cluster/trustDocument"),
    query::<cluster::WhoAmIRequest>().http("GET /v1/whoami"),
    mutation::<cluster::CreateJoinTokenRequest>().http("POST /v1/tokens"),
    query::<cluster::ListJoinTokensRequest>().http("GET /v1/tokens"),
    mutation::<cluster::RevokeJoinTokenRequest>().http("POST /v1/{name=tokens/*}:revoke"),
    mutation::<cluster::RedeemNodeTokenRequest>().http("POST /v1/nodes:redeemToken"),
    relayed::<cluster::DrainNodeRequest>().http("POST /v1/nodes/{node}:drain"),
    mutation::<cluster::PromoteNodeRequest>().http("POST /v1/nodes/{node}:promote"),
    mutation::<cluster::RemoveNodeRequest>().http("POST /v1/nodes/{node}:remove"),
    relayed::<cluster::TransferLeaderRequest>().http("POST /v1/cluster:transferLeader"),
    mutation::<cluster::SetLeaseRequest>().http("POST /v1/cluster:setLease"),
    mutation::<cluster::SetLimitsRequest>().http("POST /v1/cluster:setLimits"),
    mutation::<cluster::ResetTimeRequest>().http("POST /v1/cluster:resetTime"),
    mutation::<cluster::ConfirmTimeRequest>().http("POST /v1/cluster:confirmTime"),
    mutation::<cluster::UpgradeRequest>().http("POST /v1/cluster:upgrade"),
    mutation::<cluster::StartRecoveryRequest>().http("POST /v1/recovery:start"),
    query::<cluster::GetRecoveryRequest>().http("GET /v1/recovery"),
    mutation::<cluster::FinishRecoveryRequest>().http("POST /v1/recovery:finish"),
    custom::<cluster::GetPinsRequest>(),
    server_streaming::<cluster::CreateBackupRequest, _>(),
    query::<cluster::ListBackupsRequest>().http("GET /v1/backups"),
    // Seals and the root key
    custom::<cluster::SealServiceGetStatusRequest>().http("GET /v1/seal"),
    custom::<cluster::SealRequest>().http("POST /v1/seal:seal").forwards_approval_as::<cluster::SealRequest>(),
    custom::<cluster::UnsealRequest>().http("POST /v1/seal:unseal"),
    custom::<cluster::AddSealRequest>().http("POST /v1/seal/slots").forwards_approval_as::<cluster::AddSealRequest>(),
    custom::<cluster::DeleteSealRequest>().http("DELETE /v1/seal/slots/{slot}").forwards_approval_as::<cluster::DeleteSealRequest>(),
    custom::<cluster::RecoverOperatorRequest>(),
    mutation::<cluster::SetPeerUnsealRequest>().http("POST /v1/cluster:setPeerUnseal"),
    mutation::<cluster::ApproveUnsealRequest>().http("POST /v1/nodes/{node}:approveUnseal"),
    mutation::<cluster::CancelUnsealGrantRequest>().http("POST /v1/nodes/{node}:cancelUnsealGrant"),
    query::<cluster::GetRootKeyRequest>().http("GET /v1/rootKey"),
    mutation::<cluster::RotateRootKeyRequest>().http("POST /v1/rootKey:rotate"),
    mutation::<cluster::CancelRootKeyRotationRequest>().http("POST /v1/rootKey:cancelRotation"),
    // Detection and response
    mutation::<security::SetRuleRequest>().http("PUT /v1/{name=rules/*}"),
    mutation::<security::DeleteRuleRequest>().http("DELETE /v1/{name=rules/*}"),
    query::<security::ListRulesRequest>().http("GET /v1/rules"),
    mutation::<security::SetIndicatorListRequest>().http("PUT /v1/{name=indicatorLists/*}"),
    mutation::<security::DeleteIndicatorListRequest>().http("DELETE /v1/{name=indicatorLists/*}"),
    query::<security::ListIndicatorListsRequest>().http("GET /v1/indicatorLists"),
    mutation::<security::CreateCanaryRequest>().http("POST /v1/canaries/{key=namespaces/*/keys/*}"),
    mutation::<security::DeleteCanaryRequest>().http("DELETE /v1/canaries/{key=namespaces/*/keys/*}"),
    query::<security::ListCanariesRequest>().http("GET /v1/canaries"),
    mutation::<security::CreateWindowRequest>().http("POST /v1/{name=windows/*}"),
    mutation::<security::DeleteWindowRequest>().http("DELETE /v1/{name=windows/*}"),
    query::<security::ListWindowsRequest>().http("GET /v1/windows"),
    query::<security::ListFindingsRequest>().http("GET /v1/findings"),
    query::<security::GetFindingRequest>().http("GET /v1/{name=findings/*}"),
    mutation::<security::ResolveFindingRequest>().http("POST /v1/{name=findings/*}:resolve"),
    query::<security::ListResponsesRequest>().http("GET /v1/responses"),
    mutation::<security::UndoResponseRequest>().http("POST /v1/{name=responses/*}:undo"),
    query::<security::GetSecuritySettingsRequest>().http("GET /v1/security/settings"),
    mutation::<security::UpdateSecuritySettingsRequest>().http("PATCH /v1/security/settings"),
    relayed::<security::GetSecurityStatusRequest>().http("GET /v1/security/status"),
    relayed::<security::GetServiceGraphRequest>().http("GET /v1/security/serviceGraph"),
    query::<compliance::GetComplianceStatusRequest>().http("GET /v1/compliance/status"),
    server_streaming::<compliance::GenerateComplianceReportRequest, _>(),
    mutation::<compliance::CreateExceptionRequest>().http("POST /v1/{name=exceptions/*}"),
    mutation::<compliance::DeleteExceptionRequest>().http("DELETE /v1/{name=exceptions/*}"),
    query::<compliance::ListExceptionsRequest>().http("GET /v1/exceptions"),
    // Audit logs
    query::<audit::ListRecordsRequest>().http("GET /v1/audit/records"),
    query::<audit::SearchRequest>().http("GET /v1/audit/records:search"),
    query::<audit::GetHeadsRequest>().http("GET /v1/audit/heads"),
    query::<audit::GetInclusionProofRequest>().http("GET /v1/audit/inclusionProof"),
    query::<audit::GetConsistencyProofRequest>().http("GET /v1/audit/consistencyProof"),
    query::<audit::ReadLeavesRequest>().http("GET /v1/audit/leaves"),
    server_streaming::<audit::TailRequest, _>(),
];

/// Returns the operation with the name `Service.Method`.
pub(crate) fn find(name: &str) -> Option<&'static Operation> {
    OPERATIONS.iter().find(|operation| operation.name == name)
}

#[cfg(test)]
mod tests {
    use types::Action;
    use types::action::ActionKind;

    use super::*;
    use crate::common::descriptors;
    use crate::pipeline::operation::Handler;

    /// These work only on the admin socket, which does not serve HTTP.
    const WITHOUT_HTTP: [&str; 3] = ["ClusterService.Init", "RecoveryService.GetPins", "SealService.RecoverOperator"];

    #[test]
    fn registry_matches_proto_files() {
        let is_public = |package: &str| {
            package.starts_with("chancery.") && !["chancery.raft.v1", "chancery.member.v1"].contains(&package)
        };
        let mut count = 0;
        for service in
            descriptors::pool().expect("descriptors").services().filter(|service| is_public(service.package_name()))
        {
            for rpc in service.methods() {
                let name = format!("{}.{}", service.name(), rpc.name());
                let operation = find(&name).unwrap_or_else(|| panic!("add {name} to OPERATIONS"));
                let is_unary = !rpc.is_server_streaming();
                assert_eq!(matches!(operation.handler, Handler::Unary(_)), is_unary, "{name}");
                assert_eq!(
                    operation.http.is_some(),
                    is_unary && !WITHOUT_HTTP.contains(&name.as_str()),
                    "{name}: HTTP route"
                );
                let (request, response) = (operation.message_types)();
                assert!(request.ends_with(&format!("::{}", rpc.input().name())), "{name} takes {request}");
                assert!(response.ends_with(&format!("::{}", rpc.output().name())), "{name} returns {response}");
                let is_mutation = Action::parse(&name).is_some_and(|action| action.kind() == ActionKind::Mutate);
                assert!(
                    !is_mutation || operation.forwarded.is_some() || WITHOUT_HTTP.contains(&name.as_str()),
                    "{name}"
                );
                count += 1;
            }
        }
        assert_eq!(count, OPERATIONS.len(), "an operation is listed twice or has no RPC");
    }
}
