//! What this node knows about the agents that authorize traffic: their streams, the revisions that they enforce, and
//! the mesh entries that they served until a moment ago. None of it is replicated.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use parking_lot::Mutex;
use state::State;
use types::limits::TRAFFIC_GRACE_PERIOD;
use types::{AgentName, NamespaceName, Scope};

/// Maximum number of removed entries that are remembered for each agent.
const REMOVED_ENTRIES_MAX: usize = 256;

/// A registration entry that has a mesh mode, with its namespace.
pub(crate) type MeshEntry = (NamespaceName, ca::Entry);

/// The agents that have opened a `WatchMesh` stream to this node or sent it a report.
#[derive(Default, Debug)]
pub(crate) struct MeshAgents(Mutex<Rows>);

/// What this node knows about one agent.
#[derive(Default, Debug)]
pub(crate) struct MeshAgent {
    /// The number of open `WatchMesh` streams.
    pub(crate) streams: usize,
    /// The revisions in the agent's last report to this node.
    pub(crate) revisions: BTreeMap<Scope, u64>,
    /// The mesh entries that the agent no longer delivers, and since when. Oldest first.
    removed: VecDeque<(Instant, MeshEntry)>,
}

#[derive(Default, Debug)]
struct Rows {
    agents: BTreeMap<AgentName, MeshAgent>,
    /// When there are more rows than this, those of removed agents are dropped.
    prune_at: usize,
}

impl MeshAgents {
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
}

impl MeshAgent {
    /// Remembers an entry that the agent no longer delivers, because its last decisions are still to be reported.
    pub(crate) fn add_removed(&mut self, entry: MeshEntry) {
        if self.removed.len() >= REMOVED_ENTRIES_MAX {
            self.removed.pop_front();
        }
        self.removed.push_back((Instant::now(), entry));
    }

    /// Returns the entries that were removed within the grace period.
    pub(crate) fn removed(&self) -> Vec<MeshEntry> {
        self.removed.iter().map(|(_, entry)| entry.clone()).collect()
    }
}
