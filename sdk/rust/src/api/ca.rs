//! Clients for the SPIFFE certificate authority services.

use super::service;

service! {
    /// Client for workload registration entries.
    Entries in ca, from entries;
    /// Creates a registration entry.
    mutate create(CreateEntryRequest) -> Entry;
    /// Updates a registration entry.
    mutate update(UpdateEntryRequest) -> Entry;
    /// Deletes a registration entry.
    mutate delete(DeleteEntryRequest) -> DeleteEntryResponse;
    /// Deletes, updates and creates multiple entries atomically.
    mutate batch_write(BatchWriteEntriesRequest) -> BatchWriteEntriesResponse;
    /// Returns a registration entry.
    read get(GetEntryRequest) -> Entry;
    /// Lists one page of a namespace's entries, ordered by name.
    read list(ListEntriesRequest) -> ListEntriesResponse;
    /// Streams all current entries, followed by changes.
    stream watch(WatchEntriesRequest) -> WatchEntriesResponse;
}

service! {
    /// Client for quarantining and revoking workload identities.
    Identities in ca, from identities;
    /// Quarantines an identity: its SVIDs are rejected and no new ones are issued.
    mutate quarantine(QuarantineIdentityRequest) -> Revocation;
    /// Releases an identity from quarantine.
    mutate release(ReleaseIdentityRequest) -> Revocation;
    /// Revokes the SVIDs issued so far to a workload identity, which forces their replacement.
    mutate revoke(RevokeSvidsRequest) -> Revocation;
    /// Lists one page of a namespace's quarantined and revoked identities.
    read list(ListRevocationsRequest) -> ListRevocationsResponse;
}

service! {
    /// Client for federation with other trust domains.
    Federations in ca, from federations;
    /// Creates or updates a federation relationship.
    mutate set(SetRelationshipRequest) -> Relationship;
    /// Deletes a federation relationship.
    mutate delete(DeleteRelationshipRequest) -> DeleteRelationshipResponse;
    /// Lists one page of federation relationships, ordered by name.
    read list(ListRelationshipsRequest) -> ListRelationshipsResponse;
}

service! {
    /// Client for agent enrollment and management.
    Agents in ca, from agents;
    /// Enrolls this client's key as an agent, using a join token.
    mutate redeem_token(RedeemTokenRequest) -> Agent;
    /// Enrolls this client's key as an agent, using platform attestation.
    mutate attest(AttestRequest) -> Agent;
    /// Creates or updates an attestor, which defines who may enroll by attestation.
    mutate set_attestor(SetAttestorRequest) -> Attestor;
    /// Deletes an attestor.
    mutate delete_attestor(DeleteAttestorRequest) -> DeleteAttestorResponse;
    /// Lists one page of attestors, ordered by name.
    read list_attestors(ListAttestorsRequest) -> ListAttestorsResponse;
    /// Lists one page of agents, ordered by name.
    read list(ListAgentsRequest) -> ListAgentsResponse;
    /// Bans an agent.
    mutate revoke(RevokeAgentRequest) -> Agent;
    /// Deletes an agent's enrollment. The agent may enroll again.
    mutate delete(DeleteAgentRequest) -> DeleteAgentResponse;
    /// Streams the calling agent's registration entries and trust bundle, and sends them again on every change.
    stream watch(WatchRequest) -> WatchResponse;
    /// Reports that the calling agent has sent a trust bundle to all connected workloads.
    local ack_bundle(AckBundleRequest) -> AckBundleResponse;
}

service! {
    /// Client for issuing SVIDs and certificates.
    Svids in ca, from svids;
    /// Issues an X.509-SVID for one of the calling agent's entries.
    read issue_x509(IssueX509SvidRequest) -> IssueX509SvidResponse;
    /// Issues a JWT-SVID for one of the calling agent's entries.
    read issue_jwt(IssueJwtSvidRequest) -> IssueJwtSvidResponse;
    /// Issues a certificate for a program that does not support SPIFFE.
    read issue_certificate(IssueCertificateRequest) -> IssueCertificateResponse;
}

service! {
    /// Client for the trust bundle.
    Bundles in ca, from bundles;
    /// Returns the current trust bundle.
    read get(GetBundleRequest) -> Bundle;
}

service! {
    /// Client for the voters' certificate authorities, and for the API roots: the CAs that sign the nodes' TLS serving
    /// certificates.
    Authorities in ca, from authorities;
    /// Lists all authorities.
    read list(ListAuthoritiesRequest) -> ListAuthoritiesResponse;
    /// Starts an early rotation of every active CA. Each keeps signing until its successor can be activated.
    mutate rotate(RotateAuthoritiesRequest) -> RotateAuthoritiesResponse;
    /// Taints an authority, marking its key as possibly compromised.
    mutate taint(TaintAuthorityRequest) -> Authority;
    /// Returns the CAs that sign the nodes' serving certificates (the API roots), and the extra DNS names and IP
    /// addresses in those certificates.
    read get_api_tls(GetApiTlsRequest) -> ApiTls;
    /// Generates the next API root.
    mutate prepare_api_root(PrepareApiRootRequest) -> ApiTls;
    /// Activates the prepared API root, so that it signs the nodes' serving certificates.
    mutate activate_api_root(ActivateApiRootRequest) -> ApiTls;
    /// Replaces the extra names in every node's serving certificates.
    mutate set_api_names(SetApiNamesRequest) -> ApiTls;
}
