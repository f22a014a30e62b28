//! Shared code for watch streams, which send a snapshot of the state followed by its changes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use types::Refusal;

use crate::node::stream_wakers::StreamWakers;
use crate::node::unsealed::{StateView, UnsealedNode};
use crate::pipeline::query;

/// How often a stream is checked without a wake-up, so that it ends when a credential or role expires.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Above this many agents, a node checks its streams and sends heartbeats every two seconds, to save CPU time. The
/// interval must stay below 3 seconds, the minimum of an agent's `mesh.max_outage`.
const LARGE_FLEET_AGENTS: usize = 2_000;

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

/// A task that drives one watch stream.
pub struct WatchTask<M> {
    unsealed: Arc<UnsealedNode>,
    /// Ends the stream cleanly, so that the client moves to another node before this one stops.
    draining: CancellationToken,
    wakes: watch::Receiver<()>,
    sender: mpsc::Sender<Result<M, Refusal>>,
}

impl<M: Send + 'static> WatchTask<M> {
    /// Subscribes to the changes that concern the caller. Fails if the node has been sealed.
    pub fn new(context: &query::QueryContext<'_>, sender: mpsc::Sender<Result<M, Refusal>>) -> Result<Self, Refusal> {
        let wakes = context.unsealed.local::<StreamWakers>().subscribe(&context.caller.principal);
        Ok(Self { unsealed: context.node.unsealed()?, draining: context.node.drain_token(), wakes, sender })
    }

    /// Calls `next_messages` after each change that concerns the caller and periodically, and sends the result. Returns
    /// when it fails, the client disconnects, or the node drains or stops.
    ///
    /// A message is taken from the result only once the client has read the earlier ones.
    pub async fn run<I: IntoIterator<Item = M, IntoIter: Send> + Send>(
        self,
        mut next_messages: impl FnMut(&StateView) -> Result<I, StreamEnd<M>> + Send,
    ) {
        let mut wakes = self.wakes.clone();
        // Each stream keeps its own schedule, or a change for all agents would make them send their heartbeats at once.
        let mut rechecks = tokio::time::interval_at(Instant::now() + RECHECK_INTERVAL, RECHECK_INTERVAL);
        rechecks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // All streams share these tokens, so register with them only once.
        let (mut stopped, mut drained) = (pin!(self.unsealed.stop.cancelled()), pin!(self.draining.cancelled()));
        loop {
            wakes.mark_unchanged();
            let (messages, final_messages, refusal) = match next_messages(&self.unsealed.state()) {
                Ok(messages) => (Some(messages), Vec::new(), None),
                Err(StreamEnd { final_messages, refusal }) => (None, final_messages, Some(refusal)),
            };
            let messages = messages.map(IntoIterator::into_iter);
            for message in messages.into_iter().flatten().chain(final_messages) {
                if !self.send(Ok(message)).await {
                    return;
                }
            }
            if let Some(refusal) = refusal {
                self.send(Err(refusal)).await;
                return;
            }
            tokio::select! {
                () = &mut stopped => return,
                () = &mut drained => return,
                () = self.sender.closed() => return,
                due = rechecks.tick() => if self.unsealed.local::<StreamWakers>().agent_count() > LARGE_FLEET_AGENTS {
                    rechecks.reset_at(due + 2 * RECHECK_INTERVAL);
                },
                woken = wakes.changed() => if woken.is_err() { return },
            }
        }
    }

    /// Sends a message. Returns false if the client has disconnected or the node is stopping, so that a stalled client
    /// cannot block shutdown.
    async fn send(&self, message: Result<M, Refusal>) -> bool {
        tokio::select! {
            biased;
            sent = self.sender.send(message) => sent.is_ok(),
            () = self.unsealed.stop.cancelled() => false,
        }
    }
}
