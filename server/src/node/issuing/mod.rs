//! The thread pools that sign certificates. A signature costs several times as much as an encryption, and all workloads
//! may renew at once. Signing therefore runs on low-priority threads, so that renewals delay other calls less.
//!
//! Priority alone is not enough. A wave of renewals, including the work before and after each signature, would still
//! saturate the CPUs. Every step of every call would then wait for a core, and a container with a CPU quota would be
//! throttled for tens of milliseconds. Signing is therefore also rate limited while the node serves other traffic.
//!
//! Queued requests are signed in batches and complete together. They share a thread wake-up, an audit log sync and a
//! socket write, which individually would cost more than the signatures.

mod fair_queue;
mod rate_limiter;
#[cfg(test)]
mod tests;

use std::io;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;
use types::limits::{ISSUANCE_QUEUE_MAX, ISSUANCE_QUEUE_PER_CALLER_MAX};
use types::{Action, NamespaceName, Principal, Reason, Refusal};

use crate::common::limiter::{ConcurrencyLimiter, Permit};
use fair_queue::FairQueue;
use rate_limiter::RateLimiter;

/// Nice value of the low-priority threads. They get about a tenth of a contended core, and all of an idle one.
const NICENESS: i32 = 10;
/// Maximum number of requests per batch. A thread never waits for a batch to fill.
const BATCH_MAX: usize = 8;
/// Maximum batch size while there is other traffic, whose responses queue behind those of a batch.
const THROTTLED_BATCH_MAX: usize = 4;

/// The signing threads. They exit when this is dropped.
pub(crate) struct Signers {
    /// Limits the number of queued and running requests, in total and per caller.
    concurrency: ConcurrencyLimiter,
    rate_limiter: Arc<RateLimiter>,
    /// Signs while the node serves other traffic, which takes precedence.
    low_priority: Arc<WorkerPool>,
    /// Signs when the node serves no other traffic. Normal priority keeps unauthenticated floods and other processes
    /// from starving signing. This is a separate pool because a low-priority thread cannot raise its priority again.
    normal_priority: Arc<WorkerPool>,
}

/// A set of signing threads and their queue.
struct WorkerPool {
    /// `None` once the threads should exit.
    queue: Mutex<Option<FairQueue<Box<dyn SigningRequest>>>>,
    not_empty: Condvar,
    /// The earliest start of the next batch. The thread that will take that batch holds the lock.
    next_start: Mutex<Instant>,
    rate_limiter: Arc<RateLimiter>,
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

impl Signers {
    /// Starts two threads per core: one with low priority and one with normal priority.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(crate) fn start() -> io::Result<Self> {
        Self::with_cores(std::thread::available_parallelism().map_or(1, NonZeroUsize::get))
    }

    fn with_cores(cores: usize) -> io::Result<Self> {
        let rate_limiter = Arc::new(RateLimiter::new(cores, Instant::now()));
        let concurrency = ConcurrencyLimiter::new("orders", ISSUANCE_QUEUE_MAX, ISSUANCE_QUEUE_PER_CALLER_MAX);
        let signers = Self {
            concurrency,
            low_priority: WorkerPool::new(&rate_limiter),
            normal_priority: WorkerPool::new(&rate_limiter),
            rate_limiter,
        };
        for _ in 0..cores {
            signers.low_priority.start_thread(lower_priority)?;
            signers.normal_priority.start_thread(|| ())?;
        }
        Ok(signers)
    }

    /// Records that the node has served a call. Any call other than an issuance throttles signing. Refused calls are
    /// not recorded here, so they cannot throttle it.
    pub(crate) fn record_served(&self, action: Action) {
        if !action.is_issuance() {
            self.rate_limiter.record_other_traffic(Instant::now());
        }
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
        let pool =
            if self.rate_limiter.is_throttled(Instant::now()) { &self.low_priority } else { &self.normal_priority };
        pool.enqueue(namespace, Box::new(QueuedRequest { work, result_tx, _permit: permit }))?;
        result_rx.await.unwrap_or_else(|_| {
            // The panic hook has already logged the cause.
            tracing::error!("a signing request panicked");
            Err(Refusal::new(Reason::Internal, "internal error while issuing the identity"))
        })
    }
}

impl WorkerPool {
    fn new(rate_limiter: &Arc<RateLimiter>) -> Arc<Self> {
        let (queue, next_start) = (Mutex::new(Some(FairQueue::new())), Mutex::new(Instant::now()));
        Arc::new(Self { queue, not_empty: Condvar::new(), next_start, rate_limiter: Arc::clone(rate_limiter) })
    }

    fn start_thread(self: &Arc<Self>, init: fn()) -> io::Result<()> {
        let pool = Arc::clone(self);
        let started = std::thread::Builder::new().name("signer".to_owned()).spawn(move || {
            init();
            pool.run_worker();
        });
        started.map(drop).map_err(|error| io::Error::other(format!("cannot start a signing thread: {error}")))
    }

    fn enqueue(&self, namespace: &NamespaceName, request: Box<dyn SigningRequest>) -> Result<(), Refusal> {
        let mut guard = self.queue();
        let queue = guard.as_mut().ok_or_else(queue_full_error)?;
        let was_empty = queue.is_empty();
        queue.push(namespace, request).map_err(|_| queue_full_error())?;
        drop(guard);
        if was_empty {
            self.not_empty.notify_one();
        }
        Ok(())
    }

    /// The main loop of a signing thread.
    fn run_worker(&self) {
        while let Some((batch, next_start)) = self.next_batch() {
            let mut completions = Vec::with_capacity(batch.len());
            for request in batch {
                // The OS lets even a low-priority thread finish its time slice, so yield between signatures. Yield only
                // until the next batch is due, because on a busy machine a thread that yields gets almost no CPU time.
                if !completions.is_empty() && Instant::now() < next_start {
                    std::thread::yield_now();
                }
                completions.extend(catch_unwind(AssertUnwindSafe(|| request.execute())));
            }
            completions.into_iter().for_each(|complete| complete());
        }
    }

    /// Waits for the rate limit and then for requests. Returns a batch and the earliest start of the next one.
    fn next_batch(&self) -> Option<(Vec<Box<dyn SigningRequest>>, Instant)> {
        let mut next_start = self.next_start.lock();
        std::thread::sleep(next_start.saturating_duration_since(Instant::now()));
        let mut guard = self.queue();
        self.not_empty.wait_while(&mut guard, |queue| queue.as_ref().is_some_and(FairQueue::is_empty));
        let queue = guard.as_mut()?;
        let awaited = std::iter::from_fn(|| queue.pop()).filter(|request| request.is_awaited());
        let now = Instant::now();
        let batch: Vec<_> =
            awaited.take(if self.rate_limiter.is_throttled(now) { THROTTLED_BATCH_MAX } else { BATCH_MAX }).collect();
        *next_start = self.rate_limiter.next_batch_start(*next_start, batch.len(), now);
        Some((batch, *next_start))
    }

    fn queue(&self) -> MutexGuard<'_, Option<FairQueue<Box<dyn SigningRequest>>>> {
        self.queue.lock()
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
        for pool in [&self.low_priority, &self.normal_priority] {
            pool.queue().take();
            pool.not_empty.notify_one();
        }
    }
}

impl std::fmt::Debug for Signers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signers").field("concurrency", &self.concurrency).finish_non_exhaustive()
    }
}

fn lower_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
        tracing::warn!(%error, "cannot lower the signing thread's priority; signing may delay other calls");
    }
}

fn queue_full_error() -> Refusal {
    Refusal::new(Reason::NoAuthority, "this node's signing queue is full: try another node, or retry shortly")
}
