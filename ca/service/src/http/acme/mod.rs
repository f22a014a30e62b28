//! The ACME endpoint (RFC 8555), `/acme/{namespace}/{profile}/`.
//!
//! It serves directories and nonces itself, and passes signed requests to `AcmeService`, which verifies them. Only
//! signed requests check that the profile exists, so a directory needs no current state and no call to the leader.

mod documents;
mod nonce;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use ca::acme::{AcmePath, Problem, ProblemType, Resource, SignedRequest};
use crypto::Secret;
use http::header::{CONNECTION, HOST, LINK, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};
use kernel::common::grpc_status;
use kernel::http::error::HttpError;
use kernel::http::{ApiConnection, HttpApi, has_media_type};
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::mutation::generate_request_id;
use kernel::pipeline::route::Route;
use proto::ca::v1::AcmeResponse;
use types::{FrontEnd, Reason, Refusal};

use self::documents::Urls;
use crate::handlers::acme::dispatch;
use crate::limits::REQUEST_TIMEOUT;
use crate::metrics::acme::AcmeMetrics;

const REPLAY_NONCE: HeaderName = HeaderName::from_static("replay-nonce");
/// A DNS name and a port.
const HOST_BYTES_MAX: usize = 260;
/// How long a request is retried during a leader change. certbot and lego do not retry a 503, and lego waits only 15
/// seconds for a response.
const OUTAGE_WAIT: Duration = Duration::from_secs(10);
const OUTAGE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Serves a request under `/acme/`.
pub(super) async fn serve(State(api): State<Arc<HttpApi>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let urls = parse_url(&head);
    let result = match &urls {
        Ok(urls) => {
            let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), Box::pin(call(&api, &head, urls, body))).await;
            result.unwrap_or_else(|_| Err(Refusal::new(Reason::NodeNotReady, "the request timed out: retry it").into()))
        }
        Err(refusal) => Err(refusal.clone().into()),
    };
    let mut response = result.unwrap_or_else(|error| report(&api, &head, urls.as_ref().ok(), error));
    if let Ok(key) = nonce_key(&api) {
        append_header(&mut response, REPLAY_NONCE, &nonce::encode(key.expose(), generate_request_id(api.node.now())));
    }
    if let Some(urls) = urls.ok().filter(|urls| urls.path.resource != Resource::Directory) {
        append_header(&mut response, LINK, &urls.link(Resource::Directory, "index"));
    }
    response
}

