//! Handles logins, created access tokens, login links, SCIM tokens and the secrets of login roles
//! (`docs/spec/authentication.md`).
//!
//! A created token is checked against its origin on every use, so revoking a key or an SVID needs no change here.

use ca::{AuthorityState, Serial};
use types::{
    Action, Authentication, EarlierDeadline, Millis, Moment, Principal, Reason, Refusal, ResourceKind, Revision,
    SpiffeId, TokenId,
};

use super::credentials::CredentialError;
use super::{aws_sessions, signals};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{
    ACCESS_TOKEN_RETENTION, ACCESS_TOKEN_TTL_MAX, ACCESS_TOKENS_MAX, ACCESS_TOKENS_PER_PRINCIPAL_MAX,
    ACCESS_TOKENS_PER_TENANT_MAX, CLIENT_CERTIFICATE_TTL_MAX, LOGIN_LINK_TTL, LOGIN_ROLE_TTL_MAX,
    LOGIN_SECRETS_PER_ROLE_MAX, LOGIN_TTL_MAX, LOGINS_PER_USER_MAX, RENEWABLE_TOKENS_MAX, SCIM_TOKEN_TTL_MAX,
    SCIM_TOKENS_PER_PROVIDER_MAX,
};
use crate::model::{
    AccessToken, AccessTokenCommand, AccessTokenKind, LoginLink, Renewal, Reply, TokenGrant, TokenOrigin,
};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &AccessTokenCommand) -> Description<'_> {
    let description = |action, id: &TokenId, impact| {
        Description::new(action, Target::named(format!("accessTokens/{id}")), Actor::Caller, impact)
    };
    match command {
        AccessTokenCommand::Create { id, token } | AccessTokenCommand::CreateRenewable { id, token, .. } => {
            let create = |action| description(action, id, Impact::GROWS);
            match token.kind() {
                AccessTokenKind::Login => create(Action::Login),
                // A token has the access of its creator, so only an admin's token needs approval.
                AccessTokenKind::Created => create(Action::CreateAccessToken)
                    .exempt_if(move |ctx| !ctx.state.may_be_admin(ctx.actor, &token.authentication.external_groups)),
                AccessTokenKind::Scim => create(Action::CreateScimToken),
                AccessTokenKind::RoleLogin => create(Action::LoginWithRole),
                AccessTokenKind::SecretId | AccessTokenKind::FixedToken | AccessTokenKind::Certificate => {
                    create(Action::CreateLoginSecret)
                }
            }
        }
        AccessTokenCommand::CreateLink { id, .. } => description(Action::CreateLoginLink, id, Impact::GROWS),
        AccessTokenCommand::RedeemLink { id, .. } => description(Action::RedeemLoginLink, id, Impact::NONE),
        AccessTokenCommand::Renew { id, .. } => description(Action::RenewAccessToken, id, Impact::NONE),
        AccessTokenCommand::Logout { id } => description(Action::Logout, id, Impact::REVOKES),
        // Revoking tokens is an emergency stop only if their holder can get others by itself.
        AccessTokenCommand::Revoke { id } => description(Action::RevokeAccessTokens, id, Impact::REVOKES)
            .exempt_if(move |ctx| ctx.state.access_token(id).is_some_and(|row| !row.grant.kind().is_long_lived())),
        AccessTokenCommand::RevokeAll { principal } => {
            let target = Target::named("accessTokens".to_owned());
            Description::new(Action::RevokeAccessTokens, target, Actor::Caller, Impact::REVOKES)
                .exempt_if(move |ctx| can_authenticate_again(ctx.state, principal))
        }
    }
}

