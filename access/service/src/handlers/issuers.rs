//! `IssuerService`: trusted issuers of JWTs (`docs/spec/authentication.md`). SCIM tokens are in `tokens`.

use audit::Detail;
use ca::attest::TokenIssuer;
use ca::issuer::{LoginSettings, TrustedIssuer};
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::access::v1 as wire;
use state::{Command, IssuerCommand, Reply, State, rows};
use types::{Action, IssuerName, Reason, Refusal, Scope, limits};

use super::policies::unmatched_user_name;
use crate::AccessFeature;

impl Mutation<AccessFeature> for wire::SetIssuerRequest {
    const ACTION: Action = Action::SetIssuer;
    type Output = wire::Issuer;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Issuer(resource_name::issuer(&requested(self)?.name)?))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let requested = requested(self)?;
        let (name, mut issuer) = (resource_name::issuer(&requested.name)?, Box::new(from_wire(requested.clone())?));
        let old = context.state.issuer(&name).map(|row| &row.issuer);
        fill_in_name_rules(&mut issuer, old);
        if issuer.lowercases_names() && !old.is_some_and(TrustedIssuer::lowercases_names) {
            // A working `forbid` must not stop matching. A tenant has none for a new issuer, and must not block it.
            let scopes = |scope: &Scope| old.is_some() || *scope == Scope::Cluster;
            if let Some(problem) = unmatched_user_name(context.state, &name, scopes) {
                let text = format!("before the issuer can ignore the case of user names, {problem}");
                return Err(Refusal::new(Reason::PreconditionFailed, text));
            }
        }
        context.require_etag(&requested.etag, Command::Issuer(IssuerCommand::Set { name, issuer }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Issuer, Refusal> {
        let name = resource_name::issuer(&requested(self)?.name)?;
        let row = context.state.issuer(&name).ok_or_else(|| Refusal::not_found("issuer", &name))?;
        let mut issuer = to_wire(context.state, &name, row);
        if row.issuer.lowercases_names() {
            issuer.warnings.extend(unmatched_user_name(context.state, &name, |_| true));
        }
        Ok(issuer)
    }
}

impl Mutation<AccessFeature> for wire::DeleteIssuerRequest {
    const ACTION: Action = Action::DeleteIssuer;
    type Output = wire::DeleteIssuerResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::issuer(&self.name).map(Target::Issuer)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::issuer(&self.name)?;
        context.require_etag(&self.etag, Command::Issuer(IssuerCommand::Delete { name }))
    }

    fn response(&self, _context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::DeleteIssuerResponse, Refusal> {
        Ok(wire::DeleteIssuerResponse {})
    }
}

impl Query<AccessFeature> for wire::ListIssuersRequest {
    const ACTION: Action = Action::ListIssuers;
    type Output = wire::ListIssuersResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListIssuersResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| IssuerName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.access.v1.Issuer", size, after, |after, size| {
            context.state.issuers_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let (next_page_token, audience) = (page::token(page.next), context.unsealed.cluster.audience());
        Ok((wire::ListIssuersResponse { issuers: page.items, next_page_token, audience }, detail))
    }
}

fn requested(request: &wire::SetIssuerRequest) -> Result<&wire::Issuer, Refusal> {
    request.issuer.as_ref().ok_or_else(|| Refusal::new(Reason::InvalidArgument, "`issuer` is required"))
}

