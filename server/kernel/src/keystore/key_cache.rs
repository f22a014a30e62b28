//! A cache of unwrapped keys in locked memory. A key is added on first use, and wiped when the log entry that destroys
//! it is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crypto::LockedSecret;
use kms::KeyMaterial;
use parking_lot::RwLock;
use types::{KeyId, NamespaceName};

/// Maximum locked memory for cached key versions, enough for 16,384 keys of 32 bytes. Beyond it, the namespace that uses
/// the most loses a version, which is unwrapped again on its next use.
const LOCKED_BYTES_MAX: usize = 512 * 1_024;

/// The unwrapped keys on this node. The keyring fills the cache, and the state machine wipes destroyed keys from it.
#[derive(Default)]
pub struct KeyCache(RwLock<CacheContents>);

#[derive(Default)]
struct CacheContents {
    versions: BTreeMap<(KeyId, u32), (NamespaceName, Arc<KeyMaterial>)>,
    /// The locked memory and the cached versions of each namespace that has any.
    usage: BTreeMap<NamespaceName, (usize, BTreeSet<(KeyId, u32)>)>,
    /// The namespaces of `usage` by their locked memory, largest last.
    ranking: BTreeSet<(usize, NamespaceName)>,
    /// The locked memory used by the cached versions.
    locked_bytes: usize,
    /// The unwrapped namespace keys, by key set.
    namespaces: BTreeMap<NamespaceName, BTreeMap<u32, Arc<LockedSecret>>>,
    /// Destroyed versions are remembered because a request that still holds an older state could otherwise cache them
    /// again.
    destroyed: BTreeSet<(KeyId, u32)>,
    destroyed_namespaces: BTreeSet<NamespaceName>,
}

impl KeyCache {
    /// Returns a version's material if it is cached.
    pub fn get(&self, version: (KeyId, u32)) -> Option<Arc<KeyMaterial>> {
        self.0.read().versions.get(&version).map(|(_, material)| Arc::clone(material))
    }

    /// Caches a version's material. Returns false if it has been destroyed, in which case the caller must not use it.
    #[must_use]
    pub fn insert(&self, namespace: &NamespaceName, version: (KeyId, u32), material: &Arc<KeyMaterial>) -> bool {
        let mut contents = self.0.write();
        if contents.destroyed.contains(&version) || contents.destroyed_namespaces.contains(namespace) {
            return false;
        }
        contents.remove(version);
        contents.versions.insert(version, (namespace.clone(), Arc::clone(material)));
        contents.account(namespace, version, material.locked_bytes(), true);
        while contents.locked_bytes > LOCKED_BYTES_MAX
            && let Some(evicted) = contents.eviction_candidate()
        {
            contents.remove(evicted);
        }
        true
    }

    /// Returns a namespace key if it is cached.
    pub fn namespace_key(&self, name: &NamespaceName, key_set: u32) -> Option<Arc<LockedSecret>> {
        self.0.read().namespaces.get(name)?.get(&key_set).cloned()
    }

    /// Caches a namespace key. Returns false if the namespace has been destroyed, in which case the caller must not use
    /// the key.
    #[must_use]
    pub(crate) fn insert_namespace_key(&self, name: &NamespaceName, key_set: u32, kek: &Arc<LockedSecret>) -> bool {
        let mut contents = self.0.write();
        let is_live = !contents.destroyed_namespaces.contains(name);
        if is_live {
            contents.namespaces.entry(name.clone()).or_default().insert(key_set, Arc::clone(kek));
        }
        is_live
    }

    /// Wipes the namespace keys of the destroyed namespaces `names`. Also wipes all cached versions of each key for
    /// which `in_namespaces` returns true.
    pub(crate) fn wipe_namespaces(&self, names: &BTreeSet<NamespaceName>, in_namespaces: impl Fn(&KeyId) -> bool) {
        if names.is_empty() {
            return;
        }
        let mut contents = self.0.write();
        contents.namespaces.retain(|name, _| !names.contains(name));
        contents.destroyed_namespaces.extend(names.iter().cloned());
        let to_wipe: Vec<_> = contents.versions.keys().filter(|(key, _)| in_namespaces(key)).copied().collect();
        to_wipe.into_iter().for_each(|version| contents.remove(version));
    }

    /// Wipes destroyed versions. Material that a request is still using is wiped when that request finishes.
    pub(crate) fn wipe(&self, key: KeyId, versions: &[u32]) {
        let mut contents = self.0.write();
        for version in versions {
            contents.remove((key, *version));
            contents.destroyed.insert((key, *version));
        }
    }
}

impl CacheContents {
    fn remove(&mut self, version: (KeyId, u32)) {
        if let Some((namespace, material)) = self.versions.remove(&version) {
            self.account(&namespace, version, material.locked_bytes(), false);
        }
    }

