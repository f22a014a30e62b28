//! Single sign-on with the OpenID Connect authorization code flow and PKCE (RFC 7636).
//!
//! The state of a login is in a cookie, because the browser may return to another node. The cluster verifies the ID
//! token.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Extension, Path, RawQuery, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::hash::sha256;
use http::HeaderMap;
use parking_lot::Mutex;
use proto::access::v1::{LoginOption, LoginRequest, LoginResponse};
use serde_json::Value;
use types::{Millis, Reason, Refusal, Time};
use url::Url;

use super::{CALLBACK_PATH, login_failed, next_in, provider_name, start_session};
use crate::guard::{RequestInfo, field};
use crate::{Console, HOME, ProviderRequest, backend};

/// How long the user has to log in at the provider.
const LOGIN_TIMEOUT: Millis = Millis::from_secs(600);
const DISCOVERY_CACHE_TTL: Millis = Millis::from_secs(300);

/// The endpoints of recently used providers, by issuer URL, with the time when they expire.
#[derive(Default)]
pub(crate) struct DiscoveryCache(Mutex<BTreeMap<String, (Endpoints, Time)>>);

/// The fields that we use of a provider's discovery document (OpenID Connect Discovery §3).
#[derive(Clone)]
struct Endpoints {
    authorization: Url,
    token: String,
}

/// A login in progress.
struct Attempt {
    /// The random value from which the state, the nonce and the PKCE verifier are derived.
    secret: String,
    provider: String,
    next: String,
}

/// Redirects to the provider. This is a GET, because `form-action 'self'` would block the redirect after a form.
pub(super) async fn start(
    State(console): State<Console>,
    Extension(info): Extension<Arc<RequestInfo>>,
    Path(provider): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let secret = hex::encode(crypto::entropy::array::<32>());
    let attempt = Attempt { secret, provider, next: next_in(&query.unwrap_or_default()) };
    match authorization_url(&console, &info, &attempt).await {
        Ok(url) => {
            let mut response = Redirect::to(url.as_str()).into_response();
            info.login_cookie.set(&mut response, &attempt.encode(), LOGIN_TIMEOUT);
            response
        }
        Err(refusal) => login_failed(&info, &refusal, &attempt.next),
    }
}

/// Handles the provider's authorization response (RFC 6749 §4.1.2).
pub(super) async fn finish(
    State(console): State<Console>,
    Extension(info): Extension<Arc<RequestInfo>>,
    Path(provider): Path<String>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let query = query.unwrap_or_default();
    let state = field(query.as_bytes(), "state").unwrap_or_default();
    let attempt =
        info.login_cookie.read(&headers).and_then(Attempt::decode).filter(|attempt| attempt.provider == provider);
    let attempt = attempt.filter(|attempt| crypto::constant_time::eq(attempt.state().as_bytes(), state.as_bytes()));
    // Any web page can cause a request without our state, so it must neither complete nor cancel the login.
    let Some(attempt) = attempt else {
        let refusal =
            rejected("the login has expired, or was started in another browser or at another address: try again");
        return login_failed(&info, &refusal, HOME);
    };
    let mut response = match log_in(&console, &info, &attempt, &query).await {
        Ok(login) => start_session(&console, &info, &login.token, login.expire_time.as_ref(), &attempt.next),
        Err(refusal) => login_failed(&info, &refusal, &attempt.next),
    };
    info.login_cookie.clear(&mut response);
    response
}

async fn authorization_url(console: &Console, info: &RequestInfo, attempt: &Attempt) -> Result<Url, Refusal> {
    let provider = find_provider(info, &attempt.provider)?;
    let mut url = discover(console, info, provider).await?.authorization;
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("client_id", &provider.client_id)
        .append_pair("redirect_uri", &redirect_uri(info, provider))
        .append_pair("scope", &provider.scopes.join(" "))
        .append_pair("state", &attempt.state())
        .append_pair("nonce", &attempt.nonce(info))
        .append_pair("code_challenge", &URL_SAFE_NO_PAD.encode(sha256(attempt.verifier().as_bytes())))
        .append_pair("code_challenge_method", "S256");
    Ok(url)
}

/// Exchanges the authorization code in `query` for an ID token, and that for a login.
async fn log_in(
    console: &Console,
    info: &RequestInfo,
    attempt: &Attempt,
    query: &str,
) -> Result<LoginResponse, Refusal> {
    let provider = find_provider(info, &attempt.provider)?;
    let code = authorization_code(query, provider)?;
    let url = discover(console, info, provider).await?.token;
    let form = form_urlencoded::Serializer::new(String::new())
        .append_pair("grant_type", "authorization_code")
        .append_pair("code", &code)
        .append_pair("redirect_uri", &redirect_uri(info, provider))
        .append_pair("client_id", &provider.client_id)
        .extend_pairs(Some(("client_secret", &provider.public_client_secret)).filter(|(_, secret)| !secret.is_empty()))
        .append_pair("code_verifier", &attempt.verifier())
        .finish();
    let request = ProviderRequest { provider, url: &url, form: Some(&form), source: info.source };
    let response = console.backend.call_provider(request).await?;
    let id_token = json_field(&response, "id_token").ok_or_else(|| {
        rejected("the identity provider returned no ID token: allow the `openid` scope for the client")
    })?;
    // The cluster verifies the signature, which covers these claims.
    let claims = id_token.split('.').nth(1).and_then(|claims| URL_SAFE_NO_PAD.decode(claims).ok()).unwrap_or_default();
    let has_claim = |name: &str, expected: &str| json_field(&claims, name).is_some_and(|value| value == expected);
    if !has_claim("iss", &provider.url) || !has_claim("nonce", &attempt.nonce(info)) {
        return Err(rejected("the identity provider returned an ID token for another login: try again"));
    }
    let access_token = json_field(&response, "access_token").unwrap_or_default();
    let request = LoginRequest { id_token, access_token, request_id: String::new(), validate_only: false };
    backend::call(&*console.backend, None, info.source, request).await
}