/// Whether a principal can get a credential by itself after all of its tokens are revoked. A user's JWTs may lack `iat`
/// or never be replaced, and would be rejected for good, but the ID token of a login is always new.
fn can_authenticate_again(state: &State, principal: &Principal) -> bool {
    let Principal::User(user) = principal else { return matches!(principal, Principal::Operator(_)) };
    let mut jwts = state.login_role_table().iter().filter_map(|(_, row)| row.settings.jwt());
    state.identity_provider(user.provider()).is_some_and(|row| row.config.login.is_some())
        && !jwts.any(|jwt| jwt.provider == *user.provider() && jwt.conditions.allows_long_lived)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AccessTokenCommand) -> HandlerResult {
    let (principal, count) = match command {
        AccessTokenCommand::Create { id, token } => return create(ctx, *id, token, None, None),
        AccessTokenCommand::CreateLink { id, token, code_hash } => return create_link(ctx, *id, token, *code_hash),
        AccessTokenCommand::RedeemLink { id, code_hash } => return redeem_link(ctx, *id, code_hash),
        AccessTokenCommand::CreateRenewable { id, token, ttl, max_expires } => {
            // The leader's clock may be slightly ahead, which must not make a token look renewable.
            let can_grow = token.expires.wall() < *max_expires;
            let latest = if can_grow { *max_expires } else { ctx.now.wall.after(*ttl).min(*max_expires) };
            let renewal = Renewal { ttl: *ttl, max_expires: ctx.now.until(latest), last: ctx.now };
            let create = if token.kind().is_long_lived() { create_periodic } else { create_renewable };
            return create(ctx, *id, token, renewal);
        }
        AccessTokenCommand::Renew { id, ttl } => return renew(ctx, *id, *ttl),
        AccessTokenCommand::Logout { id } | AccessTokenCommand::Revoke { id } => {
            let is_logout = matches!(command, AccessTokenCommand::Logout { .. });
            let holder = ctx.state.access_token(id).map(|row| row.grant.principal.clone());
            let holder = holder.filter(|holder| !is_logout || holder == ctx.actor);
            let holder = holder.ok_or_else(|| Refusal::not_found(ResourceKind::AccessToken, id))?;
            let ids = with_descendants(ctx.state, *id);
            (holder, revoke(ctx, ids))
        }
        AccessTokenCommand::RevokeAll { principal } => {
            let has_logged_in = |origin: &TokenOrigin| matches!((origin, principal), (TokenOrigin::JwtLogin { user, .. }, Principal::User(it)) if user == it);
            let count = revoke_where(ctx, |_, grant| grant.principal == *principal || has_logged_in(&grant.origin));
            aws_sessions::revoke(ctx, principal);
            ctx.revoke_certificates_of(|requester| requester == principal);
            signals::revoke_sessions(ctx, principal);
            ctx.bump_global_revision();
            (principal.clone(), count)
        }
    };
    ctx.audit_text("holder", &principal.to_string());
    ctx.audit_count("revoked_tokens", count);
    Ok(Reply::Count(count))
}

/// Revokes the tokens that match, like [`revoke`].
pub(crate) fn revoke_where(ctx: &mut ApplyContext<'_>, matches: impl Fn(&TokenId, &TokenGrant) -> bool) -> u64 {
    let rows = ctx.state.access_token_table().iter().filter(|(id, row)| matches(id, &row.grant));
    let ids: Vec<TokenId> = rows.map(|(id, _)| *id).collect();
    revoke(ctx, ids)
}

/// Returns a token or secret ID, and all tokens that were obtained through it.
pub(crate) fn with_descendants(state: &State, id: TokenId) -> Vec<TokenId> {
    let mut ids = vec![id];
    let mut next = 0;
    while let Some(parent) = ids.get(next).copied() {
        ids.extend(state.indexes().access_tokens.children(parent));
        next += 1;
    }
    ids
}

/// Revokes the tokens in `ids`, and returns the number of those that were unexpired or long-lived.
pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, ids: Vec<TokenId>) -> u64 {
    let mut count = 0;
    for id in ids {
        // An expired token is revoked too, because it would work again if the clocks were set back.
        let Some(row) = ctx.state.access_token(&id).filter(|row| row.revoked.is_none()).cloned() else { continue };
        count += u64::from(row.is_active(ctx.now) || row.is_lapsed(ctx.now));
        // A proposal's preconditions include its evictable token itself.
        if !row.is_evictable() {
            ctx.bump_global_revision();
        }
        ctx.state.put_access_token(id, AccessToken { revoked: Some(ctx.now), ..row });
    }
    count
}

impl State {
    /// Returns a login or token, even if it has recently expired or was recently revoked.
    #[must_use]
    pub fn access_token(&self, id: &TokenId) -> Option<&AccessToken> {
        self.access_token_table().get(id)
    }

