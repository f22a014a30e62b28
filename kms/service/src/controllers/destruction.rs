//! Destroys keys and namespaces at the end of their waiting period. Runs on the leader. Each node then removes the
//! key material from its disk in `erasure`.

use kernel::node::unsealed::UnsealedNode;
use state::{Command, DestructionDue, KeyCommand, NamespaceCommand, State};
use types::Reason;

/// Maximum number of destructions proposed per tick.
const DESTRUCTIONS_PER_TICK: usize = 64;

/// Destroys keys and namespaces whose waiting period has passed. `apply` checks each again, so
/// duplicates are harmless.
pub(super) async fn destroy_due(unsealed: &UnsealedNode, state: &State) {
    let due: Vec<_> = state.destructions_due(state.now()).take(DESTRUCTIONS_PER_TICK).collect();
    for due in due {
        if unsealed.stop.is_cancelled() || !unsealed.is_leader() {
            return;
        }
        let command = match due {
            DestructionDue::Key { namespace, name, version } => Command::Key(KeyCommand::ExecuteDestruction {
                namespace: namespace.clone(),
                name: name.clone(),
                version,
            }),
            DestructionDue::Namespace(name) => {
                Command::Namespace(NamespaceCommand::ExecuteDestruction { name: name.clone() })
            }
        };
        match unsealed.propose_as_leader(command).await {
            Ok(_) => tracing::info!(?due, "destroyed after the waiting period"),
            Err(refusal) if refusal.reason == Reason::NotDue => {}
            Err(refusal) => tracing::warn!(?due, %refusal, "scheduled destruction failed"),
        }
    }
}
