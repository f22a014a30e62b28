//! Defers thread wake-ups until the end of a batch of work.
//!
//! A connection executes many requests in one batch, and sends no response before the batch ends. If the first audit
//! record woke the audit writer, it would sync that record alone and then sync again for the others (ADR 0020).

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::Thread;

thread_local! {
    /// The threads to wake when the current batch ends. `None` outside a batch.
    static DEFERRED: RefCell<Option<Vec<Thread>>> = const { RefCell::new(None) };
}

/// Runs `work` as a batch and then performs the deferred wake-ups, even if it panics. `work` must not wait for another
/// thread.
pub fn batch_wakes<T>(work: impl FnOnce() -> T) -> T {
    let _batch = WakeBatch { outer: DEFERRED.replace(Some(Vec::new())) };
    work()
}

/// Unparks `thread` when the current batch ends, or immediately outside a batch.
pub fn unpark(thread: &Thread) {
    let deferred = DEFERRED.try_with(|deferred| {
        let mut deferred = deferred.borrow_mut();
        let deferred = deferred.as_mut()?;
        if deferred.iter().all(|other| other.id() != thread.id()) {
            deferred.push(thread.clone());
        }
        Some(())
    });
    if deferred != Ok(Some(())) {
        thread.unpark();
    }
}

/// Returns a waker that wakes the current thread through [`unpark`].
pub fn waker() -> Waker {
    Waker::from(Arc::new(ThreadWaker(std::thread::current())))
}

struct WakeBatch {
    outer: Option<Vec<Thread>>,
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        DEFERRED.replace(self.outer.take()).iter().flatten().for_each(Thread::unpark);
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        unpark(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// A timeout long enough that it expires only if the thread is never woken.
    const LONG_TIMEOUT: Duration = Duration::from_secs(20);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(5);

    #[test]
    fn deferred_wakes_are_deduplicated_and_never_lost() {
        fn wake_twice() {
            waker().wake();
            unpark(&std::thread::current());
            assert_eq!(DEFERRED.with_borrow(|deferred| deferred.as_ref().map(Vec::len)), Some(1));
            // Spurious wake-ups are possible, but not on every attempt.
            let sleeps = |_| {
                let since = Instant::now();
                waker().wake();
                std::thread::park_timeout(SHORT_TIMEOUT);
                since.elapsed() >= SHORT_TIMEOUT
            };
            assert!((0..3).any(sleeps), "woken before the batch ended");
        }
        fn panicking() {
            wake_twice();
            panic!("intentional panic");
        }
        let scenarios: [fn(); 4] = [
            || waker().wake(),
            || batch_wakes(wake_twice),
            || batch_wakes(|| (wake_twice(), batch_wakes(|| ())).0),
            || assert!(std::panic::catch_unwind(|| batch_wakes(panicking)).is_err()),
        ];
        for scenario in scenarios {
            scenario();
            let since = Instant::now();
            std::thread::park_timeout(LONG_TIMEOUT);
            assert!(since.elapsed() < LONG_TIMEOUT && DEFERRED.with_borrow(Option::is_none));
        }
    }
}
