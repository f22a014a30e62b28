//! The gRPC front end: routes calls by path to the operations of the registry, and to health and reflection.

pub(super) mod connection;
#[cfg(test)]
mod connection_tests;
pub(crate) mod fuzzing;
mod health;
mod idle;
mod inline;
mod operation;
mod poll_until_idle;
mod request_buffer;

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use audit::Tenant;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kernel::common::grpc_status::status;
use kernel::http::ApiConnection;
use kernel::http::memory_budget::{KnownClient, MemoryBudget, Reservation};
use kernel::node::Node;
use kernel::pipeline::context::parse_grpc_timeout;
use kernel::pipeline::refused_request;
use kernel::pipeline::route::Route;
use proto::descriptors;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt as _};
use types::{FrontEnd, Principal, Reason};

use self::health::Health;
use self::inline::InlineHandler;
use self::operation::GrpcOperation;
use self::request_buffer::{BufferUntil, BufferedBody};
use crate::features::operations;
use crate::limits::{PUBLIC_REQUEST_BYTES_MAX, REQUEST_TIMEOUT};

/// Memory reserved per unauthenticated stream for responses that the client does not read.
const OPEN_STREAM_BYTES: usize = 1_024 * 1_024;

type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// The gRPC methods of one port.
pub(super) struct Router {
    /// By path: `/package.Service/Method`.
    methods: HashMap<String, Method>,
    /// Serves the requests that are not gRPC.
    fallback: Option<axum::Router>,
    budget: MemoryBudget,
    /// The node that recognizes clients and audits calls of unknown methods.
    node: Option<(Arc<Node>, FrontEnd)>,
}

struct Method {
    kind: MethodKind,
    handler: Box<dyn Fn(Request<BufferedBody>) -> ResponseFuture + Send + Sync>,
    inline: Option<Box<dyn InlineHandler>>,
}

/// How a method's requests are buffered before dispatch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MethodKind {
    /// The request is a single message.
    Unary,
    /// The request may be larger than others if the node recognizes the client.
    Large,
    /// A request stream whose caller is authenticated after the first message.
    Stream,
    /// A request stream that needs no authentication. It reserves memory for as long as it is open.
    UnauthenticatedStream,
}

impl Router {
    /// Creates a router without gRPC methods.
    pub(super) fn empty() -> Self {
        Self { methods: HashMap::new(), fallback: None, budget: MemoryBudget::default(), node: None }
    }

    /// Creates a router for every operation of the registry.
    ///
    /// # Errors
    /// Fails if an operation has no RPC in the descriptors.
    pub(super) fn for_node(node: &Arc<Node>, front_end: FrontEnd, budget: MemoryBudget) -> io::Result<Self> {
        let mut methods = HashMap::new();
        for operation in operations() {
            let rpc = descriptors::method(operation.name);
            let rpc = rpc.ok_or_else(|| io::Error::other(format!("{} is not an RPC", operation.name)))?;
            let grpc = GrpcOperation { operation, node: Arc::clone(node), front_end, budget: budget.clone() };
            let method = Method {
                kind: match rpc.is_client_streaming() {
                    true => MethodKind::Stream,
                    false if operation.takes_large_request() => MethodKind::Large,
                    false => MethodKind::Unary,
                },
                inline: operation.is_inline.then(|| Box::new(grpc.clone()) as _),
                handler: Box::new(move |request| grpc.clone().serve(request).map(Ok).boxed()),
            };
            methods.insert(format!("/{}/{}", rpc.parent_service().full_name(), rpc.name()), method);
        }
        Ok(Self { methods, fallback: None, budget, node: Some((Arc::clone(node), front_end)) })
    }

