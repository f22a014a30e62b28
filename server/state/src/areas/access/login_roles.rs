//! Handles login roles (`docs/spec/authentication.md` §7). Their secret IDs, fixed tokens and logins are rows of the
//! table of access tokens.

use std::net::IpAddr;

use types::{
    Action, IdentityProviderName, LoginRoleName, Millis, Principal, Reason, Refusal, ResourceKind, SpiffeId, TokenId,
};

use super::access_tokens;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{LOGIN_ROLE_LIST_ITEMS_MAX, LOGIN_ROLE_TEXT_BYTES_MAX, LOGIN_ROLE_TTL_MAX, LOGIN_ROLES_MAX};
use crate::model::{LoginRole, LoginRoleCommand, LoginRoleSettings, Reply, TokenGrant};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &LoginRoleCommand) -> Description<'_> {
    let (action, name, impact) = match command {
        LoginRoleCommand::Set { name, .. } => (Action::SetLoginRole, name, Impact::REVOKES_AND_GROWS),
        LoginRoleCommand::Delete { name } => (Action::DeleteLoginRole, name, Impact::REVOKES),
    };
    let target = Target::named(format!("loginRoles/{name}"))
        .with_revision(move |state| state.login_role(name).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &LoginRoleCommand) -> HandlerResult {
    match command {
        LoginRoleCommand::Set { name, settings } => set(ctx, name, settings),
        LoginRoleCommand::Delete { name } => {
            let row = ctx.state.login_role(name).ok_or_else(|| Refusal::not_found(ResourceKind::LoginRole, name))?;
            let old_values = values(&row.settings);
            ctx.audit_changes(&old_values, &Values::new());
            let count = remove(ctx, name);
            ctx.audit_count("revoked_tokens", count);
            Ok(Reply::Done)
        }
    }
}

/// Deletes the login roles that accept the JWTs of an identity provider that is being deleted.
pub(super) fn remove_identity_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    let rows = ctx.state.login_role_table().iter();
    let rows = rows.filter(|(_, row)| row.settings.jwt().is_some_and(|jwt| jwt.provider == *provider));
    let names: Vec<LoginRoleName> = rows.map(|(name, _)| name.clone()).collect();
    for name in &names {
        remove(ctx, name);
    }
    ctx.audit_long_text(&["login_roles"], &names.iter().map(LoginRoleName::as_str).collect::<Vec<_>>().join(" "));
}

impl State {
    /// Returns a login role by name.
    #[must_use]
    pub fn login_role(&self, name: &LoginRoleName) -> Option<&LoginRole> {
        self.login_role_table().get(name)
    }

