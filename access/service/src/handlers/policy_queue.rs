//! Limits the threads that validate and evaluate proposed policies, so that one tenant cannot hold up the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore, SemaphorePermit};
use types::NamespaceName;

use crate::limits::CONCURRENT_POLICY_TASKS_MAX;

/// The queue that `ApplyPolicies`, `EvaluatePolicies` and `ListAccess` share.
pub(super) static POLICY_QUEUE: PolicyQueue = PolicyQueue::new();

/// Runs one task at a time for the cluster and for each namespace. The cluster's does not wait for any namespace.
pub(super) struct PolicyQueue {
    owners: parking_lot::Mutex<BTreeMap<Option<NamespaceName>, Weak<Mutex<()>>>>,
    namespace_tasks: Semaphore,
}

/// Permission to run one task. A blocking thread keeps running if its caller cancels, so move the turn into it.
pub(super) struct Turn<'a> {
    _owner: OwnedMutexGuard<()>,
    _task: Option<SemaphorePermit<'a>>,
}

impl PolicyQueue {
    const fn new() -> Self {
        Self {
            owners: parking_lot::Mutex::new(BTreeMap::new()),
            namespace_tasks: Semaphore::const_new(CONCURRENT_POLICY_TASKS_MAX),
        }
    }

    /// Waits for the turn of `namespace`, or of the cluster.
    pub(super) async fn wait(&self, namespace: Option<&NamespaceName>) -> Turn<'_> {
        let owner = self.owner_lock(namespace).lock_owned().await;
        let task = if namespace.is_some() { self.namespace_tasks.acquire().await.ok() } else { None };
        Turn { _owner: owner, _task: task }
    }

    fn owner_lock(&self, namespace: Option<&NamespaceName>) -> Arc<Mutex<()>> {
        let mut owners = self.owners.lock();
        owners.retain(|_, lock| lock.strong_count() > 0);
        let slot = owners.entry(namespace.cloned()).or_default();
        let lock = slot.upgrade().unwrap_or_default();
        *slot = Arc::downgrade(&lock);
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn one_namespace_cannot_hold_up_the_others() {
        let queue = PolicyQueue::new();
        let [a, b, c] = ["a", "b", "c"].map(|name| NamespaceName::parse(name).expect("valid name"));
        let first = queue.wait(Some(&a)).await;
        assert!(queue.wait(Some(&a)).now_or_never().is_none());
        let _second = queue.wait(Some(&b)).now_or_never().expect("another namespace does not wait");
        assert!(queue.wait(Some(&c)).now_or_never().is_none());
        assert!(queue.wait(None).now_or_never().is_some());
        drop(first);
        assert!(queue.wait(Some(&c)).now_or_never().is_some());
    }
}
