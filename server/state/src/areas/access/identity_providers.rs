//! Handles identity providers and their keys (`docs/spec/authentication.md`).

use access::provider::{ProviderConfig, keys_missing_from, select_provider, unverified_issuer};
use ca::attest::TokenIssuer;
use types::{Action, CredentialKind, IdentityProviderName, Member, Principal, Reason, Refusal, ResourceKind, Revision};

use super::{access_tokens, aws_sessions, groups, login_roles, roles, scim, signals};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::IDENTITY_PROVIDERS_MAX;
use crate::model::{IdentityProvider, IdentityProviderCommand, Reply, TokenGrant, TokenOrigin};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &IdentityProviderCommand) -> Description<'_> {
    let (action, name, actor, impact) = match command {
        // There are few providers, and a full disk must not keep an admin from replacing a stolen key.
        IdentityProviderCommand::Set { name, .. } => {
            (Action::SetIdentityProvider, name, Actor::Caller, Impact::REVOKES)
        }
        IdentityProviderCommand::Delete { name } => {
            (Action::DeleteIdentityProvider, name, Actor::Caller, Impact::REVOKES)
        }
        IdentityProviderCommand::UpdateKeys { name, .. } => {
            (Action::UpdateIdentityProviderKeys, name, Actor::AnyNode, Impact::REVOKES)
        }
        IdentityProviderCommand::SetFetchError { name, .. } => {
            (Action::UpdateIdentityProviderKeys, name, Actor::AnyNode, Impact::NONE)
        }
    };
    let target = Target::named(format!("identityProviders/{name}"))
        .with_revision(move |state| state.identity_provider(name).map(|row| row.set_revision));
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &IdentityProviderCommand) -> HandlerResult {
    match command {
        IdentityProviderCommand::Set { name, provider } => set(ctx, name, provider),
        IdentityProviderCommand::Delete { name } => delete(ctx, name),
        IdentityProviderCommand::UpdateKeys { name, revision, keys } => update_keys(ctx, name, *revision, keys),
        IdentityProviderCommand::SetFetchError { name, revision, error } => {
            let row = unchanged_row(ctx.state, name, *revision)?;
            let fetch_error = checks::fetch_error(error.as_deref())?;
            ctx.audit_text("fetch_error", error.as_deref().unwrap_or("none"));
            ctx.state.put_identity_provider(name.clone(), IdentityProvider { fetch_error, ..row });
            Ok(Reply::Done)
        }
    }
}

impl State {
    /// Returns an identity provider by name.
    #[must_use]
    pub fn identity_provider(&self, name: &IdentityProviderName) -> Option<&IdentityProvider> {
        self.identity_provider_table().get(name)
    }

    /// Returns all identity providers, ordered by name.
    pub fn identity_providers(&self) -> impl Iterator<Item = (&IdentityProviderName, &IdentityProvider)> {
        self.identity_provider_table().iter()
    }

    /// Returns the identity providers whose tokens have this `iss` claim.
    pub fn providers_with_url<'a, 'u>(
        &'a self,
        url: &'u str,
    ) -> impl Iterator<Item = (&'a IdentityProviderName, &'a IdentityProvider)> + use<'a, 'u> {
        self.identity_providers().filter(move |(_, row)| row.config.url == url)
    }

    /// Returns the identity provider that must verify a token, by its `iss` claim and its signing key.
    #[must_use]
    pub fn provider_of_token(&self, token: &str) -> Option<(&IdentityProviderName, &ProviderConfig)> {
        let url = unverified_issuer(token)?;
        select_provider(self.providers_with_url(&url).map(|(name, row)| (name, &row.config)), token)
    }

    /// Checks that no token of another provider could be taken for one of `provider`.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if another provider has the same URL and one of the same keys.
    pub fn check_distinct_provider(
        &self,
        name: &IdentityProviderName,
        provider: &ProviderConfig,
    ) -> Result<(), Refusal> {
        let Some((other, _)) =
            self.identity_providers().find(|(other, row)| *other != name && row.config.overlaps(provider))
        else {
            return Ok(());
        };
        let message = format!(
            "identity provider `{other}` has the same URL and key, so their tokens cannot be told apart: give each \
             provider only its own keys, with `--jwks`"
        );
        refuse(Reason::AlreadyExists, message)
    }

