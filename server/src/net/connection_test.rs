//! A real HTTP/2 client over a socket, and a service whose answers the test gives.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Status};
use types::limits::{REQUEST_TIMEOUT, STREAMS_PER_CONNECTION_MAX};

use super::{Services, serve};

const BRIEF: &str = "test.Asking/Brief";
const LONG: &str = "test.Asking/Long";

#[tokio::test(flavor = "multi_thread")]
async fn brief_calls_share_their_connections_task_and_wait_for_no_other() {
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
        let (services, stop) = (Services::default().with_brief(Asking(asked), &["Brief"]), CancellationToken::new());
        let serving = tokio::spawn(serve(incoming, services, stop.clone()));
        let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(theirs)).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self { client, calls, stop, serving }
    }

    fn call(&self, path: &str, time: &str) -> Caller {
        let request = Request::post(format!("http://node/{path}")).header("grpc-timeout", time).body(Body::empty());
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

impl tonic::codegen::Service<Request<Incoming>> for Asking {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let (asked, (answer, told)) = (self.0.clone(), oneshot::channel());
        Box::pin(async move {
            assert!(asked.send(Call { task: tokio::task::id(), answer }).is_ok());
            told.await.expect("as a test");
            assert!(request.extensions().get::<UdsConnectInfo>().is_some(), "each says what its connection proved");
            Ok(Status::ok("").into_http())
        })
    }
}
