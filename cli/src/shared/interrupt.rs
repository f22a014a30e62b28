//! Ends a command on Ctrl-C, but not while that would lose a secret.

use tokio::sync::{RwLock, RwLockReadGuard};

static DEFERRALS: RwLock<()> = RwLock::const_new(());

/// Postpones the effect of Ctrl-C until the guard is dropped. A second Ctrl-C still ends the command.
pub(crate) async fn defer_interrupt() -> RwLockReadGuard<'static, ()> {
    DEFERRALS.read().await
}

/// Resolves when the command should end. `signal` waits for the next Ctrl-C.
pub(crate) async fn interrupted<T>(signal: impl AsyncFn() -> T) {
    signal().await;
    tokio::select! {
        _ = DEFERRALS.write() => {}
        _ = signal() => {}
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn deferred_interrupt_waits_for_guard_or_second_signal() {
        let mut context = Context::from_waker(Waker::noop());
        let signal = Notify::new();
        for is_signaled_again in [false, true] {
            let guard = defer_interrupt().await;
            let mut interrupt = pin!(interrupted(async || signal.notified().await));
            signal.notify_one();
            assert!(interrupt.as_mut().poll(&mut context).is_pending());
            if is_signaled_again {
                signal.notify_one();
            } else {
                drop(guard);
            }
            interrupt.await;
        }
    }
}
