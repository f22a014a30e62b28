//! Tests of the guard, sessions and logins through the router, with a fake node.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::{BoxFuture, ready};
use http::request::Builder;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use prost::Message as _;
use prost_types::Timestamp;
use proto::access::v1::{LoginOption, LoginResponse, RedeemLoginLinkRequest, RedeemLoginLinkResponse};
use serde_json::json;
use tower::ServiceExt as _;
use types::limits::CONSOLE_FORM_BYTES_MAX;
use types::{Action, Reason, Refusal, SpkiHash, Time};
use url::Url;

use crate::guard::{csrf_token, field};
use crate::session_key::SessionKey;
use crate::{Backend, Call, ClusterInfo, Console, Listener, ProviderRequest};

const ORIGIN: &str = "https://node:7443";
const ISSUER: &str = "https://idp";
const CLUSTER_KEY: SpkiHash = SpkiHash([0xab; 32]);
const TOKEN: &str = "chy_01_02";
const COOKIE_NAME: &str = "__Host-chancery-session-abababababab";
const KEY: SessionKey = SessionKey([7; 16]);

/// A node that knows the token [`TOKEN`] and the link code `good`. Its identity provider uses the authorization code as
/// the nonce.
#[derive(Default)]
struct FakeNode {
    outage: Option<Reason>,
    calls: Mutex<Vec<Action>>,
    /// The form of each request to the identity provider.
    provider_requests: Mutex<Vec<Option<String>>>,
}

impl Backend for FakeNode {
    fn cluster(&self) -> Result<ClusterInfo, Refusal> {
        let provider =
            LoginOption { name: "identityProviders/corp".to_owned(), url: ISSUER.to_owned(), ..LoginOption::default() };
        match self.outage {
            Some(reason) => Err(Refusal::new(reason, "run the remedy")),
            None => Ok(ClusterInfo { key_hash: CLUSTER_KEY, providers: vec![provider] }),
        }
    }

    fn now(&self) -> Time {
        Time(1_000_000)
    }

    fn call<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        self.calls.lock().push(call.action);
        let token = TOKEN.to_owned();
        let expire_time = Some(Timestamp { seconds: 1_060, nanos: 0 });
        let is_good_code = RedeemLoginLinkRequest::decode(call.request).is_ok_and(|request| request.code == "good");
        Box::pin(ready(match call.action {
            Action::Login => Ok(LoginResponse { token, expire_time, ..Default::default() }.encode_to_vec()),
            Action::RedeemLoginLink if is_good_code => {
                Ok(RedeemLoginLinkResponse { token, expire_time, ..Default::default() }.encode_to_vec())
            }
            Action::RedeemLoginLink => Err(Refusal::new(Reason::TokenRejected, "invalid link")),
            _ if call.token == Some(TOKEN) => Ok(Vec::new()),
            _ => Err(Refusal::new(Reason::CredentialRejected, "invalid token")),
        }))
    }

    fn call_provider<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        self.provider_requests.lock().push(request.form.map(str::to_owned));
        let response = match request.form {
            Some(form) => {
                let claims = json!({"iss": ISSUER, "nonce": field(form.as_bytes(), "code")});
                json!({"id_token": format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string()))})
            }
            None => json!({
                "issuer": ISSUER, "authorization_endpoint": "https://idp/auth", "token_endpoint": "https://idp/token",
            }),
        };
        Box::pin(ready(Ok(response.to_string().into_bytes())))
    }
}

fn console_on(listener: Listener, node: FakeNode) -> (Router, Arc<FakeNode>) {
    let node = Arc::new(node);
    (Console::new(node.clone(), listener).into_router(), node)
}

fn console() -> (Router, Arc<FakeNode>) {
    console_on(Listener::Tls { public_origin: None }, FakeNode::default())
}

/// Returns the session cookie that holds `token` for [`KEY`].
fn session(token: &str) -> String {
    format!("{COOKIE_NAME}={}", KEY.encrypt(token))
}

