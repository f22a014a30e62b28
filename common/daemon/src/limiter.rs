//! Caps the connections of one listener.
//!
//! A full listener does not refuse new connections, because idle ones could then lock out every client. Instead, it
//! finds the source (IP address or Unix user) with the most unprotected connections, and evicts the oldest of them.
//!
//! A connection is normally marked as protected once its client has authenticated, and is then never evicted. Protected
//! connections get at most three quarters of the capacity, so a new client always has room to authenticate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::eviction::{ConnectionSlot, Source, Table};
use crate::stream::LimitedStream;

/// The connection cap and idle timeout of one listener. Clones share the connections.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    name: &'static str,
    pub(crate) idle_timeout: Duration,
    table: Arc<Mutex<Table>>,
    /// One permit for each open socket, including evicted ones that are not closed yet.
    sockets: Arc<Semaphore>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `capacity` connections, at most `per_source` of them from one source. A connection is
    /// closed after `idle_timeout` without traffic. `name` identifies the listener in the log.
    #[must_use]
    pub fn new(name: &'static str, capacity: usize, per_source: usize, idle_timeout: Duration) -> Self {
        let table = Arc::new(Mutex::new(Table::new(capacity, per_source)));
        Self { name, idle_timeout, table, sockets: Arc::new(Semaphore::new(capacity)) }
    }

    /// The listener's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the next connection of [`accept`](crate::accept()), once it is [admitted](Self::admit). `identify` also
    /// names the source that the connection counts against.
    pub async fn accept<Io, Address, Peer, F>(
        &self,
        accept: impl Fn() -> F,
        identify: impl Fn(&Io, Address) -> Option<(Source, Peer)>,
    ) -> (LimitedStream<Io>, Peer)
    where
        F: Future<Output = io::Result<(Io, Address)>>,
    {
        let (io, (source, peer)) = crate::accept(self.name, accept, identify).await;
        (self.admit(source, io).await, peer)
    }

    /// Like [`accept`](Self::accept), for a TCP port that takes every connection.
    pub async fn accept_tcp(&self, listener: &TcpListener) -> (LimitedStream<TcpStream>, SocketAddr) {
        self.accept(|| listener.accept(), |_, address| Some((Source::from_ip(address.ip()), address))).await
    }

    /// Admits an accepted connection. If the listener is full, evicts another connection and waits until that one is
    /// closed.
    ///
    /// Call this from a single accept loop, and await it before accepting again. Otherwise the number of open sockets
    /// is not bounded.
    pub async fn admit<Io>(&self, source: Source, io: Io) -> LimitedStream<Io> {
        self.table.lock().evict_if_full(self.name, source);
        // The semaphore is never closed.
        let permit = Arc::clone(&self.sockets).acquire_owned().await.ok();
        LimitedStream::new(io, ConnectionSlot::register(&self.table, source), permit, self.idle_timeout)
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
        let other_source = listener.connect(1);
        let authenticated = listener.connect(2);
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
        assert!(listener.limiter.table.lock().is_empty());
        assert_eq!(listener.limiter.sockets.available_permits(), 8);
    }
}
