//! `LoginRoleService`: login roles, their secrets, and logging in with them (`docs/spec/authentication.md` §7).

use std::collections::BTreeSet;

use access::provider::JwtConditions;
use audit::{Detail, Text};
use ca::pki::IpRange;
use crypto::hash::sha256;
use kernel::common::etag::etag;
use kernel::common::{clock, resource_name};
use kernel::keystore::key_sets::ClusterKeys;
use kernel::keystore::keyring::Keyring;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::bearer::certificate_id;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::access::v1 as wire;
use state::rows::{LoginJwts, LoginMethod, LoginRole, LoginRoleSettings};
use state::{AccessTokenCommand, Command, LoginRoleCommand, Reply, State, TokenGrant, TokenOrigin};
use types::{
    Authentication, LoginRoleName, Millis, Moment, Principal, Reason, Refusal, ResourceKind, SpiffeId, Time, TokenId,
};
use zeroize::Zeroizing;

use super::tokens::{derive_id, expire_time, hash_to_id, new_grant, parse_ttl, renewable_command, reveal, token_name};
use crate::AccessFeature;
use crate::limits::{
    CLIENT_CERTIFICATE_TTL_MAX, LOGIN_ROLE_MAX_TTL_DEFAULT, LOGIN_ROLE_TEXT_BYTES_MAX, LOGIN_ROLE_TTL_MAX,
    LOGIN_SECRET_TTL_DEFAULT, LOGIN_TTL_DEFAULT, SECRET_ID_PAIRS_MIN,
};

/// The start of a generated secret ID. Secret scanners can search for it.
const SECRET_ID_PREFIX: &str = "chy_secret_";

/// A login whose secret ID or JWT has been verified.
struct VerifiedLogin<'a> {
    settings: &'a LoginRoleSettings,
    principal: Principal,
    origin: TokenOrigin,
    /// The name of the secret ID or JWT in audit records.
    credential: String,
    /// When the JWT expires. [`Time::NEVER`] for a secret ID, whose expiry does not limit a login.
    expires: Time,
}

impl Mutation<AccessFeature> for wire::SetLoginRoleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&requested(self)?.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let requested = requested(self)?;
        let name = parse_name(&requested.name)?;
        let settings = Box::new(from_wire(&name, requested.clone())?);
        context.require_etag(&requested.etag, LoginRoleCommand::Set { name, settings }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::LoginRole, Refusal> {
        let name = parse_name(&requested(self)?.name)?;
        Ok(to_wire(context.state, &name, find(context.state, &name)?.0))
    }
}

impl Mutation<AccessFeature> for wire::DeleteLoginRoleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, LoginRoleCommand::Delete { name: parse_name(&self.name)? }.into())
    }
}

impl Query<AccessFeature> for wire::ListLoginRolesRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListLoginRolesResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| LoginRoleName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.access.v1.LoginRole", size, after, |after, size| {
            context.state.login_roles_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListLoginRolesResponse { login_roles: page.items, next_page_token }, detail))
    }
}

impl Mutation<AccessFeature> for wire::CreateLoginSecretRequest {
    request_fields!(dry);