async fn call(api: &HttpApi, head: &Parts, urls: &Urls, body: Body) -> Result<Response, HttpError> {
    let key = nonce_key(api)?;
    // Directories and nonces are public, so a POST-as-GET for one needs no verification.
    match (urls.path.resource, head.method.as_str()) {
        (Resource::Directory, "GET" | "HEAD" | "POST") => return Ok(documents::directory(urls)),
        (Resource::NewNonce, "HEAD") => return Ok(StatusCode::OK.into_response()),
        (Resource::NewNonce, "GET" | "POST") => return Ok(StatusCode::NO_CONTENT.into_response()),
        (Resource::Directory | Resource::NewNonce, _) => {
            return Err(HttpError::method_not_allowed(&["GET", "HEAD", "POST"]));
        }
        (_, "POST") => {}
        _ => return Err(HttpError::method_not_allowed(&["POST"])),
    }
    let too_large = |error: HttpError| match error.refusal.reason {
        Reason::CredentialRejected => HttpError::invalid(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large"),
        _ => error,
    };
    let jws = api.read_body(body, ApiConnection::source(&head.extensions), || None).await.map_err(too_large)?;
    if !has_media_type(&head.headers, "application/jose+json") {
        let message = "the body must be a JWS: send the header `Content-Type: application/jose+json`";
        return Err(HttpError::invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let nonce = SignedRequest::parse(&jws)?.nonce;
    api.node.local::<nonce::UsedNonces>().consume(key.expose(), &nonce, api.node.now())?;
    Ok(documents::resource(urls, execute(api, head, &urls.of(urls.path.resource), &jws).await?))
}

/// Runs a signed request, and retries it during a short outage. That is safe because its nonce is its request ID.
async fn execute(api: &HttpApi, head: &Parts, url: &str, jws: &[u8]) -> Result<AcmeResponse, Refusal> {
    // The JWS authenticates the client, so an `Authorization` header is not read.
    let credentials = ApiConnection::credentials(&head.extensions, FrontEnd::Http);
    let context =
        RequestContext::new(credentials.with_route(Route::of_http(&head.method, &head.uri)), &HeaderMap::new());
    let is_outage =
        |refusal: &Refusal| refusal.reason != Reason::RateLimited && grpc_status::retry_after(refusal).is_some();
    let deadline = Instant::now() + OUTAGE_WAIT;
    loop {
        match Box::pin(dispatch(&api.node, context.clone(), url.to_owned(), jws.to_vec())).await {
            Err(refusal) if is_outage(&refusal) && Instant::now() < deadline => {}
            result => return result,
        }
        tokio::time::sleep(OUTAGE_RETRY_DELAY).await;
    }
}

/// Converts an error to a problem document.
fn report(api: &HttpApi, head: &Parts, urls: Option<&Urls>, error: HttpError) -> Response {
    let HttpError { status, refusal, header } = error;
    let mut problem = Problem::from_refusal(&refusal);
    if refusal.reason == Reason::InvalidArgument {
        problem.status = problem.status.max(status.as_u16());
    }
    // `badNonce` is the only error that every client retries. The connection is closed below, so that a load balancer
    // can send the retry to another node.
    let needs_other_node = matches!(refusal.reason, Reason::Draining | Reason::Sealed | Reason::Removed);
    if needs_other_node && head.method == Method::POST {
        problem.kind = ProblemType::BadNonce;
        problem.status = ProblemType::BadNonce.status();
    }
    api.node.local::<AcmeMetrics>().count_problem(problem.kind.as_str());

    let mut response = documents::problem(urls, &problem);
    let headers = response.headers_mut();
    headers.extend(header);
    if problem.status == 503 {
        headers.entry(RETRY_AFTER).or_insert(HeaderValue::from_static("5"));
    }
    if (needs_other_node || problem.status == 503) && head.version == Version::HTTP_11 {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Finds the request's resource, and the host by which the client knows this cluster.
fn parse_url(head: &Parts) -> Result<Urls, Refusal> {
    let host = head.uri.authority().map(|authority| authority.as_str());
    let host = host.or_else(|| head.headers.get(HOST)?.to_str().ok()).unwrap_or_default();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    if host.is_empty() || host.len() > HOST_BYTES_MAX || !host.bytes().all(is_plain) {
        return Err(ProblemType::Malformed.refusal("the `Host` header must be a host with an optional port"));
    }
    let path = AcmePath::parse(head.uri.path()).filter(|_| head.uri.query().is_none());
    let unknown = || Refusal::new(Reason::NotFound, "no such ACME resource: use /acme/NAMESPACE/PROFILE/directory");
    Ok(Urls { host: host.to_owned(), path: path.ok_or_else(unknown)? })
}

/// Returns the key that authenticates nonces. Fails if the node is sealed.
fn nonce_key(api: &HttpApi) -> Result<Secret<32>, Refusal> {
    let unsealed = api.node.unsealed()?;
    let state = unsealed.state();
    let cluster = state.require_cluster()?;
    unsealed.keyring.acme_nonce_key(state.root_epoch(), &cluster.key_wrapped)
}

fn append_header(response: &mut Response, name: HeaderName, value: &str) {
    // Nonces and URLs consist of visible ASCII characters, so the conversion cannot fail.
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().append(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_come_from_a_plain_host_and_an_exact_path() {
        let url = |host: &str, target: &str| {
            let request = http::Request::builder().uri(target).header(HOST, host).body(()).expect("valid request");
            parse_url(&request.into_parts().0).ok().map(|urls| urls.of(Resource::NewOrder))
        };
        let path = "/acme/shop/web/directory";
        let expected = Some("https://[::1]:7443/acme/shop/web/new-order");
        assert_eq!(url("[::1]:7443", path).as_deref(), expected);
        assert_eq!(url("ignored", &format!("https://[::1]:7443{path}")).as_deref(), expected);
        for host in ["", "user@node", "node/acme/other/web", "node>;rel=up", &"a".repeat(300)] {
            assert_eq!(url(host, path), None, "{host}");
        }
        assert_eq!(url("node", &format!("{path}?query")), None);
    }
}
