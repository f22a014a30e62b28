//! What this node knows about the agents that authorize traffic: their streams, the revisions that they enforce, and
//! the mesh entries that they served until a moment ago. None of it is replicated, so [`cluster_status`] asks
//! every node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use access::mesh::AgentEnforcement;
use futures::future::join_all;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use proto::member::v1::{ListMeshAgentsRequest, MeshAgentStatus};
use state::State;
use types::{AgentName, NamespaceName, NodeId, Scope};

use crate::limits::TRAFFIC_GRACE_PERIOD;

/// Timeout for asking another node about its agents.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node's last response stands in for a missing one.
const PEER_RESPONSE_RETENTION: Duration = Duration::from_secs(15);
/// Maximum number of removed entries that are remembered for each namespace of an agent.
const REMOVED_ENTRIES_MAX: usize = 256;

/// A registration entry that has a mesh mode, with its namespace.
pub(crate) type MeshEntry = (NamespaceName, ca::Entry);

/// The agents that have opened a `WatchMesh` stream to this node or sent it a report.
#[derive(Default, Debug)]
pub struct MeshAgents(Mutex<Rows>);

/// What this node knows about one agent.
#[derive(Default, Debug)]
pub(crate) struct MeshAgent {
    /// The number of open `WatchMesh` streams.
    pub(crate) streams: usize,
    /// The revisions in the agent's last report to this node.
    pub(crate) revisions: BTreeMap<Scope, u64>,
    /// The sequence of the last update that the agent acknowledged to this node.
    pub(crate) acknowledged: u64,
    /// The mesh entries that the agent no longer delivers, and since when. Oldest first.
    removed: VecDeque<(Instant, MeshEntry)>,
}

#[derive(Default, Debug)]
struct Rows {
    agents: BTreeMap<AgentName, MeshAgent>,
    /// When there are more rows than this, those of removed agents are dropped.
    prune_at: usize,
    /// The last response of each other node, and when it arrived.
    peers: BTreeMap<NodeId, (Instant, Vec<MeshAgentStatus>)>,
}

/// Returns the status of every enrolled agent that delivers mesh entries. A node that has not responded recently, or
/// whose build lacks the call, counts as having no agents.
pub async fn cluster_status(unsealed: &UnsealedNode) -> BTreeMap<AgentName, AgentEnforcement> {
    let peers: Vec<_> = unsealed.state().nodes().map(|(node, _)| node).filter(|node| *node != unsealed.node).collect();
    let responses = join_all(peers.into_iter().map(|node| async move {
        let mut peer = unsealed.peer_client(node).ok()?;
        let call = peer.list_mesh_agents(ListMeshAgentsRequest {});
        Some((node, tokio::time::timeout(PEER_TIMEOUT, call).await.ok()?.ok()?.into_inner().agents))
    }))
    .await;
    let mut agents = unsealed.local::<MeshAgents>().status(&unsealed.state());
    for reported in
        unsealed.local::<MeshAgents>().with_recent_responses(responses.into_iter().flatten(), Instant::now())
    {
        let Some(merged) = AgentName::parse(&reported.name).ok().and_then(|name| agents.get_mut(&name)) else {
            continue;
        };
        merged.connected |= reported.connected;
        merged.is_up_to_date |= reported.up_to_date;
        merged.acknowledged = merged.acknowledged.max(reported.acknowledged_sequence);
    }
    agents
}

impl MeshAgents {
    /// Returns what this node knows, for another node's [`cluster_status`].
    pub fn to_wire(&self, state: &State) -> Vec<MeshAgentStatus> {
        let known = self.status(state).into_iter().filter(|(_, status)| *status != AgentEnforcement::default());
        let agents = known.map(|(name, status)| MeshAgentStatus {
            name: name.to_string(),
            connected: status.connected,
            up_to_date: status.is_up_to_date,
            acknowledged_sequence: status.acknowledged,
        });
        agents.collect()
    }

    /// Calls `access` with the row of an agent, which is created if there is none.
    pub(crate) fn with<T>(&self, state: &State, name: &AgentName, access: impl FnOnce(&mut MeshAgent) -> T) -> T {
        let mut rows = self.0.lock();
        if rows.agents.len() > rows.prune_at {
            rows.agents.retain(|name, row| row.streams > 0 || state.agent(name).is_some());
            rows.prune_at = 2 * rows.agents.len();
        }
        let row = rows.agents.entry(name.clone()).or_default();
        row.removed.retain(|(since, _)| since.elapsed() < TRAFFIC_GRACE_PERIOD.to_std());
        access(row)
    }

    /// Stores the responses of other nodes, and returns their agents with those of the nodes that responded recently.
    /// Otherwise one slow response would lower the coverage, and confirm a response that agents do not enforce yet.
    fn with_recent_responses(
        &self,
        responses: impl IntoIterator<Item = (NodeId, Vec<MeshAgentStatus>)>,
        now: Instant,
    ) -> Vec<MeshAgentStatus> {
        let peers = &mut self.0.lock().peers;
        peers.extend(responses.into_iter().map(|(node, agents)| (node, (now, agents))));
        peers.retain(|_, (at, _)| now.saturating_duration_since(*at) < PEER_RESPONSE_RETENTION);
        peers.values().flat_map(|(_, agents)| agents.iter().cloned()).collect()
    }

    fn status(&self, state: &State) -> BTreeMap<AgentName, AgentEnforcement> {
        let agents = state.mesh_agents(None, usize::MAX).items.into_iter().map(|(name, namespaces)| {
            let status = self.with(state, &name, |row| AgentEnforcement {
                connected: row.streams > 0,
                is_up_to_date: row.is_up_to_date(state, &namespaces),
                acknowledged: row.acknowledged,
            });
            (name, status)
        });
        agents.collect()
    }
}

impl MeshAgent {
    /// Returns whether the agent has reported the current policies of the cluster and of `namespaces`.
    pub(crate) fn is_up_to_date(&self, state: &State, namespaces: &BTreeSet<NamespaceName>) -> bool {
        let mut scopes = namespaces.iter().cloned().map(Scope::Namespace).chain([Scope::Cluster]);
        scopes.all(|scope| self.revisions.get(&scope) == Some(&state.policy_revision(scope.namespace())))
    }

    /// Remembers an entry that the agent no longer delivers, because its last decisions are still to be reported.
    pub(crate) fn add_removed(&mut self, entry: MeshEntry) {
        let is_sibling = |(_, (namespace, _)): &(Instant, MeshEntry)| *namespace == entry.0;
        if self.removed.iter().filter(|item| is_sibling(item)).count() >= REMOVED_ENTRIES_MAX
            && let Some(oldest) = self.removed.iter().position(is_sibling)
        {
            self.removed.remove(oldest);
        }
        self.removed.push_back((Instant::now(), entry));
    }

    /// Returns the entries that were removed within the grace period.
    pub(crate) fn removed(&self) -> Vec<MeshEntry> {
        self.removed.iter().map(|(_, entry)| entry.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_node_keeps_its_agents_for_a_while() {
        let agents = MeshAgents::default();
        let start = Instant::now();
        let edge = vec![MeshAgentStatus { name: "edge".to_owned(), connected: true, ..MeshAgentStatus::default() }];
        assert_eq!(agents.with_recent_responses([(NodeId(2), edge.clone())], start), edge);
        assert_eq!(agents.with_recent_responses([], start + PEER_TIMEOUT), edge);
        assert_eq!(agents.with_recent_responses([], start + PEER_RESPONSE_RETENTION), []);
    }
}
