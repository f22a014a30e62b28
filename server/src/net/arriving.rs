//! Requests that have not arrived whole, and the memory that they may take meanwhile.
//!
//! Nobody is authenticated before their message is read, and a decoded message can be seventy times as large as it was sent. So none is decoded while
//! its sender can still make it wait, and what waits is counted.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use tonic::Status;
use types::limits::{ARRIVING_BYTES_MAX, ARRIVING_BYTES_OF_STRANGERS_MAX, REQUEST_BYTES_MAX};

/// Before each message: a flag and its length (gRPC over HTTP/2, "Length-Prefixed-Message").
pub(super) const PREFIX_BYTES: usize = 5;
/// What is counted for a call beside its message: its headers and what serves it.
const CALL_BYTES: usize = 32 * 1_024;

/// How much of a request is waited for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    End,
    FirstMessage,
}

/// The body of a request: what has come, and what may follow.
pub(crate) struct Arrived {
    come: Bytes,
    rest: Option<Incoming>,
}

/// The bytes that all calls of a port hold.
#[derive(Clone, Default)]
pub(super) struct Room(Arc<AtomicUsize>);

/// Those of one call, until it is dropped.
pub(super) struct Held {
    room: Room,
    bytes: usize,
}

impl Arrived {
    /// Waits for a request. One that is there already takes no room; one that is too long is passed on, for its service to say so.
    ///
    /// # Errors
    /// As [`Room::hold`], and when its stream fails.
    pub(super) async fn of(
        mut body: Incoming,
        until: Until,
        room: &Room,
        is_known: impl Fn() -> bool,
    ) -> Result<Self, Status> {
        let (mut come, mut held) = (Vec::new(), None);
        while !is_enough(&come, until) {
            let frame = poll_fn(|cx| {
                let frame = Pin::new(&mut body).poll_frame(cx);
                let bytes = CALL_BYTES + come.capacity();
                if frame.is_pending() && held.as_ref().is_none_or(|held: &Held| held.bytes < bytes) {
                    held = None;
                    held = Some(room.hold(bytes, &is_known)?);
                }
                frame.map(|frame| frame.transpose().map_err(|error| Status::from_error(error.into())))
            });
            match frame.await?.map(Frame::into_data) {
                Some(Ok(data)) => come.extend_from_slice(&data),
                // Trailers end it too.
                Some(Err(_)) | None => break,
            }
        }
        Ok(Self { come: come.into(), rest: (until == Until::FirstMessage).then_some(body) })
    }

    /// Waits for nothing.
    pub(super) const fn later(body: Incoming) -> Self {
        Self { come: Bytes::new(), rest: Some(body) }
    }

    /// What has come.
    pub(super) fn come(&self) -> &[u8] {
        &self.come
    }
}

impl Body for Arrived {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if !self.come.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.come)))));
        }
        self.rest.as_mut().map_or(Poll::Ready(None), |rest| Pin::new(rest).poll_frame(cx))
    }
}

impl Room {
    /// Takes so many bytes. Whether the caller is known is asked only when the room for anybody is used up.
    ///
    /// # Errors
    /// `UNAVAILABLE` when there are none for this caller.
    pub(super) fn hold(&self, bytes: usize, is_known: impl Fn() -> bool) -> Result<Held, Status> {
        let all = self.0.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let held = Held { room: self.clone(), bytes };
        if all <= ARRIVING_BYTES_OF_STRANGERS_MAX || (all <= ARRIVING_BYTES_MAX && is_known()) {
            return Ok(held);
        }
        Err(Status::unavailable("this node waits for too many requests to arrive: try another, or again in a moment"))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.room.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

pub(super) fn is_enough(come: &[u8], until: Until) -> bool {
    let Some(([_, length @ ..], message)) = come.split_first_chunk::<PREFIX_BYTES>() else { return false };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    length.max(message.len()) > REQUEST_BYTES_MAX || (until == Until::FirstMessage && message.len() >= length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_leave_room_for_those_who_are_known_and_that_has_an_end_too() {
        let room = Room::default();
        let strangers = room.hold(ARRIVING_BYTES_OF_STRANGERS_MAX, || panic!("nobody asks")).expect("fits");
        assert!(room.hold(1, || false).is_err());
        let known = room.hold(ARRIVING_BYTES_MAX - ARRIVING_BYTES_OF_STRANGERS_MAX, || true).expect("fits");
        assert!(room.hold(1, || true).is_err());
        drop((strangers, known));
        assert_eq!(room.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn what_is_too_long_is_not_waited_for() {
        let enough = |said: usize, sent: usize| {
            let come = [&[0][..], &u32::try_from(said).expect("small").to_be_bytes(), &vec![0; sent]].concat();
            [Until::End, Until::FirstMessage].map(|until| is_enough(&come, until))
        };
        assert_eq!(enough(9, 8), [false, false]);
        assert_eq!(enough(REQUEST_BYTES_MAX, REQUEST_BYTES_MAX), [false, true]);
        assert_eq!(enough(REQUEST_BYTES_MAX + 1, 0), [true, true]);
        assert_eq!(enough(9, REQUEST_BYTES_MAX + 1), [true, true]);
    }
}
