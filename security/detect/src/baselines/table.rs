//! The [`Table`] that bounds what the baselines keep, so that one owner cannot displace another's rows.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{BuildHasher as _, BuildHasherDefault, Hash};
use std::ops::RangeBounds;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use types::Millis;
use types::detection::format_sketch;

use super::HOUR;
use super::sketch::Sketch;
use crate::hash::hash;

/// The limits of a table with a row for each agent, and a single owner.
pub(super) const AGENT_LIMITS: Limits = Limits { per_owner: 100_000, total: 200_000 };

/// Rows that each count against an owner, which is a tenant or its proxies at one agent. Adding a row never evicts
/// one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Table<K: Ord, V> {
    rows: BTreeMap<K, Row<V>>,
    owned: BTreeMap<u64, usize>,
    /// The keys that did not fit in the observed hour `hour`, and in the one before it.
    refused: [Sketch; 2],
    hour: u64,
}

/// The size limits of a [`Table`].
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) per_owner: usize,
    /// The second half is reserved for owners that have at most a 32nd of `per_owner`.
    pub(super) total: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row<V> {
    owner: u64,
    /// The observed time of the last use, in seconds.
    used: u64,
    value: V,
}

impl<K: Ord + Hash, V> Table<K, V> {
    /// Returns a row and marks it as used at the observed time `now`. Adds it first if the limits allow.
    pub(super) fn get_or_add(
        &mut self,
        key: K,
        owner: impl FnOnce() -> u64,
        limits: Limits,
        now: Millis,
        create: impl FnOnce() -> V,
    ) -> Option<&mut V> {
        let len = self.rows.len();
        let row = match self.rows.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let owner = owner();
                if !limits.allows(self.owned.get(&owner).copied().unwrap_or_default(), len) {
                    count_refusal(&mut self.refused[0], entry.key());
                    return None;
                }
                *self.owned.entry(owner).or_default() += 1;
                entry.insert(Row { owner, used: 0, value: create() })
            }
        };
        row.used = now.0 / 1_000;
        Some(&mut row.value)
    }

    /// Marks a row as used, and returns it if it exists.
    pub(super) fn touch(&mut self, key: &K, now: Millis) -> Option<&mut V> {
        let row = self.rows.get_mut(key)?;
        row.used = now.0 / 1_000;
        Some(&mut row.value)
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(|row| &row.value)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.rows.get_mut(key).map(|row| &mut row.value)
    }

    pub(super) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.rows.range(range).map(|(key, row)| (key, &row.value))
    }

    pub(super) fn range_mut(&mut self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &mut V)> {
        self.rows.range_mut(range).map(|(key, row)| (key, &mut row.value))
    }

    /// Returns the rows of one owner. It reads the whole table.
    pub(super) fn owned_by(&self, owner: u64) -> impl Iterator<Item = &V> {
        self.rows.values().filter(move |row| row.owner == owner).map(|row| &row.value)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.rows.values_mut().map(|row| &mut row.value)
    }

    /// Estimates how many different rows did not fit, in this observed hour or the last.
    pub(super) fn refused(&self) -> u64 {
        self.refused[0].distinct().max(self.refused[1].distinct())
    }

    /// Keeps the rows for which `keep(value, idle time, whether its owner is at a limit)` is true.
    pub(super) fn retain(&mut self, limits: Limits, now: Millis, mut keep: impl FnMut(&mut V, Millis, bool) -> bool) {
        if std::mem::replace(&mut self.hour, now.0 / HOUR.0) != now.0 / HOUR.0 {
            self.refused[1] = std::mem::take(&mut self.refused[0]);
        }
        let before = std::mem::take(&mut self.owned);
        let len = self.rows.len();
        self.rows.retain(|_, row| {
            let is_full = !limits.allows(before.get(&row.owner).copied().unwrap_or_default(), len);
            let is_kept = keep(&mut row.value, Millis::from_secs((now.0 / 1_000).saturating_sub(row.used)), is_full);
            if is_kept {
                *self.owned.entry(row.owner).or_default() += 1;
            }
            is_kept
        });
    }
}

impl<K: Ord, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), owned: BTreeMap::new(), refused: Default::default(), hour: 0 }
    }
}

impl Limits {
    const fn allows(self, owned: usize, len: usize) -> bool {
        owned < self.per_owner && len < self.total && (len < self.total / 2 || owned <= self.per_owner / 32)
    }
}

/// Returns the key of an agent.
pub(super) fn agent_key(name: &str) -> u64 {
    hash(&["agents", name])
}

#[cold]
fn count_refusal(refused: &mut Sketch, key: &impl Hash) {
    refused.add(1, Some(&format_sketch(&[BuildHasherDefault::<SipHasher13>::new().hash_one(key)])));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_owners_leave_room_for_others() {
        let limits = Limits { per_owner: 64, total: 200 };
        let mut table = Table::default();
        let mut fill = |owner: u64| {
            (0..100).filter(|row| table.get_or_add((owner, *row), || owner, limits, Millis(0), || ()).is_some()).count()
        };
        assert_eq!([fill(1), fill(2), fill(3), fill(4)], [64, 36, 3, 3]);
        table.get_or_add((1, 0), || 1, limits, Millis(5_000), || ());
        table.retain(limits, Millis(6_000), |(), idle, _| idle < Millis(2_000));
        assert_eq!(table.range(..).count(), 1);
        assert!(table.get_or_add((2, 99), || 2, limits, Millis(0), || ()).is_some());
    }
}
