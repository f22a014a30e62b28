//! `MeshService`: stores agents' posture, streams policy to them, and records their decisions (docs/spec/mesh.md).

mod posture;
mod status;
mod traffic;
mod watch;

use state::State;
use types::AgentName;

use crate::mesh_agents::MeshEntry;

/// Returns the entries with a mesh mode that an agent delivers.
fn mesh_entries(state: &State, agent: &AgentName) -> Vec<MeshEntry> {
    let entries = state.entries_delivered_by(agent).filter(|(_, _, entry)| entry.spec().mesh.is_some());
    entries.map(|(namespace, _, entry)| (namespace.clone(), entry.clone())).collect()
}
