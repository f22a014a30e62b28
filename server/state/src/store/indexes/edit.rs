//! Helpers that add to and remove from an index. They store no empty set and no zero, so that a rebuilt index is
//! identical.

use imbl::{OrdMap, OrdSet};

/// Edits one key's set in place, and removes the set if it ends up empty. Editing a clone would share tree nodes
/// with the original, and copy them on every change.
pub(in crate::store) fn edit_set<K: Ord + Clone, T: Ord + Clone>(
    sets: &mut OrdMap<K, OrdSet<T>>,
    key: &K,
    change: impl FnOnce(&mut OrdSet<T>),
) {
    let set = sets.entry(key.clone()).or_default();
    change(set);
    if set.is_empty() {
        sets.remove(key);
    }
}

/// Inserts or removes `item`.
pub(in crate::store) fn set_item<T: Ord + Clone>(set: &mut OrdSet<T>, item: T, is_present: bool) {
    if is_present {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

/// Counts a row that is added or removed under `key`.
pub(in crate::store) fn count<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K, is_present: bool) {
    if is_present {
        increment(counts, key);
    } else {
        decrement(counts, key);
    }
}

/// Increments the count for `key`.
pub(in crate::store) fn increment<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K) {
    let count = counts.get(key).copied().unwrap_or_default();
    counts.insert(key.clone(), count.saturating_add(1));
}

/// Decrements the count for `key`, and removes it at zero.
pub(in crate::store) fn decrement<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K) {
    match counts.get(key).copied() {
        Some(count @ 2..) => drop(counts.insert(key.clone(), count - 1)),
        _ => drop(counts.remove(key)),
    }
}
