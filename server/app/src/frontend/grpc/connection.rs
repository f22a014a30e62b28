//! Serves HTTP/2 on API connections, with one task for a connection and its streams (ADR 0020).
//!
//! Streams share their connection's state under one lock, and an Encrypt takes less time than moving that state to
//! another core and back. So a connection task reads the available requests, runs the short ones inline, and writes all
//! responses at once. [`Router`] knows which methods run inline.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::wake_batch;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kernel::node::drain::Drain;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

use super::Router;
use super::idle::{IdleAction, IdleTimer};
use super::poll_until_idle::poll_until_idle;
use crate::frontend::listener::wait_to_close;
use crate::limits::{HEADER_LIST_BYTES_MAX, RAPID_RESETS_MAX, STREAMS_PER_CONNECTION_MAX};

/// Idle time after which a keepalive ping is sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// How long the client has to respond to a keepalive ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a connection runs calls inline in one poll. Further calls get their own tasks, so that other
/// connections are not starved.
pub(crate) const INLINE_TIME_MAX: Duration = Duration::from_millis(5);
/// A draining node sends no GOAWAY on a newer connection. Otherwise a client that keeps reaching this node would need a
/// handshake for every call.
const DRAIN_CONNECTION_AGE_MIN: Duration = Duration::from_secs(1);

/// Serves the `incoming` connections until all have closed. Once their port closes, they accept no more calls.
pub(in crate::frontend) async fn serve<Io>(incoming: impl Stream<Item = Io>, router: Router, drain: Arc<Drain>)
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let router = Arc::new(router);
    let connections = TaskTracker::new();
    let accepting = incoming.for_each(|io| {
        connections.spawn(serve_connection(io, Arc::clone(&router), Arc::clone(&drain)));
        std::future::ready(())
    });
    accepting.await;
    connections.close();
    connections.wait().await;
}

async fn serve_connection<Io>(io: Io, router: Arc<Router>, drain: Arc<Drain>)
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let connect_info = io.connect_info();
    let new_streams = StreamCollector::default();
    let shared = Arc::new(ConnectionState { router, poll_started: Mutex::new(Instant::now()) });
    let service = service_fn(|mut request: http::Request<_>| {
        request.extensions_mut().insert(connect_info.clone());
        let shared = Arc::clone(&shared);
        // Box the request, or every enclosing future would reserve space for it.
        let request = Box::new(request);
        async move {
            Ok::<_, Infallible>(
                shared.router.handle(request, || shared.poll_started.lock().elapsed() < INLINE_TIME_MAX).await,
            )
        }
    });
    let http = http2::Builder::new(new_streams.clone())
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(RAPID_RESETS_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .serve_connection(TokioIo::new(io), service);
    let mut http = pin!(http);
    let mut streams = FuturesUnordered::new();
    let established = Instant::now();
    let has_request = AtomicBool::new(false);
    let mut closing = pin!(wait_to_close(&drain, &has_request).fuse());
    let mut idle = IdleTimer::new();
    let result = poll_until_idle(|cx| {
        *shared.poll_started.lock() = Instant::now();
        if closing.as_mut().poll(cx).is_ready() {
            http.as_mut().graceful_shutdown();
        }
        if !streams.is_empty() {
            idle.mark_busy();
        }
        match idle.poll(cx) {
            Some(IdleAction::SendGoAway) => http.as_mut().graceful_shutdown(),
            Some(IdleAction::Close) => return Poll::Ready(Ok(())),
            None => {}
        }
        // Send ready responses before reading new requests.
        poll_streams(&mut streams, cx);
        let result = http.as_mut().poll(cx);
        let accepted = new_streams.take();
        if !accepted.is_empty() {
            has_request.store(true, Ordering::Relaxed);
            // GOAWAY precedes the response, so that the client's next call cannot cross it.
            if drain.is_active() && established.elapsed() >= DRAIN_CONNECTION_AGE_MIN {
                http.as_mut().graceful_shutdown();
            }
        }
        // A panic in one stream must not affect the others.
        streams.extend(accepted.into_iter().map(|stream| AssertUnwindSafe(stream).catch_unwind()));
        if !streams.is_empty() {
            idle.mark_busy();
        }
        poll_streams(&mut streams, cx);
        result
    });
    if let Err(error) = result.await {
        tracing::debug!(%error, "connection failed");
    }
}

/// Polls all streams until none can make progress. This terminates because no I/O happens in the meantime.
fn poll_streams(streams: &mut FuturesUnordered<impl Future>, cx: &mut Context<'_>) {
    // Disable tokio's cooperative budget, which is sized for one task and not for many streams.
    wake_batch::batch_wakes(|| {
        while let Poll::Ready(Some(_)) = tokio::task::unconstrained(streams.next()).poll_unpin(cx) {}
    });
}

/// State shared by the calls of one connection.
struct ConnectionState {
    router: Arc<Router>,
    poll_started: Mutex<Instant>,
}

/// An executor that collects the streams that hyper accepts, so that the connection task can poll them.
#[derive(Clone, Default)]
struct StreamCollector(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl StreamCollector {
    fn take(&self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamCollector {
    fn execute(&self, stream: F) {
        self.0.lock().push(Box::pin(stream));
    }
}
