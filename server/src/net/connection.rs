//! HTTP/2 on the API's connections: one task for a connection and its streams (ADR 0020).
//!
//! Streams share their connection's state under one lock, and an Encrypt computes for less time than it takes to move that state to another core and
//! back. So a connection reads what has come, carries out what is brief, and writes all answers at once. Which calls are brief, [`Services`] knows.

use std::convert::Infallible;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::transport::server::Connected;
use types::limits::{RAPID_RESETS_MAX, STREAMS_PER_CONNECTION_MAX};

use super::idle::{IdleAction, IdleTimer};
use super::services::{Services, time_of};
use super::settling::settling;
use crate::round;

/// A silent connection is asked after so long whether it is still there.
const PING_AFTER: Duration = Duration::from_secs(20);
/// And has so long to answer.
const PING_PATIENCE: Duration = Duration::from_secs(10);
/// When a connection has worked for so long in one round, its other calls get tasks of their own, among which everybody else has turns.
pub(super) const STRETCH: Duration = Duration::from_millis(5);

/// Serves connections until `stop`; then they take no more calls, and it waits for those under way.
pub(crate) async fn serve<Io>(incoming: impl Stream<Item = io::Result<Io>>, services: Services, stop: CancellationToken)
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let (services, connections) = (Arc::new(services), TaskTracker::new());
    let accepting = incoming.take_until(stop.cancelled()).for_each(|accepted| {
        match accepted {
            Ok(io) => drop(connections.spawn(connection(io, Arc::clone(&services), stop.child_token()))),
            Err(error) => tracing::debug!(%error, "cannot accept a connection"),
        }
        std::future::ready(())
    });
    accepting.await;
    connections.close();
    connections.wait().await;
}

async fn connection<Io>(io: Io, services: Arc<Services>, stop: CancellationToken)
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let (proved, opened) = (io.connect_info(), Opened::default());
    let shared = Arc::new(Shared { services, round_began: Mutex::new(Instant::now()) });
    let service = service_fn(|mut request: http::Request<_>| {
        request.extensions_mut().insert(proved.clone());
        // Boxed, or each future on its way would have room for it.
        let (shared, time, request) = (Arc::clone(&shared), time_of(request.headers()), Box::new(request));
        async move {
            let answer = pin!(shared.services.answer(request, || shared.round_began().elapsed() < STRETCH));
            let answer = tokio::time::timeout(time, answer).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the call's time is up")));
            Ok::<_, Infallible>(answer.unwrap_or_else(Status::into_http))
        }
    });
    let http = http2::Builder::new(opened.clone())
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_pending_accept_reset_streams(RAPID_RESETS_MAX)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_PATIENCE)
        .serve_connection(TokioIo::new(io), service);
    let (mut http, mut stop, mut streams) = (pin!(http), pin!(stop.cancelled().fuse()), FuturesUnordered::new());
    let mut idle = IdleTimer::new();
    let ended = settling(|cx| {
        *shared.round_began() = Instant::now();
        if stop.as_mut().poll(cx).is_ready() {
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
        // Answers that are ready leave before new calls are looked at.
        advance(&mut streams, cx);
        let ended = http.as_mut().poll(cx);
        // One that panics takes no other along.
        streams.extend(opened.take().into_iter().map(|stream| AssertUnwindSafe(stream).catch_unwind()));
        if !streams.is_empty() {
            idle.mark_busy();
        }
        advance(&mut streams, cx);
        ended
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, "a connection has failed");
    }
}

/// Takes each stream as far as it can go now. That has an end: nothing is read or written meanwhile.
fn advance(streams: &mut FuturesUnordered<impl Future>, cx: &mut Context<'_>) {
    // tokio's budget is that of one task, and these are many.
    round::of(|| while let Poll::Ready(Some(_)) = tokio::task::unconstrained(streams.next()).poll_unpin(cx) {});
}

/// What the calls of one connection share.
struct Shared {
    services: Arc<Services>,
    round_began: Mutex<Instant>,
}

impl Shared {
    fn round_began(&self) -> MutexGuard<'_, Instant> {
        self.round_began.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Streams that hyper has accepted and their connection has not taken up yet.
#[derive(Clone, Default)]
struct Opened(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl Opened {
    fn take(&self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Opened {
    fn execute(&self, stream: F) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Box::pin(stream));
    }
}
