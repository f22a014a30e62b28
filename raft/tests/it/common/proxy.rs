//! A TCP proxy for a node's peer port. It counts forwarded bytes, and can drop all connections after a given number of
//! them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A proxy that accepts connections until it is dropped.
pub struct Proxy {
    pub address: SocketAddr,
    forwarded: Arc<AtomicU64>,
    /// Once this many bytes have been sent to the node, all connections are dropped and new ones are refused until
    /// [`Proxy::heal`].
    limit: Arc<AtomicU64>,
    /// Delay, in milliseconds, before the node's first bytes on each connection are forwarded.
    delay_ms: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Starts a proxy for `target`, with no byte limit.
    pub async fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let forwarded = Arc::new(AtomicU64::new(0));
        let limit = Arc::new(AtomicU64::new(u64::MAX));
        let counter = Arc::clone(&forwarded);
        let byte_limit = Arc::clone(&limit);
        let delay_ms = Arc::new(AtomicU64::new(0));
        let delay = Arc::clone(&delay_ms);
        let task = tokio::spawn(async move {
            let cut = Arc::new(parking_lot::Mutex::new(CancellationToken::new()));
            while let Ok((inbound, _)) = listener.accept().await {
                if counter.load(Ordering::SeqCst) >= byte_limit.load(Ordering::SeqCst) {
                    continue;
                }
                let mut token = cut.lock();
                if token.is_cancelled() {
                    *token = CancellationToken::new();
                }
                let token = token.clone();
                let counter = Arc::clone(&counter);
                let byte_limit = Arc::clone(&byte_limit);
                let delay = Duration::from_millis(delay.load(Ordering::SeqCst));
                tokio::spawn(async move {
                    let Ok(outbound) = TcpStream::connect(target).await else { return };
                    tokio::select! {
                        () = forward(inbound, outbound, delay, &counter, &byte_limit) => {}
                        () = token.cancelled() => {}
                    }
                    if counter.load(Ordering::SeqCst) >= byte_limit.load(Ordering::SeqCst) {
                        token.cancel();
                    }
                });
            }
        });
        Self { address, forwarded, limit, delay_ms, task }
    }

    /// Returns the number of bytes forwarded to the node so far.
    pub fn forwarded(&self) -> u64 {
        self.forwarded.load(Ordering::SeqCst)
    }

    /// Drops all connections after `bytes` more bytes.
    pub fn cut_after(&self, bytes: u64) {
        self.limit.store(self.forwarded() + bytes, Ordering::SeqCst);
    }

    /// Returns whether the byte limit has been reached.
    pub fn is_cut(&self) -> bool {
        self.forwarded() >= self.limit.load(Ordering::SeqCst)
    }

    /// Delays the node's first bytes on each new connection.
    pub fn set_delay(&self, delay: Duration) {
        self.delay_ms.store(u64::try_from(delay.as_millis()).unwrap(), Ordering::SeqCst);
    }

    /// Removes the byte limit, so that connections are accepted again.
    pub fn heal(&self) {
        self.limit.store(u64::MAX, Ordering::SeqCst);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Copies data in both directions until one side closes or the byte limit is reached.
async fn forward(
    inbound: TcpStream,
    outbound: TcpStream,
    delay: Duration,
    counter: &AtomicU64,
    byte_limit: &AtomicU64,
) {
    let (mut client, mut to_client) = inbound.into_split();
    let (mut node, mut to_node) = outbound.into_split();
    let upstream = async {
        let mut buffer = vec![0; 16 * 1_024];
        while let Ok(read @ 1..) = client.read(&mut buffer).await {
            if counter.fetch_add(read as u64, Ordering::SeqCst) + read as u64 >= byte_limit.load(Ordering::SeqCst) {
                return;
            }
            if to_node.write_all(&buffer[..read]).await.is_err() {
                return;
            }
        }
    };
    let downstream = async {
        node.readable().await.unwrap();
        // This sleep is the injected latency.
        let deadline = tokio::time::Instant::now() + delay;
        while tokio::time::Instant::now() < deadline {
            tokio::time::sleep_until(deadline).await;
        }
        tokio::io::copy(&mut node, &mut to_client).await.map(drop)
    };
    tokio::select! {
        () = upstream => {}
        _ = downstream => {}
    }
}
