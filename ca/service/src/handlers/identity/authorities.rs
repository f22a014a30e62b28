//! `BundleService` and `AuthorityService`: serve the trust bundle and manage each voter's certificate authority.

use ::ca::{Authority, AuthorityState};
use audit::Detail;
use kernel::common::{clock, resource_name};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::request_fields;
use kernel::wire::time::{duration, timestamp};
use proto::ca::v1 as wire;
use state::{AuthorityCommand, Command, Reply, State};
use types::{Reason, Refusal, ResourceKind};

use crate::CaFeature;
use crate::wire::identity as ca;

/// Returns the bundle of the cluster's own trust domain in wire form.
///
/// # Errors
/// Fails if the cluster is not initialized or a root has an unsupported key type.
pub(crate) fn bundle(state: &State) -> Result<wire::Bundle, Refusal> {
    let bundles = state.bundle().zip(state.published_bundle());
    let (bundle, published) =
        bundles.ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))?;
    let document = published.to_json().map_err(|error| {
        tracing::error!(%error, "cannot serialize the trust bundle");
        Refusal::new(Reason::Internal, "cannot serialize the trust bundle")
    })?;
    let matching =
        |predicate: fn(&Authority) -> bool| state.authorities().filter(move |authority| predicate(authority));
    let tainted = || matching(|authority| authority.state == AuthorityState::Tainted);
    Ok(wire::Bundle {
        trust_domain: bundle.trust_domain.to_string(),
        sequence: bundle.sequence,
        refresh_hint: Some(duration(bundle.refresh_hint)),
        x509_authorities: bundle.roots,
        jwt_authorities: matching(Authority::is_in_bundle).map(|authority| authority.jwt_key.clone()).collect(),
        tainted_x509_authorities: tainted().map(|authority| authority.certificate.clone()).collect(),
        tainted_jwt_authorities: tainted().map(|authority| authority.jwt_key.clone()).collect(),
        document,
        external_document: state.external_authorities().map(|row| row.document.clone()).unwrap_or_default(),
        lasting_root: state.published_lasting_root().unwrap_or_default().to_vec(),
    })
}

fn svid_root(state: &State) -> wire::SvidRoot {
    wire::SvidRoot {
        issuer: state.svid_issuer().map(|name| format!("certificateIssuers/{name}")).unwrap_or_default(),
        certificate: state.svid_issuer_chain().map(|chain| chain.root().to_vec()).unwrap_or_default(),
        chain_end_time: state.svid_chain_end().and_then(timestamp),
        warnings: state.svid_root_warnings(),
    }
}

impl Query<CaFeature> for wire::GetSvidRootRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SvidRoot, Detail), Refusal> {
        Ok((svid_root(&context.state), Detail::new()))
    }
}

impl Mutation<CaFeature> for wire::SetSvidRootRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let issuer = (!self.issuer.is_empty()).then(|| resource_name::certificate_issuer(&self.issuer)).transpose()?;
        Ok(Command::Authority(AuthorityCommand::SetIssuer(issuer)))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SvidRoot, Refusal> {
        Ok(svid_root(context.state))
    }
}

impl Query<CaFeature> for wire::GetBundleRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Bundle, Detail), Refusal> {
        let bundle = bundle(&context.state)?;
        let detail = Detail::new().count("sequence", bundle.sequence);
        Ok((bundle, detail))
    }
}

impl Query<CaFeature> for wire::ListAuthoritiesRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let now = clock::now(&context.state);
        let authorities =
            context.state.authorities().map(|authority| ca::authority(&context.state, authority, now)).collect();
        Ok((wire::ListAuthoritiesResponse { authorities }, Detail::new()))
    }
}

impl Mutation<CaFeature> for wire::RotateAuthoritiesRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Authority(AuthorityCommand::Rotate))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let now = clock::now(context.state);
        let rotating = context
            .state
            .authorities()
            .filter(|stored| stored.rotation_requested.is_some() && stored.deactivated.is_none());
        let authorities = rotating.map(|authority| ca::authority(context.state, authority, now)).collect();
        Ok(wire::RotateAuthoritiesResponse { authorities })
    }
}

impl Mutation<CaFeature> for wire::TaintAuthorityRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Authority(AuthorityCommand::Taint {
            authority: resource_name::authority(&self.name)?,
            force: self.force,
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Authority, Refusal> {
        let key = resource_name::authority(&self.name)?;
        let stored = context.state.authority(&key).ok_or_else(|| Refusal::not_found(ResourceKind::Authority, &key))?;
        Ok(ca::authority(context.state, stored, clock::now(context.state)))
    }
}
