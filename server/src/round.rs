//! Threads that are woken when a round of work is over, and not by the first thing that it has for them.
//!
//! A connection carries out many calls in one round, and none of their answers leaves before it ends. Woken by the first record, the audit log would
//! sync that one alone, and then the others (ADR 0020).

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::Thread;

thread_local! {
    /// Whom this thread wakes when its round is over; none outside of one.
    static OWED: RefCell<Option<Vec<Thread>>> = const { RefCell::new(None) };
}

/// Does `work`, which must wait for no thread, and then wakes those that it has asked for, also when it panics.
pub(crate) fn of<T>(work: impl FnOnce() -> T) -> T {
    let _round = Round { outer: OWED.replace(Some(Vec::new())) };
    work()
}

/// Unparks a thread: when the caller's round is over, or at once where it is in none.
pub(crate) fn unpark(thread: &Thread) {
    let owed = OWED.try_with(|owed| {
        let mut owed = owed.borrow_mut();
        let owed = owed.as_mut()?;
        if owed.iter().all(|other| other.id() != thread.id()) {
            owed.push(thread.clone());
        }
        Some(())
    });
    if owed != Ok(Some(())) {
        thread.unpark();
    }
}

/// What wakes this thread by [`unpark`].
pub(crate) fn waker() -> Waker {
    Waker::from(Arc::new(Parked(std::thread::current())))
}

struct Round {
    outer: Option<Vec<Thread>>,
}

impl Drop for Round {
    fn drop(&mut self) {
        OWED.replace(self.outer.take()).iter().flatten().for_each(Thread::unpark);
    }
}

struct Parked(Thread);

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        unpark(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// Longer than any thread takes that was woken already.
    const NEVER: Duration = Duration::from_secs(20);
    const MOMENT: Duration = Duration::from_millis(5);

    #[test]
    fn a_wake_is_owed_once_and_is_not_lost_however_the_round_ends() {
        fn twice() {
            waker().wake();
            unpark(&std::thread::current());
            assert_eq!(OWED.with_borrow(|owed| owed.as_ref().map(Vec::len)), Some(1));
            // A thread may wake for no reason, but not each time.
            let sleeps = |_| {
                let since = Instant::now();
                waker().wake();
                std::thread::park_timeout(MOMENT);
                since.elapsed() >= MOMENT
            };
            assert!((0..3).any(sleeps), "woken before the round is over");
        }
        fn panicking() {
            twice();
            panic!("as a test");
        }
        let ways: [fn(); 4] = [
            || waker().wake(),
            || of(twice),
            || of(|| (twice(), of(|| ())).0),
            || assert!(std::panic::catch_unwind(|| of(panicking)).is_err()),
        ];
        for way in ways {
            way();
            let since = Instant::now();
            std::thread::park_timeout(NEVER);
            assert!(since.elapsed() < NEVER && OWED.with_borrow(Option::is_none));
        }
    }
}
