//! `TokenService` and `IdentityProviderService.CreateScimToken`: logins and access tokens
//! (`docs/spec/authentication.md`).
//!
//! A token's secret is derived from the root key and the token's ID, like that of a join token. A retry can therefore
//! return it again, although the log and the state have only its hash.

use std::sync::Arc;

use access::provider::{JwtRejection, VerifiedUser};
use audit::Detail;
use crypto::hash::sha256;
use kernel::common::{clock, resource_name};
use kernel::node::Node;
use kernel::node::https_fetch::ProviderFetcher;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::aws_credentials::AwsCredentials;
use kernel::pipeline::bearer::{aws_access_key_id, encode_token};
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::provider_jwts::verify_login;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::access::v1 as wire;
use serde_json::{Map, Value};
use state::{AccessTokenCommand, AccessTokenKind, AwsSession, Command, Reply, State, TokenGrant, TokenOrigin, rows};
use types::{
    Action, Authentication, EarlierDeadline, Millis, Moment, NamespaceName, Principal, Reason, Refusal, ResourceKind,
    Revision, Time, TokenId,
};

use crate::AccessFeature;
use crate::limits;

/// The scope that makes an OAuth 2.0 request an OpenID Connect request.
const OPENID_SCOPE: &str = "openid";
/// A renewal that extends a periodic token by this much is always stored.
const RENEWAL_INTERVAL_MAX: Millis = Millis::from_secs(60);

/// Unauthenticated, because a client needs the response to obtain a credential. It contains nothing secret.
impl CustomRequest<AccessFeature> for wire::GetLoginOptionsRequest {
    const NAME: &'static str = "TokenService.GetLoginOptions";

    async fn handle(
        self,
        node: &Arc<Node>,
        _context: RequestContext,
    ) -> Result<Response<wire::GetLoginOptionsResponse>, Refusal> {
        let unsealed = node.accept_request(Action::Login)?;
        let identity_providers = login_options(&unsealed.state());
        Ok(Response::new(wire::GetLoginOptionsResponse { identity_providers, audience: unsealed.cluster.audience() }))
    }
}

impl Mutation<AccessFeature> for wire::LoginRequest {
    request_fields!(dry);

