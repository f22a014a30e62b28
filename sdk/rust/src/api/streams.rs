//! Server-side streaming encryption and decryption of data of any length (`docs/spec/data-plane.md` §5).
//!
//! Use it to exchange data with programs that do not use this SDK. Otherwise prefer [`crate::envelope`], which needs
//! only one small request.

use futures::SinkExt as _;
use proto::kms::v1::{
    DecryptStreamRequest, DecryptStreamResponse, DecryptStreamStart, EncryptStreamRequest, EncryptStreamResponse,
    EncryptStreamStart,
};
use proto::rpc::{BidiStreaming, Rpc};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use transport::checksums::Checksummed;
use types::limits::SEGMENT_BYTES;

use super::Crypto;
use crate::envelope::{DecryptSummary, EncryptSummary, EnvelopeError, read_up_to, write_error};
use crate::{Error, ResponseStream};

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
        let mut version = 0;
        let extract_data = |response: EncryptStreamResponse| {
            version = response.version;
            response.ciphertext
        };
        let (bytes, _) = self.run_stream(to_request, with_start, extract_data, plaintext, ciphertext).await?;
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
        let mut key = String::new();
        let mut version = 0;
        let extract_data = |response: DecryptStreamResponse| {
            key = response.key;
            version = response.version;
            response.plaintext
        };
        let (_, bytes) = self.run_stream(to_request, with_start, extract_data, ciphertext, plaintext).await?;
        Ok(DecryptSummary { key, version, bytes })
    }

    /// Sends `input` and writes the responses to `output` concurrently, because the node stops reading while its
    /// responses are not consumed. Returns the number of bytes sent and received.
    async fn run_stream<Q>(
        &self,
        to_request: impl Fn(Vec<u8>) -> Q,
        with_start: impl FnOnce(Q) -> Q,
        mut extract_data: impl FnMut(Q::Response) -> Vec<u8>,
        mut input: impl AsyncRead + Unpin,
        mut output: impl AsyncWrite + Unpin,
    ) -> Result<(u64, u64), EnvelopeError>
    where
        Q: Rpc<BidiStreaming, Response: Checksummed> + Checksummed,
    {
        let mut buffer = vec![0; SEGMENT_BYTES];
        let mut bytes_read = read_up_to(&mut input, &mut buffer, SEGMENT_BYTES).await?;
        let mut first = with_start(to_request(buffer.get(..bytes_read).unwrap_or_default().to_vec()));
        first.add_checksums();
        let (mut requests, responses, address) =
            self.0.open_encoded(Q::PATH, first.into_encoded().into_inner(), true).await?;
        let mut responses = ResponseStream::<Q::Response>::new(responses, address);

        let sending = async {
            let mut sent = bytes_read as u64;
            while bytes_read == SEGMENT_BYTES {
                bytes_read = read_up_to(&mut input, &mut buffer, SEGMENT_BYTES).await?;
                if bytes_read == 0 {
                    break;
                }
                let mut next = to_request(buffer.get(..bytes_read).unwrap_or_default().to_vec());
                next.add_checksums();
                if requests.send(next.into_encoded().into_inner()).await.is_err() {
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