    /// Returns a page of the logins and tokens that are not revoked, ordered by ID. Of those that have expired at
    /// `now`, it has only the long-lived ones.
    #[must_use]
    pub fn listed_access_tokens(
        &self,
        now: Moment,
        after: Option<&TokenId>,
        size: usize,
    ) -> Page<(&TokenId, &AccessToken), TokenId> {
        let rows = self.access_token_table().range(range_after(after));
        page(rows.filter(|(_, row)| row.is_active(now) || row.is_lapsed(now)), size, |(id, _)| **id)
    }

    /// Returns whether a token that was obtained through `id` may be active. An expired secret ID is kept for that
    /// long, because revoking it or its creator must still end its logins.
    pub(crate) fn has_active_children(&self, id: TokenId, now: Moment) -> bool {
        let mut children = self.indexes().access_tokens.children(id);
        children.any(|child| self.access_token(&child).is_some_and(|row| row.may_be_active(now)))
    }

    /// Returns whether `new` takes the place of a row: an expired and unused token of the same holder and kind.
    fn is_replaced_by(&self, new: &TokenGrant, id: TokenId, row: &AccessToken, now: Moment) -> bool {
        let is_same = row.grant.principal == new.principal && row.grant.kind() == new.kind();
        is_same && row.is_lapsed(now) && !self.has_active_children(id, now)
    }