fn authorization_code(query: &str, provider: &LoginOption) -> Result<String, Refusal> {
    let get = |name: &str| field(query.as_bytes(), name);
    // Never send one provider's code to another (RFC 9207).
    if get("iss").is_some_and(|sender| sender != provider.url) {
        return Err(rejected("the response is from another issuer: try again"));
    }
    if let Some(error) = get("error") {
        return Err(rejected(&format!(
            "the identity provider refused the login: {:.200}",
            get("error_description").unwrap_or(error)
        )));
    }
    get("code").ok_or_else(|| rejected("the identity provider's response has no authorization code"))
}

async fn discover(console: &Console, info: &RequestInfo, provider: &LoginOption) -> Result<Endpoints, Refusal> {
    let now = console.backend.now();
    if let Some(endpoints) = console.discovery.get(&provider.url, now) {
        return Ok(endpoints);
    }
    let url = format!("{}/.well-known/openid-configuration", provider.url.trim_end_matches('/'));
    let request = ProviderRequest { provider, url: &url, form: None, source: info.source };
    let document = console.backend.call_provider(request).await?;
    let endpoints = Endpoints::parse(&document, &provider.url).ok_or_else(|| {
        rejected(
            "the identity provider's discovery document names another issuer or lacks HTTPS endpoints: check the \
             provider's URL",
        )
    })?;
    console.discovery.0.lock().insert(provider.url.clone(), (endpoints.clone(), now.after(DISCOVERY_CACHE_TTL)));
    Ok(endpoints)
}

impl DiscoveryCache {
    /// Returns a provider's endpoints, and forgets all that have expired.
    fn get(&self, issuer_url: &str, now: Time) -> Option<Endpoints> {
        let mut cached = self.0.lock();
        cached.retain(|_, (_, expires)| now < *expires && expires.since(now) <= DISCOVERY_CACHE_TTL);
        cached.get(issuer_url).map(|(endpoints, _)| endpoints.clone())
    }
}

impl Endpoints {
    fn parse(document: &[u8], issuer_url: &str) -> Option<Self> {
        let authorization = Url::parse(&json_field(document, "authorization_endpoint")?).ok()?;
        // The user enters a password there. The backend checks the token endpoint.
        let is_valid = json_field(document, "issuer")? == issuer_url && authorization.scheme() == "https";
        is_valid.then_some(Self { authorization, token: json_field(document, "token_endpoint")? })
    }
}

impl Attempt {
    fn decode(cookie: &str) -> Option<Self> {
        let get = |name: &str| field(cookie.as_bytes(), name);
        Some(Self { secret: get("secret")?, provider: get("provider")?, next: next_in(cookie) })
    }

    fn encode(&self) -> String {
        let fields = [("secret", &self.secret), ("provider", &self.provider), ("next", &self.next)];
        form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
    }

    fn state(&self) -> String {
        self.derive("state")
    }

    fn verifier(&self) -> String {
        self.derive("verifier")
    }

    /// Names the cluster, so that the ID token cannot be used at another cluster with the same provider.
    fn nonce(&self, info: &RequestInfo) -> String {
        format!("{}{:.32}", info.cluster.key_hash.login_nonce_prefix(), self.derive("nonce"))
    }

    fn derive(&self, purpose: &str) -> String {
        hex::encode(crypto::mac::hmac_sha256(self.secret.as_bytes(), &[purpose.as_bytes()]))
    }
}

fn find_provider<'a>(info: &'a RequestInfo, name: &str) -> Result<&'a LoginOption, Refusal> {
    let provider = info.cluster.providers.iter().find(|provider| provider_name(provider) == name);
    provider.ok_or_else(|| Refusal::new(Reason::NotFound, "no identity provider of that name allows logins"))
}

/// Each provider has its own, because many do not name themselves in their response. A hostile provider could otherwise
/// pass the user on to an honest one, and receive that provider's code (RFC 9700 §4.4.2.2).
fn redirect_uri(info: &RequestInfo, provider: &LoginOption) -> String {
    format!("{}{CALLBACK_PATH}/{}", info.origin, provider_name(provider))
}

/// Returns a string field of a JSON object.
fn json_field(json: &[u8], name: &str) -> Option<String> {
    serde_json::from_slice::<Value>(json).ok()?.get(name)?.as_str().map(str::to_owned)
}

fn rejected(text: &str) -> Refusal {
    Refusal::new(Reason::TokenRejected, text)
}
