//! Clients for the services that control access: `chancery.access.v1`.

use super::service;

service! {
    /// Manages the Cedar policies of the cluster and of each namespace.
    Policies in access, from policies;
    /// Creates, replaces and deletes policies of one parent in a single change.
    mutate apply(ApplyPoliciesRequest) -> ApplyPoliciesResponse;
    /// Lists all policies of one parent, with their text.
    read list(ListPoliciesRequest) -> ListPoliciesResponse;
}

service! {
    /// Manages groups and their members.
    Groups in access, from groups;
    /// Creates a group.
    mutate create(CreateGroupRequest) -> Group;
    /// Adds and removes members, or changes the description.
    mutate update(UpdateGroupRequest) -> Group;
    /// Deletes a group and its role bindings.
    mutate delete(DeleteGroupRequest) -> DeleteGroupResponse;
    /// Returns one group.
    read get(GetGroupRequest) -> Group;
    /// Lists one page of groups, ordered by name.
    read list(ListGroupsRequest) -> ListGroupsResponse;
}

service! {
    /// Manages the issuers whose JWTs the cluster trusts.
    Issuers in access, from issuers;
    /// Creates or replaces an issuer.
    mutate set(SetIssuerRequest) -> Issuer;
    /// Deletes an issuer with its logins, tokens, provisioned users and group mappings.
    mutate delete(DeleteIssuerRequest) -> DeleteIssuerResponse;
    /// Lists one page of issuers.
    read list(ListIssuersRequest) -> ListIssuersResponse;
    /// Creates a bearer token with which an issuer sends SCIM requests.
    mutate create_scim_token(CreateScimTokenRequest) -> CreateScimTokenResponse;
}

service! {
    /// Shows what the policies would decide.
    Evaluations in access, from evaluations;
    /// Decides hypothetical requests under the current policies, and under proposed ones.
    local evaluate(EvaluatePoliciesRequest) -> EvaluatePoliciesResponse;
}

service! {
    /// Issues and revokes logins and access tokens.
    Tokens in access, from tokens;
    /// Returns the issuers that allow logins, and the cluster's audience. Needs no credential.
    read login_options(GetLoginOptionsRequest) -> GetLoginOptionsResponse;
    /// Exchanges an OpenID Connect ID token for a login. Needs no other credential.
    mutate login(LoginRequest) -> LoginResponse;
    /// Revokes the login or access token of this client.
    mutate logout(LogoutRequest) -> LogoutResponse;
    /// Creates a short-lived token that acts as the caller.
    mutate create(CreateAccessTokenRequest) -> CreateAccessTokenResponse;
    /// Creates a one-time code that logs a browser in to the console as the caller.
    mutate create_login_link(CreateLoginLinkRequest) -> CreateLoginLinkResponse;
    /// Exchanges the code of a login link for an access token. Needs no other credential.
    mutate redeem_login_link(RedeemLoginLinkRequest) -> RedeemLoginLinkResponse;
    /// Lists one page of logins, access tokens and SCIM tokens.
    read list(ListAccessTokensRequest) -> ListAccessTokensResponse;
    /// Revokes one login or token, or all those of a principal.
    mutate revoke(RevokeAccessTokensRequest) -> RevokeAccessTokensResponse;
}
