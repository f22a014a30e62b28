//! API operations with their message types erased, so that every front end can call any of them with protobuf bytes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use prost::Message;
use proto::rpc::{BidiStreaming, ServerStreaming};
use tracing::Instrument as _;
use tracing::instrument::Instrumented;
use types::{Action, Principal, Reason, Refusal};

use super::audit_scope::count_authn_failure;
use super::authn::{Caller, Credentials};
use super::context::{RequestContext, Response, ResponseFuture};
use super::freshness::ReadOptions;
use super::mutation::erased::{AnyMutation, erase};
use super::mutation::{Mutation, execution};
use super::query::{AnyQuery, Query};
use super::relay::{AnyRelayedQuery, RelayedQuery, RelayedStream};
use super::request::ApiRequest;
use super::stream::{MessageStream, StreamRequest};
use super::{query, relay};
use crate::common::trace::Span;
use crate::node::Node;
use crate::node::unsealed::{ProposalError, UnsealedNode};

/// The encoded response to a forwarded request and its log index, which is zero if nothing was proposed.
pub type ForwardedFuture<'a> = BoxFuture<'a, Result<(Vec<u8>, u64), ProposalError>>;

/// Returns the operation with the name `Service.Method`.
pub type FindOperation = fn(&str) -> Option<&'static Operation>;

type UnaryHandler = for<'a> fn(&'a Arc<Node>, RequestContext, &[u8]) -> Result<ResponseFuture<'a, Vec<u8>>, Refusal>;
type StreamHandler =
    for<'a> fn(&'a Arc<Node>, RequestContext, MessageStream<Bytes>) -> ResponseFuture<'a, MessageStream<Vec<u8>>>;
type LocalStreamHandler =
    for<'a> fn(&'a Arc<Node>, RequestContext, &[u8]) -> Result<ResponseFuture<'a, MessageStream<Vec<u8>>>, Refusal>;
type Decoder<T> = fn(&[u8]) -> Result<T, Refusal>;

/// One RPC of the API.
pub struct Operation {
    /// `Service.Method`.
    pub name: &'static str,
    handler: Handler,
    /// Decodes the mutation that the leader executes when another node has forwarded the request.
    mutation: Option<Decoder<AnyMutation>>,
    /// Starts the stream on this node when another node has relayed the request.
    relayed_stream: Option<LocalStreamHandler>,
    /// The HTTP binding; see [`Operation::http`].
    pub http: Option<&'static str>,
    /// See [`Operation::inline`].
    pub is_inline: bool,
}

/// How an operation enters the pipeline.
enum Handler {
    Query(Decoder<AnyQuery<Vec<u8>>>),
    Relayed(Decoder<AnyRelayedQuery>),
    Mutation(Decoder<AnyMutation>),
    Custom(UnaryHandler),
    Streaming(StreamHandler),
}

/// A request that does not fit [`Query`] or [`Mutation`] alone, usually because a sealed node must serve it. The
/// handler is responsible for its own access control and audit record.
pub trait CustomRequest<F>: ApiRequest<Output: Message> + Message + Default + 'static {
    /// `Service.Method`. Only an RPC without an action must set it.
    const NAME: &'static str = Action::of_rpc(Self::PATH).as_str();

    /// Handles the request.
    fn handle(
        self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> impl Future<Output = Result<Response<Self::Output>, Refusal>> + Send;
}

impl Operation {
    const fn new(name: &'static str, handler: Handler) -> Self {
        Self { name, handler, mutation: None, relayed_stream: None, http: None, is_inline: false }
    }

    /// Serves the operation over HTTP. `binding` is `METHOD PATH [body=FIELD]`, with the path syntax of AIP-127. By
    /// default the body is the whole request.
    pub const fn http(self, binding: &'static str) -> Self {
        Self { http: Some(binding), ..self }
    }

    /// Marks a handler that computes for only microseconds, so that gRPC runs it without spawning a task (ADR 0020).
    pub const fn inline(self) -> Self {
        Self { is_inline: true, ..self }
    }

