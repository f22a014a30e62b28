//! Replaces the `:authority` of every request with a placeholder that the HTTP/2 library accepts.
//!
//! On a Unix socket, grpc-java sends the socket path as the authority, and C-core clients (grpcio) and the kubelet
//! send it percent-encoded. The `http` crate rejects both, and the stream is reset before any service sees it. Our
//! services on Unix sockets never read the authority.
//!
//! The rewrite keeps the HPACK dynamic table valid without decoding it. Table entries are indexed from the newest, so
//! indexes do not shift. The placeholder is at most as long as any non-empty value, so the library never evicts a table
//! entry that the client still has (RFC 7541 §4.4).
//!
//! A field is replaced only if it is in the HEADERS frame and names `:authority` by its static index or by a literal.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// The client connection preface (RFC 9113 §3.4).
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame that the server accepts (RFC 9113 §6.5.2). Larger frames are passed through for the library to
/// reject.
const FRAME_BYTES_MAX: usize = 16_384;
const HEADERS: u8 = 0x1;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table (RFC 7541 appendix A).
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY: &[u8] = b":authority";
/// `:authority` in HPACK's Huffman code (RFC 7541 appendix B).
const AUTHORITY_HUFFMAN: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// An HPACK string literal of one character.
const PLACEHOLDER: &[u8] = b"\x01a";

/// A stream wrapper that rewrites `:authority` in incoming HEADERS frames.
#[derive(Debug)]
pub struct AuthorityRewriter<S> {
    stream: S,
    /// Bytes read but not yet returned to the caller. The first `ready_len` bytes have been processed.
    buffer: Vec<u8>,
    ready_len: usize,
    /// Number of bytes to pass through unchanged before the next frame header.
    passthrough_len: usize,
    is_eof: bool,
}

impl<S> AuthorityRewriter<S> {
    /// Wraps a connection from which nothing has been read yet.
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), ready_len: 0, passthrough_len: PREFACE_BYTES, is_eof: false }
    }

    /// Processes as much of the buffer as possible, stopping at an incomplete frame header or HEADERS frame.
    fn rewrite_buffered(&mut self) {
        loop {
            let pending = self.buffer.len() - self.ready_len;
            let skipped = self.passthrough_len.min(pending);
            self.ready_len += skipped;
            self.passthrough_len -= skipped;
            if self.passthrough_len > 0 {
                return;
            }
            let Some(frame) = self.buffer.get(self.ready_len..) else { return };
            let Some(&[a, b, c, kind, flags, ..]) = frame.first_chunk::<FRAME_HEADER_BYTES>() else { break };
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            if kind != HEADERS || length > FRAME_BYTES_MAX {
                self.passthrough_len = FRAME_HEADER_BYTES + length;
                continue;
            }
            let Some(payload) = frame.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + length) else { break };
            let payload = rewrite_payload(payload, flags);
            let start = self.ready_len + FRAME_HEADER_BYTES;
            let new_length = payload.len();
            // HEADERS frames are not flow-controlled, so their length may change.
            let [.., a, b, c] = new_length.to_be_bytes();
            self.buffer.splice(start..start + length, payload);
            self.buffer.splice(self.ready_len..self.ready_len + 3, [a, b, c]);
            self.ready_len = start + new_length;
        }
        // At EOF, pass a truncated frame through so that the library reports the error.
        if self.is_eof {
            self.ready_len = self.buffer.len();
        }
    }
}

/// Rewrites the payload of a HEADERS frame. The padding length and priority precede the field block (RFC 9113 §6.2).
fn rewrite_payload(payload: &[u8], flags: u8) -> Vec<u8> {
    let padded = usize::from(flags & FLAG_PADDED != 0);
    let priority = if flags & FLAG_PRIORITY != 0 { 5 } else { 0 };
    let padding = if padded == 1 { payload.first().copied().map_or(0, usize::from) } else { 0 };
    let end = payload.len().saturating_sub(padding);
    let mut values = Vec::new();
    // If the field block cannot be parsed or continues in another frame, pass the rest of it to the HTTP/2 library
    // unchanged.
    let _ = find_authorities(payload.get(..end).unwrap_or_default(), padded + priority, &mut values);
    let mut rewritten = Vec::with_capacity(payload.len());
    let mut copied = 0;
    for value in values {
        rewritten.extend_from_slice(payload.get(copied..value.start).unwrap_or_default());
        rewritten.extend_from_slice(PLACEHOLDER);
        copied = value.end;
    }
    rewritten.extend_from_slice(payload.get(copied..).unwrap_or_default());
    rewritten
}

