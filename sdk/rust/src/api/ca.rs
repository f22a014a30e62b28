//! Clients for the SPIFFE certificate authority services.

use proto::ca::v1::agent_service_client::AgentServiceClient;
use proto::ca::v1::authority_service_client::AuthorityServiceClient;
use proto::ca::v1::bundle_service_client::BundleServiceClient;
use proto::ca::v1::entry_service_client::EntryServiceClient;
use proto::ca::v1::federation_service_client::FederationServiceClient;
use proto::ca::v1::identity_service_client::IdentityServiceClient;
use proto::ca::v1::svid_service_client::SvidServiceClient;
use proto::ca::v1::{
    AckBundleRequest, AckBundleResponse, ActivateApiRootRequest, Agent, ApiTls, AttestRequest, Attestor, Authority,
    BatchWriteEntriesRequest, BatchWriteEntriesResponse, Bundle, CreateEntryRequest, DeleteAgentRequest,
    DeleteAgentResponse, DeleteAttestorRequest, DeleteAttestorResponse, DeleteEntryRequest, DeleteEntryResponse,
    DeleteRelationshipRequest, DeleteRelationshipResponse, Entry, GetApiTlsRequest, GetBundleRequest, GetEntryRequest,
    IssueCertificateRequest, IssueCertificateResponse, IssueJwtSvidRequest, IssueJwtSvidResponse, IssueX509SvidRequest,
    IssueX509SvidResponse, ListAgentsRequest, ListAgentsResponse, ListAttestorsRequest, ListAttestorsResponse,
    ListAuthoritiesRequest, ListAuthoritiesResponse, ListEntriesRequest, ListEntriesResponse, ListRelationshipsRequest,
    ListRelationshipsResponse, ListRevocationsRequest, ListRevocationsResponse, PrepareApiRootRequest,
    QuarantineIdentityRequest, RedeemTokenRequest, Relationship, ReleaseIdentityRequest, Revocation,
    RevokeAgentRequest, RevokeSvidsRequest, RotateAuthoritiesRequest, RotateAuthoritiesResponse, SetApiNamesRequest,
    SetAttestorRequest, SetRelationshipRequest, TaintAuthorityRequest, UpdateEntryRequest, WatchEntriesRequest,
    WatchEntriesResponse, WatchRequest, WatchResponse,
};

use super::service;

service! {
    /// Client for workload registration entries.
    Entries over EntryServiceClient, from entries;
    /// Creates a registration entry.
    mutate create(CreateEntryRequest) -> Entry = create_entry;
    /// Updates a registration entry.
    mutate update(UpdateEntryRequest) -> Entry = update_entry;
    /// Deletes a registration entry.
    mutate delete(DeleteEntryRequest) -> DeleteEntryResponse = delete_entry;
    /// Deletes, updates and creates multiple entries atomically.
    mutate batch_write(BatchWriteEntriesRequest) -> BatchWriteEntriesResponse = batch_write_entries;
    /// Returns a registration entry.
    read get(GetEntryRequest) -> Entry = get_entry;
    /// Lists one page of a namespace's entries, ordered by name.
    read list(ListEntriesRequest) -> ListEntriesResponse = list_entries;
    /// Streams all current entries, followed by changes.
    stream watch(WatchEntriesRequest) -> WatchEntriesResponse = watch_entries;
}

service! {
    /// Client for quarantining and revoking workload identities.
    Identities over IdentityServiceClient, from identities;
    /// Quarantines an identity: its SVIDs are rejected and no new ones are issued.
    mutate quarantine(QuarantineIdentityRequest) -> Revocation = quarantine_identity;
    /// Releases an identity from quarantine.
    mutate release(ReleaseIdentityRequest) -> Revocation = release_identity;
    /// Revokes the SVIDs issued so far to a workload identity, which forces their replacement.
    mutate revoke(RevokeSvidsRequest) -> Revocation = revoke_svids;
    /// Lists one page of a namespace's quarantined and revoked identities.
    read list(ListRevocationsRequest) -> ListRevocationsResponse = list_revocations;
}