    /// Marks a [`CustomRequest`] whose handler has the leader run `M`, such as to consume an approval, and does the
    /// rest on the receiving node.
    pub const fn forwards<F: 'static, M: Mutation<F>>(self) -> Self {
        Self { mutation: Some(decode_mutation::<F, M>), ..self }
    }

    /// Returns whether the operation responds with a stream.
    pub const fn is_streaming(&self) -> bool {
        matches!(self.handler, Handler::Streaming(_))
    }

    /// Returns whether the request may be larger than others, because it has a plan or a CRL.
    pub fn takes_large_request(&self) -> bool {
        [Action::ValidatePlan, Action::CreateApproval, Action::CreateCertificateIssuer]
            .map(Action::as_str)
            .contains(&self.name)
    }

    /// Returns whether another node may forward the operation to this one.
    pub const fn is_forwarded(&self) -> bool {
        self.mutation.is_some() || matches!(self.handler, Handler::Relayed(_))
    }

    /// Decodes the request of an approval's step. An operation whose handler does more than propose a command can only
    /// be approved by itself, and not in a plan.
    pub(super) fn decode_step(&self, request: &[u8], is_plan: bool) -> Option<Result<AnyMutation, Refusal>> {
        let decode = self.mutation.filter(|_| !is_plan || matches!(self.handler, Handler::Mutation(_)))?;
        Some(decode(request))
    }

    /// Executes an encoded request that another node has forwarded with its caller's credentials.
    pub fn call_forwarded<'a>(
        &'a self,
        node: &'a Arc<Node>,
        unsealed: &'a UnsealedNode,
        credentials: &'a Credentials,
        headers: &'a http::HeaderMap,
        request: &'a [u8],
    ) -> ForwardedFuture<'a> {
        Box::pin(async move {
            if let Handler::Relayed(decode) = self.handler {
                let query = decode(request)?;
                let response =
                    relay::execute(node, unsealed, query, credentials, ReadOptions::from_headers(headers)).await;
                return response.map(|response| (response, 0)).map_err(ProposalError::Refused);
            }
            if !unsealed.is_leader() {
                return Err(ProposalError::NotLeader);
            }
            let message = self.mutation.ok_or_else(wrong_kind).and_then(|decode| decode(request))?;
            let caller = execution::authenticate_fresh(node, unsealed, &message, credentials).await;
            let caller = caller.inspect_err(|refusal| {
                count_authn_failure(node, message.action(), credentials, message.jwt(), refusal)
            });
            execution::execute(node, unsealed, message, caller?).await
        })
    }

    /// Executes an encoded request for a stream that another node has relayed with its caller's credentials.
    ///
    /// # Errors
    /// Returns the operation's refusal, or [`Reason::Unimplemented`] if it is not a [`RelayedStream`].
    pub async fn call_forwarded_stream(
        &self,
        node: &Arc<Node>,
        credentials: Credentials,
        headers: &http::HeaderMap,
        request: &[u8],
    ) -> Result<MessageStream<Vec<u8>>, Refusal> {
        let unsupported = || Refusal::new(Reason::Unimplemented, "this call cannot be relayed as a stream");
        let read_options = ReadOptions::from_headers(headers);
        let wait = Default::default();
        let context = RequestContext { credentials, read_options, trace_parent: None, wait };
        Ok(self.relayed_stream.ok_or_else(unsupported)?(node, context, request)?.await?.message)
    }

    /// Calls a unary operation with an encoded request, and returns the encoded response.
    pub fn call<'a>(
        &self,
        node: &'a Arc<Node>,
        context: RequestContext,
        request: &[u8],
    ) -> Instrumented<ResponseFuture<'a, Vec<u8>>> {
        let span = self.span(&context);
        let trace = self.start_trace(node, &context);
        // Decode the request at once, so that the front end can free its buffer.
        let call: Result<ResponseFuture<'a, Vec<u8>>, Refusal> =
            context.check_draining(node).and_then(|()| match self.handler {
                Handler::Query(decode) => decode(request).map(|query| query::serve_unary(node, context, query)),
                Handler::Relayed(decode) => decode(request).map(|query| relay::serve(node, context, query).boxed()),
                Handler::Mutation(decode) => decode(request).map(|message| execution::serve(node, context, message)),
                Handler::Custom(handler) => handler(node, context, request),
                Handler::Streaming(_) => Err(wrong_kind()),
            });
        let call = call.unwrap_or_else(|refusal| Box::pin(ready(Err(refusal))));
        traced(trace, call).instrument(span)
    }

    /// Predicts the encoded response to a request with a token of `principal`, which need not be the real caller. The
    /// real caller must be authorized to learn the result, because this is neither limited nor audited.
    ///
    /// A read is executed. A use of a key is authorized and checked, and gets an empty response. So does a change,
    /// unless `validates` is set and its target is in a namespace: then it is a dry run.
    ///
    /// # Errors
    /// Returns the refusal that the request would get.
    pub async fn evaluate(
        &self,
        node: &Arc<Node>,
        (principal, credentials): (Principal, &Credentials),
        request: &[u8],
        validates: bool,
    ) -> Result<Vec<u8>, Refusal> {
        let unsealed = node.unsealed()?;
        let caller = Caller::hypothetical(principal, credentials);
        match (self.mutation, &self.handler) {
            (Some(decode), _) => execution::evaluate(node, &unsealed, decode(request)?, caller, validates).await,
            (None, Handler::Query(decode)) => query::evaluate(node, &unsealed, decode(request)?, caller).await,
            (None, _) => Err(Refusal::new(Reason::Unimplemented, format!("{} cannot be evaluated", self.name))),
        }
    }

    /// Calls a streaming operation with encoded requests, and returns the encoded responses.
    pub async fn call_streaming(
        &self,
        node: &Arc<Node>,
        context: RequestContext,
        requests: MessageStream<Bytes>,
    ) -> Result<Response<MessageStream<Vec<u8>>>, Refusal> {
        let Handler::Streaming(handler) = self.handler else { return Err(wrong_kind()) };
        context.check_draining(node)?;
        let span = self.span(&context);
        let trace = self.start_trace(node, &context);
        traced(trace, handler(node, context, requests)).instrument(span).await
    }

    /// Starts the request's OpenTelemetry span, if it is sampled.
    fn start_trace(&self, node: &Node, context: &RequestContext) -> Option<Span> {
        let front_end = context.credentials.front_end.as_str();
        let source = context.credentials.source;
        node.tracer.as_ref()?.start_request(self.name, front_end, source, context.trace_parent)
    }

    fn span(&self, context: &RequestContext) -> tracing::Span {
        let Credentials { source, front_end, .. } = &context.credentials;
        tracing::debug_span!("request", method = self.name, ?source, front_end = front_end.as_str())
    }
}

