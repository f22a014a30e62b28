//! The plain HTTP server for the metrics and health checks of the agent and the Kubernetes plugins.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::ConnectionLimiter;

/// Returns the response to a request for a path.
pub type Responder = Arc<dyn Fn(&str) -> Response<String> + Send + Sync>;

/// Serves HTTP/1.1 until the future is dropped, which also closes its connections. A request's headers must arrive
/// within the limiter's idle timeout.
pub fn serve_status(listener: TcpListener, limiter: ConnectionLimiter, respond: Responder) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = limiter.accept_tcp(&listener).await;
            let respond = Arc::clone(&respond);
            let service = service_fn(move |request: Request<Incoming>| {
                std::future::ready(Ok::<_, Infallible>(respond(request.uri().path())))
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(limiter.idle_timeout)
                .serve_connection(TokioIo::new(stream), service);
            while connections.try_join_next().is_some() {}
            connections.spawn(connection);
        }
    })
}
