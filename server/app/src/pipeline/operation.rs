//! API operations with their message types erased, so that every front end can call any of them with protobuf bytes.

use std::any::type_name;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use prost::Message;
use tracing::Instrument as _;
use tracing::instrument::Instrumented;
use types::{Reason, Refusal};

use super::audit_scope::count_authn_failure;
use super::authn::Credentials;
use super::context::{RequestContext, Response};
use super::mutation::{self, ExecuteError, Mutation};
use super::query::{self, Query};
use super::relay::{self, RelayedQuery};
use super::stream::{MessageStream, StreamRequest};
use crate::common::trace::Span;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// The result of a call in progress.
pub(crate) type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Refusal>>;
/// The encoded response to a forwarded request and its log index, which is zero if nothing was proposed.
pub(crate) type ForwardedFuture<'a> = BoxFuture<'a, Result<(Vec<u8>, u64), ExecuteError>>;

type UnaryHandler = for<'a> fn(&'a Arc<Node>, RequestContext, &[u8]) -> ResponseFuture<'a, Vec<u8>>;
type StreamHandler =
    for<'a> fn(&'a Arc<Node>, RequestContext, MessageStream<Bytes>) -> ResponseFuture<'a, MessageStream<Vec<u8>>>;
type ForwardedHandler = for<'a> fn(&'a Arc<Node>, &'a UnsealedNode, &'a Credentials, &'a [u8]) -> ForwardedFuture<'a>;

/// One RPC of the API.
pub(crate) struct Operation {
    /// `Service.Method`.
    pub(crate) name: &'static str,
    pub(crate) handler: Handler,
    /// Executes the request when another node has forwarded it.
    pub(crate) forwarded: Option<ForwardedHandler>,
    /// The HTTP binding; see [`Operation::http`].
    pub(crate) http: Option<&'static str>,
    /// See [`Operation::inline`].
    pub(crate) is_inline: bool,
    /// The Rust names of the request and response types.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test compares them with the .proto files"))]
    pub(crate) message_types: fn() -> (&'static str, &'static str),
}

/// The function that runs an operation through the pipeline.
pub(crate) enum Handler {
    Unary(UnaryHandler),
    Streaming(StreamHandler),
}

/// A request that does not fit [`Query`] or [`Mutation`] alone, usually because a sealed node must serve it. The
/// handler is responsible for its own access control and audit record.
pub(crate) trait CustomRequest: Message + Default + 'static {
    /// `Service.Method`.
    const NAME: &'static str;
    /// The response message.
    type Output: Message;

    /// Handles the request.
    fn handle(
        self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> impl Future<Output = Result<Response<<Self as CustomRequest>::Output>, Refusal>> + Send;
}

impl Operation {
    const fn new<Request, Output>(name: &'static str, handler: Handler) -> Self {
        let message_types = || (type_name::<Request>(), type_name::<Output>());
        Self { name, handler, forwarded: None, http: None, is_inline: false, message_types }
    }

    /// Serves the operation over HTTP. `binding` is `METHOD PATH [body=FIELD]`, with the path syntax of AIP-127. By
    /// default the body is the whole request.
    pub(crate) const fn http(self, binding: &'static str) -> Self {
        Self { http: Some(binding), ..self }
    }

    /// Marks a handler that computes for only microseconds, so that gRPC runs it without spawning a task (ADR 0020).
    pub(crate) const fn inline(self) -> Self {
        Self { is_inline: true, ..self }
    }

    /// Marks an operation that runs on the receiving node after the leader has consumed its approval as `M`.
    pub(crate) const fn forwards_approval_as<M: Mutation>(self) -> Self {
        Self { forwarded: Some(forwarded_mutation::<M>), ..self }
    }

    /// Marks a [`CustomRequest`] whose handler runs the mutation `M`, and completes its response on the receiving node.
    pub(crate) const fn wraps<M: Mutation>(self) -> Self {
        Self { forwarded: Some(forwarded_mutation::<M>), ..self }
    }

    /// Calls a unary operation with an encoded request, and returns the encoded response.
    pub(crate) fn call<'a>(
        &self,
        node: &'a Arc<Node>,
        context: RequestContext,
        request: &[u8],
    ) -> Instrumented<ResponseFuture<'a, Vec<u8>>> {
        let (span, trace) = (self.span(&context), self.start_trace(node, &context));
        let call: ResponseFuture<'a, Vec<u8>> = match self.handler {
            Handler::Unary(handler) => handler(node, context, request),
            Handler::Streaming(_) => Box::pin(ready(Err(wrong_kind()))),
        };
        traced(trace, call).instrument(span)
    }

    /// Calls a streaming operation with encoded requests, and returns the encoded responses.
    pub(crate) async fn call_streaming(
        &self,
        node: &Arc<Node>,
        context: RequestContext,
        requests: MessageStream<Bytes>,
    ) -> Result<Response<MessageStream<Vec<u8>>>, Refusal> {
        let Handler::Streaming(handler) = self.handler else { return Err(wrong_kind()) };
        let (span, trace) = (self.span(&context), self.start_trace(node, &context));
        traced(trace, handler(node, context, requests)).instrument(span).await
    }

    /// Starts the request's OpenTelemetry span, if it is sampled.
    fn start_trace(&self, node: &Node, context: &RequestContext) -> Option<Span> {
        node.tracer.as_ref()?.start_request(self.name, context.credentials.front_end.as_str(), context.trace_parent)
    }

    fn span(&self, context: &RequestContext) -> tracing::Span {
        let Credentials { source, front_end, .. } = &context.credentials;
        tracing::debug_span!("request", method = self.name, ?source, front_end = front_end.as_str())
    }
}