    /// Updates the memory use for a version that was added or removed.
    fn account(&mut self, namespace: &NamespaceName, version: (KeyId, u32), bytes: usize, is_added: bool) {
        let change = |total: usize| if is_added { total.saturating_add(bytes) } else { total.saturating_sub(bytes) };
        self.locked_bytes = change(self.locked_bytes);
        let (used, mut versions) = self.usage.remove(namespace).unwrap_or_default();
        self.ranking.remove(&(used, namespace.clone()));
        if is_added {
            versions.insert(version);
        } else {
            versions.remove(&version);
        }
        if !versions.is_empty() {
            self.ranking.insert((change(used), namespace.clone()));
            self.usage.insert(namespace.clone(), (change(used), versions));
        }
    }

    fn eviction_candidate(&self) -> Option<(KeyId, u32)> {
        let (_, namespace) = self.ranking.last()?;
        self.usage.get(namespace)?.1.first().copied()
    }
}

impl std::fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyCache(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ns() -> NamespaceName {
        NamespaceName::default_namespace()
    }

    #[test]
    fn cache_is_limited_by_locked_bytes() {
        let key = KeyId([7; 16]);
        let cache = KeyCache::default();
        let long = |version| {
            let algorithm = kms::Algorithm::RsaPss4096Sha512;
            Arc::new(KeyMaterial::new(key, version, algorithm, &[9; 2_400]).expect("locks"))
        };
        let capacity = u32::try_from(LOCKED_BYTES_MAX / 4_096).expect("should fit");
        for version in 1..=capacity + 5 {
            assert!(cache.insert(&ns(), (key, version), &long(version)));
            assert!(cache.insert(&ns(), (key, version), &long(version)), "a second insert, as by a concurrent request");
        }
        let kept = (1..=capacity + 5).filter(|version| cache.get((key, *version)).is_some()).count();
        assert_eq!(kept, capacity as usize);
        cache.wipe(key, &(1..=capacity + 5).collect::<Vec<_>>());
        assert_eq!(cache.0.read().locked_bytes, 0);
    }

    #[test]
    fn one_namespace_evicts_only_its_own_keys() {
        let small_id = KeyId([1; 16]);
        let large_id = KeyId([9; 16]);
        let cache = KeyCache::default();
        let evil = NamespaceName::parse("evil").expect("valid name");
        let material = |key, version| {
            Arc::new(KeyMaterial::new(key, version, kms::Algorithm::RsaPss4096Sha512, &[9; 2_400]).expect("locks"))
        };
        assert!(cache.insert(&ns(), (small_id, 1), &material(small_id, 1)));
        assert!((1..=200).all(|version| cache.insert(&evil, (large_id, version), &material(large_id, version))));
        assert!(cache.get((small_id, 1)).is_some() && cache.get((large_id, 1)).is_none());
    }

    #[test]
    fn destroyed_version_is_wiped_and_never_recached() {
        let key = KeyId([7; 16]);
        let cache = KeyCache::default();
        let material =
            |version| Arc::new(KeyMaterial::new(key, version, kms::Algorithm::Aes256Gcm, &[9; 32]).expect("locks"));
        let one = material(1);
        let two = material(2);
        assert!(cache.insert(&ns(), (key, 1), &one) && cache.insert(&ns(), (key, 2), &two));
        cache.wipe(key, &[1]);
        assert!(cache.get((key, 1)).is_none() && cache.get((key, 2)).is_some());
        assert_eq!(Arc::strong_count(&one), 1, "the cache dropped its reference, so the last drop wipes the key");
        // A slow request cannot cache the version again.
        assert!(!cache.insert(&ns(), (key, 1), &one));
        assert!(cache.get((key, 1)).is_none());
    }

    #[test]
    fn destroyed_namespace_is_wiped_and_never_recached() {
        let mine = KeyId([7; 16]);
        let other = KeyId([8; 16]);
        let cache = KeyCache::default();
        let material = |key| Arc::new(KeyMaterial::new(key, 1, kms::Algorithm::Aes256Gcm, &[9; 32]).expect("locks"));
        let pay = NamespaceName::parse("pay").expect("valid name");
        let lost = material(mine);
        let kept = material(other);
        assert!(cache.insert(&pay, (mine, 1), &lost) && cache.insert(&ns(), (other, 1), &kept));
        let kek = Arc::new(LockedSecret::new(&[3; 32]).expect("locks"));
        assert!(cache.insert_namespace_key(&pay, 0, &kek) && cache.insert_namespace_key(&ns(), 0, &kek));
        cache.wipe_namespaces(&BTreeSet::from([pay.clone()]), |key| *key == mine);
        assert!(cache.get((mine, 1)).is_none() && cache.get((other, 1)).is_some());
        assert!(cache.namespace_key(&pay, 0).is_none() && cache.namespace_key(&ns(), 0).is_some());
        assert_eq!(Arc::strong_count(&lost), 1, "the cache dropped its reference, so the last drop wipes the key");
        // Slow requests cannot cache the keys again.
        assert!(!cache.insert(&pay, (mine, 1), &lost) && !cache.insert_namespace_key(&pay, 0, &kek));
    }
}
