//! The baseline for unary calls: a tonic echo server with the same mutual TLS, limits and message sizes as a node.
//!
//! It does no work between decoding a request and encoding the response, so any additional cost on a node is
//! Chancery's.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use chancery_client::tls::{CertificateSlot, Identity, PinSet, PinnedClientVerifier, server_config};
use crypto::sign::P256Signer;
use proto::kms::v1 as wire;
use proto::kms::v1::crypto_service_server::{CryptoService, CryptoServiceServer};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};
use types::{SpkiHash, limits};

use crate::cluster::now;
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
    let identity = Identity::self_signed(&P256Signer::generate(), "echo", now()?)?;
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
        .add_service(CryptoServiceServer::new(EchoService))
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

/// Builds responses of the same size as a node's from the bytes of the request.
struct EchoService;

#[tonic::async_trait]
impl CryptoService for EchoService {
    type EncryptStreamStream = ReceiverStream<Result<wire::EncryptStreamResponse, Status>>;
    type DecryptStreamStream = ReceiverStream<Result<wire::DecryptStreamResponse, Status>>;

    async fn encrypt(&self, request: Request<wire::EncryptRequest>) -> Result<Response<wire::EncryptResponse>, Status> {
        let mut ciphertext = request.into_inner().plaintext;
        ciphertext.resize(ciphertext.len() + CIPHERTEXT_OVERHEAD, 0);
        Ok(Response::new(wire::EncryptResponse { ciphertext, version: 1, ciphertext_crc32c: None }))
    }

    async fn decrypt(&self, request: Request<wire::DecryptRequest>) -> Result<Response<wire::DecryptResponse>, Status> {
        let mut plaintext = request.into_inner().ciphertext;
        plaintext.truncate(plaintext.len().saturating_sub(CIPHERTEXT_OVERHEAD));
        let key = crate::cluster::KEY.to_owned();
        Ok(Response::new(wire::DecryptResponse { plaintext, key, version: 1, ..Default::default() }))
    }

    async fn generate_data_key(
        &self,
        _request: Request<wire::GenerateDataKeyRequest>,
    ) -> Result<Response<wire::GenerateDataKeyResponse>, Status> {
        Err(unsupported())
    }

    async fn re_encrypt(
        &self,
        _request: Request<wire::ReEncryptRequest>,
    ) -> Result<Response<wire::ReEncryptResponse>, Status> {
        Err(unsupported())
    }

    async fn sign(&self, _request: Request<wire::SignRequest>) -> Result<Response<wire::SignResponse>, Status> {
        Err(unsupported())
    }

    async fn verify(&self, _request: Request<wire::VerifyRequest>) -> Result<Response<wire::VerifyResponse>, Status> {
        Err(unsupported())
    }

    async fn generate_mac(
        &self,
        _request: Request<wire::GenerateMacRequest>,
    ) -> Result<Response<wire::GenerateMacResponse>, Status> {
        Err(unsupported())
    }

    async fn verify_mac(
        &self,
        _request: Request<wire::VerifyMacRequest>,
    ) -> Result<Response<wire::VerifyMacResponse>, Status> {
        Err(unsupported())
    }

    async fn asymmetric_decrypt(
        &self,
        _request: Request<wire::AsymmetricDecryptRequest>,
    ) -> Result<Response<wire::AsymmetricDecryptResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_encrypt(
        &self,
        _request: Request<wire::BatchEncryptRequest>,
    ) -> Result<Response<wire::BatchEncryptResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_decrypt(
        &self,
        _request: Request<wire::BatchDecryptRequest>,
    ) -> Result<Response<wire::BatchDecryptResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_generate_data_keys(
        &self,
        _request: Request<wire::BatchGenerateDataKeysRequest>,
    ) -> Result<Response<wire::BatchGenerateDataKeysResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_re_encrypt(
        &self,
        _request: Request<wire::BatchReEncryptRequest>,
    ) -> Result<Response<wire::BatchReEncryptResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_sign(
        &self,
        _request: Request<wire::BatchSignRequest>,
    ) -> Result<Response<wire::BatchSignResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_verify(
        &self,
        _request: Request<wire::BatchVerifyRequest>,
    ) -> Result<Response<wire::BatchVerifyResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_generate_macs(
        &self,
        _request: Request<wire::BatchGenerateMacsRequest>,
    ) -> Result<Response<wire::BatchGenerateMacsResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_verify_macs(
        &self,
        _request: Request<wire::BatchVerifyMacsRequest>,
    ) -> Result<Response<wire::BatchVerifyMacsResponse>, Status> {
        Err(unsupported())
    }

    async fn batch_asymmetric_decrypt(
        &self,
        _request: Request<wire::BatchAsymmetricDecryptRequest>,
    ) -> Result<Response<wire::BatchAsymmetricDecryptResponse>, Status> {
        Err(unsupported())
    }

    async fn generate_random(
        &self,
        _request: Request<wire::GenerateRandomRequest>,
    ) -> Result<Response<wire::GenerateRandomResponse>, Status> {
        Err(unsupported())
    }

    async fn encrypt_stream(
        &self,
        _request: Request<Streaming<wire::EncryptStreamRequest>>,
    ) -> Result<Response<Self::EncryptStreamStream>, Status> {
        Err(unsupported())
    }

    async fn decrypt_stream(
        &self,
        _request: Request<Streaming<wire::DecryptStreamRequest>>,
    ) -> Result<Response<Self::DecryptStreamStream>, Status> {
        Err(unsupported())
    }
}

fn unsupported() -> Status {
    Status::unimplemented("the echo server implements only Encrypt and Decrypt")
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