    fn redacted(mut self) -> Self {
        if !self.secret_id.is_empty() {
            self.secret_id = format!("sha256:{}", hex::encode(sha256(self.secret_id.as_bytes())));
        }
        self
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let state = context.state;
        let name = parse_name(&self.name)?;
        let is_imported = !self.secret_id.is_empty();
        let (role, principal) = find(state, &name)?;
        let now = clock::now(state);
        if !self.certificate.is_empty() {
            return certificate_command(self, principal, now);
        }
        let period = self.period.as_ref().map(|period| time::parse_duration("period", period)).transpose()?;
        if period
            .is_some_and(|period| self.ttl.is_some() || !(Millis::from_secs(1)..=LOGIN_ROLE_TTL_MAX).contains(&period))
        {
            return Err(Refusal::invalid(format!(
                "`period` must be between 1s and {LOGIN_ROLE_TTL_MAX}, without `ttl`"
            )));
        }
        let inherits_period = self.fixed_token && self.ttl.is_none() && role.settings.token_max_ttl.is_none();
        let period = period.or(inherits_period.then_some(role.settings.token_ttl));
        let ttl = parse_ttl(self.ttl.as_ref(), period.unwrap_or(LOGIN_SECRET_TTL_DEFAULT), LOGIN_ROLE_TTL_MAX)?;
        let create = |id, token| match period {
            Some(ttl) => AccessTokenCommand::CreateRenewable { id, token, ttl, max_expires: Time::NEVER },
            None => AccessTokenCommand::Create { id, token },
        };
        let authentication = Authentication::login_role();
        if self.fixed_token && is_imported {
            return Err(Refusal::invalid("a token cannot be imported: give the program a new one"));
        }
        if self.fixed_token {
            let id = derive_id(context);
            let token =
                new_grant(context, id, principal, authentication, TokenOrigin::FixedToken, now.wall.after(ttl))?;
            return Ok(create(id, token).into());
        }
        if !role.settings.is_approle() {
            let text = format!("login role `{name}` has no role ID, so it cannot use a secret ID: set one first");
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        let secret = new_secret_id(self, context)?;
        if secret.len() > LOGIN_ROLE_TEXT_BYTES_MAX || is_guessable(&secret) {
            return Err(Refusal::invalid(format!(
                "an imported secret ID must be random, like the UUIDs that Vault generates, and have at most \
                 {LOGIN_ROLE_TEXT_BYTES_MAX} bytes: create a new one"
            )));
        }
        let (id, secret_hash) = hash_secret_id(context.keyring, state, &principal, &secret)?;
        let origin = TokenOrigin::SecretId { is_imported };
        let token = Box::new(TokenGrant { secret_hash, principal, authentication, origin, expires: now.at_most(ttl) });
        Ok(create(id, token).into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let (id, secret, expires) = if !self.certificate.is_empty() {
            let id = certificate_id(&sha256(&self.certificate));
            (id, String::new(), reveal(context, id, true)?.1.expires)
        } else if self.fixed_token {
            let id = derive_id(context);
            let (token, grant) = reveal(context, id, self.validate_only)?;
            (id, token, grant.expires)
        } else {
            let (_, principal) = find(context.state, &parse_name(&self.name)?)?;
            let secret = new_secret_id(self, context)?;
            let (id, _) = hash_secret_id(context.keyring, context.state, &principal, &secret)?;
            // This only checks that the secret ID is still there.
            let (_, grant) = reveal(context, id, true)?;
            let is_shown = self.secret_id.is_empty() && !self.validate_only;
            (id, if is_shown { secret.as_str().to_owned() } else { String::new() }, grant.expires)
        };
        Ok(wire::CreateLoginSecretResponse { secret, name: token_name(id), expire_time: expire_time(context, expires) })
    }
}

impl Mutation<AccessFeature> for wire::LoginWithRoleRequest {
    const HAS_OWN_CREDENTIAL: bool = true;
    request_fields!(dry);

    /// Rejects an invalid login early, so that an unauthenticated client cannot cause a log entry.
    fn caller_with_keyring(
        &self,
        keyring: &Keyring,
        state: &StateView,
        credentials: &Credentials,
    ) -> Result<Caller, Refusal> {
        let login = verify(self, keyring, state, credentials)?;
        Ok(Caller::for_login_role(login.principal, Text::sanitize(&login.credential), credentials))
    }

    fn jwt(&self) -> Option<&str> {
        Some(self.jwt.as_str()).filter(|jwt| !jwt.is_empty())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // The role, the identity provider or the secret ID may have changed since the caller was authenticated.
        let VerifiedLogin { settings, principal, origin, expires, .. } =
            verify(self, context.keyring, context.state, &context.caller.credentials())?;
        // A login gets its first lifetime even from a JWT that is about to expire, but no renewal beyond the JWT.
        let now = clock::now(context.state).wall;
        let latest = expires.max(now.after(settings.token_ttl));
        let max_expires = settings.token_max_ttl.map_or(Time::NEVER, |max| now.after(max).min(latest));
        renewable_command(context, principal, Authentication::login_role(), origin, settings.token_ttl, max_expires)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::LoginResponse, Refusal> {
        let id = derive_id(context);
        let (token, grant) = reveal(context, id, self.validate_only)?;
        let expire_time = expire_time(context, grant.expires);
        let principal = grant.principal.to_string();
        Ok(wire::LoginResponse { token, name: token_name(id), expire_time, principal })
    }
}

/// Builds the command that accepts the request's certificate as `principal`.
fn certificate_command(
    request: &wire::CreateLoginSecretRequest,
    principal: Principal,
    now: Moment,
) -> Result<Command, Refusal> {
    if request.fixed_token || !request.secret_id.is_empty() || request.period.is_some() {
        return Err(Refusal::invalid("`certificate` is not allowed with `fixed_token`, `secret_id` or `period`"));
    }
    let validity = ca::keys::validity(&request.certificate)
        .map_err(|_| Refusal::invalid("`certificate` must be one X.509 certificate in DER"))?;
    let ttl = parse_ttl(request.ttl.as_ref(), CLIENT_CERTIFICATE_TTL_MAX, CLIENT_CERTIFICATE_TTL_MAX)?;
    let secret_hash = sha256(&request.certificate);
    let expires = now.until(validity.end).min(now.at_most(ttl));
    let authentication = Authentication::login_role();
    let origin = TokenOrigin::Certificate;
    let token = Box::new(TokenGrant { secret_hash, principal, authentication, origin, expires });
    Ok(AccessTokenCommand::Create { id: certificate_id(&secret_hash), token }.into())
}

/// Verifies a login. Only the error's audit note says why it is rejected.
fn verify<'a>(
    request: &wire::LoginWithRoleRequest,
    keyring: &Keyring,
    state: &'a State,
    credentials: &Credentials,
) -> Result<VerifiedLogin<'a>, Refusal> {
    verify_at(request, keyring, state, credentials, clock::now(state)).map_err(rejected)
}

fn verify_at<'a>(
    request: &wire::LoginWithRoleRequest,
    keyring: &Keyring,
    state: &'a State,
    credentials: &Credentials,
    now: Moment,
) -> Result<VerifiedLogin<'a>, String> {
    let has_jwt = !request.jwt.is_empty();
    if [&request.auth_path, &request.role, &request.secret_id].iter().any(|text| text.len() > LOGIN_ROLE_TEXT_BYTES_MAX)
    {
        return Err("a field is too long".to_owned());
    }
    let role = if has_jwt { request.role.to_lowercase() } else { request.role.clone() };
    let (name, row) = state.selected_login_role(&request.auth_path, &role).ok_or("no role has this path and name")?;
    let principal = state.login_role_principal(name).ok_or("the role has no SPIFFE ID")?;
    if !state.login_role_allows(&principal, credentials.source.map(|source| source.ip())) {
        return Err(format!("login role `{name}` does not allow the client's address"));
    }
    let (origin, credential, expires) = match row.settings.jwt() {
        Some(jwts) if request.secret_id.is_empty() => {
            let provider = state.identity_provider(&jwts.provider).ok_or("the role's identity provider was deleted")?;
            let user = jwts.conditions.verify(&jwts.provider, &provider.config, &request.jwt, now.wall);
            let user = user.map_err(|rejection| format!("login role `{name}`: {}", rejection.reason))?;
            // A login would outlast the revocation of a JWT-SVID.
            let mut subjects = user.claims.get("sub").into_iter().flatten().filter_map(|sub| SpiffeId::parse(sub).ok());
            if subjects.any(|id| Some(id.trust_domain()) == state.trust_domain()) {
                return Err("the token's subject is in the cluster's own trust domain".to_owned());
            }
            let credential = format!("jwt:{:.32}", hex::encode(user.token_hash));
            let authentication = Authentication { external_groups: Default::default(), ..user.authentication };
            (
                TokenOrigin::JwtLogin { user: user.user, authentication: Box::new(authentication) },
                credential,
                user.expires,
            )
        }
        None if !has_jwt => {
            let hashed = hash_secret_id(keyring, state, &principal, &request.secret_id);
            let (id, hash) = hashed.map_err(|refusal| refusal.message)?;
            let secret = state.access_token(&id).filter(|row| crypto::constant_time::eq(&row.grant.secret_hash, &hash));
            let cause = secret.map_or(Some("unknown"), |secret| state.access_token_rejection(secret, now));
            if let Some(cause) = cause {
                return Err(format!("the secret ID for login role `{name}` is not accepted: {cause}"));
            }
            (TokenOrigin::SecretIdLogin(id), format!("secret-id:{id}"), Time::NEVER)
        }
        _ => return Err(format!("login role `{name}` takes another kind of credential")),
    };
    match state.origin_rejection(&principal, &Authentication::login_role(), &origin, now) {
        Some(cause) => Err(format!("login role `{name}` or the token's user is not accepted: {cause}")),
        None => Ok(VerifiedLogin { settings: &row.settings, principal, origin, credential, expires }),
    }
}