    /// Adds the health service and both versions of reflection. Reflection lists exactly the services of this router,
    /// and also describes the `google.rpc` types in error details.
    ///
    /// # Errors
    /// Fails if the descriptors cannot be decoded.
    pub(super) fn with_health_and_reflection(mut self, node: &Arc<Node>) -> io::Result<Self> {
        use tonic_reflection::pb::{v1, v1alpha};
        use tonic_reflection::server::Builder;

        let health = Health::service(node).max_decoding_message_size(PUBLIC_REQUEST_BYTES_MAX);
        self.add_service(&health, "Check", MethodKind::Unary);
        self.add_service(&health, "Watch", MethodKind::Unary);

        let mut names: BTreeSet<_> = self.methods.keys().filter_map(|path| path.split('/').nth(1)).collect();
        names.extend([v1::server_reflection_server::SERVICE_NAME, v1alpha::server_reflection_server::SERVICE_NAME]);
        let builder = || {
            let builder = Builder::configure()
                .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET);
            names.iter().copied().fold(builder, Builder::with_service_name)
        };
        let current =
            builder().build_v1().map_err(io::Error::other)?.max_decoding_message_size(PUBLIC_REQUEST_BYTES_MAX);
        let alpha =
            builder().build_v1alpha().map_err(io::Error::other)?.max_decoding_message_size(PUBLIC_REQUEST_BYTES_MAX);
        self.add_service(&current, "ServerReflectionInfo", MethodKind::UnauthenticatedStream);
        self.add_service(&alpha, "ServerReflectionInfo", MethodKind::UnauthenticatedStream);
        Ok(self)
    }

    /// Passes requests that are not gRPC to `fallback`.
    pub(super) fn with_fallback(self, fallback: axum::Router) -> Self {
        Self { fallback: Some(fallback), ..self }
    }

    /// Adds one method of a tonic-generated service.
    fn add_service<S>(&mut self, service: &S, method: &str, kind: MethodKind)
    where
        S: Service<Request<BufferedBody>, Future = ResponseFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        let service = service.clone();
        // A generated service is always ready.
        let handler = Box::new(move |request| service.clone().call(request));
        self.methods.insert(format!("/{}/{method}", S::NAME), Method { kind, handler, inline: None });
    }

    /// Handles any request on an HTTP/2 connection. Dropping the future cancels the request.
    ///
    /// Only `application/grpc` reaches a gRPC method. A web page cannot send that content type to another site, so it
    /// cannot bypass the cross-site check of the JSON API.
    async fn handle(&self, request: Box<Request<Incoming>>, may_run_inline: impl FnOnce() -> bool) -> Response<Body> {
        let content_type = request.headers().get(CONTENT_TYPE);
        let result = if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
            let timeout = request_timeout(request.headers());
            let result = tokio::time::timeout(timeout, std::pin::pin!(self.dispatch(request, may_run_inline))).await;
            result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request deadline was exceeded")))
        } else if let Some(fallback) = &self.fallback {
            spawn(fallback.clone().oneshot(*request)).await.map(|response| response.map(Body::new))
        } else {
            Err(Status::invalid_argument("the content type must be application/grpc"))
        };
        result.unwrap_or_else(Status::into_http)
    }

    /// Handles a gRPC call. An inline method runs in the current task if `may_run_inline` returns true. Any other call gets
    /// its own task, so that one connection can use all cores.
    async fn dispatch(
        &self,
        request: Box<Request<Incoming>>,
        may_run_inline: impl FnOnce() -> bool,
    ) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let Some(method) = self.methods.get(head.uri.path()) else {
            return Err(Box::pin(self.refuse_unknown_method(&head)).await);
        };
        let source = ApiConnection::source(&head.extensions);
        let recognize = || self.recognize(&head);
        ApiConnection::protect_if(&head.extensions, || recognize().is_some());
        let read = |body, until| BufferedBody::read(body, until, &self.budget, source, recognize);
        let (body, open_bytes) = match method.kind {
            MethodKind::Large if recognize().is_some() => (read(body, BufferUntil::EndOfLargeRequest).await?, 0),
            MethodKind::Unary | MethodKind::Large => (read(body, BufferUntil::End).await?, 0),
            MethodKind::Stream => (read(body, BufferUntil::FirstMessage).await?, 0),
            MethodKind::UnauthenticatedStream => (BufferedBody::unbuffered(body), OPEN_STREAM_BYTES),
        };
        let reservation = self.budget.reserve_message(body.buffered().len().max(open_bytes), source, recognize);
        let reservation = reservation.map_err(|refusal| status(&refusal))?;
        if let Some(handler) = method.inline.as_ref().filter(|_| may_run_inline())
            && let Some(message) = inline::single_message(&head.headers, body.buffered())
        {
            let pending = handler.call(&head, message);
            drop((head, body));
            let response = inline::encode_response(pending.await.map_err(|refusal| status(&refusal))?)?;
            return Ok(keep_until_sent(response, reservation));
        }
        let response = spawn((method.handler)(Request::from_parts(head, body))).await?;
        Ok(keep_until_sent(response, reservation))
    }

    /// Identifies a request's client, for its priority and its share of scarce resources. This grants no access.
    fn recognize(&self, head: &Parts) -> Option<KnownClient> {
        let (node, front_end) = self.node.as_ref()?;
        match front_end {
            FrontEnd::AdminSocket => Some((Principal::LocalAdmin, Tenant::Principal(Principal::LocalAdmin))),
            _ => ApiConnection::credentials(&head.extensions, *front_end).with_bearer(&head.headers).recognize(node),
        }
    }

    async fn refuse_unknown_method(&self, head: &Parts) -> Status {
        if let Some((node, _)) = &self.node {
            let credentials = ApiConnection::credentials(&head.extensions, FrontEnd::Grpc).with_bearer(&head.headers);
            let credentials = credentials.with_route(Route::of_http(&head.method, &head.uri));
            refused_request::record_public(node, &credentials, Reason::Unimplemented).await;
        }
        Status::unimplemented("unknown method")
    }
}

