//! A real HTTP/2 client over a socket, and a service whose answers the test gives.

use std::convert::Infallible;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Status};
use types::limits::{REQUEST_BYTES_MAX, REQUEST_TIMEOUT, STREAMS_PER_CONNECTION_MAX};

use super::arriving::Arrived;
use super::brief::BRIEF_BYTES;
use super::connection::STRETCH;
use super::{Method, Services, serve};

const BRIEF: &str = "test.Asking/Brief";
const LONG: &str = "test.Asking/Long";
const METHODS: &[(&str, Method)] = &[("Stream", Method::Stream), ("Open", Method::OpenStream)];

#[tokio::test]
async fn brief_calls_share_their_connections_task_and_wait_for_no_other() {
    let _clock = stop_the_clock();
    for (path, is_shared) in [(BRIEF, true), (LONG, false)] {
        let (mut port, mut calls) = (Port::open().await, Vec::new());
        for _ in 0..STREAMS_PER_CONNECTION_MAX {
            calls.push(port.under_way(path).await);
        }
        assert_eq!(calls[0].1.task == calls[1].1.task, is_shared, "{path}");
        for (caller, call) in calls.into_iter().rev() {
            assert_eq!(call.answered(caller).await, Some(Code::Ok));
        }
    }
}

#[tokio::test]
async fn a_call_that_panics_takes_no_other_along() {
    for (path, told) in [(BRIEF, None), (LONG, Some(Code::Internal))] {
        let mut port = Port::open().await;
        let (caller, call) = port.under_way(BRIEF).await;
        let (unlucky, broken) = port.under_way(path).await;
        drop(broken);
        assert_eq!(unlucky.await.expect("ends"), told);
        assert_eq!(call.answered(caller).await, Some(Code::Ok));
    }
}

#[tokio::test]
async fn a_call_ends_when_its_caller_has_gone() {
    for path in [BRIEF, LONG] {
        let mut port = Port::open().await;
        let (caller, mut call) = port.under_way(path).await;
        caller.abort();
        let ended = tokio::time::timeout(REQUEST_TIMEOUT.to_std() / 2, call.answer.closed()).await;
        ended.expect("and not only when its time is up");
    }
}

#[tokio::test]
async fn a_call_ends_when_its_time_is_up() {
    for path in [BRIEF, LONG] {
        let port = Port::open().await;
        let ended = tokio::time::timeout(REQUEST_TIMEOUT.to_std() / 2, port.call(path, "20m")).await;
        assert_eq!(ended.expect("its own time counts").expect("ends"), Some(Code::DeadlineExceeded));
    }
}

#[tokio::test]
async fn what_no_service_answers_is_unimplemented() {
    let port = Port::open().await;
    for path in ["", "test.Asking", "test.Other/Brief", "/test.Asking/Brief"] {
        assert_eq!(port.call(path, "1M").await.expect("ends"), Some(Code::Unimplemented), "{path}");
    }
}

#[tokio::test]
async fn a_port_that_stops_answers_what_is_under_way_and_then_ends() {
    let mut port = Port::open().await;
    let (caller, call) = port.under_way(BRIEF).await;
    port.stop.cancel();
    // Until the client has heard of it.
    while port.call("", "1M").await.expect("ends").is_some() {}
    assert!(!port.serving.is_finished());
    assert_eq!(call.answered(caller).await, Some(Code::Ok));
    port.serving.await.expect("ends");
}

#[tokio::test]
async fn no_call_is_brief_that_is_long_or_comes_after_a_stretch_of_work() {
    let _clock = stop_the_clock();
    let mut port = Port::open().await;
    let (_caller, brief) = port.under_way(BRIEF).await;
    drop(port.sending(BRIEF, BRIEF_BYTES));
    let long = port.calls.recv().await.expect("it arrives");
    assert_ne!(long.task, brief.task);
    let _callers = [(); 8].map(|()| port.call("test.Asking/Slow", "1M"));
    let mut slow = Vec::new();
    while slow.len() < 8 {
        slow.extend(port.calls.recv().await);
    }
    assert!(slow[0].task == brief.task && slow.iter().any(|call| call.task != brief.task));
}

#[tokio::test]
async fn nothing_is_decoded_while_its_sender_can_still_make_it_wait() {
    let mut port = Port::open().await;
    let (unary, end) = port.sending(LONG, 100);
    let (stream, _goes_on) = port.sending("test.Asking/Stream", 100);
    assert_eq!(port.calls.recv().await.expect("after one message").answered(stream).await, Some(Code::Ok));
    assert!(port.calls.is_empty());
    drop(end);
    assert_eq!(port.calls.recv().await.expect("at its end").answered(unary).await, Some(Code::Ok));
}

