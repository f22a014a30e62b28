//! Reads and authenticates requests, and passes them to KMS or STS.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use gateway::Gateway;
use gateway::aws::{AwsRequest, SignatureError};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderName, StatusCode};
use serde_json::json;
use types::limits::REQUEST_TIMEOUT;
use types::{Reason, Refusal};

use crate::call::Call;
use crate::error::Error;
use crate::{operations, sigv4, sts};

/// The header that names a KMS operation. STS has none.
const TARGET: &str = "x-amz-target";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Returns the routes of the AWS listener.
pub fn router(gateway: Gateway) -> Router {
    Router::new().fallback(serve).with_state(Arc::new(gateway))
}

/// Returns the name of every operation of KMS and STS that is served, for tests.
pub fn operation_names() -> impl Iterator<Item = &'static str> {
    operations::names().chain(sts::ACTIONS)
}

async fn serve(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let ((head, body), request_id) = (request.into_parts(), uuid::Uuid::new_v4().to_string());
    let (media_type, (status, body)) = if head.headers.contains_key(TARGET) {
        let encoded = match with_timeout(serve_kms(&gateway, &head, body)).await {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => (error.status, json!({ "__type": error.name, "message": error.message }).to_string()),
        };
        ("application/x-amz-json-1.1", encoded)
    } else {
        ("text/xml", sts::encode(with_timeout(Box::pin(serve_sts(&gateway, &head, body))).await, &request_id))
    };
    let headers = [
        (CONTENT_TYPE, media_type),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REQUEST_ID, request_id.as_str()),
    ];
    (status, headers, body).into_response()
}

async fn serve_kms(gateway: &Gateway, head: &Parts, body: Body) -> Result<String, Error> {
    let mut request = gateway.read_aws_request(head, body).await?;
    let (call, body) = authenticate(&mut request, head, "kms")?;
    let name = header(head, TARGET).strip_prefix("TrentService.").unwrap_or_default();
    match operations::handle(&call, name, body).await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(call.report(error).await),
    }
}

async fn serve_sts(gateway: &Gateway, head: &Parts, body: Body) -> Result<(&'static str, String), Error> {
    let mut request = gateway.read_aws_request(head, body).await?;
    let form = sts::Form::parse(head.uri.query().unwrap_or_default(), &request.body)?;
    let action = form.action()?;
    if action != "GetCallerIdentity" {
        return Ok((action, sts::assume_role(request.client, form.into_web_identity()?).await?));
    }
    let (call, _) = authenticate(&mut request, head, "sts")?;
    match sts::caller_identity(&call).await {
        Ok(result) => Ok((action, result)),
        Err(error) => Err(call.report(error).await),
    }
}

/// Verifies the request's signature, and counts a failure. Returns the caller and the body.
fn authenticate<'a>(
    request: &'a mut AwsRequest<'_>,
    head: &Parts,
    service: &str,
) -> Result<(Call<'a>, &'a [u8]), Error> {
    let verified = sigv4::parse(head, &request.body, service, request.client.node_time()).and_then(|signature| {
        match request.verify(head, &signature) {
            Ok(session) => Ok((signature.access_key_id.to_owned(), session)),
            Err(SignatureError::Unrecognized) => Err(unrecognized()),
            Err(SignatureError::Mismatch) => Err(sigv4::mismatch()),
        }
    });
    let (access_key_id, session) = verified.inspect_err(|_| request.count_invalid_signature())?;
    let invocation_id = match header(head, "amz-sdk-invocation-id") {
        "" => crypto::entropy::array(),
        id => crypto::mac::hmac_sha256(id.as_bytes(), &[access_key_id.as_bytes(), &request.body]),
    };
    let (principal, namespace, expires) = (session.principal, session.namespace, session.expires);
    Ok((Call { client: &request.client, access_key_id, principal, namespace, expires, invocation_id }, &request.body))
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let timed_out = |_| Refusal::new(Reason::NodeNotReady, "the request timed out and may have taken effect");
    tokio::time::timeout(REQUEST_TIMEOUT.to_std(), call).await.map_err(timed_out)?
}

fn header<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn unrecognized() -> Error {
    let message = "the access key ID and session token are not from this cluster, or are from before a restore: check \
                   that the client found no other credentials first, as in AWS_ACCESS_KEY_ID or ~/.aws/credentials";
    Error::new("UnrecognizedClientException", message)
}