    /// Returns a principal as it authenticates: a user's name is in lowercase if its provider ignores case.
    #[must_use]
    pub fn canonical_principal(&self, principal: Principal) -> Principal {
        let Principal::User(user) = &principal else { return principal };
        let is_lowercased = self.identity_provider(user.provider()).is_some_and(|row| row.config.lowercases_names());
        if is_lowercased { principal.lowercase() } else { principal }
    }

    /// Returns the form that a name has in the principals of a provider's users.
    pub(super) fn canonical_user_name(&self, provider: &IdentityProviderName, name: &str) -> Result<String, Refusal> {
        self.identity_provider(provider)
            .map_or_else(|| Some(name.to_owned()), |row| row.config.canonical_name(name))
            .ok_or_else(|| {
                let message = format!(
                    "identity provider `{provider}` ignores case, so no user can have a capital outside ASCII as in \
                     `{name}`"
                );
                Refusal::new(Reason::InvalidArgument, message)
            })
    }

    /// Returns whether names that differ only in case are different users of a provider.
    pub(super) fn has_exact_names(&self, provider: &IdentityProviderName) -> bool {
        self.identity_provider(provider).is_some_and(|row| row.config.ignores_username_case == Some(false))
    }

    /// Returns a page of identity providers after `after`.
    #[must_use]
    pub fn providers_after(
        &self,
        after: Option<&IdentityProviderName>,
        size: usize,
    ) -> Page<(&IdentityProviderName, &IdentityProvider), IdentityProviderName> {
        page(self.identity_provider_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}

fn set(ctx: &mut ApplyContext<'_>, name: &IdentityProviderName, provider: &ProviderConfig) -> HandlerResult {
    provider.check()?;
    let old = ctx.state.identity_provider(name).map(|row| row.config.clone());
    if old.is_none() {
        checks::capacity("identity providers", ctx.state.identity_provider_table().len(), IDENTITY_PROVIDERS_MAX)?;
    }
    let mut provider = provider.clone();
    if provider.uses_discovery {
        // Keys that were fetched from the same URL stay valid until the next fetch.
        let same_source = old.as_ref().filter(|old| old.uses_discovery && old.url == provider.url);
        provider.keys = same_source.map(|old| old.keys.clone()).unwrap_or_default();
    }
    ctx.state.check_distinct_provider(name, &provider)?;
    ctx.audit_changes(&old.as_ref().map(settings).unwrap_or_default(), &settings(&provider));
    if let Some(old) = &old {
        revoke_disallowed(ctx, name, old, &provider);
        signals::release_provider(ctx, name);
        if provider.lowercases_names() && !old.lowercases_names() {
            lowercase_users(ctx, name);
        }
    }
    let revision = ctx.revision;
    let updated = ctx.now.wall;
    ctx.state.put_identity_provider(
        name.clone(),
        IdentityProvider { config: provider, revision, set_revision: revision, updated, fetch_error: None },
    );
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Converts the names of a provider's users in role bindings and groups to the form that its users now have.
fn lowercase_users(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    let renamed = |principal: &Principal| match principal {
        Principal::User(user) if user.provider() == provider => {
            Some(principal.lowercase()).filter(|new| new != principal)
        }
        _ => None,
    };
    roles::rename_principals(ctx, renamed);
    groups::rename_members(ctx, |member| match member {
        Member::Principal(principal) => renamed(principal).map(Member::Principal),
        Member::External { .. } | Member::Attestor(_) => None,
    });
}

/// Revokes the logins and tokens of the provider's users that `new` might not have allowed.
fn revoke_disallowed(
    ctx: &mut ApplyContext<'_>,
    name: &IdentityProviderName,
    old: &ProviderConfig,
    new: &ProviderConfig,
) {
    let keeps_users = old.identifies_users_like(new) && keys_missing_from(&old.keys, &new.keys).is_empty();
    let logins = old.login.as_ref().zip(new.login.as_ref());
    let keeps_logins = logins.is_some_and(|(old, new)| old.client_id == new.client_id && old.ttl <= new.ttl);
    revoke(ctx, |grant| {
        let is_login = grant.authentication.kind == CredentialKind::Login;
        let is_kind_kept = if is_login { keeps_logins } else { new.accepts_bearer_jwts };
        let is_role_login = matches!(&grant.origin, TokenOrigin::JwtLogin { user, .. } if user.provider() == name);
        (is_user_of(name, grant) && !(keeps_users && is_kind_kept)) || (is_role_login && !keeps_users)
    });
    if old.accepts_bearer_jwts && !(keeps_users && new.accepts_bearer_jwts) {
        aws_sessions::revoke_provider(ctx, name);
    }
}

fn delete(ctx: &mut ApplyContext<'_>, name: &IdentityProviderName) -> HandlerResult {
    let row =
        ctx.state.identity_provider(name).ok_or_else(|| Refusal::not_found(ResourceKind::IdentityProvider, name))?;
    let old_values = settings(&row.config);
    ctx.audit_changes(&old_values, &Values::new());
    let scim_client = Principal::IdentityProvider(name.clone());
    revoke(ctx, |grant| is_user_of(name, grant) || grant.principal == scim_client);
    aws_sessions::revoke_provider(ctx, name);
    groups::remove_identity_provider(ctx, name);
    login_roles::remove_identity_provider(ctx, name);
    scim::remove_identity_provider(ctx, name);
    signals::remove_identity_provider(ctx, name);
    ctx.state.remove_identity_provider(name);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Stores the provider's current keys. Logins outlast a rollover, but a token created from a JWT ends with the JWT's
/// key.
fn update_keys(
    ctx: &mut ApplyContext<'_>,
    name: &IdentityProviderName,
    revision: Revision,
    keys: &str,
) -> HandlerResult {
    let mut row = unchanged_row(ctx.state, name, revision)?;
    if !row.config.uses_discovery || row.config.keys == keys {
        return refuse(Reason::NotDue, "the identity provider's keys are static or unchanged");
    }
    let count = TokenIssuer::count_usable_keys(keys)?;
    ctx.state.check_distinct_provider(name, &ProviderConfig::new(&row.config.url, keys))?;
    let withdrawn = keys_missing_from(&row.config.keys, keys);
    let jwks = |keys: &str| Values::new().digest("jwks_sha256", keys.as_bytes());
    ctx.audit_changes(&jwks(&row.config.keys), &jwks(keys));
    ctx.audit_count("keys", count as u64);
    revoke(ctx, |grant| {
        is_user_of(name, grant) && matches!(&grant.origin, TokenOrigin::Jwt { key_id } if withdrawn.contains(key_id))
    });
    keys.clone_into(&mut row.config.keys);
    row.revision = ctx.revision;
    ctx.state.put_identity_provider(name.clone(), row);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

fn unchanged_row(state: &State, name: &IdentityProviderName, revision: Revision) -> Result<IdentityProvider, Refusal> {
    let row = state.identity_provider(name).filter(|row| row.set_revision == revision).cloned();
    row.ok_or_else(|| Refusal::new(Reason::NotDue, "the identity provider has changed since the fetch started"))
}

fn revoke(ctx: &mut ApplyContext<'_>, matches: impl Fn(&TokenGrant) -> bool) {
    let count = access_tokens::revoke_where(ctx, |_, grant| matches(grant));
    ctx.audit_nonzero("revoked_tokens", count);
}

fn is_user_of(provider: &IdentityProviderName, grant: &TokenGrant) -> bool {
    matches!(&grant.principal, Principal::User(user) if user.provider() == provider)
}

/// Returns a provider's settings for its audit records.
fn settings(provider: &ProviderConfig) -> Values {
    let login = provider.login.as_ref();
    Values::new()
        .text("url", &provider.url)
        .flag("discovery", provider.uses_discovery)
        .digest("jwks_sha256", provider.keys.as_bytes())
        .list("ca_sha256", provider.ca_certificates.iter().map(|der| hex(&crypto::hash::sha256(der))))
        .text("username_claim", &provider.username_claim)
        .text("groups_claim", &provider.groups_claim)
        .list("required_claims", &provider.required_claims)
        .list("mfa_acr_values", &provider.mfa_acr_values)
        .list("client_id", login.map(|login| &login.client_id))
        .list("scopes", login.into_iter().flat_map(|login| &login.scopes))
        .list("public_client_secret", login.and_then(|login| login.public_secret.as_ref()).map(|_| "on"))
        .count("login_ttl_ms", login.map(|login| login.ttl.0))
        .flag("bearer_jwts", provider.accepts_bearer_jwts)
        .list("mesh_audiences", &provider.mesh_audiences)
        .list("signals_audience", provider.signals_audience.as_ref())
        .list("ignore_username_case", provider.ignores_username_case)
        .list("require_verified_email", provider.requires_verified_email)
}
