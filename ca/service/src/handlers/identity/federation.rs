//! `FederationService`: manages federation relationships with other trust domains.

use ::ca::federation::parse_bundle;
use ::ca::{Endpoint, EndpointProfile};
use audit::Detail;
use kernel::common::etag::etag;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::{Command, FederationCommand, Reply, State, rows};
use types::{Refusal, ResourceKind, SpiffeId, TrustDomain};

use crate::CaFeature;
use crate::wire::identity::parse_trust_domain;

fn to_wire(state: &State, name: &TrustDomain, row: &rows::Federation) -> wire::Relationship {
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
        sequence: parse_bundle(name, &row.document).map_or(0, |bundle| bundle.sequence),
        bundle: row.document.clone(),
        update_time: Some(row).filter(|row| !row.document.is_empty()).and_then(|row| timestamp(row.changed)),
        etag: etag(state, row.revision),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
    }
}

/// Parses the endpoint's URL, profile and SPIFFE ID. None of them may be inferred from another (SPIFFE Federation
/// §5.1).
fn endpoint(relationship: &wire::Relationship) -> Result<Option<Endpoint>, Refusal> {
    let profile = match (relationship.endpoint_profile(), relationship.endpoint_spiffe_id.as_str()) {
        (wire::EndpointProfile::Unspecified, "") if relationship.endpoint_url.is_empty() => return Ok(None),
        (wire::EndpointProfile::Unspecified, _) => {
            return Err(Refusal::invalid("`endpoint_profile` is required when an endpoint is configured"));
        }
        (wire::EndpointProfile::HttpsWeb, "") => EndpointProfile::Web,
        (wire::EndpointProfile::HttpsWeb, _) => {
            return Err(Refusal::invalid("`endpoint_spiffe_id` is only valid with the HTTPS_SPIFFE profile"));
        }
        (wire::EndpointProfile::HttpsSpiffe, id) => {
            let id = SpiffeId::parse(id).ok().filter(|id| !id.path().is_empty());
            EndpointProfile::Spiffe(id.ok_or_else(|| {
                Refusal::invalid("`endpoint_spiffe_id` must be the SPIFFE ID of the endpoint server, including a path")
            })?)
        }
    };
    let endpoint = Endpoint { url: relationship.endpoint_url.clone(), profile };
    endpoint.check()?;
    Ok(Some(endpoint))
}

impl Mutation<CaFeature> for wire::SetRelationshipRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let relationship = self.relationship.clone().unwrap_or_default();
        let change = FederationCommand::Set {
            trust_domain: parse_trust_domain(&relationship.trust_domain)?,
            endpoint: endpoint(&relationship)?,
            document: Some(relationship.bundle).filter(|bundle| !bundle.is_empty()),
        };
        context.require_etag(&relationship.etag, Command::Federation(change))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Relationship, Refusal> {
        let name = parse_trust_domain(&self.relationship.clone().unwrap_or_default().trust_domain)?;
        let row =
            context.state.federation(&name).ok_or_else(|| Refusal::not_found(ResourceKind::TrustDomain, &name))?;
        Ok(to_wire(context.state, &name, row))
    }
}

impl Mutation<CaFeature> for wire::DeleteRelationshipRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let trust_domain = parse_trust_domain(&self.trust_domain)?;
        context.require_etag(&self.etag, Command::Federation(FederationCommand::Delete { trust_domain }))
    }
}

impl Query<CaFeature> for wire::ListRelationshipsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| TrustDomain::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Relationship", size, after, |after, size| {
            context.state.federations_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListRelationshipsResponse { relationships: page.items, next_page_token }, detail))
    }
}
