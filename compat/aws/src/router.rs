//! Reads and authenticates requests, and passes them to KMS or STS.

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use gateway::aws::{AwsRequest, SignatureError, TARGET_HEADER};
use gateway::{Client, Gateway};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, EXPIRES, PRAGMA};
use http::request::Parts;
use http::{HeaderName, StatusCode};
use serde_json::json;
use types::limits::REQUEST_TIMEOUT;
use types::{Reason, Refusal};

use crate::call::Call;
use crate::error::Error;
use crate::fields::Fields;
use crate::{operations, sigv4, sts};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Returns the routes of the AWS listener.
pub fn router(gateway: Gateway) -> Router {
    gateway.serve_aws(|client, head, body| Box::pin(serve(client, head, body)))
}

/// Returns the name of every operation of KMS and STS that is served, for tests.
pub fn operation_names() -> impl Iterator<Item = &'static str> {
    operations::names().chain(sts::ACTIONS)
}

async fn serve(client: &mut Client, head: &Parts, body: Body) -> Response {
    let request_id = uuid::Uuid::new_v4().to_string();
    let (media_type, (status, body)) = if head.headers.contains_key(TARGET_HEADER) {
        let encoded = match with_timeout(serve_kms(client, head, body)).await {
            Ok(body) => (StatusCode::OK, Body::from(body)),
            Err(error) => (error.status, json!({ "__type": error.name, "message": error.message }).to_string().into()),
        };
        ("application/x-amz-json-1.1", encoded)
    } else {
        let (status, xml) = sts::encode(with_timeout(Box::pin(serve_sts(client, head, body))).await, &request_id);
        ("text/xml", (status, xml.into()))
    };
    // These are the headers of AWS KMS, in its order.
    let headers = [
        (REQUEST_ID, request_id.as_str()),
        (CACHE_CONTROL, "no-cache, no-store, must-revalidate, private"),
        (EXPIRES, "0"),
        (PRAGMA, "no-cache"),
        (CONTENT_TYPE, media_type),
    ];
    (status, headers, body).into_response()
}

async fn serve_kms(client: &mut Client, head: &Parts, body: Body) -> Result<Vec<u8>, Error> {
    let mut request = client.read_aws_request(head, body).await?;
    let mut fields = Ok(Fields::default());
    let call = authenticate(&mut request, head, "kms", |request| {
        fields = Fields::parse(&request.body);
        request.client.add_to_route(fields.iter().flat_map(Fields::resource_names));
    })?;
    let name = header(head, TARGET_HEADER).strip_prefix("TrentService.").unwrap_or_default();
    match operations::handle(&call, name, fields).await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(call.report(error).await),
    }
}

async fn serve_sts(client: &mut Client, head: &Parts, body: Body) -> Result<(&'static str, String), Error> {
    let mut request = client.read_aws_request(head, body).await?;
    let form = sts::Form::parse(head.uri.query().unwrap_or_default(), &request.body)?;
    request.client.add_to_route(form.names());
    let action = form.action();
    if action == Ok(sts::ASSUME_ROLE) {
        return Ok((sts::ASSUME_ROLE, sts::assume_role(request.client, form.into_web_identity()?).await?));
    }
    let call = authenticate(&mut request, head, "sts", |_| {});
    // A client whose request is for another service learns that first.
    let call = call.map_err(|error| action.clone().err().unwrap_or(error))?;
    let result = match action {
        Ok(action) => sts::caller_identity(&call).await.map(|result| (action, result)),
        Err(error) => Err(error),
    };
    match result {
        Ok(result) => Ok(result),
        Err(error) => Err(call.report(error).await),
    }
}

/// Verifies the request's signature, and counts a failure. Then lets `read` parse the body, and returns the caller.
fn authenticate<'a>(
    request: &'a mut AwsRequest<'_>,
    head: &Parts,
    service: &str,
    read: impl FnOnce(&mut AwsRequest<'_>),
) -> Result<Call<'a>, Error> {
    let verified = sigv4::parse(head, &request.body, service, request.client.node_time()).and_then(|signature| {
        match request.verify(head, &signature) {
            Ok(session) => Ok((signature.access_key_id.to_owned(), session)),
            Err(SignatureError::Unrecognized) => Err(unrecognized()),
            Err(SignatureError::Mismatch) => Err(sigv4::mismatch()),
        }
    });
    let (access_key_id, session) = verified.inspect_err(|_| request.count_invalid_signature())?;
    read(request);
    let invocation_id = match header(head, "amz-sdk-invocation-id") {
        "" => crypto::entropy::array(),
        id => crypto::mac::hmac_sha256(id.as_bytes(), &[access_key_id.as_bytes(), &request.body]),
    };
    let principal = session.principal;
    let namespace = session.namespace;
    let expires = session.expires;
    Ok(Call { client: &*request.client, access_key_id, principal, namespace, expires, invocation_id })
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
