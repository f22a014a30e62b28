//! Tests connection handling with a real HTTP/2 client on a socket and a service that the test controls.

use std::convert::Infallible;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::Request;
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kernel::http::memory_budget::MemoryBudget;
use kernel::node::drain::Drain;
use kernel::pipeline::context;
use kernel::pipeline::context::ResponseFuture;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Status};
use tracing::Instrument as _;
use tracing::instrument::Instrumented;

use super::connection::{INLINE_TIME_MAX, serve};
use super::inline::{INLINE_BYTES_MAX, InlineHandler};
use super::{Method, MethodKind, Router};
use crate::limits::{REQUEST_BYTES_MAX, REQUEST_TIMEOUT, STREAMS_PER_CONNECTION_MAX};

const INLINE: &str = "test.Service/Inline";
const SPAWNED: &str = "test.Service/Spawned";

#[tokio::test]
async fn inline_calls_run_concurrently_in_connection_task() {
    let _clock = pause_clock();
    for (path, is_shared) in [(INLINE, true), (SPAWNED, false)] {
        let mut server = TestServer::start().await;
        let mut calls = Vec::new();
        for _ in 0..STREAMS_PER_CONNECTION_MAX {
            calls.push(server.start_call(path).await);
        }
        assert_eq!(calls[0].1.task == calls[1].1.task, is_shared, "{path}");
        for (caller, call) in calls.into_iter().rev() {
            assert_eq!(call.respond(caller).await, Some(Code::Ok));
        }
    }
}

#[tokio::test]
async fn panic_does_not_affect_other_calls() {
    // On a busy machine, a running clock can use up the inline time, and the call then gets its own task.
    let _clock = pause_clock();
    for (path, expected) in [(INLINE, None), (SPAWNED, Some(Code::Internal))] {
        let mut server = TestServer::start().await;
        let (caller, call) = server.start_call(INLINE).await;
        let (panicking_caller, panicking_call) = server.start_call(path).await;
        drop(panicking_call);
        assert_eq!(panicking_caller.await.expect("should finish"), expected);
        assert_eq!(call.respond(caller).await, Some(Code::Ok));
    }
}

#[tokio::test]
async fn call_is_canceled_with_its_caller() {
    for path in [INLINE, SPAWNED] {
        let mut server = TestServer::start().await;
        let (caller, mut call) = server.start_call(path).await;
        caller.abort();
        let ended = tokio::time::timeout(REQUEST_TIMEOUT.to_std() / 2, call.respond_tx.closed()).await;
        ended.expect("the call is canceled before its timeout");
    }
}

#[tokio::test]
async fn call_fails_at_deadline() {
    for path in [INLINE, SPAWNED] {
        let server = TestServer::start().await;
        let ended = tokio::time::timeout(REQUEST_TIMEOUT.to_std() / 2, server.call(path, "20m")).await;
        assert_eq!(ended.expect("the caller's timeout applies").expect("should finish"), Some(Code::DeadlineExceeded));
    }
}

#[tokio::test]
async fn unknown_path_returns_unimplemented() {
    let server = TestServer::start().await;
    for path in ["", "test.Service", "test.Other/Inline", "/test.Service/Inline"] {
        assert_eq!(server.call(path, "1M").await.expect("should finish"), Some(Code::Unimplemented), "{path}");
    }
}

#[tokio::test]
async fn shutdown_drains_calls_in_progress() {
    let mut server = TestServer::start().await;
    let (caller, call) = server.start_call(INLINE).await;
    server.stop.cancel();
    // Wait until the client has received GOAWAY.
    while server.call("", "1M").await.expect("should finish").is_some() {}
    assert!(!server.serving.is_finished());
    assert_eq!(call.respond(caller).await, Some(Code::Ok));
    server.serving.await.expect("should finish");
}

#[tokio::test]
async fn large_or_late_calls_are_not_inlined() {
    let _clock = pause_clock();
    let mut server = TestServer::start().await;
    let (_caller, inline) = server.start_call(INLINE).await;
    drop(server.send_unfinished(INLINE, INLINE_BYTES_MAX));
    let long = server.calls.recv().await.expect("call arrives");
    assert_ne!(long.task, inline.task);
    let _callers = [(); 8].map(|()| server.call("test.Service/Slow", "1M"));
    let mut slow = Vec::new();
    while slow.len() < 8 {
        slow.extend(server.calls.recv().await);
    }
    assert!(slow[0].task == inline.task && slow.iter().any(|call| call.task != inline.task));
}

#[tokio::test]
async fn incomplete_requests_are_not_dispatched() {
    let mut server = TestServer::start().await;
    let (unary, end) = server.send_unfinished(SPAWNED, 100);
    let (stream, _keep_open) = server.send_unfinished("test.Service/Stream", 100);
    assert_eq!(
        server.calls.recv().await.expect("stream is dispatched after its first message").respond(stream).await,
        Some(Code::Ok)
    );
    assert!(server.calls.is_empty());
    drop(end);
    assert_eq!(
        server.calls.recv().await.expect("unary call is dispatched at the end of its body").respond(unary).await,
        Some(Code::Ok)
    );
}

