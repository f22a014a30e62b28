//! Clients for what issuers report about their users: provisioning and security signals.

use super::service;

service! {
    /// Client for provisioned users and groups. Changes need the issuer's SCIM token.
    Scim in access, from scim;
    /// Creates or changes a user.
    mutate put_user(PutUserRequest) -> ScimUser;
    /// Deletes a user and ends their access.
    mutate delete_user(DeleteUserRequest) -> DeleteUserResponse;
    /// Lists one page of users.
    read list_users(ListUsersRequest) -> ListUsersResponse;
    /// Creates or changes a group.
    mutate put_group(PutScimGroupRequest) -> ScimGroup;
    /// Deletes a group.
    mutate delete_group(DeleteScimGroupRequest) -> DeleteScimGroupResponse;
    /// Lists one page of groups.
    read list_groups(ListScimGroupsRequest) -> ListScimGroupsResponse;
}

service! {
    /// Client for security events and risk levels.
    Signals in access, from signals;
    /// Delivers a Security Event Token that an issuer signed.
    mutate receive_event(ReceiveSecurityEventRequest) -> ReceiveSecurityEventResponse;
    /// Sets a principal's risk level.
    mutate set_risk(SetRiskRequest) -> SignalRecord;
    /// Lists one page of the stored signals.
    read list(ListSignalsRequest) -> ListSignalsResponse;
}
