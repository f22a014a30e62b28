//! Request hedging. Nodes are tried in order as they fail, and the next node is tried early if the pending attempts are
//! slow. A hung node then causes a short delay instead of a timeout.
//!
//! Reads are hedged after a delay based on recent latency. Mutations are hedged after one second, which is safe because
//! their request ID makes them idempotent. Node-specific calls are never hedged. Hedges have a budget, so that an
//! overloaded cluster does not receive every request twice.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::sleep;

/// The hedge delay is this multiple of the average latency.
const LATENCY_MULTIPLIER: u32 = 8;
/// Minimum hedge delay for reads. Below this, network jitter would trigger hedges.
const MIN_READ_DELAY: Duration = Duration::from_millis(30);
/// Maximum hedge delay for reads, also used until a latency has been measured.
const MAX_READ_DELAY: Duration = Duration::from_millis(500);
/// Hedge delay for mutations and batches, regardless of latency. A duplicate mutation adds work for the leader.
const FIXED_DELAY: Duration = Duration::from_secs(1);
/// Number of successful responses that earn one hedge.
const RESPONSES_PER_HEDGE: u64 = 20;
/// Maximum and initial hedge budget.
const MAX_HEDGES: u64 = 10;

/// Tracks average latency and the remaining hedge budget. Shared by all calls of one kind on a client.
#[derive(Debug)]
pub(crate) struct HedgePolicy {
    /// Moving average of latency in microseconds, or zero before the first response.
    average_micros: AtomicU64,
    /// Remaining hedge budget. Each successful response adds one, and each hedge costs [`RESPONSES_PER_HEDGE`].
    budget: AtomicU64,
    /// Minimum and maximum hedge delay.
    delay_range: (Duration, Duration),
}

impl HedgePolicy {
    /// Returns the policy for reads.
    pub(crate) const fn for_reads() -> Self {
        Self::new(MIN_READ_DELAY, MAX_READ_DELAY)
    }

    /// Returns the policy for mutations.
    pub(crate) const fn for_mutations() -> Self {
        Self::new(FIXED_DELAY, FIXED_DELAY)
    }

    /// Returns the policy for batches, which take long even on a healthy node.
    pub(crate) const fn for_batches() -> Self {
        Self::new(FIXED_DELAY, FIXED_DELAY)
    }

    const fn new(min: Duration, max: Duration) -> Self {
        let budget = AtomicU64::new(MAX_HEDGES * RESPONSES_PER_HEDGE);
        Self { average_micros: AtomicU64::new(0), budget, delay_range: (min, max) }
    }

    /// Returns how long to wait for a response before also trying another node.
    fn delay(&self) -> Duration {
        let (min, max) = self.delay_range;
        match self.average_micros.load(Ordering::Relaxed) {
            0 => max,
            average => Duration::from_micros(average).saturating_mul(LATENCY_MULTIPLIER).clamp(min, max),
        }
    }

    /// Records a successful response. Concurrent calls may overwrite each other's update of the average.
    fn record_response(&self, elapsed: Duration) {
        let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).max(1);
        let average = match self.average_micros.load(Ordering::Relaxed) {
            0 => elapsed,
            average => average - average / 8 + elapsed / 8,
        };
        self.average_micros.store(average.max(1), Ordering::Relaxed);
        let earn = |budget: u64| Some((budget + 1).min(MAX_HEDGES * RESPONSES_PER_HEDGE));
        let _ = self.budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, earn);
    }

    /// Spends one hedge from the budget. Returns false if there is none.
    fn try_hedge(&self) -> bool {
        let spend = |budget: u64| budget.checked_sub(RESPONSES_PER_HEDGE);
        self.budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }
}

/// Runs attempts in order. The next one starts when the previous one fails or, if there is a [`HedgePolicy`], when it
/// is slow. Dropping this cancels the attempts in flight.
pub(crate) struct HedgedAttempts<'a, I: Iterator, U> {
    candidates: I,
    policy: Option<&'a HedgePolicy>,
    in_flight: FuturesUnordered<U>,
}

