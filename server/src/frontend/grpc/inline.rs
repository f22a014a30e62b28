//! The inline fast path: calls methods that take only microseconds directly from the request bytes.
//!
//! A tonic service wraps the request and the response in streams with an 8 KiB buffer each, which is a tenth of the
//! cost of an Encrypt. Only well-formed, uncompressed requests take the fast path. All others go to the tonic service,
//! so that errors are reported in one place.

use std::convert::Infallible;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::{Request, Response, Status};

use super::request_buffer::PREFIX_BYTES;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Maximum size of a request on the fast path, for any method.
pub(crate) const INLINE_BYTES_MAX: usize = 16 * 1_024;

/// A unary method of a tonic-generated service trait.
pub(crate) type UnaryMethod<S, Q, A> = fn(&S, Request<Q>) -> BoxFuture<'_, Result<Response<A>, Status>>;

/// A unary method bound to its service, with the message types erased.
pub(crate) trait InlineHandler: Send + Sync {
    /// Starts the call, moving the headers and extensions out of `head`. Returns `None` and leaves `head` unchanged
    /// unless `body` is a single small, uncompressed and valid message for this method.
    fn try_call(&self, head: &mut Parts, body: &[u8]) -> Option<BoxFuture<'_, Result<http::Response<Body>, Status>>>;
}

impl<S: Send + Sync, Q: Message + Default, A: Message> InlineHandler for (S, UnaryMethod<S, Q, A>) {
    fn try_call(&self, head: &mut Parts, body: &[u8]) -> Option<BoxFuture<'_, Result<http::Response<Body>, Status>>> {
        let message = Q::decode(single_message(&head.headers, body)?).ok()?;
        let metadata = MetadataMap::from_headers(std::mem::take(&mut head.headers));
        let request = Request::from_parts(metadata, std::mem::take(&mut head.extensions), message);
        let (service, method) = self;
        Some(method(service, request).map(|response| response.and_then(encode_response)).boxed())
    }
}

/// Returns the message in `body` if it is small, uncompressed and exactly as long as its prefix states.
pub(crate) fn single_message<'a>(headers: &HeaderMap, body: &'a [u8]) -> Option<&'a [u8]> {
    let (prefix, message) = body.split_first_chunk().filter(|_| body.len() <= INLINE_BYTES_MAX)?;
    let is_uncompressed = headers.get(&ENCODING).is_none_or(|encoding| encoding == "identity");
    (is_uncompressed && *prefix == encode_prefix(message.len())?).then_some(message)
}

/// Encodes a unary response: headers, one message and trailers (gRPC over HTTP/2, "Responses").
fn encode_response(response: Response<impl Message>) -> Result<http::Response<Body>, Status> {
    let (metadata, message, _) = response.into_parts();
    let (length, too_long) = (message.encoded_len(), || Status::internal("the response is too large"));
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend(encode_prefix(length).ok_or_else(too_long)?);
    message.encode(&mut bytes).map_err(|_| too_long())?;
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
    let frames = [Frame::data(Bytes::from(bytes)), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let mut response = http::Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

fn encode_prefix(length: usize) -> Option<[u8; PREFIX_BYTES]> {
    let [a, b, c, d] = u32::try_from(length).ok()?.to_be_bytes();
    Some([0, a, b, c, d])
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};
    use tonic::codegen::Service as _;
    use tonic_health::pb::health_server::{Health, HealthServer};
    use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

    use super::*;

    /// An encoded request with `service: "ab"`.
    const VALID_BODY: &[u8] = b"\0\0\0\0\x04\x0a\x02ab";

    #[tokio::test]
    async fn inline_responses_match_generated_service() {
        let changed = |at: usize, byte: u8| [&VALID_BODY[..at], &[byte], &VALID_BODY[at + 1..]].concat();
        let mut bodies = vec![vec![0; PREFIX_BYTES]];
        bodies.extend((0..VALID_BODY.len()).flat_map(|at| (0..=255).map(move |byte| changed(at, byte))));
        bodies.extend((0..=2 * VALID_BODY.len()).map(|length| VALID_BODY.repeat(2)[..length].to_vec()));
        let handler: (_, UnaryMethod<TestHealth, _, _>) = (TestHealth, |service, request| service.check(request));
        for (body, encoding) in bodies.iter().flat_map(|body| [(body, "identity"), (body, "gzip")]) {
            let request = http::Request::post("/grpc.health.v1.Health/Check").header(&ENCODING, encoding);
            let request = request.header("said", "this").extension(7_i32).body(Full::new(Bytes::from(body.clone())));
            let request = request.expect("valid request");
            let (mut head, _) = request.clone().into_parts();
            let Some(response) = handler.try_call(&mut head, body) else {
                assert!(body != VALID_BODY || encoding == "gzip");
                assert_eq!((&head.headers, head.extensions.len()), (request.headers(), 1));
                continue;
            };
            let Ok(generated) = HealthServer::new(TestHealth).call(request).await;
            assert_eq!(
                collect_response(response.await.unwrap_or_else(Status::into_http)).await,
                collect_response(generated).await,
                "{body:?}"
            );
        }
    }

    async fn collect_response(
        response: http::Response<Body>,
    ) -> (http::StatusCode, HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("should finish");
        (head.status, head.headers, body.trailers().cloned(), body.to_bytes())
    }

    /// A service whose responses depend on the request's message, metadata and extensions.
    struct TestHealth;

    #[tonic::async_trait]
    impl Health for TestHealth {
        type WatchStream = stream::Empty<Result<HealthCheckResponse, Status>>;

        async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
            let first = request.get_ref().service.bytes().next().ok_or_else(|| Status::not_found("no name"))?;
            let status = i32::from(first) * request.extensions().get::<i32>().expect("extension is forwarded");
            let mut response = Response::new(HealthCheckResponse { status });
            response
                .metadata_mut()
                .insert("heard", request.metadata().get("said").expect("metadata is forwarded").clone());
            Ok(response)
        }

        async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
            Ok(Response::new(stream::empty()))
        }
    }
}
