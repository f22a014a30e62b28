//! The HTTP/JSON front end. It serves every public unary RPC on the API port (`docs/reference/http-api.md`).
//!
//! It only translates. Authentication, authorization, limits and audit happen in the pipeline, as for gRPC.

mod acme;
mod connection;
mod error;
mod json;
mod openapi;
mod route;
pub(crate) mod scim;
mod security_events;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get, post};
use bytes::Bytes;
use futures::FutureExt as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use types::limits::{JSON_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, REQUEST_TIMEOUT, UNAUTHENTICATED_JSON_BYTES_MAX};
use types::{FrontEnd, Reason, Refusal};

pub(super) use self::connection::serve_http1;
use self::error::HttpError;
use self::route::{Route, split_verb};
use super::listener::ApiConnection;
use super::memory_budget::{CALL_OVERHEAD_BYTES, MemoryBudget};
use crate::node::Node;
use crate::pipeline::context::RequestContext;
use crate::pipeline::mutation::{self, Mutation};
use crate::services::registry::OPERATIONS;

const JSON: &str = "application/json";

struct HttpApi {
    node: Arc<Node>,
    budget: MemoryBudget,
    routes: Vec<Route>,
    /// Generated on first use.
    openapi: OnceLock<Bytes>,
    used_nonces: acme::UsedNonces,
}

/// Returns the router of the JSON API. Request bodies count against `budget` while they arrive.
///
/// # Errors
/// Returns a description of the problem if an HTTP binding in the registry is invalid.
pub(super) fn router(node: &Arc<Node>, budget: MemoryBudget) -> Result<Router, String> {
    let used_nonces = acme::UsedNonces::default();
    let api = HttpApi { node: Arc::clone(node), budget, routes: routes()?, openapi: OnceLock::new(), used_nonces };
    Ok(Router::new()
        .route("/v1/openapi.json", get(serve_openapi))
        .route("/acme/{*path}", any(acme::serve))
        .route("/scim/v2/{*path}", any(scim::serve))
        .route("/ssf/{issuer}/events", post(security_events::serve))
        .fallback(serve_operation)
        .layer(from_fn(guard_against_browsers))
        .with_state(Arc::new(api)))
}

fn routes() -> Result<Vec<Route>, String> {
    let routes: Result<Vec<_>, _> = OPERATIONS.iter().map(Route::parse_all).collect();
    Ok(routes?.into_iter().flatten().collect())
}

/// Rejects cross-site requests, and keeps responses out of caches.
///
/// A browser attaches the user's client certificate to any request, so a page on another site could otherwise act as
/// the user.
async fn guard_against_browsers(request: Request, next: Next) -> Response {
    let mut response = if is_from_web_page(request.headers()) {
        let message = "the API does not accept requests from web pages: call it from a server or the command line";
        HttpError::from(Refusal::new(Reason::PermissionDenied, message)).into_response()
    } else {
        next.run(request).await
    };
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns whether a web page caused the request. Browsers send `Origin` with every method but GET and HEAD, and
/// `Sec-Fetch-Site: none` only if the user entered the address. Pages cannot remove either header.
fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}

async fn serve_openapi(State(api): State<Arc<HttpApi>>) -> Response {
    let document = api.openapi.get_or_init(|| openapi::document(&api.routes).to_string().into());
    ([(CONTENT_TYPE, JSON)], document.clone()).into_response()
}

async fn serve_operation(State(api): State<Arc<HttpApi>>, request: Request) -> Result<Response, HttpError> {
    let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), api.call(request)).await;
    result.unwrap_or_else(|_| {
        let message = "the request timed out and may have taken effect: retry it with the same `requestId`";
        Err(Refusal::new(Reason::NodeNotReady, message).into())
    })
}