/// Declares a request that any node serves from its own state.
pub const fn query<F: 'static, Q: Query<F, Output: Message> + Message + Default>() -> Operation {
    let handler = Handler::Query(|bytes| Ok(AnyQuery::unary(decode::<Q>(bytes)?)));
    Operation::new(Q::ACTION.as_str(), handler)
}

/// Declares a request that changes state. Followers forward it to the leader.
pub const fn mutation<F: 'static, M: Mutation<F>>() -> Operation {
    Operation::new(M::ACTION.as_str(), Handler::Mutation(decode_mutation::<F, M>)).forwards::<F, M>()
}

/// Declares a query that is relayed to a node that can serve it.
pub const fn relayed<F: 'static, Q: RelayedQuery<F>>() -> Operation {
    let handler = Handler::Relayed(|bytes| Ok(AnyRelayedQuery::new(decode::<Q>(bytes)?)));
    Operation::new(Q::ACTION.as_str(), handler)
}

/// Declares a [`CustomRequest`].
pub const fn custom<F: 'static, R: CustomRequest<F>>() -> Operation {
    let handler: UnaryHandler = |node, context, bytes| {
        let response = decode::<R>(bytes)?.handle(node, context);
        Ok(Box::pin(async { Ok(response.await?.map(|message| message.encode_to_vec())) }))
    };
    Operation::new(R::NAME, Handler::Custom(handler))
}

/// Declares a query with one request message and a stream of responses.
pub const fn server_streaming<F: 'static, Q, Output>() -> Operation
where
    Q: Query<F, ServerStreaming, Output = MessageStream<Output>> + Message + Default,
    Output: Message + 'static,
{
    let handler: StreamHandler = |node, context, requests| {
        Box::pin(async move {
            let request: Q = decode(&StreamRequest::read_first(requests).await.first?)?;
            query::serve_streaming(node, context, AnyQuery::new(request, encode_all)).await
        })
    };
    Operation::new(Q::ACTION.as_str(), Handler::Streaming(handler))
}

/// Like [`server_streaming`], for a query that is relayed to a node that can serve it.
pub const fn relayed_streaming<F: 'static, Q, Output>() -> Operation
where
    Q: RelayedStream<F> + Query<F, ServerStreaming, Output = MessageStream<Output>>,
    Output: Message + 'static,
{
    let local: LocalStreamHandler = |node, context, request| {
        Ok(query::serve_streaming(node, context, AnyQuery::new::<F, _, Q>(decode(request)?, encode_all)))
    };
    let handler: StreamHandler = |node, context, requests| {
        Box::pin(async move {
            let bytes = StreamRequest::read_first(requests).await.first?;
            let request: Q = decode(&bytes)?;
            match relay::relay_stream(node, &context, Q::ACTION, Q::candidate_nodes, &bytes).await {
                Some(relayed) => relayed.map(Response::new),
                None => query::serve_streaming(node, context, AnyQuery::new(request, encode_all)).await,
            }
        })
    };
    let operation = Operation::new(Q::ACTION.as_str(), Handler::Streaming(handler));
    Operation { relayed_stream: Some(local), ..operation }
}

/// Declares a query with a stream of requests and a stream of responses.
pub const fn bidirectional<F: 'static, M, Output>() -> Operation
where
    M: Message + Default + 'static,
    StreamRequest<M>: Query<F, BidiStreaming, Output = MessageStream<Output>>,
    Output: Message + 'static,
{
    let handler: StreamHandler = |node, context, requests| {
        Box::pin(async move {
            let request = StreamRequest::<M>::read_first(decode_all(requests)).await;
            query::serve_streaming(node, context, AnyQuery::new(request, encode_all)).await
        })
    };
    Operation::new(<StreamRequest<M>>::ACTION.as_str(), Handler::Streaming(handler))
}

fn traced<'a, T: Send + 'a>(trace: Option<Span>, call: ResponseFuture<'a, T>) -> ResponseFuture<'a, T> {
    match trace {
        Some(span) => span.wrap(call, |refusal: &Refusal| refusal.reason.as_str()),
        None => call,
    }
}

fn decode_mutation<F: 'static, M: Mutation<F>>(bytes: &[u8]) -> Result<AnyMutation, Refusal> {
    Ok(erase(decode::<M>(bytes)?))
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