fn from_wire(issuer: wire::Issuer) -> Result<TrustedIssuer, Refusal> {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let ttl = issuer.login_ttl.as_ref().map(|ttl| time::parse_duration("login_ttl", ttl)).transpose()?;
    let public_secret = non_empty(issuer.public_client_secret);
    let login = match non_empty(issuer.client_id) {
        Some(client_id) => Some(LoginSettings {
            client_id,
            scopes: issuer.scopes,
            ttl: ttl.unwrap_or(limits::LOGIN_TTL_DEFAULT),
            public_secret,
        }),
        None if ttl.is_none() && issuer.scopes.is_empty() && public_secret.is_none() => None,
        None => {
            let text = "`scopes`, `login_ttl` and `public_client_secret` apply only to logins: set `client_id` too";
            return Err(Refusal::new(Reason::InvalidArgument, text));
        }
    };
    let defaults = TrustedIssuer::new(&issuer.url, if issuer.use_discovery { "" } else { &issuer.jwks });
    let trusted = TrustedIssuer {
        url: defaults.url,
        keys: defaults.keys,
        uses_discovery: issuer.use_discovery,
        ca_certificates: issuer.ca_certificates,
        username_claim: non_empty(issuer.username_claim).unwrap_or(defaults.username_claim),
        groups_claim: non_empty(issuer.groups_claim).unwrap_or(defaults.groups_claim),
        required_claims: issuer.required_claims,
        mfa_acr_values: issuer.mfa_acr_values,
        login,
        accepts_bearer_jwts: issuer.accept_bearer_jwts,
        mesh_audiences: issuer.mesh_audiences,
        signals_audience: non_empty(issuer.signals_audience),
        ignores_username_case: issuer.ignore_username_case,
        requires_verified_email: issuer.require_verified_email,
    };
    trusted.check()?;
    Ok(trusted)
}

/// Fills in the rules for names that a request leaves unset. An issuer keeps its rules while its username claim stays
/// the same, so that an unrelated update locks no user out. Only `sub` is case-sensitive by definition.
fn fill_in_name_rules(issuer: &mut TrustedIssuer, old: Option<&TrustedIssuer>) {
    let (ignores_case, requires_verified) = match old.filter(|old| old.username_claim == issuer.username_claim) {
        Some(old) => (old.ignores_username_case, old.requires_verified_email),
        None => (Some(issuer.username_claim != "sub"), Some(true)),
    };
    issuer.ignores_username_case = issuer.ignores_username_case.or(ignores_case);
    issuer.requires_verified_email = issuer.requires_verified_email.or(requires_verified);
}

fn to_wire(state: &State, name: &IssuerName, row: &rows::Issuer) -> wire::Issuer {
    let issuer = row.issuer.clone();
    let login_ttl = issuer.login.as_ref().map(|login| time::duration(login.ttl));
    let public_client_secret = issuer.login.as_ref().and_then(|login| login.public_secret.clone()).unwrap_or_default();
    let (client_id, scopes) = issuer.login.map(|login| (login.client_id, login.scopes)).unwrap_or_default();
    wire::Issuer {
        name: format!("issuers/{name}"),
        url: issuer.url,
        jwks: issuer.keys,
        use_discovery: issuer.uses_discovery,
        ca_certificates: issuer.ca_certificates,
        username_claim: issuer.username_claim,
        groups_claim: issuer.groups_claim,
        required_claims: issuer.required_claims,
        client_id,
        public_client_secret,
        scopes,
        login_ttl,
        mfa_acr_values: issuer.mfa_acr_values,
        accept_bearer_jwts: issuer.accepts_bearer_jwts,
        mesh_audiences: issuer.mesh_audiences,
        signals_audience: issuer.signals_audience.unwrap_or_default(),
        status: if state.is_issuer_quarantined(name) { wire::IssuerStatus::Quarantined } else { status(row) }.into(),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
        update_time: time::timestamp(row.updated),
        etag: etag(state, row.set_revision),
        ignore_username_case: issuer.ignores_username_case,
        require_verified_email: issuer.requires_verified_email,
        warnings: Vec::new(),
    }
}

fn status(row: &rows::Issuer) -> wire::IssuerStatus {
    let has_usable_key = TokenIssuer::count_usable_keys(&row.issuer.keys).is_ok_and(|count| count > 0);
    match (has_usable_key, &row.fetch_error) {
        (true, None) => wire::IssuerStatus::Ready,
        (true, Some(_)) => wire::IssuerStatus::Stale,
        (false, Some(_)) => wire::IssuerStatus::FetchFailed,
        (false, None) if row.issuer.keys.is_empty() => wire::IssuerStatus::Pending,
        (false, None) => wire::IssuerStatus::NoUsableKey,
    }
}
