//! A bounded cache of verified credentials, so that a signature is not checked on every request.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::limits::MESH_CACHE_ENTRIES_MAX;

/// Maps the SHA-256 of a credential to the result `V` of verifying it against the trust state `S`. The cache starts
/// over when the trust state is replaced, and when it is full.
pub(super) struct VerificationCache<S, V>(Mutex<Entries<S, V>>);

struct Entries<S, V> {
    /// The weak reference keeps the address from being reused.
    source: Weak<S>,
    by_hash: BTreeMap<[u8; 32], Arc<V>>,
}

impl<S, V> Default for VerificationCache<S, V> {
    fn default() -> Self {
        Self(Mutex::new(Entries { source: Weak::new(), by_hash: BTreeMap::new() }))
    }
}

impl<S, V> VerificationCache<S, V> {
    pub(super) fn get(&self, source: &Arc<S>, hash: &[u8; 32]) -> Option<Arc<V>> {
        let entries = self.0.lock();
        entries.by_hash.get(hash).filter(|_| entries.is_from(source)).cloned()
    }

    pub(super) fn insert(&self, source: &Arc<S>, hash: [u8; 32], value: Arc<V>) {
        let mut entries = self.0.lock();
        if !entries.is_from(source) || entries.by_hash.len() >= MESH_CACHE_ENTRIES_MAX {
            *entries = Entries { source: Arc::downgrade(source), by_hash: BTreeMap::new() };
        }
        entries.by_hash.insert(hash, value);
    }
}

impl<S, V> Entries<S, V> {
    fn is_from(&self, source: &Arc<S>) -> bool {
        std::ptr::eq(self.source.as_ptr(), Arc::as_ptr(source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_tied_to_its_source() {
        let cache = VerificationCache::<u8, usize>::default();
        let source = Arc::new(0);
        let hash = |number: usize| crypto::hash::sha256(&number.to_be_bytes());
        for number in 0..=MESH_CACHE_ENTRIES_MAX {
            cache.insert(&source, hash(number), Arc::new(number));
        }
        assert!(cache.0.lock().by_hash.len() <= MESH_CACHE_ENTRIES_MAX);
        assert_eq!(cache.get(&source, &hash(MESH_CACHE_ENTRIES_MAX)), Some(Arc::new(MESH_CACHE_ENTRIES_MAX)));
        assert_eq!(cache.get(&Arc::new(0), &hash(MESH_CACHE_ENTRIES_MAX)), None);
    }
}
