//! `IdentityProviderService`: the trusted providers of JWTs (`docs/spec/authentication.md`). SCIM tokens are in
//! `tokens`.

use access::provider::{LoginSettings, ProviderConfig};
use audit::Detail;
use ca::attest::TokenIssuer;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::access::v1 as wire;
use state::{Command, IdentityProviderCommand, Reply, State, rows};
use types::{IdentityProviderName, Reason, Refusal, ResourceKind, Scope};

use super::policies::unmatched_user_name;
use crate::AccessFeature;
use crate::limits;

impl Mutation<AccessFeature> for wire::SetIdentityProviderRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::IdentityProvider(resource_name::identity_provider(&requested(self)?.name)?))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let requested = requested(self)?;
        let name = resource_name::identity_provider(&requested.name)?;
        let mut provider = Box::new(from_wire(requested.clone())?);
        let old = context.state.identity_provider(&name).map(|row| &row.config);
        fill_in_name_rules(&mut provider, old);
        if provider.lowercases_names() && !old.is_some_and(ProviderConfig::lowercases_names) {
            // A working `forbid` must not stop matching. A tenant has none for a new provider, and must not block it.
            let scopes = |scope: &Scope| old.is_some() || *scope == Scope::Cluster;
            if let Some(problem) = unmatched_user_name(context.state, &name, scopes) {
                let text = format!("before the identity provider can ignore the case of user names, {problem}");
                return Err(Refusal::new(Reason::PreconditionFailed, text));
            }
        }
        context.require_etag(&requested.etag, IdentityProviderCommand::Set { name, provider }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::IdentityProvider, Refusal> {
        let name = resource_name::identity_provider(&requested(self)?.name)?;
        let row = context
            .state
            .identity_provider(&name)
            .ok_or_else(|| Refusal::not_found(ResourceKind::IdentityProvider, &name))?;
        let mut provider = to_wire(context.state, &name, row);
        if row.config.lowercases_names() {
            provider.warnings.extend(unmatched_user_name(context.state, &name, |_| true));
        }
        Ok(provider)
    }
}

impl Mutation<AccessFeature> for wire::DeleteIdentityProviderRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::identity_provider(&self.name).map(Target::IdentityProvider)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::identity_provider(&self.name)?;
        context.require_etag(&self.etag, Command::IdentityProvider(IdentityProviderCommand::Delete { name }))
    }
}

impl Query<AccessFeature> for wire::ListIdentityProvidersRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| IdentityProviderName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.access.v1.IdentityProvider", size, after, |after, size| {
            context.state.providers_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        let audience = context.unsealed.cluster.audience();
        Ok((wire::ListIdentityProvidersResponse { identity_providers: page.items, next_page_token, audience }, detail))
    }
}

fn requested(request: &wire::SetIdentityProviderRequest) -> Result<&wire::IdentityProvider, Refusal> {
    request.identity_provider.as_ref().ok_or_else(|| Refusal::invalid("`identity_provider` is required"))
}

fn from_wire(provider: wire::IdentityProvider) -> Result<ProviderConfig, Refusal> {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let ttl = provider.login_ttl.as_ref().map(|ttl| time::parse_duration("login_ttl", ttl)).transpose()?;
    let public_secret = non_empty(provider.public_client_secret);
    let login = match non_empty(provider.client_id) {
        Some(client_id) => Some(LoginSettings {
            client_id,
            scopes: provider.scopes,
            ttl: ttl.unwrap_or(limits::LOGIN_TTL_DEFAULT),
            public_secret,
        }),
        None if ttl.is_none() && provider.scopes.is_empty() && public_secret.is_none() => None,
        None => {
            let text = "`scopes`, `login_ttl` and `public_client_secret` apply only to logins: set `client_id` too";
            return Err(Refusal::invalid(text));
        }
    };
    let defaults = ProviderConfig::new(&provider.url, if provider.use_discovery { "" } else { &provider.jwks });
    let trusted = ProviderConfig {
        url: defaults.url,
        keys: defaults.keys,
        uses_discovery: provider.use_discovery,
        ca_certificates: provider.ca_certificates,
        username_claim: non_empty(provider.username_claim).unwrap_or(defaults.username_claim),
        groups_claim: non_empty(provider.groups_claim).unwrap_or(defaults.groups_claim),
        required_claims: provider.required_claims,
        mfa_acr_values: provider.mfa_acr_values,
        login,
        accepts_bearer_jwts: provider.accept_bearer_jwts,
        mesh_audiences: provider.mesh_audiences,
        signals_audience: non_empty(provider.signals_audience),
        ignores_username_case: provider.ignore_username_case,
        requires_verified_email: provider.require_verified_email,
    };
    trusted.check()?;
    Ok(trusted)
}

