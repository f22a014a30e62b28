//! Admission of new clients while the process is overloaded.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The process counts as overloaded while tokio's global queue holds more tasks than this.
const OVERLOAD_QUEUE_DEPTH: usize = 512;
/// The time between two turns. It is short enough to serve a full accept queue within the timeout of a handshake.
const TURN_INTERVAL: Duration = Duration::from_millis(5);
/// How long an unused turn stays available. Tasks wake up late under load, and that must not lower the rate.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
/// The longest wait for a turn. Clients that waited longer would time out before they were served.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Admits 200 new clients a second while many tasks are waiting for a thread, and any number otherwise. Without a
/// limit, the work for new clients starves the established ones, which then time out and reconnect too.
#[derive(Debug, Default)]
pub struct OverloadThrottle {
    next_turn: Mutex<Option<Instant>>,
}

impl OverloadThrottle {
    /// Waits for the caller's turn. Returns false at once if that is more than a second away, which happens only with
    /// concurrent callers.
    pub async fn wait_for_turn(&self) -> bool {
        if tokio::runtime::Handle::current().metrics().global_queue_depth() <= OVERLOAD_QUEUE_DEPTH {
            return true;
        }
        let now = Instant::now();
        let Some(turn) = self.reserve_turn(now) else { return false };
        if turn > now {
            sleep_until(turn).await;
        }
        true
    }

    fn reserve_turn(&self, now: Instant) -> Option<Instant> {
        let mut next_turn = self.next_turn.lock();
        let turn = next_turn.unwrap_or(now).max(now.checked_sub(CATCH_UP_MAX).unwrap_or(now));
        if turn > now + WAIT_MAX {
            return None;
        }
        *next_turn = Some(turn + TURN_INTERVAL);
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_only_while_many_tasks_wait() {
        for (tasks, pause) in [(OVERLOAD_QUEUE_DEPTH + 1, TURN_INTERVAL), (1, Duration::ZERO)] {
            // Tasks from another thread enter the global queue.
            let runtime = tokio::runtime::Handle::current();
            std::thread::spawn(move || (0..tasks).for_each(|_| drop(runtime.spawn(async {})))).join().expect("spawns");
            let throttle = OverloadThrottle::default();
            let started = Instant::now();
            assert!(throttle.wait_for_turn().await && throttle.wait_for_turn().await);
            assert_eq!(started.elapsed(), pause);
        }
    }

    #[test]
    fn late_wake_ups_do_not_lower_the_rate() {
        let throttle = OverloadThrottle::default();
        let started = Instant::now();
        let mut now = started;
        for _ in 0..1_000 {
            let turn = throttle.reserve_turn(now).expect("a single caller always gets a turn");
            if turn > now {
                now = turn + Duration::from_millis(400);
            }
        }
        assert_eq!((now - started).as_secs(), 5);
    }

    #[test]
    fn queue_and_saved_turns_are_bounded() {
        let throttle = OverloadThrottle::default();
        let started = Instant::now();
        let admitted_at = |now| (0..1_000).filter_map(|_| throttle.reserve_turn(now)).count();
        assert_eq!(admitted_at(started), 201);
        assert_eq!(admitted_at(started + Duration::from_secs(100)), 301);
    }
}
