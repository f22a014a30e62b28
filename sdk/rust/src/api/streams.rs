//! Server-side streaming encryption and decryption of data of any length (`docs/spec/data-plane.md` §5).
//!
//! Use it to exchange data with programs that do not use this SDK. Otherwise prefer [`crate::envelope`], which needs
//! only one small request.

use std::sync::Arc;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _};
use parking_lot::Mutex;
use proto::kms::v1::crypto_service_client::CryptoServiceClient;
use proto::kms::v1::{
    DecryptStreamRequest, DecryptStreamResponse, DecryptStreamStart, EncryptStreamRequest, EncryptStreamResponse,
    EncryptStreamStart,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};
use types::limits::SEGMENT_BYTES;

use super::Crypto;
use crate::Error;
use crate::checksums::Checksummed;
use crate::envelope::{DecryptSummary, EncryptSummary, EnvelopeError, read_up_to, write_error};

/// Starts an `EncryptStream` or `DecryptStream` RPC.
type StreamingRpc<Q, A> = fn(CryptoServiceClient<Channel>, tonic::Request<mpsc::Receiver<Q>>) -> OpenStreamFuture<A>;
type OpenStreamFuture<A> = BoxFuture<'static, Result<Response<Streaming<A>>, Status>>;

impl Crypto {
    /// Streams `plaintext` to a node for encryption and writes the result to `ciphertext`. Any API client can decrypt
    /// the result with `DecryptStream`.
    ///
    /// # Errors
    /// Fails if the node refuses the request, or on an I/O error. Discard any partial output. The call is not retried
    /// once data has been sent.
    pub async fn encrypt_stream(
        &self,
        mut start: EncryptStreamStart,
        plaintext: impl AsyncRead + Unpin,
        ciphertext: impl AsyncWrite + Unpin,
    ) -> Result<EncryptSummary, EnvelopeError> {
        start.add_checksums();
        let to_request = |plaintext| EncryptStreamRequest { plaintext, ..Default::default() };
        let with_start = |first| EncryptStreamRequest { start: Some(start), ..first };
        let call: StreamingRpc<_, _> = |mut node, requests| async move { node.encrypt_stream(requests).await }.boxed();
        let mut version = 0;
        let extract_data = |response: EncryptStreamResponse| {
            version = response.version;
            response.ciphertext
        };
        let (bytes, _) = self.run_stream(to_request, with_start, call, extract_data, plaintext, ciphertext).await?;
        Ok(EncryptSummary { version, bytes })
    }

    /// Streams `ciphertext` to a node for decryption and writes the result to `plaintext`.
    ///
    /// **The output is complete only after this returns `Ok`.** Until then the input may turn out to be truncated, so
    /// do not use the output earlier.
    ///
    /// # Errors
    /// Fails if the data does not authenticate, if the node refuses the request, or on an I/O error. The call is not
    /// retried once data has been written.
    pub async fn decrypt_stream(
        &self,
        mut start: DecryptStreamStart,
        ciphertext: impl AsyncRead + Unpin,
        plaintext: impl AsyncWrite + Unpin,
    ) -> Result<DecryptSummary, EnvelopeError> {
        start.add_checksums();
        let to_request = |ciphertext| DecryptStreamRequest { ciphertext, ..Default::default() };
        let with_start = |first| DecryptStreamRequest { start: Some(start), ..first };
        let call: StreamingRpc<_, _> = |mut node, requests| async move { node.decrypt_stream(requests).await }.boxed();
        let (mut key, mut version) = (String::new(), 0);
        let extract_data = |response: DecryptStreamResponse| {
            (key, version) = (response.key, response.version);
            response.plaintext
        };
        let (_, bytes) = self.run_stream(to_request, with_start, call, extract_data, ciphertext, plaintext).await?;
        Ok(DecryptSummary { key, version, bytes })
    }

    /// Sends `input` and writes the responses to `output` concurrently, because the node stops reading while its
    /// responses are not consumed. Returns the number of bytes sent and received.
    ///
    /// Until a node accepts the call, each attempt sends only the first message. The remaining messages are held back,
    /// so that failing over to another node loses none of them.
    async fn run_stream<Q, A>(
        &self,
        to_request: impl Fn(Vec<u8>) -> Q,
        with_start: impl FnOnce(Q) -> Q,
        call: StreamingRpc<Q, A>,
        mut extract_data: impl FnMut(A) -> Vec<u8>,
        mut input: impl AsyncRead + Unpin,
        mut output: impl AsyncWrite + Unpin,
    ) -> Result<(u64, u64), EnvelopeError>
    where
        Q: Checksummed + Clone + Send + Sync + 'static,
        A: Checksummed + Send,
    {
        let mut buffer = vec![0; SEGMENT_BYTES];
        let mut bytes_read = read_up_to(&mut input, &mut buffer, SEGMENT_BYTES).await?;
        let mut first = with_start(to_request(buffer.get(..bytes_read).unwrap_or_default().to_vec()));
        first.add_checksums();
        let accepted_sender = Arc::new(Mutex::new(None));
        let send = |channel, request: tonic::Request<Q>| {
            let (mut requests, sent) = mpsc::channel(1);
            let (headers, extensions, message) = request.into_parts();
            let queued = requests.try_send(message);
            let sent = tonic::Request::from_parts(headers, extensions, sent);
            let (response, accepted_sender) =
                (call(CryptoServiceClient::new(channel), sent), Arc::clone(&accepted_sender));
            async move {
                queued.map_err(|_| Status::internal("cannot queue the first stream message"))?;
                let response = response.await?;
                *accepted_sender.lock() = Some(requests);
                Ok(response)
            }
        };
        let mut responses = self.0.open_stream(first, send).await?;
        let requests = accepted_sender.lock().take();
        let mut requests =
            requests.ok_or_else(|| Error::Setup("the stream opened without a request sender".to_owned()))?;

        let sending = async {
            let mut sent = bytes_read as u64;
            while bytes_read == SEGMENT_BYTES {
                bytes_read = read_up_to(&mut input, &mut buffer, SEGMENT_BYTES).await?;
                if bytes_read == 0 {
                    break;
                }
                let mut next = to_request(buffer.get(..bytes_read).unwrap_or_default().to_vec());
                next.add_checksums();
                if requests.send(next).await.is_err() {
                    return Ok(None); // The node closed the call; its response has the reason.
                }
                sent += bytes_read as u64;
            }
            requests.close_channel();
            Ok(Some(sent))
        };
        let receiving = async {
            let mut received = 0;
            while let Some(response) = responses.next().await? {
                response.verify_checksums()?;
                let extract_data = extract_data(response);
                output.write_all(&extract_data).await.map_err(write_error())?;
                received += extract_data.len() as u64;
            }
            output.flush().await.map_err(write_error())?;
            Ok::<u64, EnvelopeError>(received)
        };
        let (sent, received) = futures::try_join!(sending, receiving)?;
        let sent = sent.ok_or_else(|| Error::Interrupted("the node closed it before all input was sent".to_owned()))?;
        Ok((sent, received))
    }
}
