//! From the path of a gRPC call to the service that answers it.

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

use super::arriving::{Arrived, Room, Until};
use super::brief::{Brief, Unary};
use super::listener::ApiConnection;

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// What is counted for answers that their caller does not read.
const UNREAD_BYTES: usize = 1_024 * 1_024;

/// What a service that tonic has generated makes of a request.
type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// The services of one port.
pub(crate) struct Services {
    routes: Vec<Route>,
    room: Room,
    is_known: Box<dyn Fn(&Extensions) -> bool + Send + Sync>,
}

/// How the calls of a method are served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    /// One message.
    Usual,
    /// Many messages; its caller is authenticated after the first.
    Stream,
    /// Many messages, from anybody: it takes room for as long as it lasts.
    OpenStream,
}

struct Route {
    /// With its package: `chancery.kms.v1.CryptoService`.
    service: &'static str,
    methods: &'static [(&'static str, Method)],
    brief: Vec<(&'static str, Box<dyn Brief>)>,
    handler: Box<dyn Fn(Request<Arrived>) -> Answer + Send + Sync>,
}

impl Services {
    /// None yet. `is_known` says by what a connection has proved whether its caller gets room where that is short; it admits nobody.
    pub(crate) fn new(is_known: impl Fn(&Extensions) -> bool + Send + Sync + 'static) -> Self {
        Self { routes: Vec::new(), room: Room::default(), is_known: Box::new(is_known) }
    }

    /// Adds a service whose methods are all [`Method::Usual`].
    pub(crate) fn with<S>(self, service: S) -> Self
    where
        S: Service<Request<Arrived>, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        self.with_methods(service, &[])
    }

    /// Adds one of which these are not.
    pub(crate) fn with_methods<S>(mut self, service: S, methods: &'static [(&'static str, Method)]) -> Self
    where
        S: Service<Request<Arrived>, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        // A generated service is always ready.
        let handler = Box::new(move |request| service.clone().call(request));
        self.routes.push(Route { service: S::NAME, methods, brief: Vec::new(), handler });
        self
    }

    /// The full names of the services added so far.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.routes.iter().map(|route| route.service)
    }

    /// Says of `Service.Method`, whose service has been added, that it computes for microseconds: handing a call over would cost more.
    pub(crate) fn brief<S, Q, A>(mut self, name: &'static str, service: S, method: Unary<S, Q, A>) -> Self
    where
        S: Send + Sync + 'static,
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let (of, name) = name.split_once('.').unwrap_or_default();
        let route = self.routes.iter_mut().find(|route| route.service.rsplit('.').next() == Some(of));
        debug_assert!(route.is_some(), "`{of}` has not been added");
        if let Some(route) = route {
            route.brief.push((name, Box::new((service, method))));
        }
        self
    }

    /// Answers a call: a brief one in this task, if that still `has_time`; any other in its own, so that those of one connection use all cores. It ends
    /// when this is dropped.
    ///
    /// # Errors
    /// When there is no such service or no room, when the call broke off, and what a brief one is refused with.
    pub(super) async fn answer(
        &self,
        request: Box<Request<Incoming>>,
        has_time: impl FnOnce() -> bool,
    ) -> Result<Response<Body>, Status> {
        let (route, method, brief) = self.find(request.uri().path())?;
        let (mut head, body) = request.into_parts();
        let is_known = || (self.is_known)(&head.extensions);
        // Checked per call until it succeeds: a client can enroll, and the node can unseal, after the handshake.
        if let Some(ApiConnection { slot, .. }) = head.extensions.get::<ApiConnection>()
            && !slot.is_protected()
            && is_known()
        {
            slot.protect();
        }
        let (body, held) = match method {
            Method::Usual => (Arrived::of(body, Until::End, &self.room, is_known).await?, None),
            Method::Stream => (Arrived::of(body, Until::FirstMessage, &self.room, is_known).await?, None),
            Method::OpenStream => (Arrived::later(body), Some(self.room.hold(UNREAD_BYTES, is_known)?)),
        };
        if let Some(answer) = brief.filter(|_| has_time()).and_then(|brief| brief.begin(&mut head, body.come())) {
            drop((head, body));
            return answer.await;
        }
        let answer = tokio::spawn((route.handler)(Request::from_parts(head, body)));
        // Why is in the log already: whoever panics says so.
        let Ok(response) = AbortOnDropHandle::new(answer).await.map_err(|_| Status::internal("the call broke off"))?;
        let Some(held) = held else { return Ok(response) };
        let holding = move |frame| {
            let _held = &held;
            frame
        };
        Ok(response.map(|body| Body::new(body.map_frame(holding))))
    }

    fn find(&self, path: &str) -> Result<(&Route, Method, Option<&dyn Brief>), Status> {
        let (service, name) = path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or_default();
        let route = self.routes.iter().find(|route| route.service == service);
        let route = route.ok_or_else(|| Status::unimplemented("there is no such service"))?;
        let listed = route.methods.iter().find(|(listed, _)| *listed == name);
        let brief = route.brief.iter().find(|(listed, _)| *listed == name);
        Ok((route, listed.map_or(Method::Usual, |(_, method)| *method), brief.map(|(_, brief)| &**brief)))
    }
}

/// The time by which an answer must have begun: what its caller has asked for, up to the node's own bound.
pub(super) fn time_of(headers: &HeaderMap) -> Duration {
    time_asked(headers).unwrap_or(Duration::MAX).min(REQUEST_TIMEOUT.to_std())
}

/// `grpc-timeout`: at most eight digits and a unit (gRPC over HTTP/2, "Requests"). None for anything else.
fn time_asked(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(&TIMEOUT)?.as_bytes().split_last()?;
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
    fn a_calls_time_is_read_in_every_unit_and_nonsense_is_none() {
        let asked = |value: &[u8]| {
            let request = Request::builder().header("grpc-timeout", value).body(()).expect("a header");
            assert!(time_of(request.headers()) <= REQUEST_TIMEOUT.to_std());
            time_asked(request.headers()).map(|time| format!("{time:?}"))
        };
        for (value, time) in
            [("99999999H", "359999996400s"), ("2M", "120s"), ("3S", "3s"), ("4m", "4ms"), ("5u", "5µs"), ("0n", "0ns")]
        {
            assert_eq!(asked(value.as_bytes()).as_deref(), Some(time));
        }
        for value in [&b""[..], b"S", b"5", b"5s", b"-5S", b"1.5S", b"123456789n", b"\xffS", b"5\xff"] {
            assert_eq!(asked(value), None, "{value:?}");
        }
    }
}
