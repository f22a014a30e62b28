//! A map with a memory limit, in which one party cannot displace the entries of a party that uses less.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::Time;

/// Estimated memory of an entry or a partition, without the text and lists that it holds.
const OVERHEAD_BYTES: usize = 192;

/// Values by partition and key. Above `BYTES_MAX`, the largest partition loses the entries that expire first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Table<V, const BYTES_MAX: usize> {
    partitions: BTreeMap<String, Partition<V>>,
    bytes: usize,
    /// How many entries were evicted, and when the last of them would have expired. That resets the number.
    pub(super) evicted: (u64, Time),
}

#[derive(Debug, Serialize, Deserialize)]
struct Partition<V> {
    entries: BTreeMap<String, Entry<V>>,
    bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry<V> {
    value: V,
    expires: Time,
    bytes: usize,
}

impl<V, const BYTES_MAX: usize> Default for Table<V, BYTES_MAX> {
    fn default() -> Self {
        Self { partitions: BTreeMap::new(), bytes: 0, evicted: (0, Time::EPOCH) }
    }
}

impl<V, const BYTES_MAX: usize> Table<V, BYTES_MAX> {
    pub(super) fn get(&self, partition: &str, key: &str) -> Option<&V> {
        Some(&self.partitions.get(partition)?.entries.get(key)?.value)
    }

    pub(super) fn remove(&mut self, partition: &str, key: &str) -> Option<V> {
        let partition = self.partitions.get_mut(partition)?;
        let entry = partition.entries.remove(key)?;
        partition.bytes = partition.bytes.saturating_sub(entry.bytes);
        self.bytes = self.bytes.saturating_sub(entry.bytes);
        Some(entry.value)
    }

    /// Adds or replaces a value that holds `heap_bytes` of text and lists.
    pub(super) fn insert(&mut self, partition: String, key: String, value: V, heap_bytes: usize, expires: Time) {
        self.remove(&partition, &key);
        let bytes = OVERHEAD_BYTES + key.len() + heap_bytes;
        let partition = self.partitions.entry(partition).or_insert_with_key(|name| {
            self.bytes = self.bytes.saturating_add(OVERHEAD_BYTES + name.len());
            Partition { entries: BTreeMap::new(), bytes: 0 }
        });
        partition.entries.insert(key, Entry { value, expires, bytes });
        partition.bytes = partition.bytes.saturating_add(bytes);
        self.bytes = self.bytes.saturating_add(bytes);
        while self.bytes > BYTES_MAX {
            self.evict();
        }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.partitions.values_mut().flat_map(|partition| partition.entries.values_mut()).map(|entry| &mut entry.value)
    }

    /// Removes the entries that expired before `now`.
    pub(super) fn expire(&mut self, now: Time) {
        self.partitions.values_mut().for_each(|partition| partition.retain(|entry| entry.expires >= now));
        self.retain_partitions(|_| true);
        if self.evicted.1 < now {
            self.evicted.0 = 0;
        }
    }

    pub(super) fn retain_partitions(&mut self, keep: impl Fn(&str) -> bool) {
        self.partitions.retain(|name, partition| !partition.entries.is_empty() && keep(name));
        let sizes = self.partitions.iter().map(|(name, part)| part.bytes.saturating_add(OVERHEAD_BYTES + name.len()));
        self.bytes = sizes.fold(0, usize::saturating_add);
    }

    /// Removes a quarter of the largest partition, so that a flood does not cause a scan for every insertion.
    fn evict(&mut self) {
        if let Some(largest) = self.partitions.values_mut().max_by_key(|partition| partition.bytes) {
            let mut times: Vec<Time> = largest.entries.values().map(|entry| entry.expires).collect();
            times.sort_unstable();
            let mut excess = times.len() / 4 + 1;
            let cutoff = times.get(excess - 1).copied().unwrap_or_default();
            self.evicted = (self.evicted.0.saturating_add(excess as u64), self.evicted.1.max(cutoff));
            largest.retain(|entry| {
                let is_evicted = entry.expires <= cutoff && excess > 0;
                excess -= usize::from(is_evicted);
                !is_evicted
            });
        }
        self.retain_partitions(|_| true);
    }
}

impl<V> Partition<V> {
    fn retain(&mut self, mut keep: impl FnMut(&Entry<V>) -> bool) {
        self.entries.retain(|_, entry| keep(entry));
        self.bytes = self.entries.values().map(|entry| entry.bytes).fold(0, usize::saturating_add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_displaces_only_its_own_partition() {
        let mut table = Table::<u64, 20_000>::default();
        table.insert("quiet".into(), "a".into(), 7, 0, Time(1));
        for n in 0..5_000 {
            table.insert("noisy".into(), n.to_string(), n, 100, Time(10 + n));
            assert!(table.bytes <= 20_000);
        }
        assert!(table.values_mut().count() < 100);
        assert_eq!([table.get("quiet", "a"), table.get("noisy", "4999")], [Some(&7), Some(&4_999)]);
        table.insert("late".into(), "b".into(), 8, 2_000, Time(2));
        assert_eq!(table.get("late", "b"), Some(&8));

        table.expire(Time(2));
        // Of the 5,002 entries, one has expired.
        let kept = table.values_mut().count() as u64;
        assert_eq!(table.evicted.0, 5_001 - kept);
        assert_eq!([table.get("quiet", "a"), table.get("late", "b")], [None, Some(&8)]);
        table.expire(Time::NEVER);
        assert_eq!((table.bytes, table.partitions.len(), table.evicted.0), (0, 0, 0));
    }
}
