//! The `PkiService` methods for certificate profiles. Changes are authorized on the cluster, and reads on the
//! namespace.

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::ca::v1 as wire;
use state::rows::CertificateIssuerState;
use state::{CertificateProfileCommand, Command, Reply, State};
use types::{CertificateProfileName, Refusal, ResourceKind};

use crate::CaFeature;
use crate::limits::PROFILE_RULES_MAX;
use crate::wire::pki;

impl Mutation<CaFeature> for wire::SetCertificateProfileRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        if let Some(profile) = &mut self.profile {
            trim(&mut profile.dns_suffixes, PROFILE_RULES_MAX);
            trim(&mut profile.dns_patterns, PROFILE_RULES_MAX);
            trim(&mut profile.ip_ranges, PROFILE_RULES_MAX);
            trim(&mut profile.usages, PROFILE_RULES_MAX);
            trim(&mut profile.key_types, PROFILE_RULES_MAX);
            let wire::PkiProfile { common_names, uris, email_addresses, short_names, key_usages, usage_oids, .. } =
                profile;
            for list in [common_names, uris, email_addresses, short_names, key_usages, usage_oids] {
                trim(list, PROFILE_RULES_MAX);
            }
        }
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        cluster_target(&required(self)?.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let profile = required(self)?;
        let (namespace, name) = resource_name::certificate_profile(&profile.name)?;
        let issuer = resource_name::certificate_issuer(&profile.issuer)?;
        let spec = Box::new(pki::parse_profile(profile)?);
        if let Some(chain) = context.state.certificate_issuer(&issuer).and_then(|row| row.active_chain()) {
            chain.check_profile(&spec)?;
        }
        let command = CertificateProfileCommand::Set { namespace, name, issuer, spec };
        context.require_etag(&profile.etag, Command::CertificateProfile(command))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, &required(self)?.name)
    }
}

impl Mutation<CaFeature> for wire::DeleteCertificateProfileRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        cluster_target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::certificate_profile(&self.name)?;
        let command = CertificateProfileCommand::Delete { namespace, name };
        context.require_etag(&self.etag, Command::CertificateProfile(command))
    }
}

impl Query<CaFeature> for wire::GetCertificateProfileRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::certificate_profile(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (_, name) = resource_name::certificate_profile(&self.name)?;
        let mut profile = describe(&context.state, &self.name)?;
        let issuer_name = resource_name::certificate_issuer(&profile.issuer)?;
        if let Some(issuer) = context.state.certificate_issuer(&issuer_name).filter(|_| self.include_chains) {
            let chain = context.state.signing_chain(&issuer_name);
            profile.chain = chain.map(|chain| chain.certificates().to_vec()).unwrap_or_default();
            // A root that only retired keys lead to is dropped if a compromised node could use those keys.
            let trusted = issuer.versions.values().filter(|version| {
                version.state == CertificateIssuerState::Active || !context.state.is_exposed(&version.key.key_wrapped)
            });
            let chains = trusted.filter_map(|version| version.chain.as_ref());
            let unexpired = chains.filter(|chain| context.unsealed.now() < chain.not_after());
            profile.roots = unexpired.filter_map(|chain| chain.certificates().last().cloned()).collect();
            profile.roots.dedup();
        }
        Ok((profile, Detail::new().text("certificate_profile", name.as_str())))
    }
}

impl Query<CaFeature> for wire::ListCertificateProfilesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state: &State = &context.state;
        let namespace = context.target.namespace()?;
        state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let after = page::parse_token(&self.page_token, |text| CertificateProfileName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.PkiProfile", size, after, |after, size| {
            let rows = state.certificate_profiles(namespace, after, size);
            rows.map(|(name, row)| pki::profile(state, namespace, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListCertificateProfilesResponse { profiles: page.items, next_page_token }, detail))
    }
}

/// Returns a target that names the profile but is authorized as the cluster, so that a namespace's policies cannot
/// permit the change.
fn cluster_target(name: &str) -> Result<Target, Refusal> {
    resource_name::certificate_profile(name).map(|_| Target::Named(name.to_owned()))
}

fn required(request: &wire::SetCertificateProfileRequest) -> Result<&wire::PkiProfile, Refusal> {
    request.profile.as_ref().ok_or_else(|| Refusal::invalid("`profile` is required"))
}

fn describe(state: &State, name: &str) -> Result<wire::PkiProfile, Refusal> {
    let (namespace, name) = resource_name::certificate_profile(name)?;
    let row = state.certificate_profile(&namespace, &name);
    let row = row.ok_or_else(|| Refusal::not_found(ResourceKind::CertificateProfile, &name))?;
    Ok(pki::profile(state, &namespace, &name, row))
}
