//! Removes expired objects from the state. Runs on the leader.

use state::{AgentCommand, Command, EntryCommand, KeyCommand, RoleCommand, State, SubjectCommand};

use crate::node::unsealed::UnsealedNode;

/// Maximum number of registration entries pruned per tick. Agents, role bindings and keys each have the same limit.
const PRUNED_PER_TICK: usize = 64;

/// Removes registration entries that expired a while ago, agents that have been inactive for months, expired role
/// bindings, the tombstones of keys that were destroyed long ago, the data subjects of destroyed namespaces, and old
/// certificates. It also revokes the certificates of destroyed namespaces.
pub(super) async fn prune(unsealed: &UnsealedNode, state: &State) {
    let entries = state.entries_due(state.time()).take(PRUNED_PER_TICK);
    let entries = entries.map(|(namespace, name)| {
        Command::Entry(EntryCommand::Prune { namespace: namespace.clone(), name: name.clone() })
    });
    let agents = state.agents_due(state.time()).take(PRUNED_PER_TICK);
    let agents = agents.map(|(name, _)| Command::Agent(AgentCommand::Prune { name: name.clone() }));
    let keys = state.tombstones_due(state.time()).take(PRUNED_PER_TICK).map(|(namespace, name)| {
        let (namespace, name, version) = (namespace.clone(), name.clone(), None);
        Command::Key(KeyCommand::ExecuteDestruction { namespace, name, version })
    });
    let bindings = state.bindings_due(state.time()).take(PRUNED_PER_TICK);
    let bindings = bindings.map(|binding| Command::Role(RoleCommand::Prune(binding.clone())));
    // Each of these entries removes thousands of rows, so propose only one per tick.
    let subjects = state.subject_prunes_due().next();
    let subjects = subjects.map(|namespace| Command::Subject(SubjectCommand::Prune { namespace: namespace.clone() }));
    let certificates = state.certificate_cleanup_due().map(Command::Certificate);
    let due: Vec<Command> =
        entries.chain(agents).chain(bindings).chain(keys).chain(subjects).chain(certificates).collect();
    for command in due {
        let description = format!("{command:?}");
        match unsealed.propose_as_leader(command).await {
            Ok(_) => tracing::info!(description, "pruned an expired object"),
            Err(refusal) => tracing::debug!(description, %refusal, "failed to prune an expired object"),
        }
    }
}