    /// Returns why a login or token does not authenticate at `now`, as the cause in an audit record.
    #[must_use]
    pub fn access_token_rejection(&self, row: &AccessToken, now: Moment) -> Option<&'static str> {
        let is_usable = row.revoked.is_none() && row.unredeemed_link().is_none();
        if is_usable { self.grant_rejection(&row.grant, now) } else { Some("revoked") }
    }

    /// Returns the token of the login link with this code, if both the code and the token are valid at `now`. The link
    /// may have been redeemed already.
    #[must_use]
    pub fn linked_access_token(&self, id: &TokenId, code_hash: &[u8; 32], now: Moment) -> Option<&AccessToken> {
        let row = self.access_token(id)?;
        let link = row.link?;
        let is_code_valid = crypto::constant_time::eq(&link.code_hash, code_hash) && !link.expires.has_passed(now);
        (is_code_valid && row.revoked.is_none() && self.grant_rejection(&row.grant, now).is_none()).then_some(row)
    }

    /// Returns why a correctly signed SVID does not authenticate, as the cause in an audit record.
    #[must_use]
    pub fn svid_rejection(&self, id: &SpiffeId, serial: Option<&Serial>) -> Option<&'static str> {
        if id.login_role().is_some() || self.check_svid(id, serial).is_err() {
            return Some("revoked");
        }
        let owner = self.path_prefixes().owner(id)?;
        // A workload may have roles outside its own namespace. Reject it once that namespace is destroyed or scheduled
        // for destruction, so that those roles stop working too.
        if self.check_not_closed(&owner).is_err() {
            return Some("namespace_closed");
        }
        // An external SVID has no serial number, and needs no entry. One from a newer state may have a new entry.
        let is_older = serial.is_some_and(|serial| serial.sequence() < self.sequence_at(Revision(self.index())));
        (is_older && !self.is_registered(&owner, id)).then_some("revoked")
    }

    /// Returns why a principal that was authenticated by `origin` is no longer accepted at `now`, as the cause in an
    /// audit record.
    #[must_use]
    pub fn origin_rejection(
        &self,
        principal: &Principal,
        authentication: &Authentication,
        origin: &TokenOrigin,
        now: Moment,
    ) -> Option<&'static str> {
        match (principal, origin) {
            _ if self.is_quarantined_by_response(principal) => Some("revoked"),
            (Principal::User(user), _) if self.identity_provider(user.provider()).is_none() => Some("revoked"),
            (Principal::User(_), TokenOrigin::Login(id)) => {
                let login = self.access_token(id).filter(|row| row.grant.origin == TokenOrigin::IdToken);
                login.map_or(Some("revoked"), |row| self.access_token_rejection(row, now))
            }
            (Principal::User(_), TokenOrigin::IdToken | TokenOrigin::Jwt { .. }) => {
                self.signals_of(principal, authentication).rejects(authentication)
            }
            (Principal::IdentityProvider(name), TokenOrigin::Scim) => {
                self.identity_provider(name).is_none().then_some("revoked")
            }
            (Principal::Operator(_), TokenOrigin::Key(spki)) => match self.principal_by_spki(spki, now) {
                Ok(holder) if holder == *principal => self.suspension_end(principal, now).map(|_| "suspended"),
                Err(CredentialError::Expired) => Some("expired"),
                Ok(_) | Err(CredentialError::Revoked | CredentialError::Unknown) => Some("revoked"),
            },
            (_, TokenOrigin::Svid { serial: Some(svid), .. }) if self.is_svid_revoked_by_response(svid) => {
                Some("revoked")
            }
            (Principal::Workload(id), TokenOrigin::Svid { serial, authority }) => {
                let authority = self.authority(authority);
                let is_trusted =
                    authority.is_some_and(|row| row.is_in_bundle() && row.state != AuthorityState::Tainted);
                if is_trusted { self.svid_rejection(id, serial.as_ref()) } else { Some("revoked") }
            }
            (_, TokenOrigin::Parent(id)) => {
                let parent = self.access_token(id).filter(|row| {
                    row.grant.principal == *principal && !matches!(row.grant.origin, TokenOrigin::Parent(_))
                });
                parent.map_or(Some("revoked"), |row| self.access_token_rejection(row, now))
            }
            (_, TokenOrigin::SecretIdLogin(id)) if self.access_token(id).is_none() => Some("revoked"),
            (
                Principal::Workload(id),
                TokenOrigin::FixedToken
                | TokenOrigin::Certificate
                | TokenOrigin::SecretId { .. }
                | TokenOrigin::SecretIdLogin(_),
            ) => self.login_role_rejection(principal, id),
            (Principal::Workload(id), TokenOrigin::JwtLogin { user, authentication }) => {
                let user = Principal::User(user.clone());
                let of_user = || self.origin_rejection(&user, authentication, &TokenOrigin::IdToken, now);
                self.login_role_rejection(principal, id).or_else(of_user)
            }
            _ => Some("revoked"),
        }
    }

    /// Checks that a login or token can be created at `now`. The leader calls this before it proposes one, so that a
    /// replayed ID token causes no log entry.
    ///
    /// # Errors
    /// Returns `TokenRejected` if the ID is taken or the token would not authenticate, and `LimitExceeded` if there are
    /// too many tokens or the lifetime is too long.
    pub fn check_new_access_token(&self, id: &TokenId, grant: &TokenGrant, now: Moment) -> Result<(), Refusal> {
        let kind = grant.kind();
        let (what, max_ttl, max_count) = match kind {
            AccessTokenKind::Login => ("login", LOGIN_TTL_MAX, LOGINS_PER_USER_MAX),
            AccessTokenKind::Created => ("access token", ACCESS_TOKEN_TTL_MAX, ACCESS_TOKENS_PER_PRINCIPAL_MAX),
            AccessTokenKind::Scim => ("SCIM token", SCIM_TOKEN_TTL_MAX, SCIM_TOKENS_PER_PROVIDER_MAX),
            AccessTokenKind::SecretId => ("secret ID", LOGIN_ROLE_TTL_MAX, LOGIN_SECRETS_PER_ROLE_MAX),
            AccessTokenKind::FixedToken => ("fixed token", LOGIN_ROLE_TTL_MAX, LOGIN_SECRETS_PER_ROLE_MAX),
            AccessTokenKind::Certificate => ("certificate", CLIENT_CERTIFICATE_TTL_MAX, LOGIN_SECRETS_PER_ROLE_MAX),
            AccessTokenKind::RoleLogin => return refuse(Reason::InvalidArgument, "a role's login must be renewable"),
        };
        checks::deadline(&format!("the {what}"), grant.expires.time(now), now, max_ttl)?;
        let is_replaced = |id: &TokenId, row: &AccessToken| self.is_replaced_by(grant, *id, row, now);
        let can_repeat = matches!(kind, AccessTokenKind::SecretId | AccessTokenKind::Certificate);
        if can_repeat && self.access_token(id).is_some_and(|row| !is_replaced(id, row)) {
            let message =
                format!("this {what} was already imported as accessTokens/{id}: if that was revoked, create a new one");
            return refuse(Reason::AlreadyExists, message);
        }
        let is_valid = match kind {
            // An admin replaces a stolen secret while its workload is quarantined.
            AccessTokenKind::SecretId | AccessTokenKind::FixedToken | AccessTokenKind::Certificate => {
                self.login_role_of(&grant.principal).is_some()
            }
            _ => self.grant_rejection(grant, now).is_none(),
        };
        if (!can_repeat && self.access_token_table().contains(id)) || !is_valid {
            let message =
                format!("the credential for this {what} was already used or is no longer valid: get a new one");
            return refuse(Reason::TokenRejected, message);
        }
        let mut of_principal = 0_usize;
        let mut of_tenant = 0_usize;
        let mut total = 0_usize;
        let rows = self.access_token_table().iter().filter(|(id, row)| !row.is_evictable() && !is_replaced(id, row));
        for (_, row) in rows.filter(|(_, row)| row.grant.kind() == kind && !row.kept_until().has_passed(now)) {
            of_principal += usize::from(row.grant.principal == grant.principal);
            of_tenant += usize::from(is_same_tenant(self, &row.grant.principal, &grant.principal));
            total += 1;
        }
        let (holder, max) = if of_principal >= max_count {
            (format!("`{}`", grant.principal), max_count)
        } else if of_tenant >= ACCESS_TOKENS_PER_TENANT_MAX {
            ("the identity provider or namespace".to_owned(), ACCESS_TOKENS_PER_TENANT_MAX)
        } else if total >= ACCESS_TOKENS_MAX {
            ("the cluster".to_owned(), ACCESS_TOKENS_MAX)
        } else {
            return checks::fair_share(&format!("{what}s"), of_tenant, ACCESS_TOKENS_MAX.saturating_sub(total));
        };
        let message = format!(
            "{holder} has reached the limit of {max} {what}s: reuse one, or revoke some and wait {ACCESS_TOKEN_RETENTION}"
        );
        refuse(Reason::LimitExceeded, message)
    }

    fn grant_rejection(&self, grant: &TokenGrant, now: Moment) -> Option<&'static str> {
        if grant.expires.has_passed(now) {
            return Some("expired");
        }
        self.origin_rejection(&grant.principal, &grant.authentication, &grant.origin, now)
    }
}

