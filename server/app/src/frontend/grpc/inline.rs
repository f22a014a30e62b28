//! The inline fast path: calls methods that take only microseconds directly from the request bytes.
//!
//! A tonic service wraps the request and the response in streams with an 8 KiB buffer each, which is a tenth of the
//! cost of an Encrypt. Only well-formed, uncompressed requests take the fast path. All others go to the tonic service,
//! so that errors are reported in one place.

use std::convert::Infallible;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use kernel::common::grpc_status::status;
use kernel::pipeline::context::{Response, ResponseFuture};
use kernel::pipeline::stream::MessageStream;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tracing::instrument::Instrumented;

use super::request_buffer::PREFIX_BYTES;
use crate::limits::MESSAGE_BYTES_MAX;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Maximum size of a request on the fast path, for any method.
pub(crate) const INLINE_BYTES_MAX: usize = 16 * 1_024;

/// A unary method that can run in its connection's task.
pub(super) trait InlineHandler: Send + Sync {
    /// Starts the call with an encoded request, and returns the encoded response.
    fn call(&self, head: &Parts, message: &[u8]) -> Instrumented<ResponseFuture<'_, Vec<u8>>>;
}

/// Returns the message in `body` if it is small, uncompressed and exactly as long as its prefix states.
pub(crate) fn single_message<'a>(headers: &HeaderMap, body: &'a [u8]) -> Option<&'a [u8]> {
    let (prefix, message) = body.split_first_chunk().filter(|_| body.len() <= INLINE_BYTES_MAX)?;
    (is_uncompressed(headers) && *prefix == encode_prefix(message.len())?).then_some(message)
}

pub(super) fn is_uncompressed(headers: &HeaderMap) -> bool {
    headers.get(&ENCODING).is_none_or(|encoding| encoding == "identity")
}

/// Encodes a stream of responses. tonic would keep a buffer as large as the largest message for as long as the stream
/// is open, which for an agent is weeks.
pub(super) fn encode_stream(Response { message, headers }: Response<MessageStream<Vec<u8>>>) -> http::Response<Body> {
    let frames = stream::unfold(Some(message), |messages| async move {
        let mut messages = messages?;
        let end = match messages.next().await {
            Some(Ok(message)) => match encode_prefix(message.len()).filter(|_| message.len() <= MESSAGE_BYTES_MAX) {
                Some(prefix) => {
                    return Some((Ok(Frame::data([&prefix[..], &message].concat().into())), Some(messages)));
                }
                None => Status::out_of_range("a response message is too large"),
            },
            Some(Err(refusal)) => status(&refusal),
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        Some((end.add_header(&mut trailers).map(|()| Frame::<Bytes>::trailers(trailers)), None))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    *response.headers_mut() = headers;
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Encodes a unary response: headers, one message and trailers (gRPC over HTTP/2, "Responses").
pub(super) fn encode_response(
    Response { message, headers }: Response<Vec<u8>>,
) -> Result<http::Response<Body>, Status> {
    let prefix = encode_prefix(message.len()).ok_or_else(|| Status::internal("the response is too large"))?;
    let bytes = [&prefix[..], &message].concat();
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
    let frames = [Frame::data(Bytes::from(bytes)), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let mut response = http::Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    *response.headers_mut() = headers;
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
    use proto::rpc::BytesCodec;
    use tonic::server::Grpc;

    use super::*;

    /// An encoded request with `service: "ab"`.
    const VALID_BODY: &[u8] = b"\0\0\0\0\x04\x0a\x02ab";

    #[tokio::test]
    async fn inline_framing_matches_tonic() {
        let changed = |at: usize, byte: u8| [&VALID_BODY[..at], &[byte], &VALID_BODY[at + 1..]].concat();
        let mut bodies = vec![vec![0; PREFIX_BYTES]];
        bodies.extend((0..VALID_BODY.len()).flat_map(|at| (0..=255).map(move |byte| changed(at, byte))));
        bodies.extend((0..=2 * VALID_BODY.len()).map(|length| VALID_BODY.repeat(2)[..length].to_vec()));
        let echo = tower::service_fn(|request: tonic::Request<Bytes>| {
            std::future::ready(Ok::<_, Status>(tonic::Response::new(request.into_inner())))
        });
        for (body, encoding) in bodies.iter().flat_map(|body| [(body, "identity"), (body, "gzip")]) {
            let request = http::Request::post("/").header(&ENCODING, encoding);
            let request = request.body(Full::new(Bytes::from(body.clone()))).expect("valid request");
            let Some(message) = single_message(request.headers(), body) else {
                assert!(body != VALID_BODY || encoding == "gzip");
                continue;
            };
            let inline = encode_response(Response::new(message.to_vec())).expect("encodes");
            let from_tonic = Grpc::new(BytesCodec).unary(echo, request).await;
            assert_eq!(collect_response(inline).await, collect_response(from_tonic).await, "{body:?}");
        }
    }

    async fn collect_response(
        response: http::Response<Body>,
    ) -> (http::StatusCode, HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("should finish");
        (head.status, head.headers, body.trailers().cloned(), body.to_bytes())
    }
}
