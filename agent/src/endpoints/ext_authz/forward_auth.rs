//! The forward-auth endpoint: HTTP/1 on a Unix socket, for nginx's `auth_request`.
//!
//! The proxy describes the client's request in headers. The response is 200 to allow it, or 401, 403 or 503.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use daemon::{ConnectionLimiter, LimitedStream};
use hyper::body::Incoming;
use hyper::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::decision::{Check, HttpCheck};
use super::{Answer, BEARER_CHALLENGE, DESTINATION_KEY, Enforcer, FORWARDED_CERTIFICATES, join_values};
use crate::endpoints::socket::Socket;
use crate::endpoints::socket::call_tracking::ConnectionInfo;
use crate::limits::{CONNECTION_IDLE_TIMEOUT, MESH_CHECK_BYTES_MAX};

/// Serves the socket until the future is dropped, which also closes its connections.
pub(crate) async fn serve_forward_auth(socket: Socket, limiter: ConnectionLimiter, enforcer: Arc<Enforcer>) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, info) = socket.accept_stream(&limiter).await;
        while connections.try_join_next().is_some() {}
        connections.spawn(serve_connection(stream, info, Arc::clone(&enforcer)));
    }
}

async fn serve_connection(stream: LimitedStream<UnixStream>, info: ConnectionInfo, enforcer: Arc<Enforcer>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let enforcer = Arc::clone(&enforcer);
        let info = info.clone();
        let headers = request.into_parts().0.headers;
        async move { Ok::<_, Infallible>(http_response(check_request(&enforcer, &info, &headers).await)) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(CONNECTION_IDLE_TIMEOUT.to_std())
        .max_buf_size(MESH_CHECK_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a forward-auth connection failed");
    }
}

async fn check_request(enforcer: &Enforcer, info: &ConnectionInfo, headers: &HeaderMap) -> Result<Answer, Status> {
    let missing = || Status::invalid_argument("set the headers `x-forwarded-method` and `x-forwarded-uri`");
    let [authorization, forwarded_certificates] = ["authorization", FORWARDED_CERTIFICATES]
        .map(|name| join_values(headers.get_all(name).iter().map(HeaderValue::as_bytes)));
    let http = HttpCheck {
        method: single_header(headers, "x-forwarded-method")?.ok_or_else(missing)?,
        target: single_header(headers, "x-forwarded-uri")?.ok_or_else(missing)?,
        authorization: &authorization,
        forwarded_certificates: &forwarded_certificates,
    };
    let check = Check {
        destination: single_header(headers, DESTINATION_KEY)?,
        certificate: single_header(headers, "x-client-certificate")?.unwrap_or_default(),
        address: parsed_header(headers, "x-real-ip")?,
        port: parsed_header(headers, "x-forwarded-port")?,
        http: Some(http),
    };
    let answer = enforcer.check(&info.peer, &info.proxy, &check).await?;
    info.slot.protect();
    Ok(answer)
}

/// Returns a header that the proxy sets. A second value could only have come from the client. A value that is not
/// UTF-8 becomes empty, so that a request with such a path is denied and audited as ambiguous.
fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Status> {
    let mut values =
        headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or_default());
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        _ => Err(Status::invalid_argument(format!("the header `{name}` must have one value"))),
    }
}

/// Parses a header that policies can read. A malformed value is an error, because a `forbid` would skip a missing one.
fn parsed_header<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Result<Option<T>, Status> {
    let malformed = |_| Status::invalid_argument(format!("the header `{name}` is malformed: correct or remove it"));
    single_header(headers, name)?.map(|value| value.parse().map_err(malformed)).transpose()
}

fn http_response(answer: Result<Answer, Status>) -> Response<Body> {
    let mut headers = HeaderMap::new();
    let (status, body) = match answer {
        Ok(Answer::Allow(identities)) => {
            for (name, value) in identities {
                // The values are printable ASCII, so the conversion succeeds.
                if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
                    headers.insert(name, value);
                }
            }
            (StatusCode::OK, Body::empty())
        }
        Ok(Answer::Deny(denial)) => {
            let (status, body) = denial.response();
            if status == StatusCode::UNAUTHORIZED {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(BEARER_CHALLENGE));
            }
            (status, Body::from(body))
        }
        Err(error) => {
            let status = match error.code() {
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (status, Body::from(format!("{}\n", error.message())))
        }
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_that_is_not_utf8_reaches_the_decision() {
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-uri", HeaderValue::from_bytes(b"/a/\xc0\xae").expect("valid value"));
        assert_eq!(single_header(&headers, "x-forwarded-uri").ok(), Some(Some("")));
    }

    #[test]
    fn malformed_port_is_not_treated_as_missing() {
        let port = |value: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(value) = value {
                headers.insert("x-forwarded-port", HeaderValue::from_static(value));
            }
            parsed_header::<u16>(&headers, "x-forwarded-port").ok()
        };
        assert_eq!([None, Some("443"), Some("443, 80")].map(port), [Some(None), Some(Some(443)), None]);
    }
}