#[tokio::test]
async fn stalled_clients_do_not_block_complete_requests() {
    for (path, bytes) in [(SPAWNED, REQUEST_BYTES_MAX), ("test.Service/Open", 0)] {
        let server = TestServer::start().await;
        let (callers, _ends): (Vec<_>, Vec<_>) = (0..200).map(|_| server.send_unfinished(path, bytes)).unzip();
        assert_eq!(
            futures::future::select_all(callers).await.0.expect("should finish"),
            Some(Code::Unavailable),
            "{path}"
        );
        // While the others are still sending, this request's message may arrive after its headers.
        let admitted =
            async { while server.call(INLINE, "1m").await.expect("should finish") != Some(Code::DeadlineExceeded) {} };
        tokio::time::timeout(std::time::Duration::from_secs(120), admitted)
            .await
            .expect("a complete request is still admitted");
    }
}

/// Pauses tokio's clock until the result is dropped. A blocking task keeps the clock from auto-advancing to the next
/// timer.
fn pause_clock() -> oneshot::Sender<()> {
    let (guard, dropped) = oneshot::channel();
    tokio::time::pause();
    tokio::task::spawn_blocking(|| dropped.blocking_recv());
    guard
}

struct TestServer {
    client: SendRequest<Body>,
    calls: mpsc::UnboundedReceiver<Call>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

/// A client task that returns the status code, or `None` if its stream is reset.
type Caller = JoinHandle<Option<Code>>;

/// A call that has reached the service. The handler panics if this is dropped without a response.
struct Call {
    task: tokio::task::Id,
    respond_tx: oneshot::Sender<()>,
}

struct TestService {
    calls: mpsc::UnboundedSender<Call>,
    is_slow: bool,
}

impl TestServer {
    async fn start() -> Self {
        let (server_socket, client_socket) = UnixStream::pair().expect("sockets");
        let (calls_tx, calls) = mpsc::unbounded_channel();
        let incoming = futures::stream::iter([server_socket]);
        let methods = [
            ("Inline", MethodKind::Unary, true),
            ("Slow", MethodKind::Unary, true),
            ("Spawned", MethodKind::Unary, false),
            ("Stream", MethodKind::Stream, false),
            ("Open", MethodKind::UnauthenticatedStream, false),
        ];
        let methods = methods.into_iter().map(|(name, kind, is_inline)| {
            let inline =
                is_inline.then(|| Box::new(TestService { calls: calls_tx.clone(), is_slow: name == "Slow" }) as _);
            let service = TestService { calls: calls_tx.clone(), is_slow: false };
            let handler = Box::new(move |request: Request<_>| {
                service.handle(request.extensions()).map(|()| Ok(Status::ok("").into_http())).boxed()
            });
            (format!("/test.Service/{name}"), Method { kind, handler, inline })
        });
        let router = Router { node: None, methods: methods.collect(), fallback: None, budget: MemoryBudget::default() };
        let stop = CancellationToken::new();
        let serving = tokio::spawn(serve(incoming, router, Drain::new(&stop)));
        let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(client_socket)).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self { client, calls, stop, serving }
    }

    fn call(&self, path: &str, timeout: &str) -> Caller {
        self.call_with(path, timeout, Body::new(Full::new(Bytes::from_static(&[0; 5]))))
    }

    /// Sends a complete message of `bytes` bytes, an even number. The request stays open until the returned sender is
    /// dropped.
    fn send_unfinished(&self, path: &str, bytes: usize) -> (Caller, oneshot::Sender<()>) {
        let message =
            [&[0][..], &u32::try_from(bytes).expect("small").to_be_bytes(), &[8, 0].repeat(bytes / 2)].concat();
        let (end, ended) = oneshot::channel();
        let frames = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(message)))]);
        let body = StreamBody::new(frames.chain(futures::stream::pending().take_until(ended)));
        (self.call_with(path, "1M", Body::new(body)), end)
    }

    fn call_with(&self, path: &str, timeout: &str, body: Body) -> Caller {
        let request = Request::post(format!("http://node/{path}"))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", timeout)
            .body(body);
        let response = self.client.clone().send_request(request.expect("valid request"));
        tokio::spawn(async {
            Some(Status::from_header_map(response.await.ok()?.headers()).map_or(Code::Ok, |status| status.code()))
        })
    }

    async fn start_call(&mut self, path: &str) -> (Caller, Call) {
        (self.call(path, "1M"), self.calls.recv().await.expect("call arrives"))
    }
}

impl Call {
    async fn respond(self, caller: Caller) -> Option<Code> {
        self.respond_tx.send(()).expect("handler is still waiting");
        caller.await.expect("should finish")
    }
}

impl InlineHandler for TestService {
    fn call(&self, head: &http::request::Parts, _: &[u8]) -> Instrumented<ResponseFuture<'_, Vec<u8>>> {
        self.handle(&head.extensions).map(|()| Ok(context::Response::new(Vec::new()))).boxed().in_current_span()
    }
}

impl TestService {
    fn handle(&self, extensions: &http::Extensions) -> BoxFuture<'static, ()> {
        assert!(extensions.get::<UdsConnectInfo>().is_some(), "every request carries its connection info");
        let calls_tx = self.calls.clone();
        let is_slow = self.is_slow;
        let (respond_tx, respond_rx) = oneshot::channel();
        Box::pin(async move {
            assert!(calls_tx.send(Call { task: tokio::task::id(), respond_tx }).is_ok());
            if is_slow {
                tokio::time::advance(INLINE_TIME_MAX).await;
            }
            respond_rx.await.expect("intentional panic");
        })
    }
}
