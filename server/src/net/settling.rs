//! A future whose parts wake one another, without the scheduler hearing of it.
//!
//! tokio takes a task that wakes itself for one that yields: it wakes a second thread, which may well take the task to its own core.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Rounds after which other tasks have their turn.
const ROUNDS_MAX: usize = 4;

/// As [`std::future::poll_fn`], but what is woken while it is polled is polled again at once.
pub(super) fn settling<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> impl Future<Output = T> {
    let bell = Arc::new(Bell::default());
    let waker = Waker::from(Arc::clone(&bell));
    std::future::poll_fn(move |cx| {
        bell.task.take();
        for _ in 0..ROUNDS_MAX {
            bell.has_rung.swap(false, Ordering::SeqCst);
            if let ready @ Poll::Ready(_) = poll(&mut Context::from_waker(&waker)) {
                return ready;
            }
            if !bell.has_rung.load(Ordering::SeqCst) {
                break;
            }
        }
        // In this order: whoever rings after the look finds the task.
        bell.task.register(cx.waker());
        if bell.has_rung.load(Ordering::SeqCst) {
            bell.task.wake();
        }
        Poll::Pending
    })
}

#[derive(Default)]
struct Bell {
    has_rung: AtomicBool,
    /// Nobody while it is polled.
    task: AtomicWaker,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.has_rung.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Polls once what wakes itself so often: the rounds, whether its task was woken, and whether it is after a later wake.
    fn polled(wakes: usize) -> (usize, bool, bool) {
        let (task, mut rounds, mut kept) = (Arc::new(Bell::default()), 0, None);
        let future = settling(|cx| {
            (rounds, kept) = (rounds + 1, Some(cx.waker().clone()));
            if rounds <= wakes {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        });
        assert!(pin!(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_pending());
        let at_once = task.has_rung.load(Ordering::SeqCst);
        kept.expect("it was polled").wake();
        (rounds, at_once, task.has_rung.load(Ordering::SeqCst))
    }

    #[test]
    fn no_wake_is_lost_and_nobody_keeps_the_thread() {
        assert_eq!(polled(0), (1, false, true));
        assert_eq!(polled(ROUNDS_MAX - 1), (ROUNDS_MAX, false, true));
        assert_eq!(polled(usize::MAX), (ROUNDS_MAX, true, true));
    }
}