    /// Rejects an invalid ID token early, so that an unauthenticated client cannot cause a log entry.
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        match verify_id_token(state, &self.id_token, None) {
            Ok((id, user, _)) => Ok(Caller::for_login(id, user, credentials)),
            Err(rejection) if rejection.is_missing_claim() && self.access_token.is_empty() => {
                let advice =
                    "send the identity provider's access token too, so that the cluster can ask its UserInfo endpoint";
                Err(Refusal::new(Reason::TokenRejected, format!("{} from the ID token: {advice}", rejection.reason)))
            }
            Err(rejection) if rejection.is_missing_claim() => Ok(Caller::for_incomplete_login(credentials)),
            Err(rejection) => Err(rejected(rejection)),
        }
    }

    /// Asks the identity provider for the claims that the ID token lacks. The client could forge them.
    async fn confirm_caller(&self, node: &Node, unsealed: &UnsealedNode, caller: &mut Caller) -> Result<(), Refusal> {
        if caller.principal != Principal::Unauthenticated {
            return Ok(());
        }
        if !node.rate_limits.user_info_reads.allow(caller.source) {
            return Err(Refusal::rate_limited("too many logins: try again shortly", std::time::Duration::from_secs(1)));
        }
        let user_info = Box::pin(fetch_user_info(node, unsealed, self)).await.map_err(|reason| {
            tracing::warn!(?reason, "failed to read a login's claims from the identity provider's UserInfo endpoint");
            let text = "the ID token lacks claims, and the identity provider's UserInfo endpoint failed: try again, or \
                        ask an admin to check the node's log";
            Refusal::new(Reason::TokenRejected, text)
        })?;
        let verified = verify_id_token(&unsealed.state(), &self.id_token, Some(&user_info));
        // The audit record describes only the ID token.
        let log =
            |error: &JwtRejection| tracing::info!(reason = ?error.reason, "rejected a login with UserInfo claims");
        let (id, user, _) = verified.inspect_err(log).map_err(rejected)?;
        caller.complete_login(id, user, user_info);
        Ok(())
    }

    fn jwt(&self) -> Option<&str> {
        Some(&self.id_token)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // The identity provider may have changed since the caller was authenticated.
        let user_info = context.caller.user_info.as_deref();
        let (id, user, ttl) = verify_id_token(context.state, &self.id_token, user_info).map_err(rejected)?;
        let expires = clock::now(context.state).wall.after(ttl);
        let token =
            new_grant(context, id, Principal::User(user.user), user.authentication, TokenOrigin::IdToken, expires)?;
        Ok(AccessTokenCommand::Create { id, token }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::LoginResponse, Refusal> {
        let id = context.caller.token.ok_or_else(|| Refusal::new(Reason::Internal, "the login has no ID"))?;
        let (token, grant) = reveal(context, id, self.validate_only)?;
        let expire_time = expire_time(context, grant.expires);
        let principal = grant.principal.to_string();
        Ok(wire::LoginResponse { token, name: token_name(id), expire_time, principal })
    }
}

impl Mutation<AccessFeature> for wire::LogoutRequest {
    request_fields!(dry);

    /// Revoking an evictable token invalidates no other caller's proposal.
    fn revokes_without_role(&self, state: &State, caller: &Caller) -> bool {
        caller.token.and_then(|id| state.access_token(&id)).is_none_or(|row| !row.is_evictable())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let id = context.caller.token.ok_or_else(|| {
            let text = "only a login or an access token can log out: send it as the bearer credential";
            Refusal::invalid(text)
        })?;
        Ok(Command::AccessToken(AccessTokenCommand::Logout { id }))
    }
}

impl Mutation<AccessFeature> for wire::CreateAccessTokenRequest {
    request_fields!(dry);

    fn settings(&self, _state: &State) -> policy::Settings {
        let ttl = access_token_ttls(self).ok().map(|(ttl, max_ttl)| max_ttl.unwrap_or(ttl));
        policy::Settings { ttl, ..policy::Settings::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let caller = context.caller;
        let (ttl, max_ttl) = access_token_ttls(self)?;
        let Some(max_ttl) = max_ttl else {
            let id = derive_id(context);
            let token = access_token_grant(context, id, ttl)?;
            return Ok(Command::AccessToken(AccessTokenCommand::Create { id, token }));
        };
        let now = clock::now(context.state);
        let (origin, credential_expiry) = match parent_token(context.state, caller)? {
            Some((id, parent)) => (TokenOrigin::Parent(id), parent.max_expires().time(now)),
            None => caller.token_origin(context.state).ok_or_else(cannot_create_tokens)?,
        };
        let max_expires = now.wall.after(max_ttl).min(credential_expiry);
        let authentication = Authentication { is_token: true, ..caller.authentication.clone() };
        renewable_command(context, caller.principal.clone(), authentication, origin, ttl, max_expires)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let id = derive_id(context);
        let (token, grant) = reveal(context, id, self.validate_only)?;
        let expire_time = expire_time(context, grant.expires);
        let principal = grant.principal.to_string();
        Ok(wire::CreateAccessTokenResponse { token, name: token_name(id), expire_time, principal })
    }
}

impl Query<AccessFeature> for wire::CreateAwsCredentialsRequest {
    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        let settings = policy::Settings { ttl: aws_credentials_ttl(self).ok(), ..policy::Settings::default() };
        vec![Access::new(Self::ACTION, target).with_settings(settings)]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::AwsCredentials, Detail), Refusal> {
        let state = &context.state;
        let caller = context.caller;
        let now = clock::now(&context.state);
        let (origin, latest_expiry) = match parent_token(state, caller)? {
            Some((id, parent)) => (TokenOrigin::Parent(id), parent.expires().time(now)),
            None => match caller.token_origin(state).ok_or_else(cannot_create_tokens)? {
                // AWS's clients replace credentials 15 minutes before they expire, and a JWT often lasts only 5.
                (origin @ (TokenOrigin::Svid { .. } | TokenOrigin::Jwt { .. }), expiry) => {
                    (origin, expiry.max(now.wall.after(limits::AWS_CREDENTIALS_TTL)))
                }
                other => other,
            },
        };
        let (namespace, account_id) = aws_account(state, caller, &self.namespace)?;
        let expires = now.wall.after(aws_credentials_ttl(&self)?).min(latest_expiry);
        let session = AwsSession {
            principal: caller.principal.clone(),
            authentication: Authentication { is_token: true, ..caller.authentication.clone() },
            key_hash: state.jwt_key_hash(&caller.principal, &origin),
            origin,
            namespace,
            created: Revision(state.index()),
            expires: now.until(expires),
        };
        let AwsCredentials { session_token, secret_access_key } =
            AwsCredentials::issue(context.unsealed, state, &session)?;
        let access_key_id = aws_access_key_id(&session_token);
        let detail = Detail::new().text("access_key_id", &access_key_id).text("expires", &expires.to_rfc3339());
        let credentials = wire::AwsCredentials {
            secret_access_key: secret_access_key.to_string(),
            access_key_id,
            session_token,
            expire_time: time::timestamp(expires),
            principal: session.principal.to_string(),
            account_id,
        };
        Ok((credentials, detail))
    }
}

impl Mutation<AccessFeature> for wire::RenewAccessTokenRequest {
    request_fields!(dry);

    /// Some programs renew before every call. A periodic token gets at most 100 log entries in a period, or one a
    /// minute if that is more.
    fn redundant_response(&self, state: &State, caller: &Caller) -> Option<wire::AccessToken> {
        let id = caller.token?;
        let now = clock::now(state);
        let row = state.access_token(&id)?;
        let gain = now.wall.after(row.period()?).since(row.expires().time(now));
        (gain < Millis(row.period()?.0 / 100).min(RENEWAL_INTERVAL_MAX)).then(|| to_wire(id, row, now))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (id, _) = renewable_token(context)?;
        let ttl = self.ttl.as_ref().map(|ttl| time::parse_duration("ttl", ttl)).transpose()?;
        Ok(Command::AccessToken(AccessTokenCommand::Renew { id, ttl }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::AccessToken, Refusal> {
        renewable_token(context).map(|(id, row)| to_wire(id, row, clock::now(context.state)))
    }
}

impl Mutation<AccessFeature> for wire::CreateScimTokenRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::identity_provider(&self.identity_provider).map(Target::IdentityProvider)
    }

    fn settings(&self, _state: &State) -> policy::Settings {
        policy::Settings { ttl: scim_token_ttl(self).ok(), ..policy::Settings::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        if context.caller.authentication.is_token {
            return Err(cannot_create_tokens());
        }
        let provider = resource_name::identity_provider(&self.identity_provider)?;
        context
            .state
            .identity_provider(&provider)
            .ok_or_else(|| Refusal::not_found(ResourceKind::IdentityProvider, &provider))?;
        let expires = clock::now(context.state).wall.after(scim_token_ttl(self)?);
        let authentication = Authentication { is_token: true, ..Authentication::default() };
        let id = derive_id(context);
        let token =
            new_grant(context, id, Principal::IdentityProvider(provider), authentication, TokenOrigin::Scim, expires)?;
        Ok(AccessTokenCommand::Create { id, token }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let id = derive_id(context);
        let (token, grant) = reveal(context, id, self.validate_only)?;
        Ok(wire::CreateScimTokenResponse {
            token,
            name: token_name(id),
            expire_time: expire_time(context, grant.expires),
        })
    }
}

impl Query<AccessFeature> for wire::ListAccessTokensRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListAccessTokensResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, TokenId::from_hex)?;
        let size = page::size(self.page_size)?;
        let now = clock::now(&context.state);
        let page = list_page(&self.filter, "chancery.access.v1.AccessToken", size, after, |after, size| {
            context.state.listed_access_tokens(now, after, size).map(|(id, row)| to_wire(*id, row, now))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListAccessTokensResponse { access_tokens: page.items, next_page_token }, detail))
    }
}

impl Mutation<AccessFeature> for wire::RevokeAccessTokensRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // The values are not repeated in the errors: one may be the secret token, passed by mistake.
        let command = match (self.name.as_str(), self.principal.as_str()) {
            (name, "") if !name.is_empty() => {
                let id = name.strip_prefix("accessTokens/").and_then(TokenId::from_hex);
                id.map(|id| AccessTokenCommand::Revoke { id })
                    .ok_or("`name` must be accessTokens/ID: `chancery auth token list` shows the IDs")
            }
            ("", principal) if !principal.is_empty() => match Principal::parse(principal) {
                Some(principal @ (Principal::User(_) | Principal::Operator(_) | Principal::IdentityProvider(_))) => {
                    Ok(AccessTokenCommand::RevokeAll { principal: context.state.canonical_principal(principal) })
                }
                _ => Err("`principal` must be users/PROVIDER/NAME, operators/NAME or identityProviders/NAME: for a \
                          SPIFFE ID, call RevokeSvids"),
            },
            _ => Err("set exactly one of `name` and `principal`"),
        };
        command.map(Command::AccessToken).map_err(Refusal::invalid)
    }

    fn response(&self, _context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        match reply {
            Reply::Count(count) => Ok(wire::RevokeAccessTokensResponse { revoked_count: *count }),
            _ => Err(Refusal::new(Reason::Internal, "the revocation returned no count")),
        }
    }
}

