//! `MeshService`: stores agents' posture, streams policy to them, and records their decisions (docs/spec/mesh.md).

mod posture;
mod status;
mod traffic;
mod watch;

use state::State;
use types::{AgentName, NamespaceName};

/// Returns the entries with a mesh mode that an agent delivers.
fn mesh_entries<'a>(
    state: &'a State,
    agent: &'a AgentName,
) -> impl Iterator<Item = (&'a NamespaceName, &'a ca::Entry)> {
    let entries = state.entries_delivered_by(agent).filter(|(_, _, entry)| entry.spec().mesh.is_some());
    entries.map(|(namespace, _, entry)| (namespace, entry))
}
