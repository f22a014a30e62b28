//! Handles trusted issuers and their keys (`docs/spec/authentication.md`).

use audit::AccessEvent;
use ca::attest::TokenIssuer;
use ca::issuer::{TrustedIssuer, keys_missing_from, select_issuer, unverified_issuer};
use types::approvals::ApprovalKind;
use types::limits::ISSUERS_MAX;
use types::{Action, CredentialKind, IssuerName, Member, Principal, Reason, Refusal, Revision};

use super::{access_tokens, aws_sessions, groups, login_roles, roles, scim, signals};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Approval, Description, Impact, Target};
use crate::areas::values::Values;
use crate::model::{Issuer, IssuerCommand, Reply, TokenGrant, TokenOrigin};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &IssuerCommand) -> Description<'_> {
    let approval = Approval::Always(ApprovalKind::Policy);
    let (action, name, actor, approval, impact) = match command {
        // There are few issuers, and a full disk must not keep an admin from replacing a stolen key.
        IssuerCommand::Set { name, .. } => (Action::SetIssuer, name, Actor::Caller, approval, Impact::REVOKES),
        IssuerCommand::Delete { name } => (Action::DeleteIssuer, name, Actor::Caller, approval, Impact::REVOKES),
        IssuerCommand::UpdateKeys { name, .. } => {
            (Action::UpdateIssuerKeys, name, Actor::AnyNode, Approval::Never, Impact::REVOKES)
        }
        IssuerCommand::SetFetchError { name, .. } => {
            (Action::UpdateIssuerKeys, name, Actor::AnyNode, Approval::Never, Impact::NONE)
        }
    };
    let target = Target::named(format!("issuers/{name}"))
        .with_revision(move |state| state.issuer(name).map(|row| row.set_revision));
    Description::new(action, target, actor, approval, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &IssuerCommand) -> HandlerResult {
    match command {
        IssuerCommand::Set { name, issuer } => set(ctx, name, issuer),
        IssuerCommand::Delete { name } => delete(ctx, name),
        IssuerCommand::UpdateKeys { name, revision, keys } => update_keys(ctx, name, *revision, keys),
        IssuerCommand::SetFetchError { name, revision, error } => {
            let row = unchanged_row(ctx.state, name, *revision)?;
            let fetch_error = checks::fetch_error(error.as_deref())?;
            ctx.audit_text("fetch_error", error.as_deref().unwrap_or("none"));
            ctx.state.put_issuer(name.clone(), Issuer { fetch_error, ..row });
            Ok(Reply::Done)
        }
    }
}

impl State {
    /// Returns a trusted issuer by name.
    #[must_use]
    pub fn issuer(&self, name: &IssuerName) -> Option<&Issuer> {
        self.issuer_table().get(name)
    }

    /// Returns all trusted issuers, ordered by name.
    pub fn issuers(&self) -> impl Iterator<Item = (&IssuerName, &Issuer)> {
        self.issuer_table().iter()
    }

    /// Returns the trusted issuers whose tokens have this `iss` claim.
    pub fn issuers_with_url<'a, 'u>(
        &'a self,
        url: &'u str,
    ) -> impl Iterator<Item = (&'a IssuerName, &'a Issuer)> + use<'a, 'u> {
        self.issuers().filter(move |(_, row)| row.issuer.url == url)
    }

    /// Returns the trusted issuer that must verify a token, by its `iss` claim and its signing key.
    #[must_use]
    pub fn issuer_of_token(&self, token: &str) -> Option<(&IssuerName, &TrustedIssuer)> {
        let url = unverified_issuer(token)?;
        select_issuer(self.issuers_with_url(&url).map(|(name, row)| (name, &row.issuer)), token)
    }

    /// Checks that no token of another issuer could be taken for one of `issuer`.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if another issuer has the same URL and one of the same keys.
    pub fn check_distinct_issuer(&self, name: &IssuerName, issuer: &TrustedIssuer) -> Result<(), Refusal> {
        let Some((other, _)) = self.issuers().find(|(other, row)| *other != name && row.issuer.overlaps(issuer)) else {
            return Ok(());
        };
        let message = format!(
            "issuer `{other}` has the same URL and key, so their tokens cannot be told apart: give each issuer only its \
             own keys, with `--jwks`"
        );
        refuse(Reason::AlreadyExists, message)
    }

