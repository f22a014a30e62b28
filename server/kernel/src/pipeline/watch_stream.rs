//! Shared code for watch streams, which send a snapshot of the state followed by its changes.
//!
//! A node has two for each agent, so a stream has no task or buffer of its own: its connection polls it. A client that
//! does not read stops that polling, so a stream must not keep the [`UnsealedNode`] and its keys alive.

use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use types::{AgentName, Principal, Refusal};

use crate::common::clock;
use crate::node::stream_wakers::StreamWakers;
use crate::node::unsealed::{StateView, UnsealedNode};
use crate::pipeline::query::QueryContext;
use crate::pipeline::stream::MessageStream;

/// The shortest time between two heartbeats, and between two rechecks. A recheck treats a stream as changed, so that it
/// ends when an operator's credential or role expires. For an agent, it mainly releases the old state.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The intervals of agents grow with their number, so that a node sends about 1,000 heartbeats a second.
const HEARTBEAT_INTERVAL_PER_AGENT: Duration = Duration::from_millis(1);
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(10);
const RECHECK_INTERVAL_PER_AGENT: Duration = Duration::from_millis(5);
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Timers are rounded to this, so that one wake-up of a thread serves many streams.
const TIMER_RESOLUTION: Duration = Duration::from_millis(50);
/// How long a stream with heartbeats waits for the lease, so that a brief loss does not make all agents reconnect.
const LEASE_TIMEOUT: Duration = Duration::from_secs(3);
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// When an agent should try again if too many are waiting to open a stream.
const OPENING_RETRY_DELAY: Duration = Duration::from_secs(5);

static TIMER_EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The error that ends a stream.
pub struct StreamEnd<M> {
    /// Messages to send before the error.
    pub final_messages: Vec<M>,
    /// The error that the client receives last.
    pub refusal: Refusal,
}

impl<M> From<Refusal> for StreamEnd<M> {
    fn from(refusal: Refusal) -> Self {
        Self { final_messages: Vec::new(), refusal }
    }
}

/// One check of whether a stream has something to send.
pub struct WatchCheck<'a> {
    /// The node that serves the stream.
    pub unsealed: &'a UnsealedNode,
    /// Its current state.
    pub state: StateView,
    /// False if nothing but mesh data has changed for the caller. Always true for a stream without heartbeats.
    pub has_changed: bool,
    /// Whether a message must be sent even if it has no changes.
    pub is_heartbeat_due: bool,
    /// The time within which the next heartbeat is due.
    pub heartbeat_interval: Duration,
}