fn create(
    ctx: &mut ApplyContext<'_>,
    id: TokenId,
    grant: &TokenGrant,
    link: Option<LoginLink>,
    renewal: Option<Renewal>,
) -> HandlerResult {
    if !grant.kind().is_long_lived() {
        check_own(ctx, grant)?;
    }
    ctx.state.check_new_access_token(&id, grant, ctx.now)?;
    prune(ctx);
    if grant.kind().is_long_lived() {
        remove_replaced(ctx, grant);
    }
    store(ctx, id, AccessToken { grant: grant.clone(), created: ctx.now, revoked: None, link, renewal })
}

/// Deletes the holder's tokens of the same kind as its new one, if they have expired for good.
fn remove_replaced(ctx: &mut ApplyContext<'_>, new: &TokenGrant) {
    let rows = ctx.state.access_token_table().iter().filter(|(_, row)| !row.may_be_active(ctx.now));
    let rows = rows.filter(|(id, row)| ctx.state.is_replaced_by(new, **id, row, ctx.now));
    for id in rows.map(|(id, _)| *id).collect::<Vec<_>>() {
        ctx.state.remove_access_token(&id);
    }
}

/// Stores a periodic secret ID or fixed token. It has the same limits as one that is not periodic.
fn create_periodic(ctx: &mut ApplyContext<'_>, id: TokenId, grant: &TokenGrant, renewal: Renewal) -> HandlerResult {
    if matches!(grant.kind(), AccessTokenKind::Scim | AccessTokenKind::Certificate)
        || renewal.max_expires != EarlierDeadline::NEVER
    {
        return refuse(Reason::InvalidArgument, "only a periodic secret ID or fixed token can be renewable");
    }
    checks::deadline("a period", ctx.now.wall.after(renewal.ttl), ctx.now, LOGIN_ROLE_TTL_MAX)?;
    create(ctx, id, grant, None, Some(renewal))
}

