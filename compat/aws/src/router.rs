//! Reads and authenticates requests, and passes them to KMS or STS.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderMap, HeaderName, StatusCode};
use kernel::common::clock;
use kernel::http::{ApiConnection, HttpApi};
use kernel::pipeline::audit_scope::count_authn_failure;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::aws_credentials::AwsCredentials;
use kernel::pipeline::bearer::{Bearer, aws_access_key_id};
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::operation::FindOperation;
use serde_json::json;
use types::limits::{REQUEST_TIMEOUT, UNAUTHENTICATED_JSON_BYTES_MAX};
use types::{Action, FrontEnd, Reason, Refusal};

use crate::call::Call;
use crate::error::Error;
use crate::sigv4::{self, Signature};
use crate::{operations, sts};

/// The header that names a KMS operation. STS has none.
const TARGET: &str = "x-amz-target";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Returns the routes of the AWS listener.
pub fn router(http: HttpApi, find_operation: FindOperation) -> Router {
    Router::new().fallback(serve).with_state(Arc::new(AwsApi { http, find_operation }))
}

struct AwsApi {
    http: HttpApi,
    find_operation: FindOperation,
}

async fn serve(State(api): State<Arc<AwsApi>>, request: Request) -> Response {
    let ((head, body), request_id) = (request.into_parts(), uuid::Uuid::new_v4().to_string());
    let (media_type, (status, body)) = if head.headers.contains_key(TARGET) {
        let encoded = match with_timeout(api.serve_kms(&head, body)).await {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => (error.status, json!({ "__type": error.name, "message": error.message }).to_string()),
        };
        ("application/x-amz-json-1.1", encoded)
    } else {
        ("text/xml", sts::encode(with_timeout(Box::pin(api.serve_sts(&head, body))).await, &request_id))
    };
    let headers = [
        (CONTENT_TYPE, media_type),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REQUEST_ID, request_id.as_str()),
    ];
    (status, headers, body).into_response()
}

impl AwsApi {
    async fn serve_kms(&self, head: &Parts, body: Body) -> Result<String, Error> {
        let (body, credentials) = self.read(head, body).await?;
        let mut call = self.authenticate((head, &body), credentials, "kms")?;
        let name = header(head, TARGET).strip_prefix("TrentService.").unwrap_or_default();
        let result = operations::handle(&call, name, &body).await;
        // This limits and audits a malformed request, and tells its caller first if its credentials no longer work.
        if result.is_err() && !*call.has_invoked.get_mut() {
            Box::pin(call.check_credentials()).await?;
        }
        result
    }

    async fn serve_sts(&self, head: &Parts, body: Body) -> Result<(&'static str, String), Error> {
        let (body, credentials) = self.read(head, body).await?;
        let form = sts::Form::parse(head.uri.query().unwrap_or_default(), &body)?;
        let action = form.action()?;
        let result = if action == "GetCallerIdentity" {
            sts::caller_identity(&self.authenticate((head, &body), credentials, "sts")?).await
        } else {
            sts::assume_role((&self.http.node, self.find_operation), context(head, None), form.into_web_identity()?)
                .await
        };
        Ok((action, result?))
    }

    /// Returns a request's body, and the credentials of its session token if the cluster issued that.
    async fn read(&self, head: &Parts, body: Body) -> Result<(Vec<u8>, Option<AwsCredentials>), Error> {
        let node = &self.http.node;
        let unsealed = node.accept_request(Action::CreateAwsCredentials)?;
        let credentials = AwsCredentials::find(&unsealed, header(head, "x-amz-security-token"))?;
        let recognize = || credentials.as_ref()?.recognize(node, &context(head, None).credentials);
        match self.http.read_body(body, ApiConnection::source(&head.extensions), recognize).await {
            Ok(body) if body.len() <= UNAUTHENTICATED_JSON_BYTES_MAX => Ok((body, credentials)),
            Err(error) if error.status.is_server_error() || error.status == StatusCode::BAD_REQUEST => {
                Err(error.into())
            }
            _ => Err(Error::invalid(format!(
                "the request exceeds {UNAUTHENTICATED_JSON_BYTES_MAX} bytes: use a data key"
            ))),
        }
    }

    /// Verifies the request's signature, and counts a failure.
    fn authenticate(
        &self,
        (head, body): (&Parts, &[u8]),
        credentials: Option<AwsCredentials>,
        service: &str,
    ) -> Result<Call<'_>, Error> {
        let node = &self.http.node;
        let (access_key_id, bearer) = verify((head, body), credentials, service).inspect_err(|_| {
            let refusal = Refusal::new(Reason::CredentialRejected, "invalid signature");
            count_authn_failure(node, Action::WhoAmI, &context(head, None).credentials, None, &refusal);
        })?;
        let session = bearer.aws_session().ok_or_else(unrecognized)?;
        let (principal, namespace, expires) = (session.principal.clone(), session.namespace.clone(), session.expires);
        let context = context(head, Some(bearer));
        ApiConnection::protect_if(&head.extensions, || context.credentials.recognize(node).is_some());
        let invocation_id = match header(head, "amz-sdk-invocation-id") {
            "" => crypto::entropy::array(),
            id => crypto::mac::hmac_sha256(id.as_bytes(), &[access_key_id.as_bytes(), body]),
        };
        Ok(Call {
            node,
            find_operation: self.find_operation,
            context,
            access_key_id,
            principal,
            namespace,
            expires,
            invocation_id,
            has_invoked: AtomicBool::new(false),
        })
    }
}

/// Returns the access key ID and the credential of a correctly signed request.
fn verify(
    (head, body): (&Parts, &[u8]),
    credentials: Option<AwsCredentials>,
    service: &str,
) -> Result<(String, Bearer), Error> {
    let signature = Signature::parse(head, body, service, clock::now())?;
    let credentials = credentials.filter(|found| aws_access_key_id(&found.session_token) == signature.access_key_id);
    let bearer = credentials.ok_or_else(unrecognized)?.into_bearer(|secret| signature.is_signed_with(secret));
    Ok((signature.access_key_id.to_owned(), bearer.ok_or_else(sigv4::mismatch)?))
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let timed_out = |_| Refusal::new(Reason::NodeNotReady, "the request timed out and may have taken effect");
    tokio::time::timeout(REQUEST_TIMEOUT.to_std(), call).await.map_err(timed_out)?
}

/// Returns the context of a request. It has neither the connection's client certificate nor a token from a header.
fn context(head: &Parts, bearer: Option<Bearer>) -> RequestContext {
    let (source, bearer) = (ApiConnection::source(&head.extensions), bearer.map(Arc::new));
    let trace = head.headers.get("traceparent").map(|value| (HeaderName::from_static("traceparent"), value.clone()));
    let credentials = Credentials { source, bearer, ..Credentials::anonymous(FrontEnd::Aws) };
    RequestContext::new(credentials, &HeaderMap::from_iter(trace))
}

fn header<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn unrecognized() -> Error {
    let message = "the access key ID and session token are not from this cluster, or are from before a restore: check \
                   that the client found no other credentials first, as in AWS_ACCESS_KEY_ID or ~/.aws/credentials";
    Error::new("UnrecognizedClientException", message)
}