/// Returns the identity providers that allow logins.
pub fn login_options(state: &State) -> Vec<wire::LoginOption> {
    let providers = state.identity_providers().filter_map(|(name, row)| {
        let login = row.config.login.as_ref()?;
        let other_scopes = login.scopes.iter().filter(|scope| *scope != OPENID_SCOPE).cloned();
        Some(wire::LoginOption {
            name: format!("identityProviders/{name}"),
            url: row.config.url.clone(),
            client_id: login.client_id.clone(),
            scopes: std::iter::once(OPENID_SCOPE.to_owned()).chain(other_scopes).collect(),
            ca_certificates: row.config.ca_certificates.clone(),
            public_client_secret: login.public_secret.clone().unwrap_or_default(),
        })
    });
    providers.collect()
}

/// Verifies an ID token, and returns the ID, user and lifetime of its login. The ID depends only on the token's
/// content, so a token cannot be used twice.
fn verify_id_token(
    state: &State,
    token: &str,
    user_info: Option<&Map<String, Value>>,
) -> Result<(TokenId, VerifiedUser, Millis), JwtRejection> {
    let (name, provider) =
        state.provider_of_token(token).ok_or("no identity provider has the token's `iss` claim as its URL")?;
    let ttl = provider.login.as_ref().ok_or("the identity provider allows no logins")?.ttl;
    let user = verify_login(state, name, provider, token, user_info)?;
    Ok((hash_to_id(&format!("login {}", hex::encode(user.token_hash))), user, ttl))
}