fn rejected(cause: String) -> Refusal {
    let text = "invalid role, secret ID or JWT: an admin finds the cause with `chancery audit search --action \
                LoginWithRole --outcome deny`";
    let mut refusal = Refusal::new(Reason::TokenRejected, text);
    refusal.audit_note = Some(cause.into());
    refusal
}

/// Returns the secret ID that a request imports, or else derives one like a token's secret, so that a retry returns it
/// again.
fn new_secret_id(
    request: &wire::CreateLoginSecretRequest,
    context: &MutationContext<'_>,
) -> Result<Zeroizing<String>, Refusal> {
    if !request.secret_id.is_empty() {
        return Ok(Zeroizing::new(request.secret_id.clone()));
    }
    let id = hash_to_id(&format!("secret ID {}", derive_id(context)));
    let secret = context.keyring.token_secret(context.state.root_epoch(), id)?;
    Ok(Zeroizing::new(format!("{SECRET_ID_PREFIX}{}", hex::encode(secret.expose()))))
}

/// Returns whether a secret ID is short, or consists of repetitions and runs. This cannot prove that it is random.
fn is_guessable(secret: &str) -> bool {
    let pairs = secret.bytes().zip(secret.bytes().skip(1)).filter(|(first, second)| first.abs_diff(*second) > 1);
    pairs.collect::<BTreeSet<_>>().len() < SECRET_ID_PAIRS_MIN
}

