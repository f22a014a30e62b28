//! The table of a listener's open connections, which chooses the connection to evict.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Source {
    /// The remote address of a TCP connection.
    Address(IpAddr),
    /// The user at the other end of a Unix socket.
    Uid(u32),
}

/// A handle to an admitted connection. It does not keep the connection open.
#[derive(Clone, Debug)]
pub struct ConnectionSlot {
    id: u64,
    source: Source,
    state: Arc<SlotState>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default, Debug)]
struct SlotState {
    protected: AtomicBool,
    evicted: AtomicBool,
    calls: AtomicUsize,
    waker: AtomicWaker,
}

struct CallGuard(Arc<SlotState>);

/// The open connections of one listener.
#[derive(Default, Debug)]
pub(crate) struct Table {
    pub(crate) capacity: usize,
    per_source: usize,
    /// Connections that are neither evicted nor closed.
    open: usize,
    protected: usize,
    last_id: u64,
    evictions: u64,
    sources: BTreeMap<Source, Group>,
}

/// The connections of one source.
#[derive(Default, Debug)]
struct Group {
    protected: usize,
    /// By id, so the oldest comes first.
    evictable: BTreeMap<u64, Arc<SlotState>>,
}

impl Source {
    /// Returns the source of a TCP connection. An IPv6 /64 counts as one source, because one host can use all of it.
    #[must_use]
    pub fn from_ip(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

impl ConnectionSlot {
    /// Adds a connection from `source` to the table.
    pub(crate) fn register(table: &Arc<Mutex<Table>>, source: Source) -> Self {
        let state = Arc::<SlotState>::default();
        let id = table.lock().insert(source, Arc::clone(&state));
        Self { id, source, state, table: Arc::clone(table) }
    }

    /// Whether the connection is exempt from eviction.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.state.protected.load(Ordering::Relaxed)
    }

    /// Exempts the connection from eviction, unless the listener or its source has too many protected connections.
    pub fn protect(&self) {
        let table = &mut *self.table.lock();
        let Some(group) = table.sources.get_mut(&self.source) else { return };
        let source_max = (table.per_source.min(table.capacity) * 3 / 4).min(table.capacity / 2);
        let has_capacity = table.protected < table.capacity * 3 / 4 && group.protected < source_max;
        if has_capacity && group.evictable.remove(&self.id).is_some() {
            group.protected += 1;
            table.protected += 1;
            self.state.protected.store(true, Ordering::Relaxed);
        }
    }

    /// Suspends the idle timeout until the returned guard is dropped, for a call that may be silent for a long time.
    #[must_use]
    pub fn begin_call(&self) -> impl Send + Sync + use<> {
        self.state.calls.fetch_add(1, Ordering::Relaxed);
        CallGuard(Arc::clone(&self.state))
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.state.calls.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.state.evicted.load(Ordering::Acquire)
    }

    pub(crate) fn wake_on_eviction(&self, waker: &Waker) {
        self.state.waker.register(waker);
    }

    /// Removes the connection from the table. Called once, when it closes.
    pub(crate) fn release(&self) {
        let table = &mut *self.table.lock();
        let Some(group) = table.sources.get_mut(&self.source) else { return };
        if self.is_protected() {
            group.protected -= 1;
            table.protected -= 1;
        } else if group.evictable.remove(&self.id).is_none() {
            // Eviction has already removed it.
            return;
        }
        table.count_removal(self.source);
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Table {
    pub(crate) fn new(capacity: usize, per_source: usize) -> Self {
        Self { capacity, per_source, ..Self::default() }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open == 0 && self.protected == 0 && self.sources.is_empty()
    }

    fn insert(&mut self, source: Source, state: Arc<SlotState>) -> u64 {
        self.last_id += 1;
        self.open += 1;
        self.sources.entry(source).or_default().evictable.insert(self.last_id, state);
        self.last_id
    }

    /// Evicts one connection if another one from `source` would exceed a cap.
    pub(crate) fn evict_if_full(&mut self, listener: &str, source: Source) {
        let Some(victim) = self.source_to_evict(source) else { return };
        let Some((_, state)) = self.sources.get_mut(&victim).and_then(|group| group.evictable.pop_first()) else {
            return;
        };
        self.count_removal(victim);
        state.evicted.store(true, Ordering::Release);
        state.waker.wake();
        self.evictions += 1;
        // A flood of connections must not flood the log.
        if self.evictions.is_power_of_two() {
            let capacity = self.capacity;
            let evictions = self.evictions;
            tracing::warn!(listener, source = ?victim, capacity, evictions, "too many connections; closing the oldest");
        }
    }

    fn source_to_evict(&self, source: Source) -> Option<Source> {
        if self.sources.get(&source).is_some_and(|group| group.len() >= self.per_source) {
            return Some(source);
        }
        if self.open < self.capacity {
            return None;
        }
        let rank = |group: &Group| (group.evictable.len(), Reverse(group.evictable.keys().next().copied()));
        self.sources.iter().max_by_key(|(_, group)| rank(group)).map(|(source, _)| *source)
    }

    fn count_removal(&mut self, source: Source) {
        self.open -= 1;
        if self.sources.get(&source).is_some_and(|group| group.len() == 0) {
            self.sources.remove(&source);
        }
    }
}

impl Group {
    fn len(&self) -> usize {
        self.protected + self.evictable.len()
    }
}