    /// Returns a principal as it authenticates: a user's name is in lowercase if its issuer ignores case.
    #[must_use]
    pub fn canonical_principal(&self, principal: Principal) -> Principal {
        let Principal::User(user) = &principal else { return principal };
        let is_lowercased = self.issuer(user.issuer()).is_some_and(|row| row.issuer.lowercases_names());
        if is_lowercased { principal.lowercase() } else { principal }
    }

    /// Returns the form that a name has in the principals of an issuer's users.
    pub(super) fn canonical_user_name(&self, issuer: &IssuerName, name: &str) -> Result<String, Refusal> {
        self.issuer(issuer).map_or_else(|| Some(name.to_owned()), |row| row.issuer.canonical_name(name)).ok_or_else(
            || {
                let message = format!(
                    "issuer `{issuer}` ignores case, so no user can have a capital outside ASCII as in `{name}`"
                );
                Refusal::new(Reason::InvalidArgument, message)
            },
        )
    }

    /// Returns whether names that differ only in case are different users of an issuer.
    pub(super) fn has_exact_names(&self, issuer: &IssuerName) -> bool {
        self.issuer(issuer).is_some_and(|row| row.issuer.ignores_username_case == Some(false))
    }

    /// Returns a page of trusted issuers after `after`.
    #[must_use]
    pub fn issuers_after(&self, after: Option<&IssuerName>, size: usize) -> Page<(&IssuerName, &Issuer), IssuerName> {
        page(self.issuer_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}

fn set(ctx: &mut ApplyContext<'_>, name: &IssuerName, issuer: &TrustedIssuer) -> HandlerResult {
    issuer.check()?;
    let old = ctx.state.issuer(name).map(|row| row.issuer.clone());
    if old.is_none() {
        checks::capacity("issuers", ctx.state.issuer_table().len(), ISSUERS_MAX)?;
    }
    let mut issuer = issuer.clone();
    if issuer.uses_discovery {
        // Keys that were fetched from the same URL stay valid until the next fetch.
        let same_source = old.as_ref().filter(|old| old.uses_discovery && old.url == issuer.url);
        issuer.keys = same_source.map(|old| old.keys.clone()).unwrap_or_default();
    }
    ctx.state.check_distinct_issuer(name, &issuer)?;
    ctx.audit_changes(&old.as_ref().map(settings).unwrap_or_default(), &settings(&issuer));
    if let Some(old) = &old {
        revoke_disallowed(ctx, name, old, &issuer);
        if *old != issuer {
            ctx.add_to_journal(AccessEvent::IssuerChanged { issuer: name.clone() });
        }
        signals::release_issuer(ctx, name);
        if issuer.lowercases_names() && !old.lowercases_names() {
            lowercase_users(ctx, name);
        }
    }
    let (revision, updated) = (ctx.revision, ctx.now);
    ctx.state.put_issuer(name.clone(), Issuer { issuer, revision, set_revision: revision, updated, fetch_error: None });
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Converts the names of an issuer's users in role bindings and groups to the form that its users now have.
fn lowercase_users(ctx: &mut ApplyContext<'_>, issuer: &IssuerName) {
    let renamed = |principal: &Principal| match principal {
        Principal::User(user) if user.issuer() == issuer => Some(principal.lowercase()).filter(|new| new != principal),
        _ => None,
    };
    roles::rename_principals(ctx, renamed);
    groups::rename_members(ctx, |member| match member {
        Member::Principal(principal) => renamed(principal).map(Member::Principal),
        Member::External { .. } | Member::Attestor(_) => None,
    });
}

/// Revokes the logins and tokens of the issuer's users that `new` might not have allowed.
fn revoke_disallowed(ctx: &mut ApplyContext<'_>, name: &IssuerName, old: &TrustedIssuer, new: &TrustedIssuer) {
    let keeps_users = old.identifies_users_like(new) && keys_missing_from(&old.keys, &new.keys).is_empty();
    let logins = old.login.as_ref().zip(new.login.as_ref());
    let keeps_logins = logins.is_some_and(|(old, new)| old.client_id == new.client_id && old.ttl <= new.ttl);
    revoke(ctx, |grant| {
        let is_login = grant.authentication.kind == CredentialKind::Login;
        let is_kind_kept = if is_login { keeps_logins } else { new.accepts_bearer_jwts };
        let is_role_login = matches!(&grant.origin, TokenOrigin::JwtLogin { user, .. } if user.issuer() == name);
        (is_user_of(name, grant) && !(keeps_users && is_kind_kept)) || (is_role_login && !keeps_users)
    });
    if old.accepts_bearer_jwts && !(keeps_users && new.accepts_bearer_jwts) {
        aws_sessions::revoke_issuer(ctx, name);
    }
}

fn delete(ctx: &mut ApplyContext<'_>, name: &IssuerName) -> HandlerResult {
    let row = ctx.state.issuer(name).ok_or_else(|| Refusal::not_found("issuer", name))?;
    let old_values = settings(&row.issuer);
    ctx.audit_changes(&old_values, &Values::new());
    let scim_client = Principal::Issuer(name.clone());
    revoke(ctx, |grant| is_user_of(name, grant) || grant.principal == scim_client);
    aws_sessions::revoke_issuer(ctx, name);
    groups::remove_issuer(ctx, name);
    login_roles::remove_issuer(ctx, name);
    scim::remove_issuer(ctx, name);
    signals::remove_issuer(ctx, name);
    ctx.state.remove_issuer(name);
    ctx.add_to_journal(AccessEvent::IssuerDeleted { issuer: name.clone() });
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Stores the issuer's current keys. Logins outlast a rollover, but a token created from a JWT ends with the JWT's key.
fn update_keys(ctx: &mut ApplyContext<'_>, name: &IssuerName, revision: Revision, keys: &str) -> HandlerResult {
    let mut row = unchanged_row(ctx.state, name, revision)?;
    if !row.issuer.uses_discovery || row.issuer.keys == keys {
        return refuse(Reason::NotDue, "the issuer's keys are static or unchanged");
    }
    let count = TokenIssuer::count_usable_keys(keys)?;
    ctx.state.check_distinct_issuer(name, &TrustedIssuer::new(&row.issuer.url, keys))?;
    let withdrawn = keys_missing_from(&row.issuer.keys, keys);
    let jwks = |keys: &str| Values::new().digest("jwks_sha256", keys.as_bytes());
    ctx.audit_changes(&jwks(&row.issuer.keys), &jwks(keys));
    ctx.audit_count("keys", count as u64);
    revoke(ctx, |grant| {
        is_user_of(name, grant) && matches!(&grant.origin, TokenOrigin::Jwt { key_id } if withdrawn.contains(key_id))
    });
    keys.clone_into(&mut row.issuer.keys);
    row.revision = ctx.revision;
    ctx.state.put_issuer(name.clone(), row);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

fn unchanged_row(state: &State, name: &IssuerName, revision: Revision) -> Result<Issuer, Refusal> {
    let row = state.issuer(name).filter(|row| row.set_revision == revision).cloned();
    row.ok_or_else(|| Refusal::new(Reason::NotDue, "the issuer has changed since the fetch started"))
}

fn revoke(ctx: &mut ApplyContext<'_>, matches: impl Fn(&TokenGrant) -> bool) {
    let count = access_tokens::revoke_where(ctx, |_, grant| matches(grant));
    if count > 0 {
        ctx.audit_count("revoked_tokens", count);
    }
}

fn is_user_of(issuer: &IssuerName, grant: &TokenGrant) -> bool {
    matches!(&grant.principal, Principal::User(user) if user.issuer() == issuer)
}

/// Returns an issuer's settings for its audit records.
fn settings(issuer: &TrustedIssuer) -> Values {
    let login = issuer.login.as_ref();
    Values::new()
        .text("url", &issuer.url)
        .flag("discovery", issuer.uses_discovery)
        .digest("jwks_sha256", issuer.keys.as_bytes())
        .list("ca_sha256", issuer.ca_certificates.iter().map(|der| hex(&crypto::hash::sha256(der))))
        .text("username_claim", &issuer.username_claim)
        .text("groups_claim", &issuer.groups_claim)
        .list("required_claims", &issuer.required_claims)
        .list("mfa_acr_values", &issuer.mfa_acr_values)
        .list("client_id", login.map(|login| &login.client_id))
        .list("scopes", login.into_iter().flat_map(|login| &login.scopes))
        .list("public_client_secret", login.and_then(|login| login.public_secret.as_ref()).map(|_| "on"))
        .count("login_ttl_ms", login.map(|login| login.ttl.0))
        .flag("bearer_jwts", issuer.accepts_bearer_jwts)
        .list("mesh_audiences", &issuer.mesh_audiences)
        .list("signals_audience", issuer.signals_audience.as_ref())
        .list("ignore_username_case", issuer.ignores_username_case)
        .list("require_verified_email", issuer.requires_verified_email)
}
