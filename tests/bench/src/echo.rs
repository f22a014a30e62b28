//! The baseline for unary calls: a tonic echo server with the same mutual TLS, limits and message sizes as a node.
//!
//! It does no work between decoding a request and encoding the response, so any additional cost on a node is
//! Chancery's.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crypto::sign::P256Signer;
use launcher::now;
use proto::kms::v1 as wire;
use proto::rpc::Rpc;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;
use transport::tls::{CertificateSlot, Identity, PinSet, PinnedClientVerifier, server_config};
use types::{SpkiHash, limits};

use crate::{BoxError, child};

/// Bytes that a ciphertext adds to its plaintext: the header and the tag.
const CIPHERTEXT_OVERHEAD: usize = kms::HEADER_BYTES + crypto::aead::TAG_BYTES;

/// The echo server's listen address and SPKI hash.
#[derive(Serialize, Deserialize)]
pub(crate) struct EchoEndpoint {
    pub(crate) address: String,
    pub(crate) spki: String,
}

/// Runs the echo server until the parent stops it. Accepts only the client with the given SPKI hash.
pub(crate) async fn serve(client: &str) -> Result<(), BoxError> {
    let client = SpkiHash::from_hex(client).ok_or("invalid client SPKI hash")?;
    let identity = Identity::self_signed(&P256Signer::generate(), "echo", now())?;
    let clients = PinnedClientVerifier::new(PinSet::new([client]));
    let tls = server_config(CertificateSlot::new(&identity), clients)?;
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    child::send_to_parent(&EchoEndpoint {
        address: listener.local_addr()?.to_string(),
        spki: identity.spki().to_string(),
    })?;
    let stop = child::serve_parent_requests();
    let (connection_tx, connections) = tokio::sync::mpsc::channel(64);
    tokio::spawn(accept(listener, TlsAcceptor::from(Arc::new(tls)), connection_tx));
    tonic::transport::Server::builder()
        .max_concurrent_streams(Some(limits::STREAMS_PER_CONNECTION_MAX))
        .http2_keepalive_interval(Some(Duration::from_secs(20)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
        .add_routes(unary(unary(Routes::default(), encrypt), decrypt))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.cancelled_owned())
        .await?;
    Ok(())
}

async fn accept(
    listener: TcpListener,
    tls: TlsAcceptor,
    connection_tx: tokio::sync::mpsc::Sender<io::Result<Connection>>,
) {
    while let Ok((tcp, _)) = listener.accept().await {
        // Handshakes are not measured, so they can run sequentially.
        let _ = tcp.set_nodelay(true);
        if let Ok(stream) = tls.accept(tcp).await
            && connection_tx.send(Ok(Connection(stream))).await.is_err()
        {
            return;
        }
    }
}

/// Serves one method as tonic's generated servers do.
fn unary<Q: Rpc + prost::Message + Default + 'static>(routes: Routes, echo: fn(Q) -> Q::Response) -> Routes {
    let echo = service_fn(move |request: Request<Q>| ready(Ok::<_, Status>(Response::new(echo(request.into_inner())))));
    let service = service_fn(move |request| async move {
        Ok::<_, Infallible>(Grpc::new(ProstCodec::<Q::Response, Q>::default()).unary(echo, request).await)
    });
    routes.into_axum_router().route_service(Q::PATH, service).into()
}

/// Like [`decrypt`], builds a response of the same size as a node's from the bytes of the request.
fn encrypt(request: wire::EncryptRequest) -> wire::EncryptResponse {
    let mut ciphertext = request.plaintext;
    ciphertext.resize(ciphertext.len() + CIPHERTEXT_OVERHEAD, 0);
    wire::EncryptResponse { ciphertext, version: 1, ciphertext_crc32c: None }
}

fn decrypt(request: wire::DecryptRequest) -> wire::DecryptResponse {
    let mut plaintext = request.ciphertext;
    plaintext.truncate(plaintext.len().saturating_sub(CIPHERTEXT_OVERHEAD));
    wire::DecryptResponse { plaintext, key: crate::cluster::KEY.to_owned(), version: 1, ..Default::default() }
}

/// Adapts an established TLS stream for tonic.
struct Connection(TlsStream<TcpStream>);

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}
