//! Tracks the open workload streams and the bundle that each has received.
//!
//! The agent acknowledges a bundle only after every stream has it, because the cluster relies on that acknowledgment to
//! activate a new authority (docs/spec/identities.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::limits::PUSH_TIMEOUT;
use crate::upstream::BundleProgress;

/// The set of open workload streams.
#[derive(Default, Debug)]
pub(crate) struct Subscribers {
    streams: Mutex<Registry>,
    changed: Notify,
}

#[derive(Default, Debug)]
struct Registry {
    next_id: u64,
    by_id: BTreeMap<u64, Subscriber>,
}

#[derive(Debug)]
struct Subscriber {
    progress: BundleProgress,
    evicted: CancellationToken,
}

/// A stream's registration in [`Subscribers`]. Dropping it unsubscribes the stream.
#[derive(Debug)]
pub(crate) struct Subscription {
    subscribers: Arc<Subscribers>,
    id: u64,
    evicted: CancellationToken,
}

impl Subscribers {
    /// Registers a new stream.
    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription {
        let evicted = CancellationToken::new();
        let mut streams = self.streams.lock();
        let id = streams.next_id;
        streams.next_id += 1;
        streams.by_id.insert(id, Subscriber { progress: BundleProgress::default(), evicted: evicted.clone() });
        Subscription { subscribers: Arc::clone(self), id, evicted }
    }

    /// Waits until every current subscriber has reached at least `progress`. Subscribers that are still behind after
    /// [`PUSH_TIMEOUT`] are evicted, so a stuck process can delay the agent's acknowledgment of a bundle but not block
    /// it.
    pub(crate) async fn wait_for_delivery(&self, progress: BundleProgress) {
        let first_new_id = self.streams.lock().next_id; // later subscribers get the new bundle in their first message
        let all_delivered = async {
            loop {
                let changed = self.changed.notified();
                if !self.streams.lock().by_id.range(..first_new_id).any(|(_, stream)| stream.progress < progress) {
                    return;
                }
                changed.await;
            }
        };
        if tokio::time::timeout(PUSH_TIMEOUT.to_std(), all_delivered).await.is_err() {
            self.evict(first_new_id, progress);
        }
    }

    fn evict(&self, first_new_id: u64, progress: BundleProgress) {
        let mut streams = self.streams.lock();
        let stuck: Vec<_> = streams.by_id.extract_if(..first_new_id, |_, stream| stream.progress < progress).collect();
        tracing::warn!(streams = stuck.len(), "closing streams whose workloads did not read an update in time");
        for (_, stream) in stuck {
            stream.evicted.cancel();
        }
    }
}

impl Subscription {
    /// Records that the workload has reached `progress`.
    pub(crate) fn mark_delivered(&self, progress: BundleProgress) {
        if let Some(stream) = self.subscribers.streams.lock().by_id.get_mut(&self.id) {
            stream.progress = stream.progress.max(progress);
        }
        self.subscribers.changed.notify_waiters();
    }

    /// Waits until the stream is evicted for not reading an update in time.
    pub(crate) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.subscribers.streams.lock().by_id.remove(&self.id);
        self.subscribers.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn bundle(sequence: u64) -> BundleProgress {
        BundleProgress { sequence, replaced: true }
    }

    #[tokio::test]
    async fn delivery_waits_for_every_open_stream() {
        let subscribers = Arc::new(Subscribers::default());
        subscribers.wait_for_delivery(bundle(7)).await; // no subscribers yet
        let first = subscribers.subscribe();
        let second = subscribers.subscribe();
        let mut waiting = Box::pin(subscribers.wait_for_delivery(bundle(7)));
        assert!(waiting.as_mut().now_or_never().is_none());
        first.mark_delivered(bundle(7));
        second.mark_delivered(bundle(6));
        assert!(waiting.as_mut().now_or_never().is_none());
        let _late_subscriber = subscribers.subscribe();
        drop(second);
        waiting.await;
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_stream_is_evicted() {
        let subscribers = Arc::new(Subscribers::default());
        let good = subscribers.subscribe();
        let stuck = subscribers.subscribe();
        good.mark_delivered(bundle(3));
        subscribers.wait_for_delivery(bundle(3)).await;
        stuck.evicted().await;
        assert!(good.evicted().now_or_never().is_none());
        subscribers.wait_for_delivery(bundle(3)).await;
    }
}
