//! Decides how long a log's writer waits for more records after a sync (ADR 0020).
//!
//! A writer that syncs as soon as it can makes many small batches. Each costs a sync and several thread switches, and
//! the requests then run one by one on cold caches. So the writer waits until half of its recent callers are queued.
//! The other half keeps the cores busy during the sync. With fewer than four callers it never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

/// The longest wait, counted from the end of the previous sync.
pub(super) const GROUP_WAIT_MAX: Duration = Duration::from_millis(1);
/// The estimate of the callers loses one part in this many with each sync that has fewer. It is stored in such parts.
const DECAY_PARTS: usize = 32;

/// The writer's side of the wait.
pub(super) struct GroupCommit {
    /// The recent peak of concurrent callers, times [`DECAY_PARTS`].
    callers: usize,
    size: GroupSize,
    wait_max: Duration,
}

/// The number of queued jobs for which the writer is waiting, or 0.
#[derive(Clone, Default)]
pub(super) struct GroupSize(Arc<AtomicUsize>);

impl GroupCommit {
    /// Returns the writer's side and the callers' side.
    pub(super) fn new(wait_max: Duration) -> (Self, GroupSize) {
        let size = GroupSize::default();
        (Self { callers: 0, size: size.clone(), wait_max }, size)
    }

    /// Waits for the next group of jobs. `callers` were in the last batch, or queued during its sync.
    pub(super) fn wait<T>(&mut self, callers: usize, jobs: &mpsc::Receiver<T>) {
        self.callers = (callers * DECAY_PARTS).max(self.callers - self.callers.div_ceil(DECAY_PARTS));
        let size = self.callers / DECAY_PARTS / 2;
        let started = Instant::now();
        if size < 2 {
            return;
        }
        // A caller that misses this store unparks the thread, so no wake-up is lost.
        self.size.0.store(size, Ordering::SeqCst);
        while jobs.len() < size && !jobs.is_closed() {
            let Some(remaining) = self.wait_max.checked_sub(started.elapsed()) else {
                // The callers have left. Forget them, so that those who remain wait only once.
                self.callers = 0;
                break;
            };
            std::thread::park_timeout(remaining);
        }
        self.size.0.store(0, Ordering::SeqCst);
    }
}

impl GroupSize {
    /// Returns whether a caller that has made the queue this long must wake the writer.
    pub(super) fn is_reached(&self, queued: usize) -> bool {
        queued >= self.0.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_forgets_the_callers_that_left() {
        let (mut group, _) = GroupCommit::new(Duration::ZERO);
        let (_sender, jobs) = mpsc::channel::<()>(1);
        group.wait(256, &jobs);
        // This would block if the writer still expected a group.
        group.wait_max = Duration::MAX;
        group.wait(3, &jobs);
    }
}
