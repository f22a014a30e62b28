//! `WatchMesh`: streams to an agent the data with which it authorizes traffic, and heartbeats.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::Detail;
use kernel::common::clock::ClockReading;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::agent_calls::calling_agent;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::stream::MessageStream;
use kernel::pipeline::target::Target;
use kernel::pipeline::watch_stream::{StreamEnd, WatchTask};
use kernel::wire::time::duration;
use proto::access::v1 as wire;
use state::{DeliveryDiff, DeliverySnapshot, MeshFeed, State};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::limits::WATCH_PART_BYTES;
use types::{Action, AgentName, Millis, NamespaceName, Reason, Refusal, Revision};

use super::mesh_entries;
use crate::AccessFeature;
use crate::mesh_agents::{MeshAgents, MeshEntry};
use crate::metrics::AccessMetrics;

/// A heartbeat is sent if the stream has been silent for this long. The stream is checked every one or two seconds.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

impl Query<AccessFeature> for wire::WatchMeshRequest {
    const ACTION: Action = Action::WatchMesh;
    const CONSISTENCY: Consistency = Consistency::Local;
    /// A node without a lease would send nothing, so the agent must try another.
    const REQUIRES_LEASE: bool = true;
    type Output = MessageStream<wire::WatchMeshResponse>;

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (sender, receiver) = mpsc::channel(1);
        let (task, mut watch) = (WatchTask::new(context, sender)?, MeshWatch::open(context, self.supports_isolated)?);
        context.unsealed.tasks.spawn(task.run(move |state| watch.next_messages(state).map_err(StreamEnd::from)));
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new()))
    }
}

/// One agent's stream. The agent counts as connected until this is dropped.
struct MeshWatch {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    caller: Caller,
    agent: AgentName,
    opened: Instant,
    last_sent: Option<Instant>,
    /// The state from which `entries` and `namespaces` were read.
    deliveries: Option<DeliverySnapshot>,
    entries: Vec<MeshEntry>,
    namespaces: BTreeSet<NamespaceName>,
    feed: MeshFeed,
}

impl MeshWatch {
    fn open(context: &QueryContext<'_>, supports_isolated: bool) -> Result<Self, Refusal> {
        let (agent, unsealed) = (calling_agent(context.caller)?, context.node.unsealed()?);
        unsealed.local::<MeshAgents>().with(&context.state, &agent, |row| row.streams += 1);
        context.node.local::<AccessMetrics>().mesh_streams.inc();
        Ok(Self {
            node: Arc::clone(context.node),
            unsealed,
            caller: context.caller.clone(),
            feed: MeshFeed::for_agent(agent.clone()).with_isolated(supports_isolated),
            agent,
            opened: Instant::now(),
            last_sent: None,
            deliveries: None,
            entries: Vec::new(),
            namespaces: BTreeSet::new(),
        })
    }

    /// Returns the messages of the next update or heartbeat, if one is due.
    fn next_messages(&mut self, state: &StateView) -> Result<Vec<wire::WatchMeshResponse>, Refusal> {
        reauthorize(&self.unsealed, state, &self.caller)?;
        // Every message tells the agent that its data is current, which only the lease guarantees (invariant 7).
        if self.unsealed.lease.check(ClockReading::now()).is_err() {
            return Ok(Vec::new());
        }
        self.refresh_entries(state);
        let changes = self.feed.advance(state, &self.namespaces);
        let acknowledge = self.feed.has_new_response();
        if changes.is_empty() && !acknowledge && self.last_sent.is_some_and(|sent| sent.elapsed() < HEARTBEAT_INTERVAL)
        {
            return Ok(Vec::new());
        }
        self.last_sent = Some(Instant::now());
        let last = wire::WatchMeshResponse {
            sequence: state.sequence_at(Revision(state.index())),
            stream_age: Some(duration(Millis(u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)))),
            trust_domain: state.trust_domain().map(ToString::to_string).unwrap_or_default(),
            acknowledge,
            ..wire::WatchMeshResponse::default()
        };
        if changes.is_empty() {
            return Ok(vec![last]);
        }
        let json = serde_json::to_vec(&changes)
            .map_err(|error| Refusal::new(Reason::Internal, format!("cannot encode the mesh update: {error}")))?;
        let parts = json.chunks(WATCH_PART_BYTES);
        let count = parts.len();
        let message = |(index, part): (usize, &[u8])| wire::WatchMeshResponse {
            changes: part.to_vec(),
            has_more: index + 1 < count,
            ..last.clone()
        };
        Ok(parts.enumerate().map(message).collect())
    }

    fn refresh_entries(&mut self, state: &State) {
        let is_unchanged = self.deliveries.as_ref().is_some_and(|sent| match state.delivery_diff(sent) {
            DeliveryDiff::Entries(changed) => changed.is_empty(),
            DeliveryDiff::Full => false,
        });
        self.deliveries = Some(state.delivery_snapshot(&self.agent));
        if is_unchanged {
            return;
        }
        let previous = std::mem::replace(&mut self.entries, mesh_entries(state, &self.agent));
        self.namespaces = self.entries.iter().map(|(namespace, _)| namespace.clone()).collect();
        let ids: BTreeSet<_> = self.entries.iter().map(|(_, entry)| &entry.spec().spiffe_id).collect();
        let removed = previous.into_iter().filter(|(_, entry)| !ids.contains(&entry.spec().spiffe_id));
        self.unsealed
            .local::<MeshAgents>()
            .with(state, &self.agent, |row| removed.for_each(|entry| row.add_removed(entry)));
    }
}

impl Drop for MeshWatch {
    fn drop(&mut self) {
        let state = self.unsealed.state();
        self.unsealed
            .local::<MeshAgents>()
            .with(&state, &self.agent, |row| row.streams = row.streams.saturating_sub(1));
        self.node.local::<AccessMetrics>().mesh_streams.dec();
    }
}