service! {
    /// Client for federation with other trust domains.
    Federations over FederationServiceClient, from federations;
    /// Creates or updates a federation relationship.
    mutate set(SetRelationshipRequest) -> Relationship = set_relationship;
    /// Deletes a federation relationship.
    mutate delete(DeleteRelationshipRequest) -> DeleteRelationshipResponse = delete_relationship;
    /// Lists one page of federation relationships, ordered by name.
    read list(ListRelationshipsRequest) -> ListRelationshipsResponse = list_relationships;
}

service! {
    /// Client for agent enrollment and management.
    Agents over AgentServiceClient, from agents;
    /// Enrolls this client's key as an agent, using a join token.
    mutate redeem_token(RedeemTokenRequest) -> Agent = redeem_token;
    /// Enrolls this client's key as an agent, using platform attestation.
    mutate attest(AttestRequest) -> Agent = attest;
    /// Creates or updates an attestor, which defines who may enroll by attestation.
    mutate set_attestor(SetAttestorRequest) -> Attestor = set_attestor;
    /// Deletes an attestor.
    mutate delete_attestor(DeleteAttestorRequest) -> DeleteAttestorResponse = delete_attestor;
    /// Lists one page of attestors, ordered by name.
    read list_attestors(ListAttestorsRequest) -> ListAttestorsResponse = list_attestors;
    /// Lists one page of agents, ordered by name.
    read list(ListAgentsRequest) -> ListAgentsResponse = list_agents;
    /// Bans an agent.
    mutate revoke(RevokeAgentRequest) -> Agent = revoke_agent;
    /// Deletes an agent's enrollment. The agent may enroll again.
    mutate delete(DeleteAgentRequest) -> DeleteAgentResponse = delete_agent;
    /// Streams the calling agent's registration entries and trust bundle, and sends them again on every change.
    stream watch(WatchRequest) -> WatchResponse = watch;
    /// Reports that the calling agent has sent a trust bundle to all connected workloads.
    local ack_bundle(AckBundleRequest) -> AckBundleResponse = ack_bundle;
}

service! {
    /// Client for issuing SVIDs and certificates.
    Svids over SvidServiceClient, from svids;
    /// Issues an X.509-SVID for one of the calling agent's entries.
    read issue_x509(IssueX509SvidRequest) -> IssueX509SvidResponse = issue_x509_svid;
    /// Issues a JWT-SVID for one of the calling agent's entries.
    read issue_jwt(IssueJwtSvidRequest) -> IssueJwtSvidResponse = issue_jwt_svid;
    /// Issues a certificate for a program that does not support SPIFFE.
    read issue_certificate(IssueCertificateRequest) -> IssueCertificateResponse = issue_certificate;
}

service! {
    /// Client for the trust bundle.
    Bundles over BundleServiceClient, from bundles;
    /// Returns the current trust bundle.
    read get(GetBundleRequest) -> Bundle = get_bundle;
}

service! {
    /// Client for the voters' certificate authorities, and for the API roots: the CAs that sign the nodes' TLS serving
    /// certificates.
    Authorities over AuthorityServiceClient, from authorities;
    /// Lists all authorities.
    read list(ListAuthoritiesRequest) -> ListAuthoritiesResponse = list_authorities;
    /// Starts an early rotation of every active CA. Each keeps signing until its successor can be activated.
    mutate rotate(RotateAuthoritiesRequest) -> RotateAuthoritiesResponse = rotate_authorities;
    /// Taints an authority, marking its key as possibly compromised.
    mutate taint(TaintAuthorityRequest) -> Authority = taint_authority;
    /// Returns the CAs that sign the nodes' serving certificates (the API roots), and the extra DNS names and IP
    /// addresses in those certificates.
    read get_api_tls(GetApiTlsRequest) -> ApiTls = get_api_tls;
    /// Generates the next API root.
    mutate prepare_api_root(PrepareApiRootRequest) -> ApiTls = prepare_api_root;
    /// Activates the prepared API root, so that it signs the nodes' serving certificates.
    mutate activate_api_root(ActivateApiRootRequest) -> ApiTls = activate_api_root;
    /// Replaces the extra names in every node's serving certificates.
    mutate set_api_names(SetApiNamesRequest) -> ApiTls = set_api_names;
}
