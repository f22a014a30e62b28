//! Clients for what issuers report about their users: provisioning and security signals.

use proto::access::v1::scim_service_client::ScimServiceClient;
use proto::access::v1::signal_service_client::SignalServiceClient;
use proto::access::v1::{
    DeleteScimGroupRequest, DeleteScimGroupResponse, DeleteUserRequest, DeleteUserResponse, ListScimGroupsRequest,
    ListScimGroupsResponse, ListSignalsRequest, ListSignalsResponse, ListUsersRequest, ListUsersResponse,
    PutScimGroupRequest, PutUserRequest, ReceiveSecurityEventRequest, ReceiveSecurityEventResponse, ScimGroup,
    ScimUser, SetRiskRequest, SignalRecord,
};

use super::service;

service! {
    /// Client for provisioned users and groups. Changes need the issuer's SCIM token.
    Scim over ScimServiceClient, from scim;
    /// Creates or changes a user.
    mutate put_user(PutUserRequest) -> ScimUser = put_user;
    /// Deletes a user and ends their access.
    mutate delete_user(DeleteUserRequest) -> DeleteUserResponse = delete_user;
    /// Lists one page of users.
    read list_users(ListUsersRequest) -> ListUsersResponse = list_users;
    /// Creates or changes a group.
    mutate put_group(PutScimGroupRequest) -> ScimGroup = put_scim_group;
    /// Deletes a group.
    mutate delete_group(DeleteScimGroupRequest) -> DeleteScimGroupResponse = delete_scim_group;
    /// Lists one page of groups.
    read list_groups(ListScimGroupsRequest) -> ListScimGroupsResponse = list_scim_groups;
}

service! {
    /// Client for security events and risk levels.
    Signals over SignalServiceClient, from signals;
    /// Delivers a Security Event Token that an issuer signed.
    mutate receive_event(ReceiveSecurityEventRequest) -> ReceiveSecurityEventResponse = receive_security_event;
    /// Sets a principal's risk level.
    mutate set_risk(SetRiskRequest) -> SignalRecord = set_risk;
    /// Lists one page of the stored signals.
    read list(ListSignalsRequest) -> ListSignalsResponse = list_signals;
}
