//! Polls a future whose parts wake each other, without involving the scheduler.
//!
//! tokio treats a task that wakes itself as yielding, and wakes a second worker thread, which may steal the task to
//! another core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Maximum number of consecutive polls before yielding to other tasks.
const POLLS_MAX: usize = 4;

/// Like [`std::future::poll_fn`], but polls again immediately if the waker is called during a poll.
pub(crate) fn poll_until_idle<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> impl Future<Output = T> {
    let flag = Arc::new(WakeFlag::default());
    let waker = Waker::from(Arc::clone(&flag));
    std::future::poll_fn(move |cx| {
        flag.task.take();
        for _ in 0..POLLS_MAX {
            flag.is_woken.swap(false, Ordering::SeqCst);
            if let ready @ Poll::Ready(_) = poll(&mut Context::from_waker(&waker)) {
                return ready;
            }
            if !flag.is_woken.load(Ordering::SeqCst) {
                break;
            }
        }
        // Register the waker before checking the flag, or a wake-up could be lost.
        flag.task.register(cx.waker());
        if flag.is_woken.load(Ordering::SeqCst) {
            flag.task.wake();
        }
        Poll::Pending
    })
}

#[derive(Default)]
struct WakeFlag {
    is_woken: AtomicBool,
    /// The task's waker. It is unset during a poll.
    task: AtomicWaker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Polls a future that wakes itself `wakes` times. Returns the number of inner polls, whether the outer task was
    /// woken during the poll, and whether it has been woken once the future's waker is called afterward.
    fn poll_once(wakes: usize) -> (usize, bool, bool) {
        let task = Arc::new(WakeFlag::default());
        let mut polls = 0;
        let mut saved_waker = None;
        let future = poll_until_idle(|cx| {
            polls += 1;
            saved_waker = Some(cx.waker().clone());
            if polls <= wakes {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        });
        assert!(pin!(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_pending());
        let woken_immediately = task.is_woken.load(Ordering::SeqCst);
        saved_waker.expect("future was polled").wake();
        (polls, woken_immediately, task.is_woken.load(Ordering::SeqCst))
    }

    #[test]
    fn loses_no_wakeups_and_limits_polls() {
        assert_eq!(poll_once(0), (1, false, true));
        assert_eq!(poll_once(POLLS_MAX - 1), (POLLS_MAX, false, true));
        assert_eq!(poll_once(usize::MAX), (POLLS_MAX, true, true));
    }
}
