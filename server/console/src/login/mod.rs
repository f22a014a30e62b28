//! Starts and ends sessions: the login page, one-time links and logout. Single sign-on is in `oidc`.

mod oidc;

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Extension, RawQuery, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use http::HeaderMap;
use prost_types::Timestamp;
use proto::access::v1::{LoginOption, LogoutRequest, RedeemLoginLinkRequest};
use types::{Millis, Reason, Refusal};

pub(crate) use self::oidc::DiscoveryCache;
use crate::guard::{RequestInfo, field, is_foreign, message, sentence, status_of};
use crate::public::{LinkPage, LoginPage};
use crate::session_key::SessionKey;
use crate::{Console, HOME, LINK_PATH, LOGIN_PATH, backend};

const CALLBACK_PATH: &str = "/console/callback";
/// Maximum length of the path to return to after a login. Encoded, it must fit in a cookie of 4 KiB.
const NEXT_BYTES_MAX: usize = 1_024;

/// Returns the routes that start and end sessions.
pub(crate) fn routes() -> Router<Console> {
    Router::new()
        .route(LOGIN_PATH, get(show_login))
        .route("/console/login/oidc/{provider}", get(oidc::start))
        .route("/console/callback/{provider}", get(oidc::finish))
        .route(LINK_PATH, get(show_link).post(redeem_link))
        .route("/console/logout", post(log_out))
}

async fn show_login(
    Extension(info): Extension<Arc<RequestInfo>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let has_cookie = info.session_cookie.read(&headers).is_some();
    LoginPage { has_cookie, ..login_page(&info, None, next_in(&query.unwrap_or_default())) }.into_response()
}

/// Shows the page that submits a link's code. The CLI's redirect file counts as another site, and such a site could log
/// the user in to an attacker's account (login CSRF), so the user must then confirm.
async fn show_link(headers: HeaderMap) -> Response {
    LinkPage { needs_confirmation: is_foreign(&headers) }.into_response()
}

async fn redeem_link(
    State(console): State<Console>,
    Extension(info): Extension<Arc<RequestInfo>>,
    form: Bytes,
) -> Response {
    let request = RedeemLoginLinkRequest {
        code: field(&form, "code").unwrap_or_default().trim().to_owned(),
        retry_secret: crypto::entropy::array::<32>().to_vec(),
        request_id: String::new(),
        validate_only: false,
    };
    match backend::call(&*console.backend, None, info.source, request).await {
        Ok(redeemed) => start_session(&console, &info, &redeemed.token, redeemed.expire_time.as_ref(), HOME),
        Err(refusal) => login_failed(&info, &refusal, HOME),
    }
}

/// Revokes the session's token. If that fails the cookie stays, so that the user can try again.
async fn log_out(State(console): State<Console>, Extension(info): Extension<Arc<RequestInfo>>) -> Response {
    let token = info.token.as_deref().map(String::as_str);
    let result = backend::call(&*console.backend, token, info.source, LogoutRequest::default()).await;
    if let Err(refusal) = result
        && refusal.reason != Reason::CredentialRejected
    {
        return message(status_of(&refusal), "You may still be logged in", &sentence(&refusal));
    }
    let mut response = Redirect::to(LOGIN_PATH).into_response();
    info.session_cookie.clear(&mut response);
    response
}

/// Stores a token in the session cookie until it expires, and redirects to `next`.
fn start_session(
    console: &Console,
    info: &RequestInfo,
    token: &str,
    expire_time: Option<&Timestamp>,
    next: &str,
) -> Response {
    let expires = expire_time.and_then(|time| u64::try_from(time.seconds).ok()).unwrap_or_default();
    let lifetime = Millis::from_secs(expires.saturating_sub(console.backend.now().as_unix_seconds()));
    let key = SessionKey(crypto::entropy::array());
    let mut response = Redirect::to(&key.add_to_path(next)).into_response();
    info.session_cookie.set(&mut response, &key.encrypt(token), lifetime);
    response
}

fn login_failed(info: &RequestInfo, refusal: &Refusal, next: &str) -> Response {
    (status_of(refusal), login_page(info, Some(sentence(refusal)), next.to_owned())).into_response()
}

fn login_page(info: &RequestInfo, error: Option<String>, next: String) -> LoginPage {
    let providers = info.cluster.providers.iter().map(|provider| provider_name(provider).to_owned()).collect();
    LoginPage { providers, error, next, has_cookie: false }
}

fn provider_name(provider: &LoginOption) -> &str {
    provider.name.strip_prefix("identityProviders/").unwrap_or(&provider.name)
}

/// Returns the `next` field of a query if it is the path of a console page, and otherwise the first page.
fn next_in(query: &str) -> String {
    let is_page = |next: &String| {
        let path = next.split('?').next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
        next.starts_with(HOME)
            && next.len() <= NEXT_BYTES_MAX
            && next.bytes().all(|byte| byte.is_ascii_graphic() && !b"#\\".contains(&byte))
            && !path.contains('~')
            && !path.split('/').any(|segment| matches!(segment, "." | ".."))
            && ![LOGIN_PATH, LINK_PATH, CALLBACK_PATH].iter().any(|own| path.starts_with(own))
    };
    field(query.as_bytes(), "next").filter(is_page).unwrap_or_else(|| HOME.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_is_always_a_console_page() {
        let check = |next: &str| {
            next_in(&format!("next={}", form_urlencoded::byte_serialize(next.as_bytes()).collect::<String>()))
        };
        assert_eq!(check("/console/keys?namespace=a&q=b%20c"), "/console/keys?namespace=a&q=b%20c");
        let too_long = format!("/console/{}", "a".repeat(NEXT_BYTES_MAX));
        for next in [
            "",
            "https://evil.example/console/",
            "//evil.example/console/",
            "/console.evil.example",
            "/console/..//evil.example",
            "/console/%2E%2e/v1/keys",
            "/console/..\\v1",
            "/console/a\r\nSet-Cookie: b",
            "/console/keys#code",
            "/console/link",
            "/console/~00/link",
            "/console/login/oidc/corp",
            too_long.as_str(),
        ] {
            assert_eq!(check(next), HOME, "{next}");
        }
    }
}