/// Returns the ID of a secret ID's row, and the hash in it. They are keyed, because the ID is public and an imported
/// secret may be weak.
fn hash_secret_id(
    keyring: &Keyring,
    state: &State,
    principal: &Principal,
    secret: &str,
) -> Result<(TokenId, [u8; 32]), Refusal> {
    let prefix = format!("AppRole secret ID of {principal} ");
    let hash = keyring.pseudonym(ClusterKeys::of(state)?, &[prefix.as_bytes(), secret.as_bytes()])?;
    Ok((hash_to_id(&hex::encode(hash)), hash))
}

fn find<'a>(state: &'a State, name: &LoginRoleName) -> Result<(&'a LoginRole, Principal), Refusal> {
    state
        .login_role(name)
        .zip(state.login_role_principal(name))
        .ok_or_else(|| Refusal::not_found(ResourceKind::LoginRole, name))
}

fn requested(request: &wire::SetLoginRoleRequest) -> Result<&wire::LoginRole, Refusal> {
    request.login_role.as_ref().ok_or_else(|| Refusal::invalid("`login_role` is required"))
}

fn parse_name(name: &str) -> Result<LoginRoleName, Refusal> {
    resource_name::cluster_scoped(name, "loginRoles", LoginRoleName::parse)
}

fn target(name: &str) -> Result<Target, Refusal> {
    Ok(Target::Named(format!("loginRoles/{}", parse_name(name)?)))
}

