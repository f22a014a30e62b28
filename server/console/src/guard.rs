//! The middleware that every request passes: it checks the host, the node's readiness and CSRF, limits the size and
//! duration of the request, and sets the security headers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use http::header::{CACHE_CONTROL, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use types::limits::CONSOLE_FORM_BYTES_MAX;
use types::{Reason, Refusal};
use url::Url;
use zeroize::Zeroizing;

use crate::cookie::Cookie;
use crate::public::MessagePage;
use crate::session_key::SessionKey;
use crate::{ClusterInfo, Console, HOME, LINK_PATH, LOGIN_PATH, Listener, is_loopback};

/// The header in which a browser says which site caused a request. Pages cannot set it.
const FETCH_SITE: &str = "sec-fetch-site";
const ASSETS_PATH: &str = "/console/assets/";
const TIMEOUT: Duration = Duration::from_secs(30);
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers would send `Origin: null` with our own forms.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The checked properties of a request. Handlers find it in the extension `Arc<RequestInfo>`.
pub(crate) struct RequestInfo {
    pub(crate) cluster: ClusterInfo,
    /// `scheme://host[:port]` at which browsers reach the console.
    pub(crate) origin: String,
    pub(crate) source: Option<SocketAddr>,
    /// The session's bearer token, if the request has the cookie and its key. It has not been verified.
    pub(crate) token: Option<Zeroizing<String>>,
    /// Holds the session's encrypted bearer token.
    pub(crate) session_cookie: Cookie,
    /// Holds the state of a single sign-on that is in progress.
    pub(crate) login_cookie: Cookie,
}

impl Console {
    /// Returns the bearer token of a request's session. It has not been verified.
    #[must_use]
    pub fn session_token<B>(&self, request: &http::Request<B>) -> Option<Zeroizing<String>> {
        let (key, _) = SessionKey::split(request.uri())?;
        let cookie = Cookie::new("session", self.backend.cluster().ok()?.key_hash, &self.listener);
        key.decrypt(cookie.read(request.headers())?)
    }
}

