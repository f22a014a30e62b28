//! A concurrent cache with a bounded size, keyed by the bytes of a request.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use parking_lot::RwLock;

use crate::limits::POLICY_CACHE_BYTES_MAX;

const SHARDS: usize = 16;
/// Longer keys are not cached, so that a few of them cannot evict everything else.
const KEY_BYTES_MAX: usize = 4_096;
/// The approximate size of an entry without its key and the heap memory of its value.
const ENTRY_BYTES: usize = 128;

/// A cache key. It keeps every byte that a value's `Hash` implementation writes. These bytes are prefix-free, so
/// different sequences of values give different keys.
pub(crate) struct Key(Vec<u8>);

impl Key {
    pub(crate) fn new() -> Self {
        Self(Vec::with_capacity(256))
    }
}

impl Hasher for Key {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.0);
        hasher.finish()
    }
}

/// A cache that allocates nothing until it is used. A shard that is full is emptied.
pub(crate) struct Cache<V> {
    shards: [RwLock<Shard<V>>; SHARDS],
}

struct Shard<V> {
    /// Keys and values by the key's hash. A colliding key replaces the entry, and never reads it.
    entries: BTreeMap<u64, (Box<[u8]>, V)>,
    bytes: usize,
}

impl<V: Clone> Cache<V> {
    pub(crate) fn new() -> Self {
        Self { shards: std::array::from_fn(|_| RwLock::new(Shard { entries: BTreeMap::new(), bytes: 0 })) }
    }

    /// Returns the cached value, or else calls `compute` without holding a lock. `compute` returns the value and the
    /// size of its heap memory.
    pub(crate) fn get_or_insert(&self, key: &Key, compute: impl FnOnce() -> (V, usize)) -> V {
        let hash = key.finish();
        let bytes = key.0.as_slice();
        let Some(shard) = self.shards.get(hash as usize % SHARDS).filter(|_| bytes.len() <= KEY_BYTES_MAX) else {
            return compute().0;
        };
        let cached = shard.read().entries.get(&hash).filter(|entry| *entry.0 == *bytes).map(|entry| entry.1.clone());
        if let Some(value) = cached {
            return value;
        }
        let (value, value_bytes) = compute();
        let size = ENTRY_BYTES + bytes.len() + value_bytes;
        let mut shard = shard.write();
        if shard.bytes + size > POLICY_CACHE_BYTES_MAX / SHARDS {
            shard.entries.clear();
            shard.bytes = 0;
        }
        shard.entries.insert(hash, (bytes.into(), value.clone()));
        shard.bytes += size;
        value
    }

    #[cfg(test)]
    pub(crate) fn entry_count(&self) -> usize {
        self.shards.iter().map(|shard| shard.read().entries.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::hash::Hash;

    use super::*;

    fn key(number: usize) -> Key {
        let mut key = Key::new();
        number.hash(&mut key);
        key
    }

    #[test]
    fn size_is_bounded() {
        let cache = Cache::new();
        for number in 0..5_000 {
            assert_eq!(cache.get_or_insert(&key(number), || (number, 1_000)), number);
            assert_eq!(cache.get_or_insert(&key(number), || (usize::MAX, 0)), number);
        }
        assert!(cache.entry_count() * 1_000 <= POLICY_CACHE_BYTES_MAX);
    }

    #[test]
    fn colliding_key_does_not_read_the_entry() {
        let cache = Cache::new();
        for shard in &cache.shards {
            shard.write().entries.insert(key(1).finish(), (key(2).0.into_boxed_slice(), "other"));
        }
        assert_eq!(cache.get_or_insert(&key(1), || ("own", 0)), "own");
    }
}
