//! Error responses in the format of AIP-193.

use axum::response::{IntoResponse, Response};
use http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde_json::json;
use tonic::Code;
use transport::status::ERROR_DOMAIN;
use types::{Reason, Refusal};

use super::JSON;
use crate::common::grpc_status;

/// A refusal and the HTTP status that reports it.
#[derive(Debug)]
pub struct HttpError {
    /// The status of the response.
    pub status: StatusCode,
    /// The cause.
    pub refusal: Refusal,
    /// A header to send with it, such as `Retry-After`.
    pub header: Option<(HeaderName, HeaderValue)>,
}

impl HttpError {
    /// Creates an `INVALID_ARGUMENT` error with a status that is more specific than 400.
    pub fn invalid(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, refusal: Refusal::new(Reason::InvalidArgument, message), header: None }
    }

    /// Creates a 405 error that lists the `allowed` methods.
    pub fn method_not_allowed(allowed: &[&str]) -> Self {
        let allowed = allowed.join(", ");
        let mut error = Self::invalid(StatusCode::METHOD_NOT_ALLOWED, format!("this path supports only {allowed}"));
        error.header = HeaderValue::from_str(&allowed).map(|value| (ALLOW, value)).ok();
        error
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> Self {
        let retry_after = grpc_status::retry_after(&refusal);
        let header =
            retry_after.map(|delay| (RETRY_AFTER, (delay.as_secs() + u64::from(delay.subsec_nanos() > 0)).into()));
        Self { status: http_status(grpc_status::code(refusal.reason)).0, refusal, header }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let Self { status, refusal, header } = self;
        let body = json!({ "error": {
            "code": status.as_u16(),
            "status": http_status(grpc_status::code(refusal.reason)).1,
            "message": refusal.message,
            "details": [{
                "@type": "type.googleapis.com/google.rpc.ErrorInfo",
                "reason": refusal.reason.as_str(),
                "domain": ERROR_DOMAIN,
                "metadata": grpc_status::metadata(&refusal),
            }],
        }});
        let mut headers = HeaderMap::from_iter(header);
        if status == StatusCode::UNAUTHORIZED {
            // RFC 6750 §3. The challenge does not say why a token was rejected.
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Bearer realm="chancery""#));
        }
        (status, headers, [(CONTENT_TYPE, JSON)], format!("{body}\n")).into_response()
    }
}

/// Returns the HTTP status and the name of a gRPC code, as `google/rpc/code.proto` defines them.
const fn http_status(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "INVALID_ARGUMENT"),
        Code::FailedPrecondition => (StatusCode::BAD_REQUEST, "FAILED_PRECONDITION"),
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "UNAUTHENTICATED"),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "PERMISSION_DENIED"),
        Code::NotFound => (StatusCode::NOT_FOUND, "NOT_FOUND"),
        Code::AlreadyExists => (StatusCode::CONFLICT, "ALREADY_EXISTS"),
        Code::Aborted => (StatusCode::CONFLICT, "ABORTED"),
        Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "RESOURCE_EXHAUSTED"),
        Code::Unimplemented => (StatusCode::NOT_IMPLEMENTED, "UNIMPLEMENTED"),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
        Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, "DEADLINE_EXCEEDED"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL"),
    }
}