async fn fetch_user_info(
    node: &Node,
    unsealed: &UnsealedNode,
    request: &wire::LoginRequest,
) -> Result<Map<String, Value>, String> {
    if request.access_token.len() > limits::BEARER_BYTES_MAX {
        return Err("the access token is too long".to_owned());
    }
    let (fetcher, url) = {
        let state = unsealed.state();
        let (_, provider) = state.provider_of_token(&request.id_token).ok_or("the identity provider was deleted")?;
        (ProviderFetcher::new(node, &state, &provider.url, &provider.ca_certificates)?, provider.url.clone())
    };
    fetcher.user_info(&url, &request.access_token).await.map_err(|reason| format!("{url}: {reason}"))
}

/// Returns the error for the client, which is generic unless an authentic token has a missing or unusable claim.
fn rejected(rejection: JwtRejection) -> Refusal {
    let is_about_claims = rejection.is_about_claims();
    let reason = rejection.reason;
    // Debug level, because unauthenticated clients can trigger this at any rate.
    tracing::debug!(%reason, "rejected an ID token");
    let text = if is_about_claims {
        format!(
            "the login was rejected because {reason}: ask an admin to check the identity provider's scopes and claims"
        )
    } else {
        "the ID token was rejected: log in again, or ask an admin to search the audit log for the cause".to_owned()
    };
    Refusal::new(Reason::TokenRejected, text)
}

/// Derives a token's ID from the request, so that a retry returns the same token. The ID depends on the caller's
/// credential, so that another credential of the same principal cannot obtain the secret by repeating the request.
pub(super) fn derive_id(context: &MutationContext<'_>) -> TokenId {
    let credential = context.caller.credential.as_ref().map_or("", audit::Text::as_str);
    hash_to_id(&format!("token {} {credential} {}", context.request_id, context.caller.principal))
}

pub(super) fn hash_to_id(input: &str) -> TokenId {
    TokenId(sha256(input.as_bytes()).first_chunk::<16>().copied().unwrap_or_default())
}

