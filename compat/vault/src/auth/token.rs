//! The routes below `auth/token/`. A Vault token is an access token, and its accessor is that token's ID.

use http::StatusCode;
use kernel::pipeline::bearer::Bearer;
use kernel::wire::time;
use prost_types::Timestamp;
use proto::access::v1 as wire;
use proto::cluster::v1::WhoAmIRequest;
use serde_json::{Value, json};
use types::limits::{ACCESS_TOKEN_TTL_MAX, LOGIN_TTL_DEFAULT};
use types::{Millis, Reason, Time};

use crate::call::Call;
use crate::reply::{Error, Reply};

/// What clients are told instead of a token's roles. Some require the list to have an item.
const POLICIES: [&str; 1] = ["default"];
const SAME_ACCESS: &str =
    "a child token has all the access of its parent. For less, create a `chancery auth login-role`";
const ENDS_WITH_PARENT: &str =
    "a child token ends with its parent. For a periodic token, run `chancery auth login-role create-token --period`";

/// A token that a native call has just accepted or created. It may also be a bearer JWT.
pub(super) struct Token {
    text: String,
    accessor: String,
    principal: String,
    now: Time,
    created: Time,
    creation_ttl: Millis,
    expires: Time,
    period: Option<Millis>,
    is_renewable: bool,
    is_child: bool,
}

impl Token {
    pub(super) fn new(
        call: &Call<'_>,
        text: &str,
        principal: String,
        expire_time: Option<&Timestamp>,
    ) -> Result<Self, Error> {
        let now = call.client.now()?.wall;
        let details = call.client.token_details(text);
        let expires = expire_time.map_or(Ok(now), |expires| time::time("expire_time", expires))?;
        let created = details.map_or(now, |details| details.created);
        // Rounded to the nearest second, because the two times were read from different clocks.
        let lifetime = Millis::from_secs(expires.since(created).0.saturating_add(500) / 1_000);
        let creation_ttl = details.and_then(|details| details.renewal_ttl).unwrap_or(lifetime);
        Ok(Self {
            text: text.to_owned(),
            accessor: Bearer::new(text).token_id().map(|id| id.to_hex()).unwrap_or_default(),
            principal,
            now,
            created,
            creation_ttl,
            expires,
            period: details.and_then(|details| details.period),
            is_renewable: details.is_some_and(|details| details.is_renewable),
            is_child: details.is_some_and(|details| details.is_child),
        })
    }

    /// Returns the response to a login, a renewal or a creation.
    pub(super) fn into_auth(self) -> Reply {
        Reply::Auth(json!({
            "client_token": self.text,
            "accessor": self.accessor,
            "policies": POLICIES,
            "token_policies": POLICIES,
            "metadata": { "principal": self.principal },
            "lease_duration": self.ttl(),
            "renewable": self.is_renewable,
            "entity_id": "",
            "token_type": "service",
            "orphan": !self.is_child,
            "mfa_requirement": null,
            "num_uses": 0,
        }))
    }

    fn into_lookup(self) -> Value {
        let mut lookup = json!({
            "id": self.text,
            "accessor": self.accessor,
            "policies": POLICIES,
            "meta": { "principal": self.principal },
            "display_name": self.principal,
            "creation_time": self.created.as_unix_seconds(),
            "creation_ttl": seconds(self.creation_ttl),
            "issue_time": self.created.to_rfc3339(),
            "expire_time": self.expires.to_rfc3339(),
            "ttl": self.ttl(),
            "explicit_max_ttl": 0,
            "renewable": self.is_renewable,
            "entity_id": "",
            "type": "service",
            "orphan": !self.is_child,
            "path": "auth/token/create",
            "num_uses": 0,
        });
        if let (Some(fields), Some(period)) = (lookup.as_object_mut(), self.period) {
            fields.insert("period".to_owned(), seconds(period).into());
        }
        lookup
    }

    /// Returns the remaining seconds. Zero would mean that the token never expires.
    fn ttl(&self) -> u64 {
        seconds(self.expires.since(self.now)).max(1)
    }

