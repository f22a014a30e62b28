//! Serves an operation of the registry as a gRPC method. The messages stay encoded.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::request::Parts;
use http::{Extensions, HeaderMap};
use kernel::common::grpc_status::status;
use kernel::http::ApiConnection;
use kernel::http::memory_budget::{MemoryBudget, Reservation};
use kernel::node::Node;
use kernel::pipeline::context::{RequestContext, Response, ResponseFuture};
use kernel::pipeline::operation::Operation;
use proto::rpc::BytesCodec;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::server::Grpc;
use tonic::{Code, Request, Status, Streaming};
use tower::service_fn;
use tracing::instrument::Instrumented;
use types::{FrontEnd, Reason, Refusal};

use super::inline::{self, InlineHandler};
use super::keep_until_sent;
use super::request_buffer::BufferedBody;
use crate::limits::{MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX};

/// An operation bound to a node and a port.
#[derive(Clone)]
pub(super) struct GrpcOperation {
    pub(super) operation: &'static Operation,
    pub(super) node: Arc<Node>,
    pub(super) front_end: FrontEnd,
    pub(super) budget: MemoryBudget,
}

impl GrpcOperation {
    /// Handles one call.
    pub(super) async fn serve(self, request: http::Request<BufferedBody>) -> http::Response<Body> {
        // tonic refuses a compressed request of either kind.
        if self.operation.is_streaming() && inline::is_uncompressed(request.headers()) {
            self.streaming(request).await.unwrap_or_else(|refusal| status(&refusal).into_http())
        } else {
            // A large request has been buffered only if the client may send one of that size.
            let buffered = if self.operation.takes_large_request() { request.body().buffered().len() } else { 0 };
            let bytes_max = buffered.clamp(REQUEST_BYTES_MAX, MESSAGE_BYTES_MAX);
            let mut grpc =
                Grpc::new(BytesCodec).apply_max_message_size_config(Some(bytes_max), Some(MESSAGE_BYTES_MAX));
            let mut response = grpc.unary(service_fn(move |request| self.clone().unary(request)), request).await;
            let reservation = response.extensions_mut().remove::<Arc<Reservation>>();
            keep_until_sent(response, reservation)
        }
    }

    /// A large response carries its reservation as an extension.
    async fn unary(self, request: Request<Bytes>) -> Result<tonic::Response<Bytes>, Status> {
        let context = self.context(request.extensions(), request.metadata().as_ref());
        let credentials = context.credentials.clone();
        let call = self.operation.call(&self.node, context, request.get_ref());
        drop(request);
        let mut response = into_tonic(call.await.map_err(|refusal| status(&refusal))?.map(Bytes::from));
        let recognize = || credentials.recognize(&self.node);
        let reservation = self.budget.reserve_message(response.get_ref().len(), credentials.source, recognize);
        if let Some(reservation) = reservation.map_err(|refusal| status(&refusal))? {
            response.extensions_mut().insert(reservation);
        }
        Ok(response)
    }

    async fn streaming(self, request: http::Request<BufferedBody>) -> Result<http::Response<Body>, Refusal> {
        let context = self.context(request.extensions(), request.headers());
        let requests = Streaming::new_request(BytesCodec, request.into_body(), None, Some(REQUEST_BYTES_MAX));
        let requests = requests.map_err(|error| read_error(&error)).boxed();
        Ok(inline::encode_stream(self.operation.call_streaming(&self.node, context, requests).await?))
    }

    fn context(&self, extensions: &Extensions, headers: &HeaderMap) -> RequestContext {
        RequestContext::new(ApiConnection::credentials(extensions, self.front_end), headers)
    }
}

impl InlineHandler for GrpcOperation {
    fn call(&self, head: &Parts, message: &[u8]) -> Instrumented<ResponseFuture<'_, Vec<u8>>> {
        self.operation.call(&self.node, self.context(&head.extensions, &head.headers), message)
    }
}

fn into_tonic<T>(response: Response<T>) -> tonic::Response<T> {
    tonic::Response::from_parts(MetadataMap::from_headers(response.headers), response.message, Extensions::new())
}

/// Converts the error for an oversized or malformed message in a request stream.
fn read_error(error: &Status) -> Refusal {
    let reason = if error.code() == Code::OutOfRange { Reason::LimitExceeded } else { Reason::InvalidArgument };
    Refusal::new(reason, format!("cannot read a stream message: {}", error.message()))
}
