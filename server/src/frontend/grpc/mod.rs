//! Routes gRPC calls to services by path.

pub(crate) mod connection;
#[cfg(test)]
mod connection_tests;
pub(crate) mod fuzzing;
pub(crate) mod health;
pub(crate) mod idle;
pub(crate) mod inline;
pub(crate) mod poll_until_idle;
pub(crate) mod request_buffer;

use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Extensions, HeaderMap, HeaderName, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use prost::Message;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use types::limits::REQUEST_TIMEOUT;

use super::grpc::inline::{InlineHandler, UnaryMethod};
use super::grpc::request_buffer::{BufferUntil, BufferedBody, MemoryBudget};
use super::listener::ApiConnection;

static TIMEOUT_HEADER: HeaderName = HeaderName::from_static("grpc-timeout");
/// Memory reserved per unauthenticated stream for responses that the client does not read.
const OPEN_STREAM_BYTES: usize = 1_024 * 1_024;

/// The response future of a tonic-generated service.
type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// The services of one port.
pub(crate) struct Services {
    routes: Vec<Route>,
    budget: MemoryBudget,
    is_known: Box<dyn Fn(&Extensions) -> bool + Send + Sync>,
}

/// How a method's requests are buffered before dispatch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MethodKind {
    /// The request is a single message.
    Unary,
    /// A request stream whose caller is authenticated after the first message.
    Stream,
    /// A request stream that needs no authentication. It reserves memory for as long as it is open.
    OpenStream,
}

struct Route {
    /// The full service name, such as `chancery.kms.v1.CryptoService`.
    service: &'static str,
    methods: &'static [(&'static str, MethodKind)],
    inline_handlers: Vec<(&'static str, Box<dyn InlineHandler>)>,
    handler: Box<dyn Fn(Request<BufferedBody>) -> ResponseFuture + Send + Sync>,
}

impl Services {
    /// Creates an empty router. `is_known` decides from a connection's credentials whether its client has priority when
    /// resources are scarce. It grants no access.
    pub(crate) fn new(is_known: impl Fn(&Extensions) -> bool + Send + Sync + 'static) -> Self {
        Self { routes: Vec::new(), budget: MemoryBudget::default(), is_known: Box::new(is_known) }
    }

    /// Adds a service whose methods are all [`MethodKind::Unary`].
    pub(crate) fn with<S>(self, service: S) -> Self
    where
        S: Service<Request<BufferedBody>, Future = ResponseFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        self.with_methods(service, &[])
    }

    /// Adds a service, with a list of its methods that are not unary.
    pub(crate) fn with_methods<S>(mut self, service: S, methods: &'static [(&'static str, MethodKind)]) -> Self
    where
        S: Service<Request<BufferedBody>, Future = ResponseFuture> + NamedService + Clone + Send + Sync + 'static,
    {
        // A generated service is always ready.
        let handler = Box::new(move |request| service.clone().call(request));
        self.routes.push(Route { service: S::NAME, methods, inline_handlers: Vec::new(), handler });
        self
    }

    /// The full names of the services added so far.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.routes.iter().map(|route| route.service)
    }

    /// Runs the method `name` (`Service.Method`) inline, because it takes less time than spawning a task. Its service
    /// must already have been added.
    pub(crate) fn with_inline<S, Q, A>(mut self, name: &'static str, service: S, method: UnaryMethod<S, Q, A>) -> Self
    where
        S: Send + Sync + 'static,
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let (service_name, name) = name.split_once('.').unwrap_or_default();
        let route = self.routes.iter_mut().find(|route| route.service.rsplit('.').next() == Some(service_name));
        debug_assert!(route.is_some(), "service `{service_name}` has not been added");
        if let Some(route) = route {
            route.inline_handlers.push((name, Box::new((service, method))));
        }
        self
    }

    /// Handles a call. An inline method runs in the current task if `has_time` returns true. Any other call gets its
    /// own task, so that one connection can use all cores. Dropping the future cancels the call.
    ///
    /// # Errors
    /// Fails if the service is unknown, the memory budget is exhausted, the handler panics, or an inline method returns
    /// an error.
    pub(crate) async fn dispatch(
        &self,
        request: Box<Request<Incoming>>,
        has_time: impl FnOnce() -> bool,
    ) -> Result<Response<Body>, Status> {
        let (route, method, inline) = self.find(request.uri().path())?;
        let (mut head, body) = request.into_parts();
        let is_known = || (self.is_known)(&head.extensions);
        // Checked per call until it succeeds: a client can enroll, and the node can unseal, after the handshake.
        if let Some(ApiConnection { slot, .. }) = head.extensions.get::<ApiConnection>()
            && !slot.is_protected()
            && is_known()
        {
            slot.protect();
        }
        let (body, reservation) = match method {
            MethodKind::Unary => (BufferedBody::read(body, BufferUntil::End, &self.budget, is_known).await?, None),
            MethodKind::Stream => {
                (BufferedBody::read(body, BufferUntil::FirstMessage, &self.budget, is_known).await?, None)
            }
            MethodKind::OpenStream => {
                (BufferedBody::unbuffered(body), Some(self.budget.reserve(OPEN_STREAM_BYTES, is_known)?))
            }
        };
        if let Some(pending) =
            inline.filter(|_| has_time()).and_then(|inline| inline.try_call(&mut head, body.buffered()))
        {
            drop((head, body));
            return pending.await;
        }
        let pending = tokio::spawn((route.handler)(Request::from_parts(head, body)));
        // The panic hook has already logged the cause.
        let Ok(response) = AbortOnDropHandle::new(pending)
            .await
            .map_err(|_| Status::internal("the request handler failed unexpectedly"))?;
        let Some(reservation) = reservation else { return Ok(response) };
        let keep_reservation = move |frame| {
            let _reservation = &reservation;
            frame
        };
        Ok(response.map(|body| Body::new(body.map_frame(keep_reservation))))
    }

    fn find(&self, path: &str) -> Result<(&Route, MethodKind, Option<&dyn InlineHandler>), Status> {
        let (service, name) = path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or_default();
        let route = self.routes.iter().find(|route| route.service == service);
        let route = route.ok_or_else(|| Status::unimplemented("unknown service"))?;
        let listed = route.methods.iter().find(|(listed, _)| *listed == name);
        let inline = route.inline_handlers.iter().find(|(listed, _)| *listed == name);
        Ok((route, listed.map_or(MethodKind::Unary, |(_, method)| *method), inline.map(|(_, inline)| &**inline)))
    }
}

/// Returns the time within which the response must start: the caller's timeout, capped at the node's limit.
pub(crate) fn request_timeout(headers: &HeaderMap) -> Duration {
    parse_grpc_timeout(headers).unwrap_or(Duration::MAX).min(REQUEST_TIMEOUT.to_std())
}

/// Parses `grpc-timeout`: up to eight digits and a unit (gRPC over HTTP/2, "Requests"). Returns `None` if it is absent
/// or invalid.
fn parse_grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(&TIMEOUT_HEADER)?.as_bytes().split_last()?;
    let count: u32 = str::from_utf8(digits).ok().filter(|digits| digits.len() <= 8)?.parse().ok()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(count))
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