/// Builds an access token that acts as the caller.
pub(super) fn access_token_grant(
    context: &MutationContext<'_>,
    id: TokenId,
    ttl: Millis,
) -> Result<Box<TokenGrant>, Refusal> {
    let caller = context.caller;
    let (origin, credential_expiry) = caller.token_origin(context.state).ok_or_else(cannot_create_tokens)?;
    let expires = clock::now(context.state).wall.after(ttl).min(credential_expiry);
    let authentication = Authentication { is_token: true, ..caller.authentication.clone() };
    new_grant(context, id, caller.principal.clone(), authentication, origin, expires)
}

/// Builds the command that stores a token for `ttl`, which can be renewed until `max_expires`.
pub(super) fn renewable_command(
    context: &MutationContext<'_>,
    principal: Principal,
    authentication: Authentication,
    origin: TokenOrigin,
    ttl: Millis,
    max_expires: Time,
) -> Result<Command, Refusal> {
    let id = derive_id(context);
    let now = clock::now(context.state);
    let expires = now.until(now.wall.after(ttl).min(max_expires));
    let secret_hash = sha256(context.keyring.token_secret(context.state.root_epoch(), id)?.expose());
    let token = Box::new(TokenGrant { secret_hash, principal, authentication, origin, expires });
    Ok(Command::AccessToken(AccessTokenCommand::CreateRenewable { id, token, ttl, max_expires }))
}

/// Returns the login or token that the caller presented, for a credential that is to end with it.
fn parent_token<'a>(state: &'a State, caller: &Caller) -> Result<Option<(TokenId, &'a rows::AccessToken)>, Refusal> {
    let parent = caller.token.and_then(|id| Some((id, state.access_token(&id)?)));
    if parent.is_some_and(|(_, row)| matches!(row.grant.origin, TokenOrigin::Parent(_))) {
        let text = "a child token cannot create tokens: use the token that created it";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    Ok(parent)
}

/// Returns the `requested` namespace, or the caller's default, with its account number. The error does not reveal
/// whether the namespace exists.
fn aws_account(state: &State, caller: &Caller, requested: &str) -> Result<(NamespaceName, String), Refusal> {
    let own = if let Principal::Workload(id) = &caller.principal { state.path_prefixes().owner(id) } else { None };
    let name = match requested {
        "" => own.clone().unwrap_or_else(NamespaceName::default_namespace),
        requested => resource_name::namespace(requested)?,
    };
    let has_role = || {
        let groups = state.groups_of(&caller.principal, &caller.authentication.external_groups);
        let bindings = state.active_bindings(&caller.principal, &groups, clock::now(state));
        bindings.iter().any(|binding| binding.scope.namespace().is_none_or(|scope| *scope == name))
    };
    let is_visible = name == NamespaceName::default_namespace() || own.as_ref() == Some(&name) || has_role();
    let row = state.namespace(&name).filter(|_| is_visible).ok_or_else(|| {
        let text =
            "the namespace or account does not exist, or you have no role in it: `chancery auth whoami` lists your \
             roles";
        Refusal::new(Reason::PermissionDenied, text)
    })?;
    Ok((name, kms::aws::account_id(row.id)))
}

fn aws_credentials_ttl(request: &wire::CreateAwsCredentialsRequest) -> Result<Millis, Refusal> {
    parse_ttl(request.ttl.as_ref(), limits::AWS_CREDENTIALS_TTL, limits::ACCESS_TOKEN_TTL_MAX)
}

/// Returns the caller's token, if it can be renewed.
fn renewable_token<'a>(context: &MutationContext<'a>) -> Result<(TokenId, &'a rows::AccessToken), Refusal> {
    let token = context.caller.token.and_then(|id| Some((id, context.state.access_token(&id)?)));
    token.filter(|(_, row)| row.is_renewable()).ok_or_else(|| {
        let text = "lease is not renewable: get a new token before this one expires, such as a periodic one from \
                    `chancery auth login-role create-token --period`";
        Refusal::new(Reason::PreconditionFailed, text)
    })
}

