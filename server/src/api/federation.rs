//! `FederationService`: other trust domains, whose workloads ours may know.

use ::ca::federation::read_bundle;
use ::ca::{Endpoint, EndpointProfile};
use audit::Detail;
use proto::ca::v1 as wire;
use proto::ca::v1::federation_service_server::FederationService;
use state::{BeliefChange, Command, FederationChange, Reply, State, rows};
use tonic::{Request, Response, Status};
use types::{Action, Reason, Refusal, SpiffeId, TrustDomain};

use super::Api;
use super::macros::request_fields;
use crate::core::StateView;
use crate::filter::listed;
use crate::request::authn::Caller;
use crate::request::mutation::{self, Mutation};
use crate::request::query::{self, Query};
use crate::request::target::Target;
use crate::wire::ca::trust_domain;
use crate::wire::cluster::etag;
use crate::wire::page;
use crate::wire::time::timestamp;

#[tonic::async_trait]
impl FederationService for Api {
    async fn set_relationship(
        &self,
        request: Request<wire::SetRelationshipRequest>,
    ) -> Result<Response<wire::Relationship>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn delete_relationship(
        &self,
        request: Request<wire::DeleteRelationshipRequest>,
    ) -> Result<Response<wire::DeleteRelationshipResponse>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn list_relationships(
        &self,
        request: Request<wire::ListRelationshipsRequest>,
    ) -> Result<Response<wire::ListRelationshipsResponse>, Status> {
        query::serve(&self.node, request).await
    }
}

fn shown(state: &State, name: &TrustDomain, row: &rows::Federation) -> wire::Relationship {
    let (profile, id) = match row.endpoint.as_ref().map(|endpoint| &endpoint.profile) {
        None => (wire::EndpointProfile::Unspecified, String::new()),
        Some(EndpointProfile::Web) => (wire::EndpointProfile::HttpsWeb, String::new()),
        Some(EndpointProfile::Spiffe(id)) => (wire::EndpointProfile::HttpsSpiffe, id.to_string()),
    };
    let status = match (row.document.is_empty(), &row.fetch_error) {
        (false, None) => wire::RelationshipStatus::Ready,
        (false, Some(_)) => wire::RelationshipStatus::Stale,
        (true, None) => wire::RelationshipStatus::Pending,
        (true, Some(_)) => wire::RelationshipStatus::FetchFailed,
    };
    wire::Relationship {
        status: status.into(),
        trust_domain: name.to_string(),
        endpoint_profile: profile.into(),
        endpoint_url: row.endpoint.as_ref().map(|endpoint| endpoint.url.clone()).unwrap_or_default(),
        endpoint_spiffe_id: id,
        sequence: read_bundle(name, &row.document).map_or(0, |bundle| bundle.sequence),
        bundle: row.document.clone(),
        update_time: Some(row).filter(|row| !row.document.is_empty()).and_then(|row| timestamp(row.changed)),
        etag: etag(state, row.revision),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
    }
}

/// The three things that are said of an endpoint, none of which follows from another (Federation §5.1).
fn endpoint(said: &wire::Relationship) -> Result<Option<Endpoint>, Refusal> {
    let invalid = |text: &str| Refusal::new(Reason::InvalidArgument, text);
    let profile = match (said.endpoint_profile(), said.endpoint_spiffe_id.as_str()) {
        (wire::EndpointProfile::Unspecified, "") if said.endpoint_url.is_empty() => return Ok(None),
        (wire::EndpointProfile::Unspecified, _) => return Err(invalid("say the `endpoint_profile` of the endpoint")),
        (wire::EndpointProfile::HttpsWeb, "") => EndpointProfile::Web,
        (wire::EndpointProfile::HttpsWeb, _) => {
            return Err(invalid("`endpoint_spiffe_id` is for the profile HTTPS_SPIFFE"));
        }
        (wire::EndpointProfile::HttpsSpiffe, id) => {
            let id = SpiffeId::parse(id).ok().filter(|id| !id.path().is_empty());
            EndpointProfile::Spiffe(id.ok_or_else(|| invalid("`endpoint_spiffe_id` is not the SPIFFE ID of a server"))?)
        }
    };
    let endpoint = Endpoint { url: said.endpoint_url.clone(), profile };
    endpoint.check()?;
    Ok(Some(endpoint))
}

impl Mutation for wire::SetRelationshipRequest {
    const ACTION: Action = Action::SetRelationship;
    type Answer = wire::Relationship;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let said = self.relationship.clone().unwrap_or_default();
        let change = FederationChange::Set {
            trust_domain: trust_domain(&said.trust_domain)?,
            endpoint: endpoint(&said)?,
            document: Some(said.bundle).filter(|bundle| !bundle.is_empty()),
        };
        desk.as_seen(&said.etag, Command::Beliefs(BeliefChange::Federate(change)))
    }

    fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::Relationship, Refusal> {
        let name = trust_domain(&self.relationship.clone().unwrap_or_default().trust_domain)?;
        let row = desk.state.federation(&name).ok_or_else(|| Refusal::not_found("trust domain", &name))?;
        Ok(shown(desk.state, &name, row))
    }
}

impl Mutation for wire::DeleteRelationshipRequest {
    const ACTION: Action = Action::DeleteRelationship;
    type Answer = wire::DeleteRelationshipResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let trust_domain = trust_domain(&self.trust_domain)?;
        desk.as_seen(&self.etag, Command::Beliefs(BeliefChange::Federate(FederationChange::Delete { trust_domain })))
    }

    fn answer(&self, _desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::DeleteRelationshipResponse, Refusal> {
        Ok(wire::DeleteRelationshipResponse {})
    }
}

impl Query for wire::ListRelationshipsRequest {
    const ACTION: Action = Action::ListRelationships;
    type Answer = wire::ListRelationshipsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListRelationshipsResponse, Detail), Refusal> {
        let after = page::after(&self.page_token, |text| TrustDomain::parse(text).ok())?;
        let (filter, size) = ((self.filter.as_str(), "chancery.ca.v1.Relationship"), page::size(self.page_size)?);
        let found = listed(filter, size, after, |after, size| {
            desk.state.federations_after(after, size).map(|(name, row)| shown(&desk.state, name, row))
        })?;
        let detail = Detail::new().count("items", found.items.len() as u64);
        let next_page_token = page::token(found.next);
        Ok((wire::ListRelationshipsResponse { relationships: found.items, next_page_token }, detail))
    }
}
