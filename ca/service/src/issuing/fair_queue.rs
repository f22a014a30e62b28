//! A queue of signing requests that serves namespaces round-robin, so that a mass renewal in one does not delay the
//! others.

use std::collections::VecDeque;

use types::NamespaceName;

use crate::limits::{ISSUANCE_QUEUE_MAX, ISSUANCE_QUEUE_NAMESPACE_RATIO};

/// One queue per namespace, in the order in which they are served. None of them is empty.
pub(super) struct FairQueue<T>(VecDeque<(NamespaceName, VecDeque<T>)>);

impl<T> FairQueue<T> {
    pub(super) const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends an item to its namespace's queue. Returns the item if the namespace has used its share of the free
    /// capacity.
    pub(super) fn push(&mut self, namespace: &NamespaceName, item: T) -> Result<(), T> {
        let free = ISSUANCE_QUEUE_MAX.saturating_sub(self.0.iter().map(|(_, queue)| queue.len()).sum());
        match self.0.iter_mut().find(|(name, _)| name == namespace) {
            Some((_, queue)) if queue.len() >= ISSUANCE_QUEUE_NAMESPACE_RATIO * free => return Err(item),
            Some((_, queue)) => queue.push_back(item),
            None => self.0.push_back((namespace.clone(), VecDeque::from([item]))),
        }
        Ok(())
    }

    /// Removes the first item of the next namespace in the rotation.
    pub(super) fn pop(&mut self) -> Option<T> {
        let (namespace, mut queue) = self.0.pop_front()?;
        let item = queue.pop_front();
        if !queue.is_empty() {
            self.0.push_back((namespace, queue));
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_leaves_capacity_for_others() {
        let mut queue = FairQueue::new();
        let accepted = ["a", "b", "c", "d"].map(|name| {
            let namespace = NamespaceName::parse(name).expect("valid name");
            (0..ISSUANCE_QUEUE_MAX).filter(|_| queue.push(&namespace, ()).is_ok()).count()
        });
        assert_eq!(accepted, [768, 192, 48, 12]);
    }

    #[test]
    fn busy_namespace_does_not_block_others() {
        let [busy, other] = ["busy", "other"].map(|name| NamespaceName::parse(name).expect("valid name"));
        let mut queue = FairQueue::new();
        (0..768).for_each(|n| queue.push(&busy, n).expect("queue has capacity"));
        assert_eq!(queue.push(&busy, 0), Err(0));
        assert_eq!([queue.push(&other, 9_000), queue.push(&other, 9_001)], [Ok(()); 2]);
        let served: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(served[..6], [0, 9_000, 1, 9_001, 2, 3]);
        assert_eq!((served.len(), queue.is_empty()), (768 + 2, true));
    }
}
