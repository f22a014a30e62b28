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

/// Inserts or removes a key with its value.
pub(in crate::store) fn set_pair<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: V, is_present: bool) {
    if is_present {
        map.insert(key, value);
    } else {
        map.remove(&key);
    }
}

/// Counts a row that is added or removed under `key`.
pub(in crate::store) fn count<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K, is_present: bool) {
    let old = counts.get(key).copied().unwrap_or_default();
    set_total(counts, key, if is_present { old.saturating_add(1) } else { old.saturating_sub(1) });
}

/// Stores the total for `key`, or removes it if it is zero.
pub(super) fn set_total<K: Ord + Clone, V: Clone + Default + PartialEq>(totals: &mut OrdMap<K, V>, key: &K, total: V) {
    if total == V::default() {
        totals.remove(key);
    } else {
        totals.insert(key.clone(), total);
    }
}
