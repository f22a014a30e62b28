//! The feature's RPCs. One line here gives an RPC its gRPC method, its HTTP route and its forwarding.

use kernel::pipeline::operation::{Operation, custom, mutation, query, server_streaming};
use proto::access::v1 as access;
use proto::cluster::v1 as cluster;

#[rustfmt::skip]
pub(crate) static OPERATIONS: &[Operation] = &[
    // Namespaces, operators and approvals
    mutation::<_, cluster::CreateNamespaceRequest>().http("POST /v1/namespaces body=namespace"),
    query::<_, cluster::ListNamespacesRequest>().http("GET /v1/namespaces"),
    query::<_, cluster::GetNamespaceRequest>().http("GET /v1/{name=namespaces/*}"),
    mutation::<_, cluster::UpdateNamespaceRequest>().http("PATCH /v1/{namespace.name=namespaces/*} body=namespace"),
    mutation::<_, cluster::ReleaseNamespaceRequest>().http("POST /v1/{name=namespaces/*}:release"),
    mutation::<_, cluster::DestroyNamespaceRequest>().http("POST /v1/{name=namespaces/*}:destroy"),
    mutation::<_, cluster::RestoreNamespaceRequest>().http("POST /v1/{name=namespaces/*}:restore"),
    mutation::<_, cluster::EnrollOperatorRequest>().http("POST /v1/operators:enroll"),
    query::<_, cluster::ListOperatorsRequest>().http("GET /v1/operators"),
    mutation::<_, cluster::RevokeOperatorRequest>().http("POST /v1/{name=operators/*}:revoke"),
    mutation::<_, cluster::SuspendOperatorRequest>().http("POST /v1/{name=operators/*}:suspend"),
    mutation::<_, cluster::ResumeOperatorRequest>().http("POST /v1/{name=operators/*}:resume"),
    mutation::<_, cluster::RenewOperatorRequest>().http("POST /v1/{name=operators/*}:renew"),
    mutation::<_, cluster::GrantRoleRequest>().http("POST /v1/bindings:grant body=binding"),
    mutation::<_, cluster::RevokeRoleRequest>().http("POST /v1/bindings:revoke body=binding"),
    query::<_, cluster::ListBindingsRequest>().http("GET /v1/bindings"),
    mutation::<_, cluster::CreateApprovalRequest>().http("POST /v1/approvals"),
    query::<_, cluster::ValidatePlanRequest>().http("POST /v1/approvals:validate"),
    query::<_, cluster::ListApprovalsRequest>().http("GET /v1/approvals"),
    query::<_, cluster::GetApprovalRequest>().http("GET /v1/{name=approvals/*}"),
    mutation::<_, cluster::ApproveRequest>().http("POST /v1/{name=approvals/*}:approve"),
    mutation::<_, cluster::ExecutePlanRequest>().http("POST /v1/{name=approvals/*}:execute"),
    mutation::<_, cluster::DeleteApprovalRequest>().http("DELETE /v1/{name=approvals/*}"),
    query::<_, cluster::GetApprovalRulesRequest>().http("GET /v1/approvalRules"),
    mutation::<_, cluster::SetApprovalRulesRequest>().http("PUT /v1/approvalRules body=rules"),
    // Policies
    mutation::<_, access::ApplyPoliciesRequest>().http("POST /v1/policies:apply"),
    query::<_, access::ListPoliciesRequest>().http("GET /v1/policies"),
    // Policy evaluation
    query::<_, access::EvaluatePoliciesRequest>().http("POST /v1/policies:evaluate"),
    query::<_, access::ListAccessRequest>().http("GET /v1/accesses"),
    // Groups
    mutation::<_, access::CreateGroupRequest>().http("POST /v1/groups"),
    query::<_, access::ListGroupsRequest>().http("GET /v1/groups"),
    query::<_, access::GetGroupRequest>().http("GET /v1/{name=groups/*}"),
    mutation::<_, access::UpdateGroupRequest>().http("PATCH /v1/{name=groups/*}"),
    mutation::<_, access::DeleteGroupRequest>().http("DELETE /v1/{name=groups/*}"),
    // Identity providers, logins and access tokens
    mutation::<_, access::SetIdentityProviderRequest>()
        .http("PUT /v1/{identity_provider.name=identityProviders/*} body=identity_provider"),
    mutation::<_, access::DeleteIdentityProviderRequest>().http("DELETE /v1/{name=identityProviders/*}"),
    query::<_, access::ListIdentityProvidersRequest>().http("GET /v1/identityProviders"),
    mutation::<_, access::CreateScimTokenRequest>()
        .http("POST /v1/{identity_provider=identityProviders/*}:createScimToken"),
    custom::<_, access::GetLoginOptionsRequest>().http("GET /v1/loginOptions"),
    mutation::<_, access::LoginRequest>().http("POST /v1/login"),
    mutation::<_, access::LogoutRequest>().http("POST /v1/logout"),
    mutation::<_, access::CreateAccessTokenRequest>().http("POST /v1/accessTokens"),
    query::<_, access::CreateAwsCredentialsRequest>().http("POST /v1/awsCredentials"),
    custom::<_, access::CreateLoginLinkRequest>().http("POST /v1/loginLinks").forwards::<_, access::CreateLoginLinkRequest>(),
    mutation::<_, access::RedeemLoginLinkRequest>().http("POST /v1/loginLinks:redeem"),
    query::<_, access::ListAccessTokensRequest>().http("GET /v1/accessTokens"),
    mutation::<_, access::RevokeAccessTokensRequest>().http("POST /v1/accessTokens:revoke"),
    mutation::<_, access::RenewAccessTokenRequest>().http("POST /v1/accessTokens:renew"),
    // Login roles
    mutation::<_, access::SetLoginRoleRequest>().http("PUT /v1/{login_role.name=loginRoles/*} body=login_role"),
    mutation::<_, access::DeleteLoginRoleRequest>().http("DELETE /v1/{name=loginRoles/*}"),
    query::<_, access::ListLoginRolesRequest>().http("GET /v1/loginRoles"),
    mutation::<_, access::CreateLoginSecretRequest>().http("POST /v1/{name=loginRoles/*}:createSecret"),
    mutation::<_, access::LoginWithRoleRequest>().http("POST /v1/loginRoles:login"),
    // SCIM and security events
    mutation::<_, access::PutUserRequest>().http("POST /v1/{parent=identityProviders/*}/users:put"),
    mutation::<_, access::DeleteUserRequest>().http("DELETE /v1/{name=identityProviders/*/users/*}"),
    query::<_, access::ListUsersRequest>().http("GET /v1/{parent=identityProviders/*}/users"),
    mutation::<_, access::PutScimGroupRequest>().http("POST /v1/{parent=identityProviders/*}/groups:put"),
    mutation::<_, access::DeleteScimGroupRequest>().http("DELETE /v1/{name=identityProviders/*/groups/*}"),
    query::<_, access::ListScimGroupsRequest>().http("GET /v1/{parent=identityProviders/*}/groups"),
    mutation::<_, access::ReceiveSecurityEventRequest>()
        .http("POST /v1/{identity_provider=identityProviders/*}:receiveSecurityEvent"),
    mutation::<_, access::SetRiskRequest>().http("POST /v1/signals:setRisk"),
    query::<_, access::ListSignalsRequest>().http("GET /v1/signals"),
    // Traffic between services
    mutation::<_, access::ReportPostureRequest>().http("POST /v1/mesh:reportPosture"),
    server_streaming::<_, access::WatchMeshRequest, _>(),
    query::<_, access::ReportTrafficRequest>().http("POST /v1/mesh:reportTraffic"),
    query::<_, access::GetPolicyStatusRequest>().http("GET /v1/policyStatus"),
];
