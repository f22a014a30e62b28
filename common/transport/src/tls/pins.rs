//! A shared set of pinned keys that can be updated while verifiers use it.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use types::SpkiHash;

/// A set of accepted SPKI hashes. Clones share the set, and changes apply to new connections.
#[derive(Clone, Debug, Default)]
pub struct PinSet(Arc<RwLock<BTreeSet<SpkiHash>>>);

impl PinSet {
    /// Creates a set that contains `keys`.
    pub fn new(keys: impl IntoIterator<Item = SpkiHash>) -> Self {
        Self(Arc::new(RwLock::new(keys.into_iter().collect())))
    }

    /// Replaces the contents of the set with `keys`.
    pub fn replace(&self, keys: impl IntoIterator<Item = SpkiHash>) {
        let keys = keys.into_iter().collect();
        *self.0.write() = keys;
    }

    /// Returns whether `key` is currently pinned.
    #[must_use]
    pub fn contains(&self, key: &SpkiHash) -> bool {
        self.0.read().contains(key)
    }
}
