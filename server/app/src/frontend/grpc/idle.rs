//! The idle timeout of a gRPC connection. It counts calls, not bytes, because HTTP/2 pings keep bytes flowing.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use crate::limits::CONNECTION_IDLE_TIMEOUT;

/// How long a client has to close its connection after GOAWAY.
const GOAWAY_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Measures how long a connection has had no calls.
pub(crate) struct IdleTimer {
    last_busy: Instant,
    timer: Pin<Box<Sleep>>,
}

/// What to do with an idle connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IdleAction {
    SendGoAway,
    Close,
}

impl IdleTimer {
    pub(crate) fn new() -> Self {
        Self { last_busy: Instant::now(), timer: Box::pin(tokio::time::sleep(CONNECTION_IDLE_TIMEOUT.to_std())) }
    }

    /// Records that a call is in progress.
    pub(crate) fn mark_busy(&mut self) {
        self.last_busy = Instant::now();
    }

    /// Returns the action that is due, if any, and schedules a wake-up for the next one.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Option<IdleAction> {
        let mut action = None;
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let mut deadline = self.last_busy + CONNECTION_IDLE_TIMEOUT.to_std();
            if now >= deadline + GOAWAY_GRACE_PERIOD {
                return Some(IdleAction::Close);
            }
            if now >= deadline {
                action = Some(IdleAction::SendGoAway);
                deadline += GOAWAY_GRACE_PERIOD;
            }
            self.timer.as_mut().reset(deadline);
        }
        action
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_connection_gets_goaway_then_closes() {
        let mut idle = IdleTimer::new();
        tokio::time::sleep(Duration::from_secs(100)).await;
        idle.mark_busy();
        let last_call = Instant::now();
        for (expected, delay) in [(IdleAction::SendGoAway, Duration::ZERO), (IdleAction::Close, GOAWAY_GRACE_PERIOD)] {
            let action = std::future::poll_fn(|cx| idle.poll(cx).map_or(Poll::Pending, Poll::Ready)).await;
            assert_eq!(action, expected);
            assert_eq!(last_call.elapsed().as_secs(), (CONNECTION_IDLE_TIMEOUT.to_std() + delay).as_secs());
        }
    }
}
