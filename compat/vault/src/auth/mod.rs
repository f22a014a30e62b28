//! The routes below `auth/`: logins, and the token routes in `token`.

mod token;

use http::HeaderMap;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::context::RequestContext;
use proto::access::v1::{CreateAccessTokenRequest, CreateAccessTokenResponse, LoginResponse, LoginWithRoleRequest};
use types::limits::{ACCESS_TOKEN_TTL_MAX, LOGIN_TTL_DEFAULT};
use types::{Action, Reason};

use crate::call::{Call, Method};
use crate::reply::{Error, Reply};

/// Serves `{vault_namespace}/auth/{rest}`.
pub(crate) async fn handle(call: &mut Call<'_>, vault_namespace: &str, rest: &[&str]) -> Result<Reply, Error> {
    match rest {
        ["token", rest @ ..] => token::handle(call, rest).await,
        [path @ .., "login"] if !path.is_empty() && call.method == Method::Write => {
            login(call, format!("{vault_namespace}/{}", path.join("/")).trim_start_matches('/')).await
        }
        [_, .., "login"] => Err(Error::unsupported_method()),
        _ => Err(Error::unsupported_path(
            "Chancery serves only the login of the AppRole, jwt, kubernetes and cert methods. Manage their roles and \
             secret IDs with `chancery auth login-role`; people use `chancery auth login`, then `chancery auth token \
             create`",
        )),
    }
}

/// Logs in. The fields show the method, so the response does not reveal which paths have roles. As in Vault, a token in
/// the request is ignored.
async fn login(call: &mut Call<'_>, auth_path: &str) -> Result<Reply, Error> {
    let fields = &mut call.fields;
    let (role, secret_id, jwt) = match (fields.string("role_id")?, fields.string("secret_id")?, fields.string("jwt")?) {
        (Some(role_id), Some(secret_id), None) => (role_id, secret_id, String::new()),
        (None, None, Some(jwt)) => (fields.string("role")?.unwrap_or_default(), String::new(), jwt),
        (None, None, None) if call.connection.spki.is_some() => return login_with_certificate(call).await,
        _ => {
            return Err(Error::invalid(
                "missing credentials: log in with `role_id` and `secret_id`, with `role` and `jwt`, or with a client \
                 certificate",
            ));
        }
    };
    let auth_path = auth_path.to_owned();
    let request =
        LoginWithRoleRequest { auth_path, role, secret_id, jwt, request_id: String::new(), validate_only: false };
    let credentials =
        Credentials { source: call.connection.source, ..Credentials::anonymous(call.connection.front_end) };
    let context = RequestContext::new(credentials, &HeaderMap::new());
    let login: LoginResponse = call.invoke_as(context, Action::LoginWithRole, request).await?;
    token::Token::new(call, &login.token, login.principal, login.expire_time.as_ref()).map(token::Token::into_auth)
}

/// Creates a token that acts as the connection's SVID or enrolled key, and ends with it.
async fn login_with_certificate(call: &mut Call<'_>) -> Result<Reply, Error> {
    if call.fields.string("name")?.is_some() {
        call.warn("`name` was ignored: the token has the roles of the certificate's own identity");
    }
    let request = CreateAccessTokenRequest {
        ttl: Some(kernel::wire::time::duration(LOGIN_TTL_DEFAULT)),
        max_ttl: Some(kernel::wire::time::duration(ACCESS_TOKEN_TTL_MAX)),
        ..CreateAccessTokenRequest::default()
    };
    let context = RequestContext::new(call.connection.clone(), &HeaderMap::new());
    match call.invoke_as::<CreateAccessTokenResponse>(context, Action::CreateAccessToken, request).await {
        Ok(created) => token::Token::new(call, &created.token, created.principal, created.expire_time.as_ref())
            .map(token::Token::into_auth),
        Err(refusal) if refusal.reason == Reason::CredentialRejected => Err(Error::invalid(
            "invalid certificate: present a current SVID of this cluster with its chain, or an operator's enrolled key",
        )),
        Err(refusal) => Err(refusal.into()),
    }
}