/// Stores a renewable token. Programs log in often and rarely log out, so a limit evicts the token that was renewed
/// longest ago instead of refusing every new login.
fn create_renewable(ctx: &mut ApplyContext<'_>, id: TokenId, grant: &TokenGrant, renewal: Renewal) -> HandlerResult {
    check_own(ctx, grant)?;
    let max_ttl = match grant.kind() {
        AccessTokenKind::RoleLogin => LOGIN_ROLE_TTL_MAX,
        AccessTokenKind::Created => ACCESS_TOKEN_TTL_MAX,
        _ => return refuse(Reason::InvalidArgument, "this kind of token cannot be renewable"),
    };
    let is_periodic = grant.kind() == AccessTokenKind::RoleLogin && renewal.max_expires == EarlierDeadline::NEVER;
    let latest = if is_periodic { ctx.now.at_most(renewal.ttl) } else { renewal.max_expires };
    checks::deadline("the token", latest.max(grant.expires).time(ctx.now), ctx.now, max_ttl)?;
    if ctx.state.access_token_table().contains(&id) || ctx.state.grant_rejection(grant, ctx.now).is_some() {
        return refuse(Reason::TokenRejected, "the credential for this token is no longer valid: get a new one");
    }
    prune(ctx);
    // A parent that is in use must not be evicted for its own children.
    if let TokenOrigin::Parent(parent) = grant.origin
        && let Some(row @ AccessToken { renewal: Some(old), .. }) = ctx.state.access_token(&parent).cloned()
        && row.is_evictable()
    {
        ctx.state.put_access_token(parent, AccessToken { renewal: Some(Renewal { last: renewal.last, ..old }), ..row });
    }
    let shares = &ctx.state.indexes().access_tokens.renewable;
    // A whole fleet can share a workload's ID. A user's token is larger, because it has the user's groups.
    let is_workload = matches!(grant.principal, Principal::Workload(_));
    let evicted = if !is_workload && shares.counts(&grant.principal) >= ACCESS_TOKENS_PER_PRINCIPAL_MAX as u64 {
        shares.lowest_id(&grant.principal)
    } else if !is_workload
        && let Some(candidate) =
            shares.eviction_candidate_at_limit(&grant.principal, ACCESS_TOKENS_PER_TENANT_MAX as u64)
    {
        Some(candidate)
    } else if shares.total() >= RENEWABLE_TOKENS_MAX {
        shares.eviction_candidate()
    } else {
        None
    };
    if let Some(((_, evicted), _)) = evicted {
        ctx.state.remove_access_token(&evicted);
        ctx.audit_text("evicted", &format!("accessTokens/{evicted}"));
    }
    if let TokenOrigin::JwtLogin { user, .. } = &grant.origin {
        ctx.audit_text("user", &format!("users/{user}"));
    }
    extend_secret_id(ctx, &grant.origin);
    let grant = grant.clone();
    store(ctx, id, AccessToken { grant, created: ctx.now, revoked: None, link: None, renewal: Some(renewal) })
}

/// Extends a token. It never shortens one, which would need a fence.
fn renew(ctx: &mut ApplyContext<'_>, id: TokenId, ttl: Option<Millis>) -> HandlerResult {
    let now = ctx.now;
    let row = ctx.state.access_token(&id).filter(|row| row.grant.principal == *ctx.actor);
    let row = row.filter(|row| ctx.state.access_token_rejection(row, now).is_none());
    let Some((mut row, renewal)) = row.and_then(|row| Some((row.clone(), row.renewal?))) else {
        return refuse(Reason::CredentialRejected, "the token is no longer valid: log in again");
    };
    extend_secret_id(ctx, &row.grant.origin);
    let ttl = row.period().or(ttl).unwrap_or(renewal.ttl);
    row.grant.expires = now.at_most(ttl).min(renewal.max_expires).max(row.grant.expires);
    row.renewal = Some(Renewal { last: now, ..renewal });
    ctx.audit_text("expires", &row.grant.expires.time(ctx.now).to_rfc3339());
    ctx.state.put_access_token(id, row);
    Ok(Reply::Done)
}