impl HttpApi {
    async fn call(&self, request: Request) -> Result<Response, HttpError> {
        let (head, body) = request.into_parts();
        let (route, path_fields) = find_route(&self.routes, &head.method, head.uri.path())?;
        let credentials = ApiConnection::credentials(&head.extensions, FrontEnd::Http).with_bearer(&head.headers);
        let is_known = || credentials.is_known(&self.node);
        ApiConnection::protect_if(&head.extensions, is_known);

        let body = self.read_body(body, is_known).await?;
        if !body.is_empty() && !has_media_type(&head.headers, JSON) {
            let message = "the body must be JSON: send the header `Content-Type: application/json`";
            return Err(HttpError::invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
        let message = json::decode_request(route, &path_fields, head.uri.query().unwrap_or_default(), &body)?;
        drop(body);
        if message.len() > REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        let call = route.operation.call(&self.node, RequestContext::new(credentials, &head.headers), &message);
        drop(message);
        let response = call.await?;
        let json = json::encode_response(route.rpc.output(), &response.message)?;
        Ok((response.headers, [(CONTENT_TYPE, JSON)], json).into_response())
    }

    /// Runs a mutation for an identity provider. A conflict is reported as an outage, because providers retry only that.
    async fn mutate<M: Mutation>(&self, context: &RequestContext, request: M) -> Result<M::Output, HttpError> {
        if request.encoded_len() > REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        match Box::pin(mutation::serve(&self.node, context.clone(), request)).await {
            Err(refusal) if refusal.reason == Reason::Conflict => {
                Err(Refusal::new(Reason::NodeNotReady, "too many changes are in progress: try again").into())
            }
            result => Ok(result?.message),
        }
    }

    /// Reads the whole body. While it waits for more data, the bytes received so far count against the memory budget.
    async fn read_body(&self, mut body: Body, is_known: impl Fn() -> bool) -> Result<Vec<u8>, HttpError> {
        let mut bytes = Vec::new();
        loop {
            let frame = match body.frame().now_or_never() {
                Some(frame) => frame,
                None => {
                    let reservation = self.budget.reserve(CALL_OVERHEAD_BYTES + bytes.capacity(), &is_known);
                    let _reservation =
                        reservation.map_err(|status| Refusal::new(Reason::NodeNotReady, status.message()))?;
                    body.frame().await
                }
            };
            let Some(frame) = frame else { break };
            let frame =
                frame.map_err(|_| HttpError::invalid(StatusCode::BAD_REQUEST, "the request body is incomplete"))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            if bytes.len() > JSON_REQUEST_BYTES_MAX {
                return Err(too_large());
            }
        }
        if bytes.len() > UNAUTHENTICATED_JSON_BYTES_MAX && !is_known() {
            self.node.unsealed()?;
            let message = "a request of this size needs a credential that the node recognizes";
            return Err(Refusal::new(Reason::CredentialRejected, message).into());
        }
        Ok(bytes)
    }
}

/// The route of a request, and the fields that its path sets.
type Match<'a> = (&'a Route, Vec<(&'static str, String)>);

fn find_route<'a>(routes: &'a [Route], method: &Method, path: &str) -> Result<Match<'a>, HttpError> {
    let (mut allowed, path_and_verb) = (Vec::new(), split_verb(path));
    for route in routes {
        match route.match_path(path_and_verb) {
            Some(fields) if route.method == method => return Ok((route, fields)),
            Some(_) => allowed.push(route.method.as_str()),
            None => {}
        }
    }
    if !allowed.is_empty() {
        return Err(HttpError::method_not_allowed(&allowed));
    }
    let similar = routes.iter().filter(|route| route.has_verb_of(path));
    let similar: Vec<_> = similar.map(|route| format!("`{} {}`", route.method, route.openapi_path().0)).collect();
    let hint =
        if similar.is_empty() { "see /v1/openapi.json".to_owned() } else { format!("use {}", similar.join(" or ")) };
    Err(Refusal::new(Reason::NotFound, format!("the API has no such path: {hint}")).into())
}

fn has_media_type(headers: &HeaderMap, expected: &str) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.split(';').next().is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(expected))
}

fn too_large() -> HttpError {
    let (json, decoded) = (JSON_REQUEST_BYTES_MAX / 1_024, REQUEST_BYTES_MAX / 1_024);
    let message =
        format!("the request exceeds {json} KiB of JSON or {decoded} KiB decoded: split it, or use a data key");
    HttpError::invalid(StatusCode::PAYLOAD_TOO_LARGE, message)
}