/// Returns a stream that calls `next_messages` at once, after each change that concerns the caller and periodically,
/// and yields the result. It ends when that fails, or when the node drains or stops.
///
/// `heartbeat_max` is the longest time between heartbeats that the client accepts, or `None` for no heartbeats. A
/// heartbeat says that the client's data is current. A stream with heartbeats therefore sends only while the node holds
/// its lease, and ends soon after the node loses it.
///
/// A message is taken from the result only once the client has read the earlier ones. While the node is overloaded,
/// agents wait here in turn, because a first update costs far more than the work for an agent that is connected.
///
/// # Errors
/// Fails if the node is draining or has been sealed, or if too many agents are waiting.
pub async fn watch_stream<M, I>(
    context: &QueryContext<'_>,
    heartbeat_max: Option<Duration>,
    next_messages: impl FnMut(&WatchCheck<'_>) -> Result<I, StreamEnd<M>> + Send + 'static,
) -> Result<MessageStream<M>, Refusal>
where
    M: Send + 'static,
    I: IntoIterator<Item = M, IntoIter: Send + 'static> + Send + 'static,
{
    context.node.drain.check()?;
    let agent = if let Principal::Agent(name) = &context.caller.principal { Some(name.clone()) } else { None };
    if agent.is_some() && !context.unsealed.local::<OpeningQueue>().0.wait_for_turn().await {
        // A rate limit keeps the agent here. Moving to another node would waste its TLS handshake.
        return Err(Refusal::rate_limited("too many agents are connecting", OPENING_RETRY_DELAY));
    }
    let mut wakes = context.unsealed.local::<StreamWakers>().subscribe(&context.caller.principal);
    wakes.mark_changed();
    let unsealed = Arc::downgrade(&context.node.unsealed()?);
    let now = Instant::now();
    let heartbeat = heartbeat_max.map(|accepted| Heartbeat { accepted, interval: INTERVAL_MIN, due: now });
    let schedule = Schedule { unsealed, agent, wakes, changes: 0, recheck_due: now, heartbeat };
    let batches = stream::unfold(Some(Box::new((schedule, next_messages))), |watch| async move {
        let mut watch = watch?;
        let (schedule, next_messages) = &mut *watch;
        Some(match schedule.check_next(next_messages).await? {
            Ok(messages) => (stream::iter(messages.into_iter().map(Ok)).left_stream(), Some(watch)),
            Err(StreamEnd { final_messages, refusal }) => {
                (stream::iter(final_messages.into_iter().map(Ok).chain([Err(refusal)])).right_stream(), None)
            }
        })
    });
    let stopped = context.unsealed.stop.clone();
    // Draining ends the stream cleanly, so that the client moves to another node before this one stops.
    let drained = context.node.drain.token();
    Ok(batches.flatten().take_until(drained.cancelled_owned()).take_until(stopped.cancelled_owned()).boxed())
}

/// Orders the agents that are opening a stream.
#[derive(Default)]
struct OpeningQueue(daemon::OverloadThrottle);

/// When one stream is checked.
struct Schedule {
    unsealed: Weak<UnsealedNode>,
    agent: Option<AgentName>,
    wakes: watch::Receiver<u64>,
    /// The value of `wakes` at the last check.
    changes: u64,
    recheck_due: Instant,
    heartbeat: Option<Heartbeat>,
}

struct Heartbeat {
    accepted: Duration,
    interval: Duration,
    /// A change does not postpone this, or a change for all agents would make them send their heartbeats at once.
    due: Instant,
}

impl Schedule {
    /// Waits until a check is due, and returns its result. Returns `None` if the node has been sealed.
    async fn check_next<M, I>(
        &mut self,
        next_messages: &mut impl FnMut(&WatchCheck<'_>) -> Result<I, StreamEnd<M>>,
    ) -> Option<Result<I, StreamEnd<M>>> {
        loop {
            let due = self.heartbeat.as_ref().map_or(self.recheck_due, |next| next.due.min(self.recheck_due));
            if let Ok(woken) = timeout_at(due, self.wakes.changed()).await {
                woken.ok()?;
            }
            let lease_deadline = Instant::now() + LEASE_TIMEOUT;
            while self.heartbeat.is_some() {
                let lease = self.unsealed.upgrade()?.check_serving();
                match lease {
                    Ok(()) => break,
                    Err(refusal) if Instant::now() >= lease_deadline => return Some(Err(refusal.into())),
                    Err(_) => sleep(LEASE_POLL_INTERVAL).await,
                }
            }
            let unsealed = self.unsealed.upgrade()?;
            let check = self.start_check(&unsealed);
            if check.has_changed || self.heartbeat.is_some() {
                return Some(next_messages(&check));
            }
        }
    }

    /// Reads the state, and schedules the next check.
    fn start_check<'a>(&mut self, unsealed: &'a UnsealedNode) -> WatchCheck<'a> {
        let wakers = unsealed.local::<StreamWakers>();
        let now = Instant::now();
        let (state, mut has_changed) = wakers.read(unsealed, self.agent.as_ref(), &mut self.wakes, &mut self.changes);
        let agents = || u32::try_from(wakers.agent_count()).unwrap_or(u32::MAX);
        has_changed |= now >= self.recheck_due;
        if now >= self.recheck_due {
            let wanted = RECHECK_INTERVAL_PER_AGENT.saturating_mul(if self.agent.is_some() { agents() } else { 0 });
            self.recheck_due = round_down(now + wanted.clamp(INTERVAL_MIN, RECHECK_INTERVAL_MAX));
        }
        // No change announces the expiry of an enrollment.
        if let Some(name) = &self.agent {
            let expires = state.agent(name).filter(|row| row.revoked.is_none()).map(|row| row.expires);
            let remaining = expires.map_or(Duration::ZERO, |expires| expires.remaining(clock::now(&state)).to_std());
            has_changed |= remaining.is_zero();
            self.recheck_due = self.recheck_due.min(now + remaining.min(RECHECK_INTERVAL_MAX) + TIMER_RESOLUTION);
        }
        let due = self.heartbeat.as_mut().filter(|next| now >= next.due);
        let is_heartbeat_due = due.is_some();
        if let Some(next) = due {
            next.interval = heartbeat_interval(agents(), state.settings().lease.to_std(), next.accepted);
            next.due = round_down(now + next.interval);
        }
        let heartbeat_interval = self.heartbeat.as_ref().map_or(Duration::ZERO, |next| next.interval);
        WatchCheck { unsealed, state, has_changed, is_heartbeat_due, heartbeat_interval }
    }
}

/// Returns the time between heartbeats. With at most a third of the lease, an agent leaves a node that hangs no later
/// than one that has lost contact with the leader (docs/spec/mesh.md §2).
fn heartbeat_interval(agents: u32, lease: Duration, accepted: Duration) -> Duration {
    let wanted = HEARTBEAT_INTERVAL_PER_AGENT.saturating_mul(agents);
    wanted.min(HEARTBEAT_INTERVAL_MAX).min(lease / 3).min(accepted).max(INTERVAL_MIN)
}

fn round_down(time: Instant) -> Instant {
    let excess = time.duration_since(*TIMER_EPOCH).as_nanos() % TIMER_RESOLUTION.as_nanos();
    time - Duration::from_nanos(u64::try_from(excess).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_interval_grows_with_the_agents_within_every_limit() {
        let seconds = Duration::from_secs;
        for (agents, lease, accepted, expected) in [
            (10, 30, 99, 1),
            (4_000, 30, 99, 4),
            (50_000, 3_600, 99, 10),
            (50_000, 6, 99, 2),
            (50_000, 30, 2, 2),
            (50_000, 30, 0, 1),
        ] {
            assert_eq!(heartbeat_interval(agents, seconds(lease), seconds(accepted)), seconds(expected));
        }
    }
}
