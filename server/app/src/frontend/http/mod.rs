//! The HTTP/JSON front end. It serves every public unary RPC on the API port (`docs/reference/http-api.md`).
//!
//! It only translates. Authentication, authorization, limits and audit happen in the pipeline, as for gRPC.

mod connection;
mod json;
mod openapi;
mod route;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use kernel::http::error::HttpError;
use kernel::http::memory_budget::{MemoryBudget, Reservation};
use kernel::http::{ApiConnection, HttpApi, JSON, has_media_type, is_from_web_page, too_large};
use kernel::node::Node;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::{self, refused_request};
use types::{FrontEnd, Reason, Refusal};

pub(super) use self::connection::serve_http1;
use self::route::{Route, split_verb};
use crate::features::{FEATURES, operations};
use crate::limits::{REQUEST_BYTES_MAX, REQUEST_TIMEOUT};

/// The JSON routes of all operations.
struct JsonApi {
    http: Arc<HttpApi>,
    routes: Vec<Route>,
    /// Generated on first use.
    openapi: OnceLock<Bytes>,
}

/// Returns the router of the JSON API and of the features' protocols. Request bodies count against `budget` while they
/// arrive.
///
/// # Errors
/// Returns a description of the problem if an operation's HTTP binding is invalid.
pub(super) fn router(node: &Arc<Node>, budget: MemoryBudget) -> Result<Router, String> {
    let http = Arc::new(HttpApi { node: Arc::clone(node), budget });
    let protocols = FEATURES.iter().fold(Router::new(), |router, feature| router.merge(feature.routes()));
    Ok(Router::new()
        .route("/v1/openapi.json", get(serve_openapi))
        .merge(protocols.with_state(Arc::clone(&http)))
        .fallback(serve_operation)
        .layer(from_fn(guard_against_browsers))
        .with_state(Arc::new(JsonApi { http, routes: routes()?, openapi: OnceLock::new() })))
}

fn routes() -> Result<Vec<Route>, String> {
    let routes: Result<Vec<_>, _> = operations().map(Route::parse_all).collect();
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

async fn serve_openapi(State(api): State<Arc<JsonApi>>) -> Response {
    let document = api.openapi.get_or_init(|| openapi::document(&api.routes).to_string().into());
    ([(CONTENT_TYPE, JSON)], document.clone()).into_response()
}

async fn serve_operation(State(api): State<Arc<JsonApi>>, request: Request) -> Result<Response, HttpError> {
    let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), api.call(request)).await;
    result.unwrap_or_else(|_| {
        let message = "the request timed out and may have taken effect: retry it with the same `requestId`";
        Err(Refusal::new(Reason::NodeNotReady, message).into())
    })
}

impl JsonApi {
    async fn call(&self, request: Request) -> Result<Response, HttpError> {
        let (head, body) = request.into_parts();
        let credentials = ApiConnection::credentials(&head.extensions, FrontEnd::Http).with_bearer(&head.headers);
        let source = credentials.source;
        let recognize = || credentials.recognize(&self.http.node);
        ApiConnection::protect_if(&head.extensions, || recognize().is_some());
        let (route, message, _reservation) = match self.decode(&head, body, &credentials).await {
            Ok(decoded) => decoded,
            Err(error) => {
                let is_unknown = matches!(error.status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED);
                let reason = if is_unknown { Reason::Unimplemented } else { error.refusal.reason };
                let asked = credentials.clone().with_route(pipeline::route::Route::of_http(&head.method, &head.uri));
                refused_request::record_public(&self.http.node, &asked, reason).await;
                return Err(error);
            }
        };
        let call =
            route.operation.call(&self.http.node, RequestContext::new(credentials.clone(), &head.headers), &message);
        drop(message);
        let response = call.await?;
        let mut json = bytes::Bytes::from(json::encode_response(route.rpc.output(), &response.message)?);
        if let Some(reservation) = self.http.budget.reserve_message(json.len(), source, recognize)? {
            json = reservation.attach(json);
        }
        Ok((response.headers, [(CONTENT_TYPE, JSON)], json).into_response())
    }

    /// Returns a request's route, its encoded message, and the memory that is reserved for it.
    async fn decode(
        &self,
        head: &Parts,
        body: Body,
        credentials: &Credentials,
    ) -> Result<(&Route, Vec<u8>, Option<Arc<Reservation>>), HttpError> {
        let (route, path_fields) = find_route(&self.routes, &head.method, head.uri.path())?;
        let source = credentials.source;
        let recognize = || credentials.recognize(&self.http.node);
        let body = self.http.read_body(body, source, recognize).await?;
        let reservation = self.http.budget.reserve_message(body.len(), source, recognize)?;
        if !body.is_empty() && !has_media_type(&head.headers, JSON) {
            let message = "the body must be JSON: send the header `Content-Type: application/json`";
            return Err(HttpError::invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
        let message = json::decode_request(route, &path_fields, head.uri.query().unwrap_or_default(), &body)?;
        if message.len() > REQUEST_BYTES_MAX { Err(too_large()) } else { Ok((route, message, reservation)) }
    }
}

/// The route of a request, and the fields that its path sets.
type Match<'a> = (&'a Route, Vec<(&'static str, String)>);

fn find_route<'a>(routes: &'a [Route], method: &Method, path: &str) -> Result<Match<'a>, HttpError> {
    let mut allowed = Vec::new();
    let path_and_verb = split_verb(path);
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
