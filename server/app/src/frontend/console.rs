//! The console front end: mounts the `console` crate on the API port and on the optional loopback listener, and runs
//! its calls through the pipeline (ADR 0029).

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::console::{Backend, Call, ClusterInfo, Console, Listener, ProviderRequest};
use access_service::login_options;
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use daemon::Source;
use daemon::rate_limit::RateLimiter;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, StatusCode};
use kernel::common::fair_semaphore::FairSemaphore;
use kernel::http::ApiConnection;
use kernel::http::memory_budget::{CALL_OVERHEAD_BYTES, MemoryBudget};
use kernel::node::Node;
use kernel::node::https_fetch::ProviderFetcher;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::bearer::Bearer;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::refused_request;
use kernel::pipeline::route::Route;
use proto::access::v1::LoginOption;
use tokio::net::TcpListener;
use tower::ServiceExt as _;
use types::{Action, FrontEnd, Reason, Refusal, Time};
use zeroize::Zeroizing;

use crate::features as registry;
use crate::limits::CONSOLE_FORM_BYTES_MAX;

/// Requests per second, and the burst, that one listener's logins may send to identity providers.
const PROVIDER_RATE: (u64, u64) = (20, 50);
/// How long a login waits for its turn. The console gives a whole request 30 seconds.
const PROVIDER_QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

tokio::task_local! {
    /// The route of the request that the console is serving, and whether one of its calls has failed.
    static REQUEST: (Route, Cell<bool>);
}

/// Adds the console to the HTTP routes of the API port, unless it is disabled.
pub(super) fn mount(node: &Arc<Node>, json_api: Router, budget: MemoryBudget) -> Router {
    if !node.config.console.enabled {
        return json_api;
    }
    let public_origin = node.config.console.origin.clone().filter(|origin| origin.starts_with("https://"));
    let console = new_console(node, Listener::Tls { public_origin });
    let mounted = Mounted { node: Arc::clone(node), router: audited_router(node, console.clone()), console, budget };
    json_api.layer(from_fn_with_state(Arc::new(mounted), divert))
}

/// Serves only the console, without TLS, until the port closes. Its connections count toward the API port's limit.
pub(crate) async fn serve_loopback(listener: TcpListener, node: &Arc<Node>) {
    let routes = audited_router(node, new_console(node, Listener::Loopback));
    super::plain::serve(listener, &node.limiters.api, &node.started, &node.drain, routes).await;
}

fn new_console(node: &Arc<Node>, listener: Listener) -> Console {
    let backend = NodeBackend { node: Arc::clone(node), provider_requests: ProviderQueue::new() };
    Console::new(Arc::new(backend), listener)
}

fn audited_router(node: &Arc<Node>, console: Console) -> Router {
    console.clone().into_router().layer(from_fn_with_state((Arc::clone(node), console), audit))
}

/// Gives the request's route to its calls, and audits a request that the console itself refuses.
async fn audit(State((node, console)): State<(Arc<Node>, Console)>, request: Request, next: Next) -> Response {
    let route = Route::of_http(request.method(), &::console::plain_uri(request.uri()));
    let bearer = console.session_token(&request).map(|token| Arc::new(Bearer::new(&token)));
    let source = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|info| info.0);
    let run = async { (next.run(request).await, REQUEST.with(|(_, has_failed)| has_failed.get())) };
    let (response, has_failed) = REQUEST.scope((route.clone(), Cell::new(false)), run).await;
    if response.status().is_client_error() && !has_failed {
        let credentials = Credentials { bearer, source, ..Credentials::anonymous(FrontEnd::Console) };
        // Any web page can link to the console, so this must be a reason that detection does not count.
        refused_request::record_public(&node, &credentials.with_route(route), Reason::InvalidArgument).await;
    }
    response
}

/// The console on the API port.
struct Mounted {
    node: Arc<Node>,
    console: Console,
    router: Router,
    budget: MemoryBudget,
}

/// Routes requests for the console's paths to the console. It gets the client's address, but not its certificate.
async fn divert(State(mounted): State<Arc<Mounted>>, mut request: Request, next: Next) -> Response {
    if !::console::serves(request.uri().path()) {
        return next.run(request).await;
    }
    let body_bytes = if request.method().is_safe() { 0 } else { CONSOLE_FORM_BYTES_MAX };
    let reservation = {
        // A valid session gets the priority of a known client, so that anonymous clients cannot crowd it out.
        let recognize = || {
            let bearer = mounted.console.session_token(&request).map(|token| Arc::new(Bearer::new(&token)));
            Credentials { bearer, ..Credentials::anonymous(FrontEnd::Console) }.recognize(&mounted.node)
        };
        ApiConnection::protect_if(request.extensions(), || recognize().is_some());
        mounted.budget.reserve(CALL_OVERHEAD_BYTES + body_bytes, ApiConnection::source(request.extensions()), recognize)
    };
    let _reservation = match reservation {
        Ok(reservation) => reservation,
        Err(refusal) => return (StatusCode::SERVICE_UNAVAILABLE, refusal.message).into_response(),
    };
    if let Some(connection) = request.extensions_mut().remove::<ApiConnection>() {
        request.extensions_mut().insert(ConnectInfo(connection.source));
    }
    mounted.router.clone().oneshot(request).await.into_response()
}