fn from_wire(name: &LoginRoleName, role: wire::LoginRole) -> Result<LoginRoleSettings, Refusal> {
    let or = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
    let conditions = JwtConditions {
        audiences: role.audiences,
        required_claims: role.required_claims,
        service_accounts: role.service_accounts,
        allows_long_lived: role.allow_long_lived_tokens,
    };
    let has_jwt_settings = conditions != JwtConditions::default() || role.is_default || !role.vault_name.is_empty();
    let method = match (role.role_id.is_empty(), role.identity_provider.is_empty()) {
        (false, false) => {
            return Err(Refusal::invalid(
                "a login role has a role ID or an identity provider: create one role for each",
            ));
        }
        (_, true) if has_jwt_settings => {
            return Err(Refusal::invalid("the settings for JWTs need an `identity_provider`"));
        }
        (true, true) if !role.auth_path.is_empty() => {
            return Err(Refusal::invalid("an auth path needs a `role_id` or an `identity_provider`"));
        }
        (true, true) => None,
        (false, true) => Some(LoginMethod { auth_path: or(role.auth_path, "approle"), role: role.role_id, jwt: None }),
        (true, false) => Some(LoginMethod {
            auth_path: or(role.auth_path, if conditions.service_accounts.is_empty() { "jwt" } else { "kubernetes" }),
            role: or(role.vault_name, name.as_str()).to_lowercase(),
            jwt: Some(LoginJwts {
                provider: resource_name::identity_provider(&role.identity_provider)?,
                conditions,
                is_default: role.is_default,
            }),
        }),
    };
    let ttl = role.token_ttl.as_ref().map(|ttl| time::parse_duration("token_ttl", ttl)).transpose()?;
    let max_ttl = role.token_max_ttl.as_ref().map(|ttl| time::parse_duration("token_max_ttl", ttl)).transpose()?;
    let token_ttl = ttl.unwrap_or(max_ttl.map_or(LOGIN_TTL_DEFAULT, |max| max.min(LOGIN_TTL_DEFAULT)));
    let period = role.token_period.as_ref().map(|period| time::parse_duration("token_period", period)).transpose()?;
    if period.is_some() && ttl.or(max_ttl).is_some() {
        return Err(Refusal::invalid("`token_period` replaces `token_ttl` and `token_max_ttl`: set it or them"));
    }
    Ok(LoginRoleSettings {
        namespace: resource_name::namespace(&role.namespace)?,
        method,
        token_ttl: period.unwrap_or(token_ttl),
        token_max_ttl: period.is_none().then(|| max_ttl.unwrap_or(token_ttl.max(LOGIN_ROLE_MAX_TTL_DEFAULT))),
        allowed_ip_ranges: role.allowed_ip_ranges.iter().map(|text| IpRange::parse(text)).collect::<Result<_, _>>()?,
    })
}

fn to_wire(state: &State, name: &LoginRoleName, row: &LoginRole) -> wire::LoginRole {
    let settings = &row.settings;
    let method = settings.method.as_ref();
    let jwt = settings.jwt();
    let role = |applies: bool| method.filter(|_| applies).map(|method| method.role.clone()).unwrap_or_default();
    let conditions = jwt.map(|jwt| jwt.conditions.clone()).unwrap_or_default();
    wire::LoginRole {
        name: format!("loginRoles/{name}"),
        namespace: format!("namespaces/{}", settings.namespace),
        spiffe_id: state.login_role_principal(name).map(|principal| principal.to_string()).unwrap_or_default(),
        auth_path: method.map(|method| method.auth_path.clone()).unwrap_or_default(),
        role_id: role(jwt.is_none()),
        identity_provider: jwt.map(|jwt| format!("identityProviders/{}", jwt.provider)).unwrap_or_default(),
        vault_name: role(jwt.is_some()),
        is_default: jwt.is_some_and(|jwt| jwt.is_default),
        audiences: conditions.audiences,
        required_claims: conditions.required_claims,
        service_accounts: conditions.service_accounts,
        allow_long_lived_tokens: conditions.allows_long_lived,
        token_ttl: settings.token_max_ttl.is_some().then(|| time::duration(settings.token_ttl)),
        token_max_ttl: settings.token_max_ttl.map(time::duration),
        token_period: settings.token_max_ttl.is_none().then(|| time::duration(settings.token_ttl)),
        allowed_ip_ranges: settings.allowed_ip_ranges.iter().map(ToString::to_string).collect(),
        update_time: time::timestamp(row.updated),
        etag: etag(state, row.revision),
    }
}