impl<'a, I, U, C, T, V> HedgedAttempts<'a, I, U>
where
    I: Iterator<Item = U>,
    U: Future<Output = (C, Duration, Result<T, V>)>,
{
    /// Creates a runner that takes the next attempt from `attempts` only when it is time to start it. Each attempt
    /// yields its target, its duration and its result.
    pub(crate) fn new(attempts: I, policy: Option<&'a HedgePolicy>) -> Self {
        Self { candidates: attempts, policy, in_flight: FuturesUnordered::new() }
    }

    /// Returns whether any attempt is still in flight.
    pub(crate) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the next attempt to finish, or `None` when all attempts have finished.
    pub(crate) async fn next(&mut self) -> Option<(C, Result<T, V>)> {
        loop {
            if self.in_flight.is_empty() {
                self.in_flight.push(self.candidates.next()?);
            }
            let has_candidates = self.candidates.size_hint().1 != Some(0);
            let hedge_delay = self.policy.filter(|_| has_candidates).map(HedgePolicy::delay);
            let hedge_timer = async {
                match hedge_delay {
                    Some(hedge_delay) => sleep(hedge_delay).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some((candidate, elapsed, result)) = self.in_flight.next() => {
                    if let (Ok(_), Some(policy)) = (&result, self.policy) {
                        policy.record_response(elapsed);
                    }
                    return Some((candidate, result));
                }
                () = hedge_timer => {
                    if self.policy.is_some_and(HedgePolicy::try_hedge) {
                        self.in_flight.extend(self.candidates.next());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::{Instant, timeout};

    use super::*;

    const HUNG: Duration = Duration::from_secs(3_600);

    /// Runs attempts given as `(latency, succeeds)`. Returns the winner, the attempts started and the total time.
    async fn run_attempts(
        policy: Option<&HedgePolicy>,
        nodes: &[(Duration, bool)],
    ) -> (Option<usize>, Vec<usize>, Duration) {
        let order = Mutex::new(Vec::new());
        let started = Instant::now();
        let attempts = nodes.iter().enumerate().map(|(index, (latency, succeeds))| {
            let order = &order;
            async move {
                order.lock().push(index);
                let _ = timeout(*latency, std::future::pending::<()>()).await;
                (index, *latency, if *succeeds { Ok(()) } else { Err(()) })
            }
        });
        let mut hedged_attempts = HedgedAttempts::new(attempts, policy);
        let mut winner = None;
        while let Some((index, result)) = hedged_attempts.next().await {
            if result.is_ok() {
                winner = Some(index);
                break;
            }
        }
        drop(hedged_attempts);
        (winner, order.into_inner(), started.elapsed())
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn failure_starts_next_attempt_immediately() {
        let policy = HedgePolicy::for_reads();
        let (winner, order, elapsed) =
            run_attempts(Some(&policy), &[(ms(1), false), (ms(1), false), (ms(1), true)]).await;
        assert_eq!((winner, order), (Some(2), vec![0, 1, 2]));
        assert!(elapsed < ms(10), "{elapsed:?}");
        let (winner, order, _) = run_attempts(Some(&policy), &[(ms(1), false), (ms(1), false)]).await;
        assert_eq!((winner, order), (None, vec![0, 1]));
    }

    #[tokio::test(start_paused = true)]
    async fn hung_node_costs_only_hedge_delay() {
        let policy = HedgePolicy::for_reads();
        let (winner, _, elapsed) = run_attempts(Some(&policy), &[(HUNG, true), (ms(1), true)]).await;
        assert_eq!(winner, Some(1));
        assert!(elapsed < MAX_READ_DELAY + ms(10), "{elapsed:?}");
        // After fast responses, the hedge delay drops to its minimum.
        for _ in 0..50 {
            run_attempts(Some(&policy), &[(ms(1), true)]).await;
        }
        let (winner, _, elapsed) = run_attempts(Some(&policy), &[(HUNG, true), (ms(1), true)]).await;
        assert_eq!(winner, Some(1));
        assert!(elapsed < MIN_READ_DELAY + ms(10), "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn mutations_are_hedged_after_one_second() {
        let policy = HedgePolicy::for_mutations();
        for _ in 0..50 {
            // The hedge delay for mutations ignores earlier latency, because a commit and its fsync may be slow.
            let (winner, order, _) = run_attempts(Some(&policy), &[(FIXED_DELAY - ms(1), true), (ms(1), true)]).await;
            assert_eq!((winner, order), (Some(0), vec![0]));
        }
        let (winner, order, elapsed) = run_attempts(Some(&policy), &[(HUNG, true), (HUNG, true), (ms(1), true)]).await;
        assert_eq!((winner, order), (Some(2), vec![0, 1, 2]));
        assert!(elapsed < 2 * FIXED_DELAY + ms(10), "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn first_successful_response_wins() {
        let (winner, order, _) =
            run_attempts(Some(&HedgePolicy::for_reads()), &[(MAX_READ_DELAY + ms(5), true), (HUNG, true)]).await;
        assert_eq!((winner, order), (Some(0), vec![0, 1]));
    }

    #[tokio::test(start_paused = true)]
    async fn no_hedging_without_policy() {
        let (winner, order, elapsed) = run_attempts(None, &[(HUNG, true), (ms(1), true)]).await;
        assert_eq!((winner, order, elapsed >= HUNG), (Some(0), vec![0], true));
    }

    #[tokio::test(start_paused = true)]
    async fn hedge_budget_runs_out_and_refills() {
        let policy = HedgePolicy::for_reads();
        let slow = [(ms(5_000), true), (HUNG, true)];
        let mut hedged = 0;
        for _ in 0..40 {
            hedged += run_attempts(Some(&policy), &slow).await.1.len() - 1;
        }
        // The initial budget, plus one hedge for every 20 responses.
        assert_eq!(hedged, 11);
        for _ in 0..RESPONSES_PER_HEDGE {
            run_attempts(Some(&policy), &[(ms(1), true)]).await;
        }
        assert_eq!(run_attempts(Some(&policy), &slow).await.1, vec![0, 1]);
    }
}
