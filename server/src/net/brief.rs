//! Methods that compute for microseconds, called straight from the bytes of their requests.
//!
//! A generated service makes a stream of the request and one of the answer, each with a buffer of 8 KiB: a tenth of what an Encrypt costs. Only the
//! plainest request comes this way. Any other is left to that service, so that one place says what is wrong with it.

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

use super::arriving::PREFIX_BYTES;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// No longer request is brief, whatever its method.
pub(super) const BRIEF_BYTES: usize = 16 * 1_024;

/// A method of a service's trait, as tonic has generated it.
pub(crate) type Unary<S, Q, A> = fn(&S, Request<Q>) -> BoxFuture<'_, Result<Response<A>, Status>>;

/// One such method with its service, whatever its messages are.
pub(super) trait Brief: Send + Sync {
    /// Begins a call and takes what it needs from `head`. None, and nothing is taken, unless `body` is one short, plain message of this method.
    fn begin(&self, head: &mut Parts, body: &[u8]) -> Option<BoxFuture<'_, Result<http::Response<Body>, Status>>>;
}

impl<S: Send + Sync, Q: Message + Default, A: Message> Brief for (S, Unary<S, Q, A>) {
    fn begin(&self, head: &mut Parts, body: &[u8]) -> Option<BoxFuture<'_, Result<http::Response<Body>, Status>>> {
        let message = Q::decode(only_message(&head.headers, body)?).ok()?;
        let metadata = MetadataMap::from_headers(std::mem::take(&mut head.headers));
        let request = Request::from_parts(metadata, std::mem::take(&mut head.extensions), message);
        let (service, method) = self;
        Some(method(service, request).map(|answer| answer.and_then(written)).boxed())
    }
}

/// What follows the prefix, if that says the truth and nothing is compressed.
pub(super) fn only_message<'a>(headers: &HeaderMap, body: &'a [u8]) -> Option<&'a [u8]> {
    let (prefix, message) = body.split_first_chunk().filter(|_| body.len() <= BRIEF_BYTES)?;
    let is_plain = headers.get(&ENCODING).is_none_or(|encoding| encoding == "identity");
    (is_plain && *prefix == prefix_of(message.len())?).then_some(message)
}

/// Headers, one message, trailers (gRPC over HTTP/2, "Responses").
fn written(response: Response<impl Message>) -> Result<http::Response<Body>, Status> {
    let (metadata, message, _) = response.into_parts();
    let (length, too_long) = (message.encoded_len(), || Status::internal("the answer is too long"));
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend(prefix_of(length).ok_or_else(too_long)?);
    message.encode(&mut bytes).map_err(|_| too_long())?;
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
    let frames = [Frame::data(Bytes::from(bytes)), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let mut response = http::Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

fn prefix_of(length: usize) -> Option<[u8; PREFIX_BYTES]> {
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

    /// `service: "ab"`.
    const PLAIN: &[u8] = b"\0\0\0\0\x04\x0a\x02ab";

    #[tokio::test]
    async fn whatever_is_taken_is_answered_as_the_generated_service_would() {
        let changed = |at: usize, byte: u8| [&PLAIN[..at], &[byte], &PLAIN[at + 1..]].concat();
        let mut bodies = vec![vec![0; PREFIX_BYTES]];
        bodies.extend((0..PLAIN.len()).flat_map(|at| (0..=255).map(move |byte| changed(at, byte))));
        bodies.extend((0..=2 * PLAIN.len()).map(|length| PLAIN.repeat(2)[..length].to_vec()));
        let brief: (_, Unary<Counting, _, _>) = (Counting, |service, request| service.check(request));
        for (body, encoding) in bodies.iter().flat_map(|body| [(body, "identity"), (body, "gzip")]) {
            let request = http::Request::post("/grpc.health.v1.Health/Check").header(&ENCODING, encoding);
            let request = request.header("said", "this").extension(7_i32).body(Full::new(Bytes::from(body.clone())));
            let request = request.expect("a request");
            let (mut head, _) = request.clone().into_parts();
            let Some(answer) = brief.begin(&mut head, body) else {
                assert!(body != PLAIN || encoding == "gzip");
                assert_eq!((&head.headers, head.extensions.len()), (request.headers(), 1));
                continue;
            };
            let Ok(generated) = HealthServer::new(Counting).call(request).await;
            assert_eq!(seen(answer.await.unwrap_or_else(Status::into_http)).await, seen(generated).await, "{body:?}");
        }
    }

    async fn seen(response: http::Response<Body>) -> (http::StatusCode, HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("ends");
        (head.status, head.headers, body.trailers().cloned(), body.to_bytes())
    }

    /// Its answers depend on message, metadata and extensions.
    struct Counting;

    #[tonic::async_trait]
    impl Health for Counting {
        type WatchStream = stream::Empty<Result<HealthCheckResponse, Status>>;

        async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
            let first = request.get_ref().service.bytes().next().ok_or_else(|| Status::not_found("no name"))?;
            let status = i32::from(first) * request.extensions().get::<i32>().expect("is passed on");
            let mut response = Response::new(HealthCheckResponse { status });
            response.metadata_mut().insert("heard", request.metadata().get("said").expect("is passed on").clone());
            Ok(response)
        }

        async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
            Ok(Response::new(stream::empty()))
        }
    }
}
