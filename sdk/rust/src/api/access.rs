//! Clients for the services that control access: `chancery.access.v1`.

use proto::access::v1::evaluation_service_client::EvaluationServiceClient;
use proto::access::v1::group_service_client::GroupServiceClient;
use proto::access::v1::issuer_service_client::IssuerServiceClient;
use proto::access::v1::policy_service_client::PolicyServiceClient;
use proto::access::v1::token_service_client::TokenServiceClient;
use proto::access::v1::{
    ApplyPoliciesRequest, ApplyPoliciesResponse, CreateAccessTokenRequest, CreateAccessTokenResponse,
    CreateGroupRequest, CreateLoginLinkRequest, CreateLoginLinkResponse, CreateScimTokenRequest,
    CreateScimTokenResponse, DeleteGroupRequest, DeleteGroupResponse, DeleteIssuerRequest, DeleteIssuerResponse,
    EvaluatePoliciesRequest, EvaluatePoliciesResponse, GetGroupRequest, GetLoginOptionsRequest,
    GetLoginOptionsResponse, Group, Issuer, ListAccessTokensRequest, ListAccessTokensResponse, ListGroupsRequest,
    ListGroupsResponse, ListIssuersRequest, ListIssuersResponse, ListPoliciesRequest, ListPoliciesResponse,
    LoginRequest, LoginResponse, LogoutRequest, LogoutResponse, RedeemLoginLinkRequest, RedeemLoginLinkResponse,
    RevokeAccessTokensRequest, RevokeAccessTokensResponse, SetIssuerRequest, UpdateGroupRequest,
};

use super::service;

service! {
    /// Manages the Cedar policies of the cluster and of each namespace.
    Policies over PolicyServiceClient, from policies;
    /// Creates, replaces and deletes policies of one parent in a single change.
    mutate apply(ApplyPoliciesRequest) -> ApplyPoliciesResponse = apply_policies;
    /// Lists all policies of one parent, with their text.
    read list(ListPoliciesRequest) -> ListPoliciesResponse = list_policies;
}

service! {
    /// Manages groups and their members.
    Groups over GroupServiceClient, from groups;
    /// Creates a group.
    mutate create(CreateGroupRequest) -> Group = create_group;
    /// Adds and removes members, or changes the description.
    mutate update(UpdateGroupRequest) -> Group = update_group;
    /// Deletes a group and its role bindings.
    mutate delete(DeleteGroupRequest) -> DeleteGroupResponse = delete_group;
    /// Returns one group.
    read get(GetGroupRequest) -> Group = get_group;
    /// Lists one page of groups, ordered by name.
    read list(ListGroupsRequest) -> ListGroupsResponse = list_groups;
}

service! {
    /// Manages the issuers whose JWTs the cluster trusts.
    Issuers over IssuerServiceClient, from issuers;
    /// Creates or replaces an issuer.
    mutate set(SetIssuerRequest) -> Issuer = set_issuer;
    /// Deletes an issuer with its logins, tokens, provisioned users and group mappings.
    mutate delete(DeleteIssuerRequest) -> DeleteIssuerResponse = delete_issuer;
    /// Lists one page of issuers.
    read list(ListIssuersRequest) -> ListIssuersResponse = list_issuers;
    /// Creates a bearer token with which an issuer sends SCIM requests.
    mutate create_scim_token(CreateScimTokenRequest) -> CreateScimTokenResponse = create_scim_token;
}

service! {
    /// Shows what the policies would decide.
    Evaluations over EvaluationServiceClient, from evaluations;
    /// Decides hypothetical requests under the current policies, and under proposed ones.
    local evaluate(EvaluatePoliciesRequest) -> EvaluatePoliciesResponse = evaluate_policies;
}

service! {
    /// Issues and revokes logins and access tokens.
    Tokens over TokenServiceClient, from tokens;
    /// Returns the issuers that allow logins, and the cluster's audience. Needs no credential.
    read login_options(GetLoginOptionsRequest) -> GetLoginOptionsResponse = get_login_options;
    /// Exchanges an OpenID Connect ID token for a login. Needs no other credential.
    mutate login(LoginRequest) -> LoginResponse = login;
    /// Revokes the login or access token of this client.
    mutate logout(LogoutRequest) -> LogoutResponse = logout;
    /// Creates a short-lived token that acts as the caller.
    mutate create(CreateAccessTokenRequest) -> CreateAccessTokenResponse = create_access_token;
    /// Creates a one-time code that logs a browser in to the console as the caller.
    mutate create_login_link(CreateLoginLinkRequest) -> CreateLoginLinkResponse = create_login_link;
    /// Exchanges the code of a login link for an access token. Needs no other credential.
    mutate redeem_login_link(RedeemLoginLinkRequest) -> RedeemLoginLinkResponse = redeem_login_link;
    /// Lists one page of logins, access tokens and SCIM tokens.
    read list(ListAccessTokensRequest) -> ListAccessTokensResponse = list_access_tokens;
    /// Revokes one login or token, or all those of a principal.
    mutate revoke(RevokeAccessTokensRequest) -> RevokeAccessTokensResponse = revoke_access_tokens;
}
