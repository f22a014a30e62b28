//! A socket that fails when it is evicted or idle, so that the task that serves it closes it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

use crate::eviction::ConnectionSlot;

/// A connection admitted by a [`ConnectionLimiter`](crate::ConnectionLimiter). One task must do all reads and writes.
#[derive(Debug)]
pub struct LimitedStream<Io> {
    io: Io,
    slot: ConnectionSlot,
    idle_timeout: Duration,
    last_active: Instant,
    /// Timer for the idle timeout. It is reset only when it fires, not on every read and write.
    idle_timer: Pin<Box<Sleep>>,
    /// Declared after `io`, so that the socket is closed before another is admitted.
    _permit: Option<OwnedSemaphorePermit>,
}

impl<Io> LimitedStream<Io> {
    pub(crate) fn new(
        io: Io,
        slot: ConnectionSlot,
        permit: Option<OwnedSemaphorePermit>,
        idle_timeout: Duration,
    ) -> Self {
        let idle_timer = Box::pin(tokio::time::sleep(idle_timeout));
        Self { io, slot, idle_timeout, last_active: Instant::now(), idle_timer, _permit: permit }
    }

    /// The connection's slot in its limiter.
    #[must_use]
    pub fn slot(&self) -> &ConnectionSlot {
        &self.slot
    }
}

impl<Io: Unpin> LimitedStream<Io> {
    /// Polls a read or write, and counts its completion as activity.
    fn poll_transfer<T>(
        &mut self,
        cx: &mut Context<'_>,
        transfer: impl FnOnce(Pin<&mut Io>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if !self.slot.is_evicted()
            && let ready @ Poll::Ready(_) = transfer(Pin::new(&mut self.io), cx)
        {
            self.last_active = Instant::now();
            return ready;
        }
        self.poll_closed(cx).map(Err)
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        // Register the waker before checking the flag, or a wake-up is lost.
        self.slot.wake_on_eviction(cx.waker());
        if self.slot.is_evicted() {
            return Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, "too many connections"));
        }
        while self.idle_timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if self.slot.has_calls() {
                self.last_active = now;
            }
            let deadline = self.last_active + self.idle_timeout;
            if deadline <= now {
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the connection is idle"));
            }
            self.idle_timer.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}

impl<Io> Drop for LimitedStream<Io> {
    fn drop(&mut self) {
        self.slot.release();
    }
}

impl<Io> Connected for LimitedStream<Io> {
    type ConnectInfo = ConnectionSlot;

    fn connect_info(&self) -> ConnectionSlot {
        self.slot.clone()
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for LimitedStream<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_transfer(cx, |io, cx| io.poll_read(cx, buf))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for LimitedStream<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_transfer(cx, |io, cx| io.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_transfer(cx, |io, cx| io.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    // Flush and shutdown never block on a socket, so they need no timeout.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use crate::{ConnectionLimiter, Source};

    const IDLE: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn traffic_and_calls_postpone_idle_timeout() {
        let (mut client, server) = duplex(8);
        let mut server = ConnectionLimiter::new("test", 4, 4, IDLE).admit(Source::Uid(1), server).await;
        for _ in 0..3 {
            assert!(tokio::time::timeout(IDLE * 3 / 4, server.read_u8()).await.is_err());
            client.write_u8(1).await.expect("writes");
            server.read_u8().await.expect("reads");
        }
        let call = server.slot().begin_call();
        assert!(tokio::time::timeout(IDLE * 5, server.read_u8()).await.is_err());
        drop(call);
        assert_eq!(server.read_u8().await.expect_err("idle").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_interrupts_blocked_write() {
        let limiter = ConnectionLimiter::new("test", 1, 1, IDLE);
        let (_client, server) = duplex(8);
        let mut server = limiter.admit(Source::Uid(1), server).await;
        let writing = tokio::spawn(async move { server.write_all(&[0; 64]).await });
        let started = Instant::now();
        tokio::task::yield_now().await;
        limiter.admit(Source::Uid(2), ()).await;
        assert_eq!(
            writing.await.expect("should finish").expect_err("evicted").kind(),
            io::ErrorKind::ConnectionAborted
        );
        assert!(started.elapsed() < IDLE);
    }
}
