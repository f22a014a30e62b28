//! Counts how much of a fixed capacity each holder has, so that no holder can take all of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A capacity, such as streams or bytes, that is divided between holders of type `K`.
#[derive(Debug)]
pub struct Shares<K: Ord>(Arc<Mutex<Usage<K>>>);

/// A part of the capacity. It is released on drop.
#[derive(Debug)]
pub struct Share<K: Ord> {
    usage: Arc<Mutex<Usage<K>>>,
    holder: K,
    amount: usize,
}

#[derive(Debug)]
struct Usage<K> {
    free: usize,
    /// Has no zero values.
    held: BTreeMap<K, usize>,
}

impl<K: Ord + Clone> Shares<K> {
    /// Creates an unused capacity.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage { free: capacity, held: BTreeMap::new() })))
    }

    /// Takes `amount` if `holder` has less than is free. One holder therefore gets half of the capacity, the next one
    /// half of the rest, and so on.
    pub fn take_fair(&self, holder: K, amount: usize) -> Option<Share<K>> {
        self.take_if(holder, amount, |held, free| held < free)
    }

    /// Takes `amount` if `holder` then has at most `max`.
    pub fn take_up_to(&self, holder: K, amount: usize, max: usize) -> Option<Share<K>> {
        self.take_if(holder, amount, |held, _| held.saturating_add(amount) <= max)
    }

    fn take_if(&self, holder: K, amount: usize, allows: impl FnOnce(usize, usize) -> bool) -> Option<Share<K>> {
        let mut usage = self.0.lock();
        let held = usage.held.get(&holder).copied().unwrap_or(0);
        usage.free = usage.free.checked_sub(amount).filter(|_| allows(held, usage.free))?;
        usage.held.insert(holder.clone(), held.saturating_add(amount));
        Some(Share { usage: Arc::clone(&self.0), holder, amount })
    }
}

impl<K: Ord> Drop for Share<K> {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.free = usage.free.saturating_add(self.amount);
        match usage.held.get_mut(&self.holder) {
            Some(held) if *held > self.amount => *held = held.saturating_sub(self.amount),
            _ => drop(usage.held.remove(&self.holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_holder_leaves_half_of_the_rest() {
        let shares = Shares::new(256);
        let taken = [1, 2, 3].map(|holder| std::iter::from_fn(|| shares.take_fair(holder, 1)).collect::<Vec<_>>());
        assert_eq!(taken.each_ref().map(Vec::len), [128, 64, 32]);
        assert!(shares.take_fair(4, 33).is_none(), "only 32 are free");
        drop(taken);
        let usage = shares.0.lock();
        assert_eq!((usage.free, usage.held.len()), (256, 0));
    }
}
