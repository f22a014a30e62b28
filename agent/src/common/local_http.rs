//! Plain HTTP/1.1 requests to services of this host: the Docker daemon and the instance metadata service.

use std::error::Error;
use std::io;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::http::request::Builder;
use hyper::{StatusCode, client};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 4 << 20;

/// Sends a request without a body over a new connection, and returns the status and body of the response.
///
/// # Errors
/// Returns the reason if the exchange fails, takes more than 5 seconds, or has a body above 4 MiB.
pub(crate) async fn send<S>(
    connect: impl Future<Output = io::Result<S>>,
    request: Builder,
) -> Result<(StatusCode, Bytes), String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let exchange = async {
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(connect.await?)).await?;
        let request = request.header("connection", "close").body(Empty::<Bytes>::new())?;
        let response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            Ok::<_, Box<dyn Error + Send + Sync>>((
                head.status,
                Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes(),
            ))
        };
        tokio::join!(response, connection).0
    };
    let result = tokio::time::timeout(TIMEOUT, exchange).await;
    result.map_err(|_| "no response within 5 seconds".to_owned())?.map_err(|error| error.to_string())
}
