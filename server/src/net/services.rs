//! From the path of a gRPC call to the service that answers it, within the call's time.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, Request, Response};
use hyper::body::Incoming;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use types::limits::REQUEST_TIMEOUT;

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// What a service that tonic has generated makes of a request.
type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Handler = Box<dyn Fn(Request<Incoming>) -> Answer + Send + Sync>;

/// The services of one port.
#[derive(Default)]
pub(crate) struct Services(Vec<Route>);

struct Route {
    /// With its package: `chancery.kms.v1.CryptoService`.
    service: &'static str,
    brief: &'static [&'static str],
    handler: Handler,
}

impl Services {
    /// Adds a service whose calls each have a task of their own, so that those of one connection use all cores.
    pub(crate) fn with<S>(self, service: S) -> Self
    where
        S: Service<Request<Incoming>, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        self.with_brief(service, &[])
    }

    /// Adds one with methods that compute for microseconds: their connection carries them out, for handing them over would cost more.
    pub(crate) fn with_brief<S>(mut self, service: S, brief: &'static [&'static str]) -> Self
    where
        S: Service<Request<Incoming>, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        // A generated service is always ready.
        self.0.push(Route { service: S::NAME, brief, handler: Box::new(move |request| service.clone().call(request)) });
        self
    }

    /// Answers a call. It ends when this is dropped, and when its time is up before the answer has begun.
    pub(super) fn answer(
        &self,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
        let time = time_of(request.headers());
        let answer = self.route(request);
        async move {
            let answered = tokio::time::timeout(time, answer).await;
            answered.unwrap_or_else(|_| Ok(Status::deadline_exceeded("the call's time is up").into_http()))
        }
    }

    fn route(&self, request: Request<Incoming>) -> Answer {
        let path = request.uri().path().strip_prefix('/');
        let (service, method) = path.and_then(|path| path.split_once('/')).unwrap_or_default();
        match self.0.iter().find(|route| route.service == service) {
            Some(route) if route.brief.contains(&method) => (route.handler)(request),
            Some(route) => apart((route.handler)(request)),
            None => Box::pin(async { Ok(Status::unimplemented("there is no such service").into_http()) }),
        }
    }
}

fn apart(answer: Answer) -> Answer {
    let task = AbortOnDropHandle::new(tokio::spawn(answer));
    Box::pin(async { task.await.unwrap_or_else(|_| Ok(Status::internal("the call broke off").into_http())) })
}

/// What its caller has asked for, up to the node's own bound.
fn time_of(headers: &HeaderMap) -> Duration {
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
