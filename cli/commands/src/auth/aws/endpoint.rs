//! The loopback endpoint of the container credentials provider in AWS's SDKs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::serve::{IncomingStream, Listener};
use chancery_client::proto::access::v1::AwsCredentials;
use cli_common::output::{note, printable};
use cli_common::{Exit, Failure};
use daemon::{ConnectionLimiter, ConnectionSlot, LimitedStream};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of connections, half of macOS's default limit on open files. One more closes the oldest
/// unauthenticated connection.
const CONNECTIONS_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Gets new credentials from the cluster.
type Fetch = Box<dyn Fn() -> BoxFuture<'static, Result<AwsCredentials, Failure>> + Send + Sync>;

/// A running endpoint. Dropping it closes the port.
pub(super) struct Endpoint {
    /// The value of the `Authorization` header that a request needs.
    pub(super) token: String,
    address: SocketAddr,
    _server: AbortOnDropHandle<io::Result<()>>,
}

impl Endpoint {
    /// Listens on `address`, and calls `fetch` for each authorized request.
    pub(super) async fn listen(address: SocketAddr, fetch: Fetch) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::new(Exit::Failed, format!("cannot listen on {address}: {error}"));
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let token = hex::encode(crypto::entropy::array::<32>());
        let shared = Arc::new((token.clone(), fetch));
        let router: Router = Router::new().fallback(move |ConnectInfo(Slot(slot)), headers: HeaderMap| async move {
            let (status, body) = respond(&headers, &slot, &shared.0, &shared.1).await;
            (status, [(CONTENT_TYPE, "application/json"), (CONNECTION, "close")], body.to_string())
        });
        let limiter = ConnectionLimiter::new("credentials", CONNECTIONS_MAX, CONNECTIONS_MAX, IDLE_TIMEOUT);
        let service = router.into_make_service_with_connect_info::<Slot>();
        let server = axum::serve(LimitedListener { listener, limiter }, service).into_future();
        Ok(Self { token, address, _server: AbortOnDropHandle::new(tokio::spawn(server)) })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }
}

async fn respond(headers: &HeaderMap, slot: &ConnectionSlot, token: &str, fetch: &Fetch) -> (StatusCode, Value) {
    let error = |code: &str, message: &str| json!({ "Code": code, "Message": message });
    if !headers.get(AUTHORIZATION).is_some_and(|sent| crypto::constant_time::eq(sent.as_bytes(), token.as_bytes())) {
        return (StatusCode::UNAUTHORIZED, error("Unauthorized", "the authorization token is missing or wrong"));
    }
    slot.protect();
    match fetch().await {
        Ok(credentials) => (StatusCode::OK, super::document(&credentials, "Token")),
        Err(failure) => {
            note(&format!("warning: cannot get AWS credentials: {}", printable(failure.message())));
            // The SDKs retry a 503.
            let is_transient = failure.exit() == Exit::Unavailable;
            let status = if is_transient { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::FORBIDDEN };
            (status, error("CredentialsUnavailable", failure.message()))
        }
    }
}

/// A listener on which idle connections cannot use up the process's open files.
struct LimitedListener {
    listener: TcpListener,
    limiter: ConnectionLimiter,
}

impl Listener for LimitedListener {
    type Io = LimitedStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        self.limiter.accept_tcp(&self.listener).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The slot of a request's connection.
#[derive(Clone)]
struct Slot(ConnectionSlot);

impl Connected<IncomingStream<'_, LimitedListener>> for Slot {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        Self(stream.io().slot().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// Answers one call of the endpoint's `fetch`.
    type Call = oneshot::Sender<Result<AwsCredentials, Failure>>;

    async fn start() -> (Endpoint, mpsc::UnboundedReceiver<Call>) {
        let (sender, calls) = mpsc::unbounded_channel();
        let fetch = move || {
            let (call, result) = oneshot::channel();
            sender.send(call).unwrap();
            result.map(Result::unwrap).boxed()
        };
        (Endpoint::listen((Ipv4Addr::LOCALHOST, 0).into(), Box::new(fetch)).await.unwrap(), calls)
    }

    async fn get(endpoint: &Endpoint, header: &str) -> String {
        let mut stream = TcpStream::connect(endpoint.address).await.unwrap();
        let mut response = String::new();
        stream.write_all(format!("GET / HTTP/1.1\r\n{header}\r\n\r\n").as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    fn credentials(session_token: &str) -> AwsCredentials {
        AwsCredentials { session_token: session_token.to_owned(), ..Default::default() }
    }

    #[tokio::test]
    async fn request_needs_the_token() {
        let (endpoint, calls) = start().await;
        let (other, _) = start().await;
        drop(calls);
        let header = |token: &str| format!("Authorization: {token}");
        for header in ["Host: localhost".to_owned(), header(""), header(&endpoint.token[1..]), header(&other.token)] {
            assert!(get(&endpoint, &header).await.starts_with("HTTP/1.1 401"), "{header}");
        }
    }

    #[tokio::test]
    async fn each_request_asks_the_cluster() {
        let (endpoint, mut calls) = start().await;
        let header = format!("Authorization: {}", endpoint.token);
        for (result, status, text) in [
            (Ok(credentials("first")), "200", r#""Token":"first""#),
            (Err(Failure::new(Exit::Denied, "quarantined")), "403", r#""Message":"quarantined""#),
            (Err(Failure::new(Exit::Unavailable, "sealed")), "503", r#""Message":"sealed""#),
            (Ok(credentials("second")), "200", r#""Token":"second""#),
        ] {
            let answer = async { calls.recv().await.unwrap().send(result).unwrap() };
            let (response, ()) = tokio::join!(get(&endpoint, &header), answer);
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text), "{response}");
        }
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_before_an_authorized_request() {
        let (endpoint, mut calls) = start().await;
        let header = format!("Authorization: {}", endpoint.token);
        let flood = async {
            let call = calls.recv().await.unwrap();
            let mut idle = Vec::new();
            for _ in 0..CONNECTIONS_MAX {
                idle.push(TcpStream::connect(endpoint.address).await.unwrap());
            }
            assert_eq!(idle[0].read(&mut [0]).await.unwrap_or(0), 0);
            assert!(get(&endpoint, "Host: localhost").await.starts_with("HTTP/1.1 401"));
            call.send(Ok(credentials("first"))).unwrap();
        };
        let (response, ()) = tokio::join!(get(&endpoint, &header), flood);
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}
