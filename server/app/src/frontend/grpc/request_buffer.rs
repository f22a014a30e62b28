//! Buffers partially received requests and limits the memory that they use.
//!
//! A caller is authenticated only after its message has been read, and a decoded message can be seventy times its wire
//! size. So a message is not decoded while its sender can still stall the request, and stalled requests are charged to
//! a memory budget.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use kernel::common::grpc_status::status;
use kernel::http::memory_budget::{CALL_OVERHEAD_BYTES, KnownClient, MemoryBudget, Reservation};
use tonic::Status;

use crate::limits::{MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX};

/// Length of the prefix of each message: a compression flag and a length (gRPC over HTTP/2, "Length-Prefixed-Message").
pub(crate) const PREFIX_BYTES: usize = 5;

/// How much of a request to buffer before dispatching it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BufferUntil {
    End,
    /// Like `End`, for a request that may be as large as any message.
    EndOfLargeRequest,
    FirstMessage,
}

/// A request body: the bytes buffered so far, and the stream of any remaining ones.
pub(crate) struct BufferedBody {
    buffered: Bytes,
    rest: Option<Incoming>,
}

impl BufferedBody {
    /// Buffers a request body. It reserves memory only while the request is incomplete. An oversized one is passed on
    /// for its service to reject.
    ///
    /// # Errors
    /// Fails if [`MemoryBudget::reserve`] fails or the stream returns an error.
    pub(crate) async fn read(
        mut body: Incoming,
        until: BufferUntil,
        budget: &MemoryBudget,
        source: Option<SocketAddr>,
        recognize: impl Fn() -> Option<KnownClient>,
    ) -> Result<Self, Status> {
        let mut buffered = Vec::new();
        let mut reservation = None;
        while !is_ready_to_dispatch(&buffered, until) {
            let frame = poll_fn(|cx| {
                let frame = Pin::new(&mut body).poll_frame(cx);
                let bytes = CALL_OVERHEAD_BYTES + buffered.capacity();
                if frame.is_pending()
                    && reservation.as_ref().is_none_or(|reservation: &Reservation| reservation.bytes < bytes)
                {
                    reservation = None;
                    reservation = Some(budget.reserve(bytes, source, &recognize).map_err(|refusal| status(&refusal))?);
                }
                frame.map(|frame| frame.transpose().map_err(|error| Status::from_error(error.into())))
            });
            match frame.await?.map(Frame::into_data) {
                Some(Ok(data)) => buffered.extend_from_slice(&data),
                // Trailers also end the body.
                Some(Err(_)) | None => break,
            }
        }
        Ok(Self { buffered: buffered.into(), rest: (until == BufferUntil::FirstMessage).then_some(body) })
    }

    /// Wraps a body without buffering any of it.
    pub(crate) const fn unbuffered(body: Incoming) -> Self {
        Self { buffered: Bytes::new(), rest: Some(body) }
    }

    /// Returns the buffered bytes.
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.buffered
    }
}

impl Body for BufferedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if !self.buffered.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.buffered)))));
        }
        self.rest.as_mut().map_or(Poll::Ready(None), |rest| Pin::new(rest).poll_frame(cx))
    }
}

pub(crate) fn is_ready_to_dispatch(buffered: &[u8], until: BufferUntil) -> bool {
    let Some(([_, length @ ..], message)) = buffered.split_first_chunk::<PREFIX_BYTES>() else { return false };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    let bytes_max = if until == BufferUntil::EndOfLargeRequest { MESSAGE_BYTES_MAX } else { REQUEST_BYTES_MAX };
    length.max(message.len()) > bytes_max || (until == BufferUntil::FirstMessage && message.len() >= length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_request_is_not_buffered() {
        let is_ready = |declared: usize, sent: usize| {
            let buffered = [&[0][..], &u32::try_from(declared).expect("small").to_be_bytes(), &vec![0; sent]].concat();
            [BufferUntil::End, BufferUntil::FirstMessage].map(|until| is_ready_to_dispatch(&buffered, until))
        };
        assert_eq!(is_ready(9, 8), [false, false]);
        assert_eq!(is_ready(REQUEST_BYTES_MAX, REQUEST_BYTES_MAX), [false, true]);
        assert_eq!(is_ready(REQUEST_BYTES_MAX + 1, 0), [true, true]);
        assert_eq!(is_ready(9, REQUEST_BYTES_MAX + 1), [true, true]);
    }
}
