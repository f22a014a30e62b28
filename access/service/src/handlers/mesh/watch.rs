//! `WatchMesh`: streams to an agent the data with which it authorizes traffic, and heartbeats.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use audit::Detail;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::agent_calls::calling_agent;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::pipeline::watch_stream::{WatchCheck, watch_stream};
use kernel::wire::time::{duration, parse_duration};
use parking_lot::Mutex;
use proto::access::v1 as wire;
use proto::rpc::ServerStreaming;
use state::{DeliveryDiff, MeshFeed, MeshSnapshot};
use types::{AgentName, Millis, NamespaceName, Refusal, Revision};

use super::mesh_entries;
use crate::AccessFeature;
use crate::limits::WATCH_PART_BYTES;
use crate::mesh_agents::MeshAgents;
use crate::metrics::AccessMetrics;

/// The longest time between heartbeats for an agent that names none. Its `mesh.max_outage` may be as short as 3 s.
const HEARTBEAT_INTERVAL_DEFAULT: Millis = Millis::from_secs(2);

impl Query<AccessFeature, ServerStreaming> for wire::WatchMeshRequest {
    const CONSISTENCY: Consistency = Consistency::Local;
    /// A node without a lease would send nothing, so the agent must try another.
    const REQUIRES_LEASE: bool = true;

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let accepted = self.max_heartbeat_interval.map(|length| parse_duration("max_heartbeat_interval", &length));
        let heartbeat_max = Some(accepted.transpose()?.unwrap_or(HEARTBEAT_INTERVAL_DEFAULT).to_std());
        let mut watch = MeshWatch::open(context)?;
        let stream = watch_stream(context, heartbeat_max, move |check| Ok(watch.next_messages(check)?));
        Ok((stream.await?, Detail::new()))
    }
}

/// The newest state that any stream of this node has read, with its encoded changes.
type Newest = Mutex<(StateView, Arc<MeshSnapshot>)>;

/// Lets a new stream find [`Newest`], which is dropped with the last stream.
#[derive(Default)]
struct SharedSnapshot(Mutex<Weak<Newest>>);

impl SharedSnapshot {
    fn get(&self, state: &StateView) -> Arc<Newest> {
        let mut shared = self.0.lock();
        shared.upgrade().unwrap_or_else(|| {
            let newest = Arc::new(Mutex::new((state.clone(), Arc::new(MeshSnapshot::default().next(state)))));
            *shared = Arc::downgrade(&newest);
            newest
        })
    }
}

/// One agent's stream. The agent counts as connected until this is dropped.
struct MeshWatch {
    node: Arc<Node>,
    unsealed: Weak<UnsealedNode>,
    newest: Arc<Newest>,
    caller: Caller,
    agent: AgentName,
    /// The time of the first message, which is sent together with the response headers.
    opened: Option<Instant>,
    /// The state from which `namespaces` were read.
    state: Option<StateView>,
    namespaces: BTreeSet<NamespaceName>,
    feed: MeshFeed,
}

impl MeshWatch {
    fn open(context: &QueryContext<'_>) -> Result<Self, Refusal> {
        let agent = calling_agent(context.caller)?;
        let unsealed = context.node.unsealed()?;
        unsealed.local::<MeshAgents>().with(&context.state, &agent, |row| row.streams += 1);
        context.node.local::<AccessMetrics>().mesh_streams.inc();
        Ok(Self {
            node: Arc::clone(context.node),
            unsealed: Arc::downgrade(&unsealed),
            newest: unsealed.local::<SharedSnapshot>().get(&context.state),
            caller: context.caller.clone(),
            feed: MeshFeed::for_agent(agent.clone()),
            agent,
            opened: None,
            state: None,
            namespaces: BTreeSet::new(),
        })
    }

    /// Returns the messages of the next update or heartbeat, if one is due.
    fn next_messages(&mut self, check: &WatchCheck<'_>) -> Result<Vec<wire::WatchMeshResponse>, Refusal> {
        let age = self.opened.get_or_insert_with(Instant::now).elapsed();
        let (state, snapshot) = self.snapshot_at_least(&check.state);
        if check.has_changed || state.index() != check.state.index() {
            reauthorize(check.unsealed, &state, &self.caller)?;
            self.refresh_namespaces(check.unsealed, &state);
        }
        let json = self.feed.advance(&snapshot, &self.namespaces)?;
        let acknowledge = self.feed.has_new_response();
        if json.is_empty() && !acknowledge && !check.is_heartbeat_due {
            return Ok(Vec::new());
        }
        let to_wire = |time: Duration| Some(duration(Millis::from_std(time)));
        let last = wire::WatchMeshResponse {
            sequence: state.sequence_at(Revision(state.index())),
            stream_age: to_wire(age),
            trust_domain: state.trust_domain().map(ToString::to_string).unwrap_or_default(),
            acknowledge,
            heartbeat_interval: to_wire(check.heartbeat_interval),
            ..wire::WatchMeshResponse::default()
        };
        if json.len() <= WATCH_PART_BYTES {
            return Ok(vec![wire::WatchMeshResponse { changes: json, ..last }]);
        }
        let parts = json.chunks(WATCH_PART_BYTES);
        let count = parts.len();
        let message = |(index, part): (usize, &[u8])| wire::WatchMeshResponse {
            changes: part.to_vec(),
            has_more: index + 1 < count,
            ..last.clone()
        };
        Ok(parts.enumerate().map(message).collect())
    }

    fn snapshot_at_least(&self, state: &StateView) -> (StateView, Arc<MeshSnapshot>) {
        let mut newest = self.newest.lock();
        if newest.0.index() < state.index() {
            *newest = (state.clone(), Arc::new(newest.1.next(state)));
        }
        newest.clone()
    }

    fn refresh_namespaces(&mut self, unsealed: &UnsealedNode, state: &StateView) {
        let previous = self.state.replace(state.clone());
        let is_unchanged = |previous: &StateView| match state.delivery_diff(&previous.delivery_snapshot(&self.agent)) {
            DeliveryDiff::Entries(changed) => changed.is_empty(),
            DeliveryDiff::Full => false,
        };
        if previous.as_ref().is_some_and(is_unchanged) {
            return;
        }
        let (namespaces, ids): (BTreeSet<_>, BTreeSet<_>) =
            mesh_entries(state, &self.agent).map(|(namespace, entry)| (namespace, &entry.spec().spiffe_id)).unzip();
        let previous = previous.iter().flat_map(|previous| mesh_entries(previous, &self.agent));
        for (namespace, entry) in previous.filter(|(_, entry)| !ids.contains(&entry.spec().spiffe_id)) {
            let removed = (namespace.clone(), entry.clone());
            unsealed.local::<MeshAgents>().with(state, &self.agent, |row| row.add_removed(removed));
        }
        self.namespaces = namespaces.into_iter().cloned().collect();
    }
}

impl Drop for MeshWatch {
    fn drop(&mut self) {
        if let Some(unsealed) = self.unsealed.upgrade() {
            let agents = unsealed.local::<MeshAgents>();
            agents.with(&unsealed.state(), &self.agent, |row| row.streams = row.streams.saturating_sub(1));
        }
        self.node.local::<AccessMetrics>().mesh_streams.dec();
    }
}