/// Declares a request that any node serves from its own state.
pub(crate) const fn query<Q: Query<Output: Message> + Message + Default>() -> Operation {
    let handler: UnaryHandler =
        |node, context, bytes| unary(bytes, move |request: Q| query::serve(node, context, request));
    Operation::new::<Q, Q::Output>(Q::ACTION.as_str(), Handler::Unary(handler))
}

/// Declares a request that changes state. Followers forward it to the leader.
pub(crate) const fn mutation<M: Mutation>() -> Operation {
    let handler: UnaryHandler =
        |node, context, bytes| unary(bytes, move |request: M| mutation::serve(node, context, request));
    Operation {
        forwarded: Some(forwarded_mutation::<M>),
        ..Operation::new::<M, M::Output>(M::ACTION.as_str(), Handler::Unary(handler))
    }
}

/// Declares a query that is relayed to a node that can serve it.
pub(crate) const fn relayed<Q: RelayedQuery>() -> Operation {
    let handler: UnaryHandler =
        |node, context, bytes| unary(bytes, move |request: Q| relay::serve(node, context, request));
    Operation {
        forwarded: Some(forwarded_query::<Q>),
        ..Operation::new::<Q, Q::Output>(Q::ACTION.as_str(), Handler::Unary(handler))
    }
}

/// Declares a [`CustomRequest`].
pub(crate) const fn custom<R: CustomRequest>() -> Operation {
    let handler: UnaryHandler = |node, context, bytes| unary(bytes, move |request: R| request.handle(node, context));
    Operation::new::<R, R::Output>(R::NAME, Handler::Unary(handler))
}

/// Declares a query with one request message and a stream of responses.
pub(crate) const fn server_streaming<Q, Output>() -> Operation
where
    Q: Query<Output = MessageStream<Output>> + Message + Default,
    Output: Message + 'static,
{
    let handler: StreamHandler = |node, context, requests| {
        Box::pin(async move {
            let request = StreamRequest::<Q>::read_first(decode_all(requests)).await.first?;
            Ok(query::serve(node, context, request).await?.map(encode_all))
        })
    };
    Operation::new::<Q, Output>(Q::ACTION.as_str(), Handler::Streaming(handler))
}

/// Declares a query with a stream of requests and a stream of responses.
pub(crate) const fn bidirectional<M, Output>() -> Operation
where
    M: Message + Default + 'static,
    StreamRequest<M>: Query<Output = MessageStream<Output>>,
    Output: Message + 'static,
{
    let handler: StreamHandler = |node, context, requests| {
        Box::pin(async move {
            let request = StreamRequest::<M>::read_first(decode_all(requests)).await;
            Ok(query::serve(node, context, request).await?.map(encode_all))
        })
    };
    Operation::new::<M, Output>(<StreamRequest<M>>::ACTION.as_str(), Handler::Streaming(handler))
}

fn traced<'a, T: Send + 'a>(trace: Option<Span>, call: ResponseFuture<'a, T>) -> ResponseFuture<'a, T> {
    match trace {
        Some(span) => span.wrap(call, |refusal: &Refusal| refusal.reason.as_str()),
        None => call,
    }
}

/// Decodes the request at once, so that the front end can free its buffer, and encodes the response of `serve`.
fn unary<'a, Request, Output, F>(bytes: &[u8], serve: impl FnOnce(Request) -> F) -> ResponseFuture<'a, Vec<u8>>
where
    Request: Message + Default,
    Output: Message,
    F: Future<Output = Result<Response<Output>, Refusal>> + Send + 'a,
{
    match decode(bytes) {
        Ok(request) => Box::pin(serve(request).map_ok(|response| response.map(|message| message.encode_to_vec()))),
        Err(refusal) => Box::pin(ready(Err(refusal))),
    }
}

fn forwarded_mutation<'a, M: Mutation>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    credentials: &'a Credentials,
    request: &'a [u8],
) -> ForwardedFuture<'a> {
    Box::pin(async move {
        if !unsealed.is_leader() {
            return Err(ExecuteError::NotLeader);
        }
        let message: M = decode(request).map_err(ExecuteError::Refused)?;
        let caller = mutation::authenticate_fresh(node, unsealed, &message, credentials).await;
        let caller =
            caller.inspect_err(|refusal| count_authn_failure(node, M::ACTION, credentials, message.jwt(), refusal));
        let (response, index) =
            mutation::execute(node, unsealed, message, caller.map_err(ExecuteError::Refused)?).await?;
        Ok((response.encode_to_vec(), index))
    })
}

fn forwarded_query<'a, Q: RelayedQuery>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    credentials: &'a Credentials,
    request: &'a [u8],
) -> ForwardedFuture<'a> {
    Box::pin(async move {
        let query: Q = decode(request).map_err(ExecuteError::Refused)?;
        let response = relay::execute(node, unsealed, query, credentials).await;
        response.map(|response| (response.encode_to_vec(), 0)).map_err(ExecuteError::Refused)
    })
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Refusal> {
    M::decode(bytes).map_err(|error| Refusal::new(Reason::InvalidArgument, error.to_string()))
}

fn decode_all<M: Message + Default + 'static>(messages: MessageStream<Bytes>) -> MessageStream<M> {
    messages.map(|bytes| decode(&bytes?)).boxed()
}

fn encode_all<M: Message + 'static>(messages: MessageStream<M>) -> MessageStream<Vec<u8>> {
    messages.map_ok(|message| message.encode_to_vec()).boxed()
}

fn wrong_kind() -> Refusal {
    Refusal::new(Reason::Internal, "the front end confused a unary and a streaming operation")
}