/// Runs the request's handler if all checks pass.
pub(crate) async fn guard(State(console): State<Console>, mut request: Request, next: Next) -> Response {
    let key = SessionKey::split(request.uri()).map(|(key, uri)| {
        *request.uri_mut() = uri;
        key
    });
    let is_asset = request.uri().path().starts_with(ASSETS_PATH);
    let response = tokio::time::timeout(TIMEOUT, check_and_run(console, key, request, next)).await;
    let mut response = response.unwrap_or_else(|_| {
        let text = "If you were making a change, check whether it took effect before you repeat it.";
        message(StatusCode::SERVICE_UNAVAILABLE, "The request timed out", text)
    });
    if let Some(key) = key {
        response = key.add_to_response(response).await;
    }
    let is_cacheable = is_asset && matches!(response.status(), StatusCode::OK | StatusCode::NOT_MODIFIED);
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if !is_cacheable {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

/// Returns the page for a refusal that keeps the console from working, or the user from being identified.
pub(crate) fn unavailable(refusal: &Refusal) -> Response {
    let title = match refusal.reason {
        _ if refusal.cause() == Some(types::Cause::NodeDamaged) => "This node is damaged",
        Reason::Sealed => "This node is sealed",
        Reason::NotInitialized => "This node is not initialized",
        Reason::PreconditionFailed => "The cluster needs an upgrade",
        Reason::NoQuorum | Reason::NodeNotReady => "This node is not ready",
        Reason::PermissionDenied => "Access denied",
        Reason::RateLimited => "Too many requests",
        _ => "The console is unavailable",
    };
    message(status_of(refusal), title, &sentence(refusal))
}

/// Returns the HTTP status for a refused login, logout or session.
pub(crate) fn status_of(refusal: &Refusal) -> StatusCode {
    match refusal.reason {
        Reason::TokenRejected | Reason::CredentialRejected | Reason::PermissionDenied => StatusCode::FORBIDDEN,
        Reason::NotFound => StatusCode::NOT_FOUND,
        Reason::RateLimited | Reason::LimitExceeded => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Returns a refusal's message with a capital letter and a final period.
pub(crate) fn sentence(refusal: &Refusal) -> String {
    let mut rest = refusal.message.chars();
    rest.next().map(|first| format!("{}{}.", first.to_ascii_uppercase(), rest.as_str())).unwrap_or_default()
}

/// Returns a page that shows only a message.
pub(crate) fn message(status: StatusCode, title: &str, text: &str) -> Response {
    MessagePage { status, title: title.to_owned(), message: text.to_owned() }.into_response()
}

/// Returns whether the browser says that a page of another origin caused the request.
pub(crate) fn is_foreign(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site != "none" && site != "same-origin")
}

/// Returns the first field with this name in a query or form.
pub(crate) fn field(encoded: &[u8], name: &str) -> Option<String> {
    form_urlencoded::parse(encoded).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// Derives a session's CSRF token. Every node computes the same one, and it does not reveal the bearer token.
pub(crate) fn csrf_token(session_token: &str) -> String {
    hex::encode(crypto::mac::hmac_sha256(session_token.as_bytes(), &[b"chancery console csrf"]))
}

async fn check_and_run(console: Console, key: Option<SessionKey>, mut request: Request, next: Next) -> Response {
    let Some(own_origin) = request_origin(&console.listener, &request) else {
        let text = "Open the console at its own address. Without TLS, that is 127.0.0.1 or localhost.";
        return message(StatusCode::MISDIRECTED_REQUEST, "Unknown host name", text);
    };
    if is_foreign_subrequest(request.headers()) {
        return message(StatusCode::FORBIDDEN, "Request refused", "Another web page tried to load the console.");
    }
    if matches!(request.uri().path(), "/" | "/console") {
        return Redirect::to(HOME).into_response();
    }
    let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
    let cluster = match console.backend.cluster() {
        Ok(cluster) => cluster,
        // The page that explains the problem needs its style sheet.
        Err(_) if is_read && request.uri().path().starts_with(ASSETS_PATH) => return next.run(request).await,
        Err(refusal) => return unavailable(&refusal),
    };
    let session_cookie = Cookie::new("session", cluster.key_hash, &console.listener);
    let info = Arc::new(RequestInfo {
        origin: match &*console.listener {
            Listener::Tls { public_origin: Some(origin) } => origin.clone(),
            Listener::Tls { public_origin: None } | Listener::Loopback => own_origin.clone(),
        },
        source: request.extensions().get::<ConnectInfo<SocketAddr>>().map(|address| address.0),
        token: key.and_then(|key| key.decrypt(session_cookie.read(request.headers())?)),
        session_cookie,
        login_cookie: Cookie::new("login", cluster.key_hash, &console.listener),
        cluster,
    });
    request.extensions_mut().insert(Arc::clone(&info));
    if is_read {
        return next.run(request).await;
    }

    let (head, body) = request.into_parts();
    if !is_same_origin(&head.headers, [own_origin.as_str(), info.origin.as_str()]) {
        let text = "The form did not come from this console. If the console is behind a proxy, set `console.url`.";
        return message(StatusCode::FORBIDDEN, "Request refused", text);
    }
    let Ok(form) = to_bytes(body, CONSOLE_FORM_BYTES_MAX).await else {
        let text = format!("A form may have at most {} KiB. Use the CLI instead.", CONSOLE_FORM_BYTES_MAX / 1_024);
        return message(StatusCode::PAYLOAD_TOO_LARGE, "The form is too large", &text);
    };
    // A login has no session yet from which to derive a CSRF token.
    if head.uri.path() != LINK_PATH {
        let Some(token) = &info.token else { return Redirect::to(LOGIN_PATH).into_response() };
        let presented = field(&form, "csrf").unwrap_or_default();
        if !crypto::constant_time::eq(presented.as_bytes(), csrf_token(token).as_bytes()) {
            let text = "The form belongs to another session. Go back, reload the page and try again.";
            return message(StatusCode::FORBIDDEN, "Request refused", text);
        }
    }
    next.run(Request::from_parts(head, Body::from(form))).await
}

/// Returns the origin that a request names. Without TLS it must be on loopback, because a web page could otherwise
/// reach the listener under its own name (DNS rebinding).
fn request_origin(listener: &Listener, request: &Request) -> Option<String> {
    let authority = match request.uri().authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok()?,
    };
    let url = match listener {
        Listener::Tls { .. } => Url::parse(&format!("https://{authority}")).ok()?,
        Listener::Loopback => Url::parse(&format!("http://{authority}")).ok().filter(is_loopback)?,
    };
    Some(url.origin().ascii_serialization())
}

/// Returns whether another origin's page caused a request that the user does not see, such as for an image or a
/// prefetch. Browsers send the session cookie with it if that page is on a sibling domain or on another port.
fn is_foreign_subrequest(headers: &HeaderMap) -> bool {
    let is_visible = headers.get("sec-fetch-dest").is_some_and(|target| target == "document")
        && !headers.contains_key("sec-purpose");
    is_foreign(headers) && !is_visible
}

/// Returns whether one of the console's own pages sent a form. Browsers send `Origin` with every POST.
fn is_same_origin(headers: &HeaderMap, own_origins: [&str; 2]) -> bool {
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.is_some_and(|origin| own_origins.contains(&origin))
        && headers.get(FETCH_SITE).is_none_or(|site| site == "same-origin")
}