pub(super) fn new_grant(
    context: &MutationContext<'_>,
    id: TokenId,
    principal: Principal,
    authentication: Authentication,
    origin: TokenOrigin,
    expires: Time,
) -> Result<Box<TokenGrant>, Refusal> {
    let secret_hash = sha256(context.keyring.token_secret(context.state.root_epoch(), id)?.expose());
    let now = clock::now(context.state);
    let token = Box::new(TokenGrant { secret_hash, principal, authentication, origin, expires: now.until(expires) });
    // A concurrent attempt of the same request may have created the token. `apply` recognizes such a retry.
    if context.state.idempotency_record(&context.caller.principal, context.request_id).is_none() {
        context.state.check_new_access_token(&id, &token, now)?;
    }
    Ok(token)
}

/// Returns the text of the token that a request created, and what it grants. A dry run has no usable token to return.
pub(super) fn reveal<'a>(
    context: &MutationContext<'a>,
    id: TokenId,
    is_dry_run: bool,
) -> Result<(String, &'a TokenGrant), Refusal> {
    let unavailable = || {
        let text = "the token of this request ID is no longer available: send a new request";
        Refusal::new(Reason::TokenRejected, text)
    };
    let grant = &context.state.access_token(&id).filter(|row| row.revoked.is_none()).ok_or_else(unavailable)?.grant;
    if is_dry_run {
        return Ok((String::new(), grant));
    }
    let secret = context.keyring.find_token_secret(id, &grant.secret_hash).ok_or_else(unavailable)?;
    Ok((encode_token(id, &secret), grant))
}

/// Returns when a token or login link expires, for a response.
pub(super) fn expire_time(context: &MutationContext<'_>, expires: EarlierDeadline) -> Option<prost_types::Timestamp> {
    time::timestamp(expires.time(clock::now(context.state)))
}

/// Returns a new token's lifetime, and its maximum lifetime if it is renewable.
fn access_token_ttls(request: &wire::CreateAccessTokenRequest) -> Result<(Millis, Option<Millis>), Refusal> {
    let ttl = parse_ttl(request.ttl.as_ref(), limits::ACCESS_TOKEN_TTL_DEFAULT, limits::ACCESS_TOKEN_TTL_MAX)?;
    let max_ttl = request.max_ttl.as_ref().map(|ttl| time::parse_duration("max_ttl", ttl)).transpose()?;
    if max_ttl.is_some_and(|max_ttl| !(ttl..=limits::ACCESS_TOKEN_TTL_MAX).contains(&max_ttl)) {
        let text = format!("`max_ttl` must be between `ttl` and {}", limits::ACCESS_TOKEN_TTL_MAX);
        return Err(Refusal::invalid(text));
    }
    Ok((ttl, max_ttl))
}

fn scim_token_ttl(request: &wire::CreateScimTokenRequest) -> Result<Millis, Refusal> {
    parse_ttl(request.ttl.as_ref(), limits::SCIM_TOKEN_TTL_DEFAULT, limits::SCIM_TOKEN_TTL_MAX)
}

pub(super) fn parse_ttl(ttl: Option<&prost_types::Duration>, default: Millis, max: Millis) -> Result<Millis, Refusal> {
    let ttl = ttl.map_or(Ok(default), |ttl| time::parse_duration("ttl", ttl))?;
    if (Millis::from_secs(1)..=max).contains(&ttl) {
        return Ok(ttl);
    }
    Err(Refusal::invalid(format!("`ttl` must be between 1s and {max}")))
}

fn cannot_create_tokens() -> Refusal {
    let text =
        "this credential cannot create tokens: use an operator's key, a login, an SVID or an identity provider's JWT";
    Refusal::new(Reason::PermissionDenied, text)
}

pub(super) fn token_name(id: TokenId) -> String {
    format!("accessTokens/{id}")
}

fn to_wire(id: TokenId, row: &rows::AccessToken, now: Moment) -> wire::AccessToken {
    let grant = &row.grant;
    let kind = row.grant.kind();
    let credential = if kind == AccessTokenKind::Created { grant.authentication.kind.as_str() } else { "" };
    wire::AccessToken {
        name: token_name(id),
        kind: if row.unredeemed_link().is_some() { "link" } else { kind.as_str() }.to_owned(),
        principal: grant.principal.to_string(),
        credential: credential.to_owned(),
        mfa: grant.authentication.mfa,
        create_time: time::timestamp(row.created.time(now)),
        expire_time: time::timestamp(row.expires().time(now)),
        period: row.period().map(time::duration),
        expired: row.expires().has_passed(now),
    }
}
