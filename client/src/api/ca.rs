//! Workload identities.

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
    DeleteRelationshipRequest, DeleteRelationshipResponse, Distrust, Entry, GetApiTlsRequest, GetBundleRequest,
    GetEntryRequest, IssueCertificateRequest, IssueCertificateResponse, IssueJwtSvidRequest, IssueJwtSvidResponse,
    IssueX509SvidRequest, IssueX509SvidResponse, ListAgentsRequest, ListAgentsResponse, ListAttestorsRequest,
    ListAttestorsResponse, ListAuthoritiesRequest, ListAuthoritiesResponse, ListDistrustedRequest,
    ListDistrustedResponse, ListEntriesRequest, ListEntriesResponse, ListRelationshipsRequest,
    ListRelationshipsResponse, PrepareApiRootRequest, QuarantineIdentityRequest, RedeemAgentTokenRequest, Relationship,
    ReleaseIdentityRequest, RevokeAgentRequest, RevokeSvidsRequest, RotateAuthoritiesRequest,
    RotateAuthoritiesResponse, SetApiNamesRequest, SetAttestorRequest, SetRelationshipRequest, TaintAuthorityRequest,
    UpdateEntryRequest, WatchEntriesRequest, WatchEntriesResponse, WatchRequest, WatchResponse,
};

use super::service;

service! {
    /// Registrations of workloads.
    Entries over EntryServiceClient, from entries;
    /// Registers a workload.
    mutate create(CreateEntryRequest) -> Entry = create_entry;
    /// Replaces what a registration says.
    mutate update(UpdateEntryRequest) -> Entry = update_entry;
    /// Removes a registration.
    mutate delete(DeleteEntryRequest) -> DeleteEntryResponse = delete_entry;
    /// Deletes, updates and creates many registrations at once: all of it is done, or nothing.
    mutate batch_write(BatchWriteEntriesRequest) -> BatchWriteEntriesResponse = batch_write_entries;
    /// Describes one registration.
    read get(GetEntryRequest) -> Entry = get_entry;
    /// One page of the registrations of a namespace, by name.
    read list(ListEntriesRequest) -> ListEntriesResponse = list_entries;
    /// All of them, then what changes.
    stream watch(WatchEntriesRequest) -> WatchEntriesResponse = watch_entries;
}

service! {
    /// Identities that are not to be believed.
    Identities over IdentityServiceClient, from identities;
    /// Believes nothing of an identity, and signs nothing for it.
    mutate quarantine(QuarantineIdentityRequest) -> Distrust = quarantine_identity;
    /// Takes that back.
    mutate release(ReleaseIdentityRequest) -> Distrust = release_identity;
    /// Has SVIDs replaced that were signed until now.
    mutate revoke(RevokeSvidsRequest) -> Distrust = revoke_svids;
    /// One page of what is not believed in a namespace.
    read list(ListDistrustedRequest) -> ListDistrustedResponse = list_distrusted;
}

service! {
    /// Other trust domains.
    Federations over FederationServiceClient, from federations;
    /// Federates with one, or changes how.
    mutate set(SetRelationshipRequest) -> Relationship = set_relationship;
    /// Federates with it no more.
    mutate delete(DeleteRelationshipRequest) -> DeleteRelationshipResponse = delete_relationship;
    /// One page of them, by name.
    read list(ListRelationshipsRequest) -> ListRelationshipsResponse = list_relationships;
}

service! {
    /// Agents.
    Agents over AgentServiceClient, from agents;
    /// Enrols the key of this client's identity with a join token.
    mutate redeem_token(RedeemAgentTokenRequest) -> Agent = redeem_token;
    /// Enrols the key of this client's identity by what a platform vouches for.
    mutate attest(AttestRequest) -> Agent = attest;
    /// Says who may do that.
    mutate set_attestor(SetAttestorRequest) -> Attestor = set_attestor;
    /// Takes that back.
    mutate delete_attestor(DeleteAttestorRequest) -> DeleteAttestorResponse = delete_attestor;
    /// One page of those who may, by name.
    read list_attestors(ListAttestorsRequest) -> ListAttestorsResponse = list_attestors;
    /// One page of the agents, by name.
    read list(ListAgentsRequest) -> ListAgentsResponse = list_agents;
    /// Bans an agent.
    mutate revoke(RevokeAgentRequest) -> Agent = revoke_agent;
    /// Ends an agent's enrolment: it may join anew.
    mutate delete(DeleteAgentRequest) -> DeleteAgentResponse = delete_agent;
    /// The calling agent's entries and bundle, again on every change.
    stream watch(WatchRequest) -> WatchResponse = watch;
    /// Says that the calling agent has pushed a bundle to all its streams.
    local ack_bundle(AckBundleRequest) -> AckBundleResponse = ack_bundle;
}

service! {
    /// Issuance.
    Svids over SvidServiceClient, from svids;
    /// Signs an X.509-SVID for an entry of the calling agent.
    read issue_x509(IssueX509SvidRequest) -> IssueX509SvidResponse = issue_x509_svid;
    /// Signs a JWT-SVID for an entry of the calling agent.
    read issue_jwt(IssueJwtSvidRequest) -> IssueJwtSvidResponse = issue_jwt_svid;
    /// Signs a certificate for a program that knows nothing of SPIFFE.
    read issue_certificate(IssueCertificateRequest) -> IssueCertificateResponse = issue_certificate;
}

service! {
    /// The trust bundle.
    Bundles over BundleServiceClient, from bundles;
    /// The bundle in force.
    read get(GetBundleRequest) -> Bundle = get_bundle;
}

service! {
    /// The voters' authorities.
    Authorities over AuthorityServiceClient, from authorities;
    /// All of them.
    read list(ListAuthoritiesRequest) -> ListAuthoritiesResponse = list_authorities;
    /// Has every authority that signs hand over to its successor.
    mutate rotate(RotateAuthoritiesRequest) -> RotateAuthoritiesResponse = rotate_authorities;
    /// Says that others may know an authority's key.
    mutate taint(TaintAuthorityRequest) -> Authority = taint_authority;
    /// Returns the API roots and the extra API names.
    read api_tls(GetApiTlsRequest) -> ApiTls = get_api_tls;
    /// Generates the next API root.
    mutate prepare_api_root(PrepareApiRootRequest) -> ApiTls = prepare_api_root;
    /// Makes the prepared API root the active one.
    mutate activate_api_root(ActivateApiRootRequest) -> ApiTls = activate_api_root;
    /// Replaces the extra names in every node's serving certificates.
    mutate set_api_names(SetApiNamesRequest) -> ApiTls = set_api_names;
}