#[tokio::test]
async fn strangers_who_never_finish_are_refused_and_whole_requests_are_still_answered() {
    for (path, bytes) in [(LONG, REQUEST_BYTES_MAX), ("test.Asking/Open", 0)] {
        let port = Port::open().await;
        let (callers, _ends): (Vec<_>, Vec<_>) = (0..200).map(|_| port.sending(path, bytes)).unzip();
        assert_eq!(futures::future::select_all(callers).await.0.expect("ends"), Some(Code::Unavailable), "{path}");
        assert_eq!(port.call(BRIEF, "1m").await.expect("ends"), Some(Code::DeadlineExceeded), "it was let in");
    }
}

/// Until this is dropped, tokio's clock moves only when it is told to: while something blocks, it does not jump to the next timer.
fn stop_the_clock() -> oneshot::Sender<()> {
    let (held, dropped) = oneshot::channel();
    tokio::time::pause();
    tokio::task::spawn_blocking(|| dropped.blocking_recv());
    held
}

struct Port {
    client: SendRequest<Body>,
    calls: mpsc::UnboundedReceiver<Call>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

/// Gets a status, or none when its stream is reset.
type Caller = JoinHandle<Option<Code>>;

/// One that has reached the service, which panics when this is dropped.
struct Call {
    task: tokio::task::Id,
    answer: oneshot::Sender<()>,
}

#[derive(Clone)]
struct Asking(mpsc::UnboundedSender<Call>);

impl Port {
    async fn open() -> Self {
        let ((ours, theirs), (asked, calls)) = (UnixStream::pair().expect("sockets"), mpsc::unbounded_channel());
        let incoming = futures::stream::iter([Ok(ours)]).chain(futures::stream::pending());
        let (asking, stop) = (Asking(asked), CancellationToken::new());
        let services = Services::new(|_| false)
            .with_methods(asking.clone(), METHODS)
            .brief::<_, (), ()>("Asking.Brief", asking.clone(), |asking, call| {
                asking.ask(call.extensions(), false).map(Err).boxed()
            })
            .brief::<_, (), ()>("Asking.Slow", asking, |asking, call| {
                asking.ask(call.extensions(), true).map(Err).boxed()
            });
        let serving = tokio::spawn(serve(incoming, services, stop.clone()));
        let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(theirs)).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self { client, calls, stop, serving }
    }

    fn call(&self, path: &str, time: &str) -> Caller {
        self.call_with(path, time, Body::new(Full::new(Bytes::from_static(&[0; 5]))))
    }

    /// A whole message of so many bytes, an even number, in a request that ends when the sender is dropped.
    fn sending(&self, path: &str, bytes: usize) -> (Caller, oneshot::Sender<()>) {
        let message =
            [&[0][..], &u32::try_from(bytes).expect("small").to_be_bytes(), &[8, 0].repeat(bytes / 2)].concat();
        let (end, ended) = oneshot::channel();
        let frames = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(message)))]);
        let body = StreamBody::new(frames.chain(futures::stream::pending().take_until(ended)));
        (self.call_with(path, "1M", Body::new(body)), end)
    }

    fn call_with(&self, path: &str, time: &str, body: Body) -> Caller {
        let request = Request::post(format!("http://node/{path}")).header("grpc-timeout", time).body(body);
        let answer = self.client.clone().send_request(request.expect("a request"));
        tokio::spawn(async { Some(Status::from_header_map(answer.await.ok()?.headers())?.code()) })
    }

    async fn under_way(&mut self, path: &str) -> (Caller, Call) {
        (self.call(path, "1M"), self.calls.recv().await.expect("it arrives"))
    }
}

impl Call {
    async fn answered(self, caller: Caller) -> Option<Code> {
        self.answer.send(()).expect("it still waits");
        caller.await.expect("ends")
    }
}

impl tonic::server::NamedService for Asking {
    const NAME: &'static str = "test.Asking";
}

impl tonic::codegen::Service<Request<Arrived>> for Asking {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Arrived>) -> Self::Future {
        self.ask(request.extensions(), false).map(|status| Ok(status.into_http())).boxed()
    }
}

impl Asking {
    fn ask(&self, proved: &http::Extensions, is_slow: bool) -> BoxFuture<'static, Status> {
        assert!(proved.get::<UdsConnectInfo>().is_some(), "each says what its connection proved");
        let (asked, (answer, told)) = (self.0.clone(), oneshot::channel());
        Box::pin(async move {
            assert!(asked.send(Call { task: tokio::task::id(), answer }).is_ok());
            if is_slow {
                tokio::time::advance(STRETCH).await;
            }
            told.await.expect("as a test");
            Status::ok("")
        })
    }
}