    /// Returns a page of login roles after `after`.
    #[must_use]
    pub fn login_roles_after(
        &self,
        after: Option<&LoginRoleName>,
        size: usize,
    ) -> Page<(&LoginRoleName, &LoginRole), LoginRoleName> {
        page(self.login_role_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns the login role that a login selects with an auth path, and a role ID or a name in lowercase.
    #[must_use]
    pub fn selected_login_role(&self, auth_path: &str, role: &str) -> Option<(&LoginRoleName, &LoginRole)> {
        let name = self.indexes().login_role_selectors.get(&(auth_path.to_owned(), role.to_owned()))?;
        Some((name, self.login_role(name)?))
    }

    /// Returns the workload that the callers of a login role are.
    #[must_use]
    pub fn login_role_principal(&self, name: &LoginRoleName) -> Option<Principal> {
        let path = format!("/ns/{}/login/{name}", self.login_role(name)?.settings.namespace);
        self.trust_domain()?.workload(&path).ok().map(Principal::Workload)
    }

    /// Returns the login role whose callers are `principal`.
    #[must_use]
    pub fn login_role_of(&self, principal: &Principal) -> Option<(LoginRoleName, &LoginRole)> {
        let Principal::Workload(id) = principal else { return None };
        let (namespace, name) = id.login_role()?;
        let name = LoginRoleName::parse(name).ok()?;
        let row = self.login_role(&name).filter(|row| row.settings.namespace.as_str() == namespace)?;
        Some((name, row))
    }

    /// Returns whether the credentials of the login role of `principal` work from a client address.
    #[must_use]
    pub fn login_role_allows(&self, principal: &Principal, source: Option<IpAddr>) -> bool {
        self.login_role_of(principal).is_some_and(|(_, row)| {
            let ranges = &row.settings.allowed_ip_ranges;
            ranges.is_empty() || source.is_some_and(|source| ranges.iter().any(|range| range.contains(source)))
        })
    }

    /// Returns why no credential of the login role of the workload `id` is accepted, as the cause in an audit record.
    pub(super) fn login_role_rejection(&self, principal: &Principal, id: &SpiffeId) -> Option<&'static str> {
        match self.login_role_of(principal) {
            Some((_, row)) if self.check_not_closed(&row.settings.namespace).is_err() => Some("namespace_closed"),
            Some((_, row)) if self.quarantine(&row.settings.namespace).is_none() && !self.is_quarantined(id) => None,
            _ => Some("revoked"),
        }
    }
}

fn set(ctx: &mut ApplyContext<'_>, name: &LoginRoleName, settings: &LoginRoleSettings) -> HandlerResult {
    check_settings(ctx.state, name, settings)?;
    let old = ctx.state.login_role(name).map(|row| row.settings.clone());
    match &old {
        None => checks::capacity("login roles", ctx.state.login_role_table().len(), LOGIN_ROLES_MAX)?,
        Some(old) if old.namespace != settings.namespace => {
            let message = format!(
                "login role `{name}` belongs to namespace `{}`: choose another name, or delete it first",
                old.namespace
            );
            return refuse(Reason::AlreadyExists, message);
        }
        Some(_) => {}
    }
    ctx.audit_changes(&old.as_ref().map(values).unwrap_or_default(), &values(settings));
    if let Some((old, principal)) = old.zip(ctx.state.login_role_principal(name))
        && !allows_logins_of(settings, &old)
    {
        let is_login = |grant: &TokenGrant| grant.principal == principal && !grant.kind().is_long_lived();
        let count = access_tokens::revoke_where(ctx, |_, grant| is_login(grant));
        ctx.audit_count("revoked_tokens", count);
    }
    let row = LoginRole { settings: settings.clone(), updated: ctx.now.wall, revision: ctx.revision };
    ctx.state.put_login_role(name.clone(), row);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Removes a role with its rows in the table of access tokens, and returns how many of those were active. Revoked
/// certificates and imported secret IDs stay, so that a new role cannot accept them.
fn remove(ctx: &mut ApplyContext<'_>, name: &LoginRoleName) -> u64 {
    let Some(principal) = ctx.state.login_role_principal(name) else { return 0 };
    let rows = ctx.state.access_token_table().iter().filter(|(_, row)| row.grant.principal == principal);
    let rows = rows.filter(|(_, row)| !row.is_revoked_import());
    let rows: Vec<(TokenId, bool)> = rows.map(|(id, row)| (*id, row.is_active(ctx.now))).collect();
    rows.iter().for_each(|(id, _)| ctx.state.remove_access_token(id));
    ctx.state.remove_login_role(name);
    ctx.bump_global_revision();
    rows.iter().filter(|(_, is_active)| *is_active).count() as u64
}

/// Returns whether `new` allows every login that `old` does, for as long.
fn allows_logins_of(new: &LoginRoleSettings, old: &LoginRoleSettings) -> bool {
    let accepts_same = match (new.jwt(), old.jwt()) {
        (Some(new), Some(old)) => new.provider == old.provider && new.conditions.includes(&old.conditions),
        _ => new.is_approle() && old.is_approle(),
    };
    let lasts_as_long = match (new.token_max_ttl, old.token_max_ttl) {
        (Some(new), old) => old.is_some_and(|old| new >= old),
        (None, Some(_)) => true,
        // A login keeps the period that it was created with.
        (None, None) => new.token_ttl >= old.token_ttl,
    };
    old.method.is_none() || (accepts_same && lasts_as_long)
}

fn check_settings(state: &State, name: &LoginRoleName, settings: &LoginRoleSettings) -> Result<(), Refusal> {
    let LoginRoleSettings { namespace, method, token_ttl, token_max_ttl, allowed_ip_ranges } = settings;
    let invalid = |message: String| refuse(Reason::InvalidArgument, message);
    let max_ttl = token_max_ttl.unwrap_or(LOGIN_ROLE_TTL_MAX);
    if !(Millis::from_secs(1)..=max_ttl).contains(token_ttl) || max_ttl > LOGIN_ROLE_TTL_MAX {
        return invalid(format!(
            "`token_ttl`, `token_max_ttl` and `token_period` must be between 1s and {LOGIN_ROLE_TTL_MAX}, and \
             `token_ttl` at most `token_max_ttl`"
        ));
    }
    if allowed_ip_ranges.len() > LOGIN_ROLE_LIST_ITEMS_MAX {
        return invalid(format!("a login role can have at most {LOGIN_ROLE_LIST_ITEMS_MAX} IP ranges"));
    }
    state.find_namespace(namespace)?;
    state.check_not_closed(namespace)?;
    // Only an entry from before these paths were reserved can have one. The role would inherit its role bindings.
    let path = format!("/ns/{namespace}/login/{name}");
    if state.login_role(name).is_none() && state.indexes().entry_paths.contains_key(&path) {
        return refuse(Reason::AlreadyExists, format!("an entry has the path `{path}`: choose another name"));
    }
    let Some(method) = method else { return Ok(()) };
    let is_text =
        |text: &str| (1..=LOGIN_ROLE_TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
    let is_segment = |segment: &str| !["", ".", "..", "sys", "auth", "token"].contains(&segment);
    if !is_text(&method.auth_path) || !method.auth_path.split('/').all(is_segment) {
        return invalid(format!(
            "invalid auth path `{:.128}`: use a path such as `approle`, without `auth/` or a slash at its ends",
            method.auth_path
        ));
    }
    if !is_text(&method.role) {
        return invalid(format!(
            "a role ID or Vault name must be one line of at most {LOGIN_ROLE_TEXT_BYTES_MAX} bytes"
        ));
    }
    if let Some(jwt) = &method.jwt {
        jwt.conditions.check()?;
        state
            .identity_provider(&jwt.provider)
            .ok_or_else(|| Refusal::not_found(ResourceKind::IdentityProvider, &jwt.provider))?;
    }
    for (path, role) in settings.selectors() {
        if let Some((other, _)) = state.selected_login_role(&path, &role).filter(|(other, _)| *other != name) {
            let what = if role.is_empty() { "is the default role" } else { "has the same role ID or Vault name" };
            return refuse(
                Reason::AlreadyExists,
                format!("login role `{other}` {what} at `{path}`: change one of them"),
            );
        }
    }
    Ok(())
}

/// Returns a role's settings for its audit records.
fn values(settings: &LoginRoleSettings) -> Values {
    let method = settings.method.as_ref();
    let jwt = settings.jwt();
    let conditions = jwt.map(|jwt| &jwt.conditions);
    let lifetimes = match settings.token_max_ttl {
        Some(max) => Values::new().count("token_ttl_ms", settings.token_ttl.0).count("token_max_ttl_ms", max.0),
        None => Values::new().count("token_period_ms", settings.token_ttl.0),
    };
    lifetimes
        .text("namespace", settings.namespace.as_str())
        .list("auth_path", method.map(|method| &method.auth_path))
        .list(if jwt.is_some() { "vault_name" } else { "role_id" }, method.map(|method| &method.role))
        .list("identity_provider", jwt.map(|jwt| &jwt.provider))
        .list("default", jwt.filter(|jwt| jwt.is_default).map(|_| "on"))
        .list("audiences", conditions.into_iter().flat_map(|conditions| &conditions.audiences))
        .list("required_claims", conditions.into_iter().flat_map(|conditions| &conditions.required_claims))
        .list("service_accounts", conditions.into_iter().flat_map(|conditions| &conditions.service_accounts))
        .list("long_lived_tokens", conditions.filter(|conditions| conditions.allows_long_lived).map(|_| "on"))
        .list("allowed_ip_ranges", &settings.allowed_ip_ranges)
}