/// Fills in the rules for names that a request leaves unset. A provider keeps its rules while its username claim stays
/// the same, so that an unrelated update locks no user out. Only `sub` is case-sensitive by definition.
fn fill_in_name_rules(provider: &mut ProviderConfig, old: Option<&ProviderConfig>) {
    let old = old.filter(|old| old.username_claim == provider.username_claim);
    let ignores_case = old.and_then(|old| old.ignores_username_case).unwrap_or(provider.username_claim != "sub");
    provider.ignores_username_case.get_or_insert(ignores_case);
    provider.requires_verified_email.get_or_insert(old.and_then(|old| old.requires_verified_email).unwrap_or(true));
}

fn to_wire(state: &State, name: &IdentityProviderName, row: &rows::IdentityProvider) -> wire::IdentityProvider {
    let provider = row.config.clone();
    let login_ttl = provider.login.as_ref().map(|login| time::duration(login.ttl));
    let public_client_secret =
        provider.login.as_ref().and_then(|login| login.public_secret.clone()).unwrap_or_default();
    let (client_id, scopes) = provider.login.map(|login| (login.client_id, login.scopes)).unwrap_or_default();
    wire::IdentityProvider {
        name: format!("identityProviders/{name}"),
        url: provider.url,
        jwks: provider.keys,
        use_discovery: provider.uses_discovery,
        ca_certificates: provider.ca_certificates,
        username_claim: provider.username_claim,
        groups_claim: provider.groups_claim,
        required_claims: provider.required_claims,
        client_id,
        public_client_secret,
        scopes,
        login_ttl,
        mfa_acr_values: provider.mfa_acr_values,
        accept_bearer_jwts: provider.accepts_bearer_jwts,
        mesh_audiences: provider.mesh_audiences,
        signals_audience: provider.signals_audience.unwrap_or_default(),
        status: status(state, name, row).into(),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
        update_time: time::timestamp(row.updated),
        etag: etag(state, row.set_revision),
        ignore_username_case: provider.ignores_username_case,
        require_verified_email: provider.requires_verified_email,
        warnings: Vec::new(),
    }
}

fn status(state: &State, name: &IdentityProviderName, row: &rows::IdentityProvider) -> wire::IdentityProviderStatus {
    if state.is_provider_quarantined(name) {
        return wire::IdentityProviderStatus::Quarantined;
    }
    let has_usable_key = TokenIssuer::count_usable_keys(&row.config.keys).is_ok_and(|count| count > 0);
    match (has_usable_key, &row.fetch_error) {
        (true, None) => wire::IdentityProviderStatus::Ready,
        (true, Some(_)) => wire::IdentityProviderStatus::Stale,
        (false, Some(_)) => wire::IdentityProviderStatus::FetchFailed,
        (false, None) if row.config.keys.is_empty() => wire::IdentityProviderStatus::Pending,
        (false, None) => wire::IdentityProviderStatus::NoUsableKey,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_keeps_name_rules_and_fills_in_missing_ones() {
        let requested =
            ProviderConfig { username_claim: "email".to_owned(), ..ProviderConfig::new("https://corp", "") };
        for (stored, expected) in [(Some(false), Some(false)), (None, Some(true))] {
            let old =
                ProviderConfig { ignores_username_case: stored, requires_verified_email: stored, ..requested.clone() };
            let mut provider = requested.clone();
            fill_in_name_rules(&mut provider, Some(&old));
            assert_eq!((provider.ignores_username_case, provider.requires_verified_email), (expected, expected));
        }
    }
}