/// Extends the secret ID of a login by its period, if it has one and is still valid.
fn extend_secret_id(ctx: &mut ApplyContext<'_>, origin: &TokenOrigin) {
    let TokenOrigin::SecretIdLogin(id) = origin else { return };
    let now = ctx.now;
    let Some(mut row) = ctx.state.access_token(id).cloned() else { return };
    let Some(renewal) = row.renewal.filter(|_| row.is_active(now)) else { return };
    let expires = row.grant.expires.max(now.at_most(renewal.ttl));
    row.grant.expires = expires;
    row.renewal = Some(Renewal { last: now, ..renewal });
    ctx.audit_text("secret_id_expires", &expires.time(now).to_rfc3339());
    ctx.state.put_access_token(*id, row);
}

fn check_own(ctx: &ApplyContext<'_>, grant: &TokenGrant) -> Result<(), Refusal> {
    if grant.principal == *ctx.actor {
        return Ok(());
    }
    refuse(Reason::PermissionDenied, "a principal can create tokens only for itself")
}

/// Deletes the old rows. Creating a token does this, so their number is bounded without a background task.
fn prune(ctx: &mut ApplyContext<'_>) {
    let rows = ctx.state.indexes().access_tokens.prune_times.iter();
    let due: Vec<TokenId> = rows.take_while(|(time, _)| *time <= ctx.now.running).map(|(_, id)| *id).collect();
    for id in &due {
        ctx.state.remove_access_token(id);
    }
}

fn store(ctx: &mut ApplyContext<'_>, id: TokenId, row: AccessToken) -> HandlerResult {
    ctx.audit_text("holder", &row.grant.principal.to_string());
    ctx.audit_text("kind", row.grant.kind().as_str());
    ctx.audit_text("expires", &row.grant.expires.time(ctx.now).to_rfc3339());
    if let Some(period) = row.period() {
        ctx.audit_count("period_ms", period.0);
    } else if row.grant.kind().is_long_lived() {
        // Rounded down to seconds, because the leader's clock may be slightly ahead.
        ctx.audit_count("ttl_ms", row.grant.expires.remaining(ctx.now).0 / 1_000 * 1_000);
    }
    ctx.state.put_access_token(id, row);
    Ok(Reply::Done)
}

fn create_link(ctx: &mut ApplyContext<'_>, id: TokenId, grant: &TokenGrant, code_hash: [u8; 32]) -> HandlerResult {
    if grant.kind() != AccessTokenKind::Created {
        return refuse(Reason::InvalidArgument, "a login link can grant only an access token of its creator");
    }
    let expires = ctx.now.at_most(LOGIN_LINK_TTL).min(grant.expires);
    create(ctx, id, grant, Some(LoginLink { code_hash, expires, is_redeemed: false }), None)
}

fn redeem_link(ctx: &mut ApplyContext<'_>, id: TokenId, code_hash: &[u8; 32]) -> HandlerResult {
    let row = ctx.state.linked_access_token(&id, code_hash, ctx.now);
    let row = row.filter(|row| row.grant.principal == *ctx.actor && row.unredeemed_link().is_some());
    let Some(row) = row.cloned() else {
        return refuse(Reason::TokenRejected, "the login link is invalid, expired or already used: create a new one");
    };
    let link = row.link.map(|link| LoginLink { is_redeemed: true, ..link });
    ctx.audit_text("expires", &row.grant.expires.time(ctx.now).to_rfc3339());
    ctx.state.put_access_token(id, AccessToken { link, ..row });
    Ok(Reply::Done)
}

/// Returns whether both principals are users of one identity provider, or workloads of one namespace.
fn is_same_tenant(state: &State, first: &Principal, second: &Principal) -> bool {
    match (first, second) {
        (Principal::User(first), Principal::User(second)) => first.provider() == second.provider(),
        (Principal::Workload(first), Principal::Workload(second)) => {
            state.path_prefixes().owner(first) == state.path_prefixes().owner(second)
        }
        _ => false,
    }
}
