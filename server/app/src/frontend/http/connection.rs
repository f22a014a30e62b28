//! Serves HTTP/1.1 on any port. HTTP/2 requests share their connection code with gRPC.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use futures::TryFutureExt as _;
use http::HeaderValue;
use http::header::CONNECTION;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kernel::node::drain::Drain;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::ServiceExt as _;

use crate::frontend::listener::wait_to_close;
use crate::limits::CONNECTION_IDLE_TIMEOUT;

/// Limits the size of a request's headers, and the memory of an idle connection.
const BUFFER_BYTES_MAX: usize = 64 * 1_024;

/// Serves one connection until the client closes it, it is idle for too long, or its port closes. Each request gets
/// `connect_info` as an extension.
///
/// A draining node closes the connection after a response that announces this. It leaves an idle connection open for as
/// long as it can, because the client may already be sending the next request.
///
/// With `allows_half_close`, a client that stops sending still gets its response. A request then also continues after
/// its client has gone, so all of the port's routes need a timeout.
pub(crate) async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    connect_info: impl Clone + Send + Sync + 'static,
    router: Router,
    drain: Arc<Drain>,
    allows_half_close: bool,
) {
    let drain = &*drain;
    let has_request = AtomicBool::new(false);
    let service = service_fn(|mut request: http::Request<hyper::body::Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(connect_info.clone());
        router.clone().oneshot(request).map_ok(move |mut response| {
            if drain.is_active() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timer also runs between requests.
        .header_read_timeout(CONNECTION_IDLE_TIMEOUT.to_std())
        .max_buf_size(BUFFER_BYTES_MAX)
        // Hand-written clients, such as libmongocrypt, look for `Content-Length` in this spelling.
        .title_case_headers(true)
        .half_close(allows_half_close)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let result = tokio::select! {
        // Read a request that has already arrived before closing.
        biased;
        result = connection.as_mut() => result,
        () = wait_to_close(drain, &has_request) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "connection failed");
    }
}
