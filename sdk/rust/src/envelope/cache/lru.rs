//! A generic LRU cache with expiry. Concurrent misses for the same key share one load. The caller supplies the clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

use super::super::EnvelopeError;

/// Returns the monotonic time since a fixed instant.
pub(super) type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;
/// A cache key. It is a digest, so all keys have the same size.
pub(super) type CacheKey = [u8; 64];

type LoadResult<V> = Result<Arc<V>, Arc<EnvelopeError>>;
type LoadFuture<V> = BoxFuture<'static, LoadResult<V>>;

/// An LRU cache whose entries expire after `max_age`.
pub(super) struct LruCache<V> {
    capacity: usize,
    max_age: Duration,
    clock: Clock,
    inner: Mutex<Inner<V>>,
}

struct Inner<V> {
    entries: BTreeMap<CacheKey, CacheEntry<V>>,
    /// Loads in flight, with their sequence numbers. The references are weak, so a load is canceled when its last
    /// waiter is dropped.
    loads: BTreeMap<CacheKey, (u64, WeakShared<LoadFuture<V>>)>,
    /// The earliest time at which an entry expires.
    next_expiry: Duration,
    /// Incremented on every lookup and insert. Orders entries by recency and identifies loads.
    sequence: u64,
}

struct CacheEntry<V> {
    value: Arc<V>,
    /// When the load started. The value's age counts from here, because the value may not reflect later changes on the
    /// node.
    requested_at: Duration,
    last_used: u64,
}

enum Lookup<T, V> {
    Hit(T),
    Loading(Shared<LoadFuture<V>>),
}

impl<V: Send + Sync + 'static> LruCache<V> {
    pub(super) fn new(capacity: usize, max_age: Duration, clock: Clock) -> Arc<Self> {
        let inner = Inner { entries: BTreeMap::new(), loads: BTreeMap::new(), next_expiry: Duration::MAX, sequence: 0 };
        Arc::new(Self { capacity, max_age, clock, inner: Mutex::new(inner) })
    }

    /// Applies `try_use` to the cached value for `id`, calling `load` on a miss.
    ///
    /// If `try_use` returns `None`, the value is exhausted and is replaced. It must return `Some` for a fresh value.
    pub(super) async fn get<T>(
        self: &Arc<Self>,
        id: CacheKey,
        try_use: impl Fn(&V) -> Option<T> + Send,
        load: impl Fn() -> BoxFuture<'static, Result<V, EnvelopeError>> + Send,
    ) -> Result<T, EnvelopeError> {
        loop {
            let pending = match self.lookup(id, &try_use, &load) {
                Lookup::Hit(output) => return Ok(output),
                Lookup::Loading(load) => load,
            };
            let value = pending.await.map_err(|error| error.duplicate())?;
            // Callers that waited for this load use the value regardless of its age. Otherwise a load slower than
            // `max_age` would be repeated forever.
            if let Some(output) = try_use(&value) {
                return Ok(output);
            }
        }
    }

    /// Removes all entries. Loads in flight still complete for their waiters, but their results are not cached.
    pub(super) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.entries.clear();
        inner.loads.clear();
    }

    /// Returns the number of cached entries.
    pub(super) fn len(&self) -> usize {
        self.inner.lock().entries.len()
    }

    fn lookup<T>(
        self: &Arc<Self>,
        id: CacheKey,
        try_use: &impl Fn(&V) -> Option<T>,
        load: &impl Fn() -> BoxFuture<'static, Result<V, EnvelopeError>>,
    ) -> Lookup<T, V> {
        let now = (self.clock)();
        let mut inner = self.inner.lock();
        inner.evict_expired(now, self.max_age);
        inner.sequence += 1;
        let sequence = inner.sequence;
        if let Some(entry) = inner.entries.get_mut(&id) {
            entry.last_used = sequence;
            match try_use(&entry.value) {
                Some(output) => return Lookup::Hit(output),
                None => drop(inner.entries.remove(&id)),
            }
        }
        if let Some(load) = inner.loads.get(&id).and_then(|(_, load)| load.upgrade()) {
            return Lookup::Loading(load);
        }
        inner.loads.retain(|_, (_, load)| load.upgrade().is_some());
        let cache = Arc::clone(self);
        let future = load();
        let load = async move {
            let result = future.await.map(Arc::new).map_err(Arc::new);
            cache.finish_load(id, sequence, now, &result);
            result
        };
        let load = load.boxed().shared();
        if let Some(weak) = load.downgrade() {
            inner.loads.insert(id, (sequence, weak));
        }
        Lookup::Loading(load)
    }

    /// Caches the result of load `load_sequence`, unless the cache was cleared after it started.
    fn finish_load(&self, id: CacheKey, load_sequence: u64, requested_at: Duration, result: &LoadResult<V>) {
        let mut inner = self.inner.lock();
        if inner.loads.get(&id).is_none_or(|(current, _)| *current != load_sequence) {
            return;
        }
        inner.loads.remove(&id);
        let Ok(value) = result else { return };
        if inner.entries.len() >= self.capacity {
            let least_recent = inner.entries.iter().min_by_key(|(_, entry)| entry.last_used).map(|(id, _)| *id);
            least_recent.and_then(|id| inner.entries.remove(&id));
        }
        inner.next_expiry = inner.next_expiry.min(requested_at.saturating_add(self.max_age));
        inner.sequence += 1;
        let last_used = inner.sequence;
        inner.entries.insert(id, CacheEntry { value: Arc::clone(value), requested_at, last_used });
    }
}

impl<V> Inner<V> {
    fn evict_expired(&mut self, now: Duration, max_age: Duration) {
        if now >= self.next_expiry {
            self.entries.retain(|_, entry| now < entry.requested_at.saturating_add(max_age));
            let expiries = self.entries.values().map(|entry| entry.requested_at.saturating_add(max_age));
            self.next_expiry = expiries.min().unwrap_or(Duration::MAX);
        }
    }
}