/// Keeps `reservation` until the response has ended and the connection has sent all of it.
fn keep_until_sent(response: Response<Body>, reservation: Option<Arc<Reservation>>) -> Response<Body> {
    let Some(reservation) = reservation else { return response };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(|data| reservation.attach(data)))))
}

/// Runs a handler in its own task, which is aborted if the returned future is dropped.
fn spawn<T: Send + 'static>(
    handler: impl Future<Output = Result<T, Infallible>> + Send + 'static,
) -> impl Future<Output = Result<T, Status>> {
    AbortOnDropHandle::new(tokio::spawn(handler)).map(|result| match result {
        Ok(Ok(response)) => Ok(response),
        // The panic hook has already logged the cause.
        Err(_) => Err(Status::internal("the request handler failed unexpectedly")),
    })
}

/// Returns the time within which the response must start: the caller's timeout, capped at the node's limit.
fn request_timeout(headers: &HeaderMap) -> Duration {
    parse_grpc_timeout(headers).unwrap_or(Duration::MAX).min(REQUEST_TIMEOUT.to_std())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_grpc_timeout_and_ignores_invalid_values() {
        let parse = |value: &[u8]| {
            let request = Request::builder().header("grpc-timeout", value).body(()).expect("valid header");
            assert!(request_timeout(request.headers()) <= REQUEST_TIMEOUT.to_std());
            parse_grpc_timeout(request.headers()).map(|time| format!("{time:?}"))
        };
        for (value, time) in
            [("99999999H", "359999996400s"), ("2M", "120s"), ("3S", "3s"), ("4m", "4ms"), ("5u", "5µs"), ("0n", "0ns")]
        {
            assert_eq!(parse(value.as_bytes()).as_deref(), Some(time));
        }
        for value in [&b""[..], b"S", b"5", b"5s", b"-5S", b"1.5S", b"123456789n", b"\xffS", b"5\xff"] {
            assert_eq!(parse(value), None, "{value:?}");
        }
    }
}
