//! Shared code for watch streams, which send a snapshot of the state followed by its changes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use proto::ca::v1 as wire;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use types::{Refusal, limits};

use crate::node::unsealed::{StateView, UnsealedNode};
use crate::pipeline::query;

/// How often a stream is checked without a wake-up, so that it ends when a credential or role expires.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Above this many agents, a node checks its streams and sends heartbeats every two seconds, to save CPU time. The
/// interval must stay below 3 seconds, the minimum of an agent's `mesh.max_outage`.
const LARGE_FLEET_AGENTS: usize = 2_000;

/// The error that ends a stream.
pub(crate) struct StreamEnd<M> {
    /// Messages to send before the error.
    pub(crate) final_messages: Vec<M>,
    pub(crate) refusal: Refusal,
}

impl<M> From<Refusal> for StreamEnd<M> {
    fn from(refusal: Refusal) -> Self {
        Self { final_messages: Vec::new(), refusal }
    }
}

/// A task that drives one watch stream.
pub(crate) struct WatchTask<M> {
    unsealed: Arc<UnsealedNode>,
    /// Ends the stream cleanly, so that the client moves to another node before this one stops.
    draining: CancellationToken,
    wakes: watch::Receiver<()>,
    sender: mpsc::Sender<Result<M, Refusal>>,
}

impl<M: Send + 'static> WatchTask<M> {
    pub(crate) fn new(
        context: &query::QueryContext<'_>,
        sender: mpsc::Sender<Result<M, Refusal>>,
    ) -> Result<Self, Refusal> {
        let wakes = context.unsealed.stream_wakers.subscribe(&context.caller.principal);
        Ok(Self { unsealed: context.node.unsealed()?, draining: context.node.drain_token(), wakes, sender })
    }

    /// Calls `next_messages` after each change that concerns the caller and periodically, and sends the result. Returns
    /// when it fails, the client disconnects, or the node drains or stops.
    pub(crate) async fn run(self, mut next_messages: impl FnMut(&StateView) -> Result<Vec<M>, StreamEnd<M>> + Send) {
        let mut wakes = self.wakes.clone();
        // Each stream keeps its own schedule, or a change for all agents would make them send their heartbeats at once.
        let mut rechecks = tokio::time::interval_at(Instant::now() + RECHECK_INTERVAL, RECHECK_INTERVAL);
        rechecks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // All streams share these tokens, so register with them only once.
        let (mut stopped, mut drained) = (pin!(self.unsealed.stop.cancelled()), pin!(self.draining.cancelled()));
        loop {
            wakes.mark_unchanged();
            let (messages, refusal) = match next_messages(&self.unsealed.state()) {
                Ok(messages) => (messages, None),
                Err(StreamEnd { final_messages: last, refusal }) => (last, Some(refusal)),
            };
            for message in messages {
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
                due = rechecks.tick() => if self.unsealed.stream_wakers.agent_count() > LARGE_FLEET_AGENTS {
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

/// Splits an update of any size into messages of about `WATCH_PART_BYTES` each.
#[derive(Default)]
pub(crate) struct UpdateBuilder {
    completed: Vec<wire::WatchResponse>,
    current: wire::WatchResponse,
    bytes: usize,
}

impl UpdateBuilder {
    pub(crate) fn push_entry(&mut self, entry: wire::Entry) {
        self.reserve(entry.encoded_len()).entries.push(entry);
    }

    pub(crate) fn push_removed(&mut self, name: String) {
        self.reserve(name.len()).removed_entries.push(name);
    }

    pub(crate) fn push_revocation(&mut self, revocation: wire::Revocation) {
        self.reserve(revocation.encoded_len()).revocations.push(revocation);
    }

    pub(crate) fn push_foreign_bundle(&mut self, bundle: wire::FederatedBundle) {
        self.reserve(bundle.encoded_len()).federated_bundles.push(bundle);
    }

    fn reserve(&mut self, length: usize) -> &mut wire::WatchResponse {
        if self.bytes > 0 && self.bytes + length > limits::WATCH_PART_BYTES {
            self.completed.push(wire::WatchResponse { has_more: true, ..std::mem::take(&mut self.current) });
            self.bytes = 0;
        }
        self.bytes += length;
        &mut self.current
    }

    /// Returns the messages. There is always at least one, and the last marks the end of the update.
    pub(crate) fn finish(mut self) -> Vec<wire::WatchResponse> {
        self.completed.push(self.current);
        self.completed
    }
}
