//! Runs the leader's scheduled rotations, destructions and pruning, in order, on one task.

use std::sync::Arc;
use std::time::Duration;

use kernel::controllers::leader_tick::{PRUNED_PER_TICK, TICK_INTERVAL, next_leader_tick, prune};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::{Command, KeyCommand, State, SubjectCommand, UsageCommand};

use super::destruction;
use super::key_rotation::{self, GenerationSpeed};

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut has_more = false;
    while next_leader_tick(&unsealed, if has_more { Duration::ZERO } else { TICK_INTERVAL }).await {
        let state = unsealed.state();
        has_more = key_rotation::rotate_due(&node, &unsealed, &state, GenerationSpeed::Fast).await;
        destruction::destroy_due(&unsealed, &state).await;
        prune(&unsealed, expired(&state)).await;
    }
}

/// Returns the commands that remove the tombstones of keys that were destroyed long ago, the data subjects of
/// destroyed namespaces, and the counts of past budget periods.
fn expired(state: &State) -> Vec<Command> {
    let keys = state.tombstones_due(state.now()).take(PRUNED_PER_TICK).map(|(namespace, name)| {
        let namespace = namespace.clone();
        let name = name.clone();
        let version = None;
        Command::Key(KeyCommand::ExecuteDestruction { namespace, name, version })
    });
    // Each of these entries removes thousands of rows, so propose only one per tick.
    let subjects = state.subject_prunes_due().next();
    let subjects = subjects.map(|namespace| Command::Subject(SubjectCommand::Prune { namespace: namespace.clone() }));
    let budgets = state.is_budget_prune_due().then_some(Command::Usage(UsageCommand::PruneBudgets));
    keys.chain(subjects).chain(budgets).collect()
}
