//! The threads that sign certificates and JWT-SVIDs (ADR 0038). A signature costs several times as much as an
//! encryption, and all workloads may renew at once. Requests therefore wait in a queue that is fair between namespaces,
//! and not in the async runtime's queues, where every other call would wait behind them.
//!
//! Queued requests are signed in batches and complete together. They share a thread wake-up, an audit log sync and a
//! socket write, which individually would cost more than the signatures.

mod fair_queue;
#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use fair_queue::FairQueue;
use kernel::common::limiter::{ConcurrencyLimiter, Permit};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use types::{NamespaceName, Principal, Reason, Refusal};

use crate::limits::{ISSUANCE_QUEUE_MAX, ISSUANCE_QUEUE_PER_CALLER_MAX};

/// Maximum number of requests per batch. A thread never waits for a batch to fill.
const BATCH_MAX: usize = 4;

/// The signing threads. They exit when this is dropped.
pub(crate) struct Signers {
    /// Limits the number of queued and running requests, in total and per caller.
    concurrency: ConcurrencyLimiter,
    queue: Arc<SigningQueue>,
}

/// The queue that the signing threads share.
struct SigningQueue {
    /// `None` once the threads should exit.
    requests: Mutex<Option<FairQueue<Box<dyn SigningRequest>>>>,
    not_empty: Condvar,
}

/// A type-erased signing request.
trait SigningRequest: Send {
    /// Returns true if the caller is still waiting for the result.
    fn is_awaited(&self) -> bool;
    /// Signs, and returns a closure that delivers the result to the caller.
    fn execute(self: Box<Self>) -> Box<dyn FnOnce()>;
}

struct QueuedRequest<W, T> {
    work: W,
    result_tx: oneshot::Sender<T>,
    /// Held even after the caller has canceled, because the request occupies memory until it is dequeued.
    _permit: Permit,
}

impl Default for Signers {
    fn default() -> Self {
        Self {
            concurrency: ConcurrencyLimiter::new("orders", ISSUANCE_QUEUE_MAX, ISSUANCE_QUEUE_PER_CALLER_MAX),
            queue: Arc::new(SigningQueue { requests: Mutex::new(Some(FairQueue::new())), not_empty: Condvar::new() }),
        }
    }
}

impl Signers {
    /// Starts `threads` threads.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(crate) fn start(&self, threads: usize) -> io::Result<()> {
        for _ in 0..threads {
            let queue = Arc::clone(&self.queue);
            let started = std::thread::Builder::new().name("signer".to_owned()).spawn(move || queue.run_worker());
            started.map_err(|error| io::Error::other(format!("cannot start a signing thread: {error}")))?;
        }
        Ok(())
    }

    /// Queues `work` behind earlier requests of the same namespace and returns its result. The work is skipped if the
    /// caller cancels before it starts.
    ///
    /// # Errors
    /// Returns [`Reason::NoAuthority`] if the queue is full, in total or for this caller or namespace; the client
    /// should retry, possibly on another node. Otherwise returns the error of `work`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        caller: &Principal,
        namespace: &NamespaceName,
        work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = self.concurrency.try_acquire(caller).map_err(|_| queue_full_error())?;
        let (result_tx, result_rx) = oneshot::channel();
        self.queue.enqueue(namespace, Box::new(QueuedRequest { work, result_tx, _permit: permit }))?;
        result_rx.await.unwrap_or_else(|_| {
            // The panic hook has already logged the cause.
            tracing::error!("a signing request panicked");
            Err(Refusal::new(Reason::Internal, "internal error while issuing the identity"))
        })
    }
}

impl SigningQueue {
    fn enqueue(&self, namespace: &NamespaceName, request: Box<dyn SigningRequest>) -> Result<(), Refusal> {
        let is_queued = self.requests.lock().as_mut().is_some_and(|queue| queue.push(namespace, request).is_ok());
        if !is_queued {
            return Err(queue_full_error());
        }
        self.not_empty.notify_one();
        Ok(())
    }

    /// The main loop of a signing thread.
    fn run_worker(&self) {
        while let Some(batch) = self.next_batch() {
            let sign = |request: Box<dyn SigningRequest>| catch_unwind(AssertUnwindSafe(|| request.execute())).ok();
            let completions: Vec<_> = batch.into_iter().filter_map(sign).collect();
            completions.into_iter().for_each(|complete| complete());
        }
    }

    /// Waits for requests, and takes those that are next in turn. Returns `None` once the thread should exit.
    fn next_batch(&self) -> Option<Vec<Box<dyn SigningRequest>>> {
        let mut requests = self.requests.lock();
        self.not_empty.wait_while(&mut requests, |queue| queue.as_ref().is_some_and(FairQueue::is_empty));
        let queue = requests.as_mut()?;
        Some(std::iter::from_fn(|| queue.pop()).filter(|request| request.is_awaited()).take(BATCH_MAX).collect())
    }
}

impl<W: FnOnce() -> T + Send, T: Send + 'static> SigningRequest for QueuedRequest<W, T> {
    fn is_awaited(&self) -> bool {
        !self.result_tx.is_closed()
    }

    fn execute(self: Box<Self>) -> Box<dyn FnOnce()> {
        let Self { work, result_tx, _permit } = *self;
        let result = work();
        Box::new(move || drop(result_tx.send(result)))
    }
}

impl Drop for Signers {
    fn drop(&mut self) {
        // Do not join the threads, because this may run in an async task.
        self.queue.requests.lock().take();
        self.queue.not_empty.notify_all();
    }
}

impl std::fmt::Debug for Signers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signers").field("concurrency", &self.concurrency).finish_non_exhaustive()
    }
}

fn queue_full_error() -> Refusal {
    Refusal::new(Reason::NoAuthority, "this node's signing queue is full: try another node, or retry shortly")
}
