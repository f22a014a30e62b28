//! Serves the JSON API over HTTP/1.1. HTTP/2 requests share their connection code with gRPC.

use std::pin::pin;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;
use types::limits::CONNECTION_IDLE_TIMEOUT;

use crate::frontend::ApiStream;

/// Limits the size of a request's headers, and the memory of an idle connection.
const BUFFER_BYTES_MAX: usize = 64 * 1_024;

/// Serves one connection until the client closes it, it is idle for too long, or `stop` is canceled.
pub(crate) async fn serve_http1(stream: ApiStream, router: Router, stop: CancellationToken) {
    let connect_info = stream.connect_info();
    let service = service_fn(|mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(connect_info.clone());
        router.clone().oneshot(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timer also runs between requests.
        .header_read_timeout(CONNECTION_IDLE_TIMEOUT.to_std())
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "connection failed");
    }
}