/// Checks that a login has started a session for [`TOKEN`], and returns its page and its cookie without the value.
fn started_session(response: &Response) -> (String, String) {
    let (key, page) = SessionKey::split(&header(response, "location").parse().expect("is a URI")).expect("has a key");
    let (name, rest) = header(response, "set-cookie").split_once('=').expect("sets a cookie");
    let (value, attributes) = rest.split_once(';').expect("has attributes");
    assert_eq!(key.decrypt(value).as_deref().map(String::as_str), Some(TOKEN));
    (page.to_string(), format!("{name};{attributes}"))
}

fn get(path: &str) -> Builder {
    Request::get(path).header("host", "node:7443")
}

/// Returns a request for the first page of the session.
fn get_home() -> Builder {
    get(&KEY.add_to_path("/console/"))
}

fn post(path: &str) -> Builder {
    Request::post(path).header("host", "node:7443")
}

async fn send(router: &Router, request: Builder, body: &str) -> Response {
    let request = request.body(Body::from(body.to_owned())).expect("valid request");
    router.clone().oneshot(request).await.expect("responds")
}

/// Returns the first header with this name, or an empty string.
fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().expect("ASCII"))
}

#[tokio::test]
async fn post_needs_our_origin_and_the_csrf_token_of_its_session() {
    let (router, node) = console();
    let valid = format!("csrf={}", csrf_token(TOKEN));
    let foreign = format!("csrf={}", csrf_token("chy_03_04"));
    let oversized = format!("{valid}&a={}", "a".repeat(CONSOLE_FORM_BYTES_MAX));
    type Headers<'a> = &'a [(&'a str, &'a str)];
    let cases: [(Headers<'_>, &str, u16); 9] = [
        (&[("origin", ORIGIN)], "", 403),
        (&[("origin", ORIGIN)], foreign.as_str(), 403),
        (&[], valid.as_str(), 403),
        (&[("origin", "null")], valid.as_str(), 403),
        (&[("origin", "https://evil.example")], valid.as_str(), 403),
        (&[("origin", "https://node:8443")], valid.as_str(), 403),
        (&[("origin", ORIGIN), ("sec-fetch-site", "same-site")], valid.as_str(), 403),
        (&[("origin", ORIGIN)], oversized.as_str(), 413),
        (&[("origin", ORIGIN), ("sec-fetch-site", "same-origin")], valid.as_str(), 303),
    ];
    for (headers, form, status) in cases {
        let request = post(&KEY.add_to_path("/console/logout")).header("cookie", session(TOKEN));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = send(&router, request, form).await;
        assert_eq!(response.status().as_u16(), status, "{headers:?}");
        assert_eq!(header(&response, "set-cookie").contains("Max-Age=0"), status == 303);
    }
    assert_eq!(*node.calls.lock(), [Action::Logout]);
}

#[tokio::test]
async fn every_response_has_the_security_headers() {
    let (router, _) = console();
    for request in [get("/"), get("/console/"), get("/console/login"), get("/console/missing"), post("/console/link")] {
        let response = send(&router, request, "").await;
        assert!(header(&response, "content-security-policy").starts_with("default-src 'none'; script-src 'self';"));
        assert_eq!(header(&response, "cache-control"), "no-store");
        assert_eq!(header(&response, "x-content-type-options"), "nosniff");
    }
}

#[tokio::test]
async fn only_a_valid_cookie_is_a_session() {
    let (router, node) = console();
    assert_eq!(header(&send(&router, get("/console"), "").await, "location"), "/console/");
    let request = get("/console/?a=b").header("authorization", format!("Bearer {TOKEN}"));
    assert_eq!(header(&send(&router, request, "").await, "location"), "/console/login?next=%2Fconsole%2F%3Fa%3Db");
    let request = get_home().header("cookie", format!("\u{2000}{}", session(TOKEN)).into_bytes());
    assert_eq!(header(&send(&router, request, "").await, "location"), "/console/login");
    // A server on another port of the host gets the cookie, but not the key.
    for path in ["/console/".to_owned(), SessionKey([8; 16]).add_to_path("/console/")] {
        let response = send(&router, get(&path).header("cookie", session(TOKEN)), "").await;
        assert_eq!((header(&response, "location"), header(&response, "set-cookie")), ("/console/login", ""));
    }
    assert!(node.calls.lock().is_empty());

    let response = send(&router, get_home().header("cookie", session("chy_01_03")), "").await;
    assert_eq!(header(&response, "location"), "/console/login");
    assert!(header(&response, "set-cookie").contains("Max-Age=0"));

    let request = get_home().header("cookie", "a=b").header("cookie", format!("c=d; {}", session(TOKEN)));
    let page =
        axum::body::to_bytes(send(&router, request, "").await.into_body(), usize::MAX).await.expect("has a body");
    assert!(String::from_utf8_lossy(&page).contains(&format!("action=\"{}\"", KEY.add_to_path("/console/logout"))));
}

#[test]
fn node_can_read_the_session_token() {
    let console = Console::new(Arc::new(FakeNode::default()), Listener::Tls { public_origin: None });
    for (cookie, expected) in [(session(TOKEN), Some(TOKEN)), (format!("{COOKIE_NAME}={TOKEN}"), None)] {
        let request = get_home().header("cookie", cookie).body(()).expect("valid request");
        assert_eq!(console.session_token(&request).as_deref().map(String::as_str), expected);
    }
}

#[tokio::test]
async fn another_origin_can_link_to_a_page_but_not_load_it() {
    let (router, node) = console();
    let request = |site: &str, target: &str| {
        get_home().header("cookie", session(TOKEN)).header("sec-fetch-site", site).header("sec-fetch-dest", target)
    };
    let prefetch = request("same-site", "document").header("sec-purpose", "prefetch");
    for hidden in [request("same-site", "image"), request("cross-site", "iframe"), prefetch] {
        assert_eq!(send(&router, hidden, "").await.status(), StatusCode::FORBIDDEN);
    }
    assert!(node.calls.lock().is_empty());
    for allowed in [request("cross-site", "document"), request("same-origin", "empty")] {
        assert_eq!(send(&router, allowed, "").await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn link_starts_a_session_but_another_site_needs_a_click() {
    let (router, _) = console();
    for (site, needs_click) in [("none", false), ("cross-site", true)] {
        let request = get("/console/link").header("sec-fetch-site", site).header("sec-fetch-dest", "document");
        let page = axum::body::to_bytes(send(&router, request, "").await.into_body(), usize::MAX).await;
        let attribute = format!("data-link-login=\"{needs_click}\"");
        assert!(String::from_utf8_lossy(&page.expect("has a body")).contains(&attribute), "{site}");
    }
    let redeem = |origin: &str, form| send(&router, post("/console/link").header("origin", origin), form);
    let cookie = format!("{COOKIE_NAME}; Max-Age=60; Path=/; HttpOnly; SameSite=Lax; Secure");
    assert_eq!(started_session(&redeem(ORIGIN, "code=good").await), ("/console/".to_owned(), cookie));
    for (origin, form) in [(ORIGIN, "code=bad"), ("https://evil.example", "code=good")] {
        assert_eq!(header(&redeem(origin, form).await, "set-cookie"), "");
    }
}

#[tokio::test]
async fn loopback_listener_checks_the_host_and_sets_a_plain_cookie() {
    let (router, _) = console_on(Listener::Loopback, FakeNode::default());
    let redeem = |host: &str| {
        let request = Request::post("/console/link").header("host", host).header("origin", format!("http://{host}"));
        send(&router, request, "code=good")
    };
    for host in ["127.0.0.1:1", "localhost:2", "[::1]:3"] {
        let (_, cookie) = started_session(&redeem(host).await);
        assert_eq!(cookie, "chancery-session-abababababab; Max-Age=60; Path=/; HttpOnly; SameSite=Lax");
    }
    assert_eq!(header(&redeem("127.0.0.1.evil.example").await, "set-cookie"), "");
}

#[tokio::test]
async fn unready_node_explains_why_instead_of_asking_for_a_login() {
    for reason in [Reason::Sealed, Reason::NodeNotReady, Reason::PreconditionFailed] {
        let node = FakeNode { outage: Some(reason), ..FakeNode::default() };
        let (router, node) = console_on(Listener::Tls { public_origin: None }, node);
        let response = send(&router, get_home().header("cookie", session(TOKEN)), "").await;
        assert_eq!((response.status(), header(&response, "set-cookie")), (StatusCode::SERVICE_UNAVAILABLE, ""));
        let page = axum::body::to_bytes(response.into_body(), usize::MAX).await.expect("has a body");
        assert!(String::from_utf8_lossy(&page).contains("Run the remedy."));
        assert!(node.calls.lock().is_empty());
    }
}

#[tokio::test]
async fn single_sign_on_finishes_on_another_node_only_with_its_state_and_nonce() {
    let behind_proxy = || Listener::Tls { public_origin: Some("https://lb".to_owned()) };
    let (first, first_node) = console_on(behind_proxy(), FakeNode::default());
    let (second, second_node) = console_on(behind_proxy(), FakeNode::default());
    assert_eq!(send(&first, get("/console/login/oidc/other"), "").await.status(), StatusCode::NOT_FOUND);
    send(&first, get("/console/login/oidc/corp"), "").await;
    let started = send(&first, get("/console/login/oidc/corp?next=/console/keys"), "").await;
    assert_eq!(first_node.provider_requests.lock().len(), 1, "the discovery document should be cached");

    let url = Url::parse(header(&started, "location")).expect("redirects to the identity provider");
    let parameter = |name: &str| field(url.query().expect("has a query").as_bytes(), name).expect("has the parameter");
    let state = parameter("state");
    let nonce = parameter("nonce");
    assert_eq!(parameter("redirect_uri"), "https://lb/console/callback/corp");
    assert!(nonce.starts_with(&CLUSTER_KEY.login_nonce_prefix()));
    let cookie = header(&started, "set-cookie").split(';').next().expect("sets a cookie");
    let callback = |query: &str, cookie: &str| get(&format!("/console/callback/corp?{query}")).header("cookie", cookie);

    let valid = format!("state={state}&code={nonce}");
    for request in [
        callback(&valid, "a=b"),
        get(&format!("/console/callback/other?{valid}")).header("cookie", cookie),
        callback(&format!("state=forged&code={nonce}"), cookie),
        callback(&format!("{valid}&iss=https://other"), cookie),
        callback(&format!("{valid}&error=access_denied"), cookie),
    ] {
        assert_eq!(send(&second, request, "").await.status(), StatusCode::FORBIDDEN);
    }
    assert!(second_node.provider_requests.lock().is_empty());
    let wrong_nonce = send(&second, callback(&format!("state={state}&code=other"), cookie), "").await;
    assert_eq!(wrong_nonce.status(), StatusCode::FORBIDDEN);
    assert!(second_node.calls.lock().is_empty());

    let finished = send(&second, callback(&valid, cookie), "").await;
    assert_eq!(started_session(&finished).0, "/console/keys");
    let form = second_node.provider_requests.lock().pop().flatten().expect("posts the code");
    let verifier = field(form.as_bytes(), "code_verifier").expect("sends the verifier");
    assert_eq!(URL_SAFE_NO_PAD.encode(crypto::hash::sha256(verifier.as_bytes())), parameter("code_challenge"));
}