/// Collects the ranges of the `:authority` values, including their length prefixes, in the HPACK block that starts at
/// `offset` (RFC 7541 §6). Field boundaries can be found without a table.
fn find_authorities(block: &[u8], mut offset: usize, values: &mut Vec<Range<usize>>) -> Option<()> {
    while let Some(&first) = block.get(offset) {
        let prefix_bits = match first {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let (index, after) = parse_integer(block, offset, prefix_bits)?;
        offset = after;
        if prefix_bits == 7 || prefix_bits == 5 {
            continue; // an indexed field or a table size update: no strings follow
        }
        let mut is_authority = index == AUTHORITY_INDEX;
        if index == 0 {
            let name = parse_string(block, offset)?;
            offset = name.end;
            let expected = if name.huffman { AUTHORITY_HUFFMAN } else { AUTHORITY };
            is_authority = block.get(name.start..name.end)? == expected;
        }
        let value = parse_string(block, offset)?;
        if is_authority {
            values.push(offset..value.end);
        }
        offset = value.end;
    }
    Some(())
}

struct StringLiteral {
    huffman: bool,
    start: usize,
    end: usize,
}

/// Locates the string literal at `offset` (RFC 7541 §5.2).
fn parse_string(block: &[u8], offset: usize) -> Option<StringLiteral> {
    let huffman = block.get(offset)? & 0x80 != 0;
    let (length, start) = parse_integer(block, offset, 7)?;
    let end = start.checked_add(length)?;
    (end <= block.len()).then_some(StringLiteral { huffman, start, end })
}

/// Decodes the integer at `offset` and returns its value and end offset (RFC 7541 §5.1).
fn parse_integer(block: &[u8], offset: usize, prefix_bits: u32) -> Option<(usize, usize)> {
    let mask = (1_usize << prefix_bits) - 1;
    let mut value = usize::from(*block.get(offset)?) & mask;
    let mut next = offset + 1;
    if value < mask {
        return Some((value, next));
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.get(next)?;
        next += 1;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value, next));
        }
    }
    None
}

impl<S> Connected for AuthorityRewriter<S> {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRewriter<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.ready_len == 0 && !this.is_eof {
            let mut bytes = [0; 4_096];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut read))?;
            this.is_eof = read.filled().is_empty();
            this.buffer.extend_from_slice(read.filled());
            this.rewrite_buffered();
        }
        let count = this.ready_len.min(out.remaining());
        out.put_slice(this.buffer.get(..count).unwrap_or_default());
        this.buffer.drain(..count);
        this.ready_len -= count;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityRewriter<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Fuzzing entry point: returns the rewritten bytes of a connection whose input arrives in chunks of the given size.
#[must_use]
pub fn rewrite_connection(bytes: &[u8], chunk: usize) -> Vec<u8> {
    let mut connection = AuthorityRewriter::new(());
    let mut out = Vec::new();
    for chunk in bytes.chunks(chunk.max(1)) {
        connection.buffer.extend_from_slice(chunk);
        connection.rewrite_buffered();
        out.extend(connection.buffer.drain(..std::mem::take(&mut connection.ready_len)));
    }
    connection.is_eof = true;
    connection.rewrite_buffered();
    out.extend(connection.buffer.drain(..std::mem::take(&mut connection.ready_len)));
    out
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn literal(first: u8, value: &[u8]) -> Vec<u8> {
        [&[first, u8::try_from(value.len()).expect("short")], value].concat()
    }

    /// Sends the preface and `input` in chunks of `chunk_size` bytes, and returns the output after the preface.
    async fn rewrite(input: &[u8], chunk_size: usize) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(chunk_size);
        let sent = [&[b'p'; PREFACE_BYTES][..], input].concat();
        let writer = tokio::spawn(async move {
            client.write_all(&sent).await.expect("writes");
        });
        let mut out = Vec::new();
        AuthorityRewriter::new(server).read_to_end(&mut out).await.expect("reads");
        writer.await.expect("should finish");
        out.split_off(PREFACE_BYTES)
    }

    #[tokio::test]
    async fn replaces_only_authority() {
        let path = literal(0x44, b"/a%2Fb");
        let other_field = [&[0x40, 1, b'%'], &literal(0, b"x%y")[1..]].concat();
        let with_literal_name = |value| [&literal(0x40, b":authority")[..], &literal(0, value)[1..]].concat();
        let block = |indexed, never_indexed, value| {
            let indexed = literal(0x41, indexed);
            let never_indexed = literal(0x11, never_indexed);
            [&[0x83][..], &path, &indexed, &other_field, &never_indexed, &with_literal_name(value)].concat()
        };
        let huffman_name = [b"\x00\x88", AUTHORITY_HUFFMAN].concat();
        let before = [&block(b"tmp%2Fa.sock", b"", b"/run/a.sock")[..], &huffman_name, b"\x83\x62\xcb\x6a"].concat();
        let after = [&block(b"a", b"a", b"a")[..], &huffman_name, PLACEHOLDER].concat();
        let wrap = |block: &[u8]| {
            let padded = [&[2][..], &[0; 5], block, b"%%"].concat();
            let data = literal(0x41, b"%data%");
            [frame(4, 0, b"%"), frame(1, 4, block), frame(0, 0, &data), frame(1, 0x2c, &padded), frame(0, 1, b"")]
                .concat()
        };
        for chunk_size in [1, 7, 64, 4_096] {
            assert_eq!(rewrite(&wrap(&before), chunk_size).await, wrap(&after), "chunk size {chunk_size}");
        }
    }

    #[tokio::test]
    async fn malformed_input_passes_through_unchanged() {
        for block in
            [&b"\x41\x7f\xff\xff\xff\xff\xff"[..], b"\x41\x05%", b"\x41", b"\x41\x82%", b"\xff\xff\xff\xff\xff\xff"]
        {
            let frame = frame(1, 4, block);
            assert_eq!(rewrite(&frame, 64).await, frame);
        }
        let truncated = &frame(1, 4, &literal(0x41, b"%"))[..10];
        assert_eq!(rewrite(truncated, 64).await, truncated);
    }
}
