//! Reads the messages of one connection, and writes their responses.

use std::io;

use gateway::kmip::KmipConnection;
use kms::kmip::Tag;
use kms::kmip::ttlv::{HEADER_BYTES, Item, structure_length};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::error::{Code, Error};
use crate::limits::{CONNECTION_IDLE_TIMEOUT, HANDSHAKE_TIMEOUT, KMIP_MESSAGE_BYTES_MAX, KMIP_TRANSFER_TIMEOUT};
use crate::message;

/// Covers a request and its decoded form, in which a field of 8 bytes takes 40, and the allocator may keep twice that.
const MEMORY_PER_REQUEST_BYTE: usize = 12;

/// Serves a connection until the client closes it, it is idle or too slow, or `closing` is canceled.
pub async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut connection: KmipConnection,
    closing: CancellationToken,
) {
    if let Err(error) = serve_messages(&mut stream, &mut connection, &closing).await {
        tracing::debug!(%error, "KMIP connection failed");
    }
    // The client may be gone already.
    let _closed = timeout(KMIP_TRANSFER_TIMEOUT.to_std(), stream.shutdown()).await;
}

async fn serve_messages(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    connection: &mut KmipConnection,
    closing: &CancellationToken,
) -> io::Result<()> {
    loop {
        let idle = if connection.is_known() { CONNECTION_IDLE_TIMEOUT } else { HANDSHAKE_TIMEOUT };
        let mut header = [0; HEADER_BYTES];
        tokio::select! {
            // Serve a request that has already arrived before closing.
            biased;
            read = timeout(idle.to_std(), stream.read_exact(&mut header)) => read??,
            () = closing.cancelled() => return Ok(()),
        };
        let length = structure_length(header, Tag::REQUEST_MESSAGE).filter(|length| *length <= KMIP_MESSAGE_BYTES_MAX);
        let Some(length) = length else {
            let text =
                format!("send a request message in the TTLV encoding, of at most {KMIP_MESSAGE_BYTES_MAX} bytes");
            let response = message::refuse(connection, Error::new(Code::InvalidMessage, text)).await;
            // The start of the next message is unknown.
            return write(stream, connection, response).await;
        };
        let _reservation = connection.reserve(length * MEMORY_PER_REQUEST_BYTE).map_err(io::Error::other)?;
        let mut request = Zeroizing::new(header.to_vec());
        request.resize(HEADER_BYTES + length, 0);
        let body = request.get_mut(HEADER_BYTES..).unwrap_or_default();
        timeout(KMIP_TRANSFER_TIMEOUT.to_std(), stream.read_exact(body)).await??;
        let response = message::respond(connection, &request).await;
        write(stream, connection, response).await?;
        if closing.is_cancelled() || !connection.is_known() {
            return Ok(());
        }
    }
}

/// Writes a response in one piece, because some clients expect each of their reads to be complete.
async fn write(stream: &mut (impl AsyncWrite + Unpin), connection: &KmipConnection, response: Item) -> io::Result<()> {
    let bytes = Zeroizing::new(response.encode());
    drop(response);
    let _reservation = connection.reserve(bytes.len()).map_err(io::Error::other)?;
    let send = async {
        stream.write_all(&bytes).await?;
        stream.flush().await
    };
    timeout(KMIP_TRANSFER_TIMEOUT.to_std(), send).await?
}
