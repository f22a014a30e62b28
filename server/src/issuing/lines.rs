//! Orders that wait, a line for each namespace. The lines take turns, so one that renews everything keeps no other waiting.

use std::collections::VecDeque;

use types::NamespaceName;
use types::limits::{ISSUANCE_WAITING_MAX, ISSUANCE_WAITING_SHARE};

/// The first is next; none is empty.
pub(super) struct Lines<T>(VecDeque<(NamespaceName, VecDeque<T>)>);

impl<T> Lines<T> {
    pub(super) const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts an order at the end of its line, or gives it back when that has its share.
    pub(super) fn push(&mut self, namespace: &NamespaceName, order: T) -> Result<(), T> {
        let free = ISSUANCE_WAITING_MAX.saturating_sub(self.0.iter().map(|(_, line)| line.len()).sum());
        match self.0.iter_mut().find(|(of, _)| of == namespace) {
            Some((_, line)) if line.len() >= ISSUANCE_WAITING_SHARE * free => return Err(order),
            Some((_, line)) => line.push_back(order),
            None => self.0.push_back((namespace.clone(), VecDeque::from([order]))),
        }
        Ok(())
    }

    /// The first of the line whose turn it is.
    pub(super) fn pop(&mut self) -> Option<T> {
        let (namespace, mut line) = self.0.pop_front()?;
        let order = line.pop_front();
        if !line.is_empty() {
            self.0.push_back((namespace, line));
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_that_takes_all_it_can_leaves_some_for_the_next() {
        let mut lines = Lines::new();
        let taken = ["a", "b", "c", "d"].map(|name| {
            let namespace = NamespaceName::parse(name).expect("a name");
            (0..ISSUANCE_WAITING_MAX).filter(|_| lines.push(&namespace, ()).is_ok()).count()
        });
        assert_eq!(taken, [768, 192, 48, 12]);
    }

    #[test]
    fn a_namespace_that_renews_everything_keeps_no_other_out_or_waiting() {
        let [busy, other] = ["busy", "other"].map(|name| NamespaceName::parse(name).expect("a name"));
        let mut lines = Lines::new();
        (0..768).for_each(|n| lines.push(&busy, n).expect("there is room"));
        assert_eq!(lines.push(&busy, 0), Err(0));
        assert_eq!([lines.push(&other, 9_000), lines.push(&other, 9_001)], [Ok(()); 2]);
        let served: Vec<_> = std::iter::from_fn(|| lines.pop()).collect();
        assert_eq!(served[..6], [0, 9_000, 1, 9_001, 2, 3]);
        assert_eq!((served.len(), lines.is_empty()), (768 + 2, true));
    }
}
