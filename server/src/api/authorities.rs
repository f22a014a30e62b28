//! `BundleService` and `AuthorityService`: what may be trusted, and how far each voter's authority has come.

use ::ca::{Authority, AuthorityState};
use audit::Detail;
use proto::ca::v1 as wire;
use proto::ca::v1::authority_service_server::AuthorityService;
use proto::ca::v1::bundle_service_server::BundleService;
use state::{Command, Reply, State};
use tonic::{Request, Response, Status};
use types::{Action, Reason, Refusal};

use super::Api;
use super::macros::request_fields;
use crate::core::{StateView, judging_time};
use crate::request::authn::Caller;
use crate::request::mutation::{self, Mutation};
use crate::request::query::{self, Consistency, Query};
use crate::request::target::Target;
use crate::wire::time::duration;
use crate::wire::{ca, name};

#[tonic::async_trait]
impl BundleService for Api {
    async fn get_bundle(&self, request: Request<wire::GetBundleRequest>) -> Result<Response<wire::Bundle>, Status> {
        query::serve(&self.node, request).await
    }
}

#[tonic::async_trait]
impl AuthorityService for Api {
    async fn list_authorities(
        &self,
        request: Request<wire::ListAuthoritiesRequest>,
    ) -> Result<Response<wire::ListAuthoritiesResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn rotate_authorities(
        &self,
        request: Request<wire::RotateAuthoritiesRequest>,
    ) -> Result<Response<wire::RotateAuthoritiesResponse>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn get_api_tls(&self, request: Request<wire::GetApiTlsRequest>) -> Result<Response<wire::ApiTls>, Status> {
        query::serve(&self.node, request).await
    }

    async fn prepare_api_root(
        &self,
        request: Request<wire::PrepareApiRootRequest>,
    ) -> Result<Response<wire::ApiTls>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn activate_api_root(
        &self,
        request: Request<wire::ActivateApiRootRequest>,
    ) -> Result<Response<wire::ApiTls>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn set_api_names(
        &self,
        request: Request<wire::SetApiNamesRequest>,
    ) -> Result<Response<wire::ApiTls>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn taint_authority(
        &self,
        request: Request<wire::TaintAuthorityRequest>,
    ) -> Result<Response<wire::Authority>, Status> {
        mutation::serve(&self.node, request).await
    }
}

/// The bundle of our own trust domain, as it is sent.
///
/// # Errors
/// When there is no cluster, or a root has a key that is never issued.
pub(super) fn bundle(state: &State) -> Result<wire::Bundle, Refusal> {
    let bundle = state.bundle().ok_or_else(|| Refusal::new(Reason::NotInitialized, "there is no cluster yet"))?;
    let document = bundle.to_json().map_err(|fault| {
        tracing::error!(%fault, "the bundle cannot be written as a document");
        Refusal::new(Reason::Internal, "the bundle could not be written")
    })?;
    let held = |which: fn(&Authority) -> bool| state.authorities().filter(move |authority| which(authority));
    let tainted = || held(|authority| authority.state == AuthorityState::Tainted);
    Ok(wire::Bundle {
        trust_domain: bundle.trust_domain.to_string(),
        sequence: bundle.sequence,
        refresh_hint: Some(duration(bundle.refresh_hint)),
        x509_authorities: bundle.roots,
        jwt_authorities: held(Authority::is_in_bundle).map(|authority| authority.jwt_key.clone()).collect(),
        tainted_x509_authorities: tainted().map(|authority| authority.certificate.clone()).collect(),
        tainted_jwt_authorities: tainted().map(|authority| authority.jwt_key.clone()).collect(),
        document,
    })
}

impl Query for wire::GetBundleRequest {
    const ACTION: Action = Action::GetBundle;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::Bundle;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::Bundle, Detail), Refusal> {
        let bundle = bundle(&desk.state)?;
        let detail = Detail::new().count("sequence", bundle.sequence);
        Ok((bundle, detail))
    }
}

impl Query for wire::ListAuthoritiesRequest {
    const ACTION: Action = Action::ListAuthorities;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::ListAuthoritiesResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListAuthoritiesResponse, Detail), Refusal> {
        let now = judging_time(&desk.state);
        let authorities =
            desk.state.authorities().map(|authority| ca::authority(&desk.state, authority, now)).collect();
        Ok((wire::ListAuthoritiesResponse { authorities }, Detail::new()))
    }
}

impl Mutation for wire::RotateAuthoritiesRequest {
    const ACTION: Action = Action::RotateAuthorities;
    type Answer = wire::RotateAuthoritiesResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        Ok(Command::RotateAuthorities)
    }

    fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::RotateAuthoritiesResponse, Refusal> {
        let now = judging_time(desk.state);
        let relieved = desk.state.authorities().filter(|held| held.relieved.is_some() && held.ended.is_none());
        let authorities = relieved.map(|authority| ca::authority(desk.state, authority, now)).collect();
        Ok(wire::RotateAuthoritiesResponse { authorities })
    }
}

impl Mutation for wire::TaintAuthorityRequest {
    const ACTION: Action = Action::TaintAuthority;
    type Answer = wire::Authority;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        Ok(Command::TaintAuthority { authority: name::authority(&self.name)?, force: self.force })
    }

    fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::Authority, Refusal> {
        let key = name::authority(&self.name)?;
        let held = desk.state.authority(&key).ok_or_else(|| Refusal::not_found("authority", &key))?;
        Ok(ca::authority(desk.state, held, judging_time(desk.state)))
    }
}