struct NodeBackend {
    node: Arc<Node>,
    provider_requests: ProviderQueue,
}

impl Backend for NodeBackend {
    fn cluster(&self) -> Result<ClusterInfo, Refusal> {
        let unsealed = self.node.accept_request(Action::RedeemLoginLink)?;
        unsealed.check_serving()?;
        let state = unsealed.state();
        let cluster = state.require_cluster()?;
        Ok(ClusterInfo { key_hash: ca::spki_hash(&cluster.spki), providers: login_options(&state) })
    }

    fn now(&self) -> Time {
        self.node.now()
    }

    fn call<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        Box::pin(async move {
            let Call { action, request, token, source } = call;
            let internal = |text: &str| Refusal::new(Reason::Internal, text);
            let operation = registry::find(action.as_str()).ok_or_else(|| internal("the action has no RPC"))?;
            let mut headers = HeaderMap::new();
            if let Some(token) = token {
                let value = HeaderValue::from_str(&Zeroizing::new(format!("Bearer {token}")));
                headers.insert(AUTHORIZATION, value.map_err(|_| internal("the session token is malformed"))?);
            }
            let route = REQUEST.try_with(|(route, _)| route.clone()).ok();
            let credentials = Credentials { source, route, ..Credentials::anonymous(FrontEnd::Console) };
            let response = operation.call(&self.node, RequestContext::new(credentials, &headers), request).await;
            let _outside_request =
                REQUEST.try_with(|(_, has_failed)| has_failed.set(has_failed.get() || response.is_err()));
            Ok(response?.message)
        })
    }

    fn call_provider<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        Box::pin(async move {
            let ProviderRequest { provider, url, form, source } = request;
            self.provider_requests.wait(source).await?;
            self.send_to_provider(provider, url, form).await.map_err(|reason| {
                // The client is not authenticated, and the reason may describe the internal network.
                tracing::warn!(provider = provider.name.as_str(), ?reason, "a console login failed at the provider");
                let text = "the identity provider is unreachable or refused the login: try again, or ask an admin to \
                            check the node's log";
                Refusal::new(Reason::TokenRejected, text)
            })
        })
    }
}

impl NodeBackend {
    async fn send_to_provider(&self, provider: &LoginOption, url: &str, form: Option<&str>) -> Result<Vec<u8>, String> {
        let unsealed = self.node.unsealed().map_err(|refusal| refusal.message)?;
        let fetcher = ProviderFetcher::new(&self.node, &unsealed.state(), &provider.url, &provider.ca_certificates)?;
        let Some(form) = form else { return fetcher.fetch(url).await.map(String::into_bytes) };
        let response = fetcher.post_form(url, form.as_bytes().to_vec()).await?;
        if response.status == 200 {
            return Ok(response.body);
        }
        // Report only the error code (RFC 6749 §5.2), because the description may repeat the authorization code.
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let error = body.get("error").and_then(serde_json::Value::as_str).unwrap_or_default();
        Err(format!("the token endpoint returned HTTP status {} {error:.64}", response.status))
    }
}

/// Limits the requests to identity providers that unauthenticated clients can cause. Only the provider can tell a real
/// login from a forged one, so requests wait instead of failing, and client addresses take turns. A flood then delays a
/// login from another address by one request for each address that it uses.
struct ProviderQueue {
    /// Only the request that has the turn waits for `rate`.
    turns: FairSemaphore<Option<Source>>,
    rate: RateLimiter,
}

impl ProviderQueue {
    fn new() -> Self {
        let (per_second, burst) = PROVIDER_RATE;
        Self { turns: FairSemaphore::new("logins", Some(1), 1), rate: RateLimiter::new(per_second, burst) }
    }

    /// Waits until a client may send one request.
    async fn wait(&self, source: Option<SocketAddr>) -> Result<(), Refusal> {
        let turn = async {
            let _turn = self.turns.acquire(source.map(|source| Source::from_ip(source.ip()))).await?;
            while let Err(delay) = self.rate.try_acquire(1) {
                tokio::time::sleep(delay).await;
            }
            Ok::<(), Refusal>(())
        };
        tokio::time::timeout(PROVIDER_QUEUE_TIMEOUT, turn).await.map_err(|_| {
            Refusal::rate_limited("too many logins are in progress on this node", Duration::from_secs(1))
        })?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_limited_and_does_not_block_another_address() {
        let queue = Arc::new(ProviderQueue::new());
        let sent = Arc::new(AtomicU64::new(0));
        let address = |host: u8| Some(SocketAddr::from(([192, 0, 2, host], 1)));
        for host in (1..=20).cycle().take(2_000) {
            let queue = Arc::clone(&queue);
            let sent = Arc::clone(&sent);
            tokio::spawn(async move { queue.wait(address(host)).await.map(|()| sent.fetch_add(1, Ordering::Relaxed)) });
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!((140..=151).contains(&sent.load(Ordering::Relaxed)), "{sent:?}");
        let start = Instant::now();
        assert_eq!(queue.wait(address(99)).await, Ok(()));
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    }
}
