//! Closed-loop load generation: a fixed number of callers, each of which starts a new call when its previous one
//! completes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::TryStreamExt;

use crate::BoxError;

/// The result of one load run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadResult {
    /// Number of completed calls, all of them successful.
    pub(crate) calls: u64,
    /// Time from the first request to the last response.
    pub(crate) wall: Duration,
}

impl LoadResult {
    /// Returns calls per second.
    pub(crate) fn rate(&self) -> f64 {
        as_f64(self.calls) / self.wall.as_secs_f64()
    }
}

/// A pool of connections that callers use in round-robin order.
pub(crate) struct RoundRobin<T> {
    items: Vec<T>,
    cursor: AtomicUsize,
}

impl<T> RoundRobin<T> {
    /// Creates a pool of `count` connections.
    pub(crate) fn new(count: usize, connect: impl Fn() -> Result<T, BoxError>) -> Result<Self, BoxError> {
        Ok(Self { items: (0..count).map(|_| connect()).collect::<Result<_, _>>()?, cursor: AtomicUsize::new(0) })
    }

    /// Creates a pool from existing connections.
    pub(crate) const fn from_items(items: Vec<T>) -> Self {
        Self { items, cursor: AtomicUsize::new(0) }
    }

    /// Returns the next connection.
    pub(crate) fn next(&self) -> Result<&T, BoxError> {
        let index = self.cursor.fetch_add(1, Ordering::Relaxed) % self.items.len().max(1);
        Ok(self.items.get(index).ok_or("the connection pool is empty")?)
    }
}

/// Keeps `in_flight` calls running for `window`. Stops at the first error, because a rate that includes failures is
/// meaningless.
pub(crate) async fn closed_loop<U>(
    in_flight: usize,
    window: Duration,
    call: impl Fn() -> U,
) -> Result<LoadResult, BoxError>
where
    U: Future<Output = Result<(), BoxError>>,
{
    let started = Instant::now();
    let caller = || async {
        let mut calls = 0_u64;
        while started.elapsed() < window {
            call().await?;
            calls += 1;
        }
        Ok::<u64, BoxError>(calls)
    };
    let calls = futures::future::try_join_all((0..in_flight).map(|_| caller())).await?;
    Ok(LoadResult { calls: calls.into_iter().sum(), wall: started.elapsed() })
}

/// Runs all futures, at most `concurrency` at a time. Stops at the first error.
pub(crate) async fn run_all<U>(concurrency: usize, work: impl IntoIterator<Item = U>) -> Result<(), BoxError>
where
    U: Future<Output = Result<(), BoxError>>,
{
    futures::stream::iter(work.into_iter().map(Ok)).try_for_each_concurrent(concurrency, |task| task).await
}

/// Converts a count to `f64`. This is exact, because counts are far below 2⁵³.
#[expect(clippy::cast_precision_loss, reason = "benchmark counts are far below 2^53")]
pub(crate) const fn as_f64(count: u64) -> f64 {
    count as f64
}
