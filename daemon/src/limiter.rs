//! Caps the connections of one listener.
//!
//! A full listener does not refuse new connections, because idle ones could then lock out every client. It evicts the
//! oldest connection of the source that has the most evictable ones. A connection is evictable until it is protected,
//! normally because its client has authenticated. Protected connections get at most three quarters of the capacity, so
//! a new client always has room to authenticate.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::stream::LimitedStream;

/// The connection cap and idle timeout of one listener. Clones share the connections.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    name: &'static str,
    idle_timeout: Duration,
    table: Arc<Mutex<Table>>,
    /// One permit for each open socket, including evicted ones that are not closed yet.
    sockets: Arc<Semaphore>,
}

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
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

#[derive(Default, Debug)]
struct Table {
    capacity: usize,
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

impl ConnectionLimiter {
    /// Creates a limiter for `capacity` connections, at most `per_source` of them from one source. A connection is
    /// closed after `idle_timeout` without traffic. `name` identifies the listener in the log.
    #[must_use]
    pub fn new(name: &'static str, capacity: usize, per_source: usize, idle_timeout: Duration) -> Self {
        let table = Arc::new(Mutex::new(Table { capacity, per_source, ..Table::default() }));
        Self { name, idle_timeout, table, sockets: Arc::new(Semaphore::new(capacity)) }
    }

    /// The listener's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Admits an accepted connection. If the listener is full, evicts another one and waits until that is closed.
    ///
    /// Call this from one accept loop, and await it before the next accept: that is what bounds the open files.
    pub async fn admit<Io>(&self, source: Source, io: Io) -> LimitedStream<Io> {
        self.table.lock().evict_if_full(self.name, source);
        // The semaphore is never closed.
        let permit = Arc::clone(&self.sockets).acquire_owned().await.ok();
        let state = Arc::<SlotState>::default();
        let id = self.table.lock().insert(source, Arc::clone(&state));
        let slot = ConnectionSlot { id, source, state, table: Arc::clone(&self.table) };
        LimitedStream::new(io, slot, permit, self.idle_timeout)
    }
}

impl ConnectionSlot {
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
    fn insert(&mut self, source: Source, state: Arc<SlotState>) -> u64 {
        self.last_id += 1;
        self.open += 1;
        self.sources.entry(source).or_default().evictable.insert(self.last_id, state);
        self.last_id
    }

    /// Evicts one connection if another one from `source` would exceed a cap.
    fn evict_if_full(&mut self, listener: &str, source: Source) {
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
            let (capacity, evictions) = (self.capacity, self.evictions);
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

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    /// A listener whose connections close as soon as they are evicted.
    struct Listener {
        limiter: ConnectionLimiter,
        open: Vec<LimitedStream<()>>,
    }

    impl Listener {
        fn new(capacity: usize, per_source: usize) -> Self {
            Self {
                limiter: ConnectionLimiter::new("test", capacity, per_source, Duration::from_secs(60)),
                open: vec![],
            }
        }

        fn connect(&mut self, uid: u32) -> ConnectionSlot {
            let mut admitting = pin!(tokio::task::unconstrained(self.limiter.admit(Source::Uid(uid), ())));
            let admitted = admitting.as_mut().now_or_never();
            assert!(self.open.len() + usize::from(admitted.is_some()) <= self.limiter.table.lock().capacity);
            self.open.retain(|stream| !stream.slot().is_evicted());
            let stream = admitted.or_else(|| admitting.now_or_never()).expect("admitted after the eviction");
            let slot = stream.slot().clone();
            self.open.push(stream);
            slot
        }
    }

    #[tokio::test]
    async fn flood_evicts_only_own_unprotected_connections() {
        let mut listener = Listener::new(8, 100);
        let (other_source, authenticated) = (listener.connect(1), listener.connect(2));
        authenticated.protect();
        let flood: Vec<_> = (0..50).map(|_| listener.connect(2)).collect();
        assert!(!other_source.is_evicted() && !authenticated.is_evicted());
        assert_eq!(flood.iter().position(|slot| !slot.is_evicted()), Some(44), "the newest six remain");
        flood[0].protect();
        assert!(!flood[0].is_protected());
    }

    #[test]
    fn ipv6_prefix_is_one_source() {
        let source = |text: &str| Source::from_ip(text.parse().expect("valid address"));
        assert_eq!(source("2001:db8::1"), source("2001:db8::2"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_ne!(source("::ffff:192.0.2.1"), source("::ffff:192.0.2.2"));
    }

    #[tokio::test]
    async fn per_source_limit_applies_below_capacity() {
        let mut listener = Listener::new(100, 4);
        (0..10).for_each(|_| listener.connect(1).protect());
        assert_eq!(listener.open.len(), 4);
    }

    #[tokio::test]
    async fn protected_connections_leave_room_for_new_clients() {
        let mut listener = Listener::new(8, 100);
        for (uid, protected) in [(1, 4), (2, 6), (3, 6)] {
            (0..20).for_each(|_| listener.connect(uid).protect());
            assert_eq!(listener.open.iter().filter(|stream| stream.slot().is_protected()).count(), protected);
        }
        assert!(!listener.connect(4).is_evicted());

        listener.open.clear();
        let table = listener.limiter.table.lock();
        assert_eq!((table.open, table.protected, table.sources.len()), (0, 0, 0));
        assert_eq!(listener.limiter.sockets.available_permits(), 8);
    }
}