    fn warn_if_capped(&self, call: &mut Call<'_>, requested: Option<Millis>) {
        // The margin covers the time that the call took. As in Vault, a periodic token ignores the request.
        if self.period.is_none() && requested.is_some_and(|requested| self.ttl().saturating_add(5) < seconds(requested))
        {
            call.warn(format!("the TTL exceeded the effective max_ttl, and is capped to {}s", self.ttl()));
        }
    }
}

/// Acts on the token in the field `token`, as that token. A caller that has it could send it in the header instead.
pub(super) async fn on_other_token(call: &mut Call<'_>, verb: &str) -> Result<Reply, Error> {
    call.client.invoke(WhoAmIRequest {}).await?;
    match call.fields.string("token")? {
        Some(token) => call.client.use_token(&token),
        None if verb == "lookup" => {}
        None => return Err(Error::invalid("missing `token`")),
    }
    let result = match verb {
        "lookup" => lookup(call).await,
        "renew" => renew(call).await,
        _ => revoke(call).await,
    };
    result.map_err(|error| match error.reason {
        Some(Reason::CredentialRejected) => Error::new(
            StatusCode::FORBIDDEN,
            "bad token: it is unknown, revoked or expired, or does not work now or from this address. An admin can run \
             `chancery auth token revoke`",
        ),
        _ => error,
    })
}

pub(super) async fn lookup(call: &Call<'_>) -> Result<Reply, Error> {
    let caller = call.client.invoke(WhoAmIRequest::default()).await?;
    Ok(Reply::Data(Token::new(call, call.client.token(), caller.principal, caller.expire_time.as_ref())?.into_lookup()))
}

pub(super) async fn renew(call: &mut Call<'_>) -> Result<Reply, Error> {
    let increment = positive_duration(call, "increment")?;
    let request = wire::RenewAccessTokenRequest { ttl: increment.map(time::duration), ..Default::default() };
    let renewed = call.client.invoke(request).await?;
    let token = Token::new(call, call.client.token(), renewed.principal, renewed.expire_time.as_ref())?;
    token.warn_if_capped(call, increment);
    Ok(token.into_auth())
}

pub(super) async fn revoke(call: &Call<'_>) -> Result<Reply, Error> {
    call.client.invoke(wire::LogoutRequest::default()).await?;
    Ok(Reply::Empty)
}

pub(super) async fn create(call: &mut Call<'_>) -> Result<Reply, Error> {
    for name in ["policies", "num_uses", "entity_alias", "role_name"] {
        call.fields.refuse(name, SAME_ACCESS)?;
    }
    for name in ["period", "no_parent", "id"] {
        call.fields.refuse(name, ENDS_WITH_PARENT)?;
    }
    // Every client sends these, and they do not affect what the token can do.
    for name in ["display_name", "type"] {
        call.fields.value(name);
    }
    let requested = positive_duration(call, "ttl")?.or(positive_duration(call, "lease")?);
    let max_ttl =
        positive_duration(call, "explicit_max_ttl")?.unwrap_or(ACCESS_TOKEN_TTL_MAX).min(ACCESS_TOKEN_TTL_MAX);
    let ttl = requested.unwrap_or(LOGIN_TTL_DEFAULT).min(max_ttl);
    let max_ttl = if call.fields.bool("renewable")? == Some(false) { ttl } else { max_ttl };
    let ttl = Some(time::duration(ttl));
    let max_ttl = Some(time::duration(max_ttl));
    let request = wire::CreateAccessTokenRequest { ttl, max_ttl, ..Default::default() };
    let created = call.client.invoke(request).await?;
    let token = Token::new(call, &created.token, created.principal, created.expire_time.as_ref())?;
    token.warn_if_capped(call, requested);
    Ok(token.into_auth())
}

/// Takes a duration. Clients send zero for the default.
fn positive_duration(call: &mut Call<'_>, name: &str) -> Result<Option<Millis>, Error> {
    Ok(call.fields.duration(name)?.filter(|duration| *duration > Millis::ZERO))
}

/// Rounds up, so that a new token shows the TTL that was requested.
const fn seconds(duration: Millis) -> u64 {
    duration.0.div_ceil(1_000)
}
