//! Rotates keys that are due by their rotation period, by usage or after a compromise. Runs on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::{Reply, RotationDue, State};
use types::{Reason, Refusal};

use crate::key_generation::{next_version_command, pregenerate_next_version};
use crate::metrics::KmsMetrics;

/// Maximum number of rotations per tick, so that a burst does not starve the leader's other work.
const ROTATIONS_PER_TICK: usize = 64;
/// Maximum number of one namespace's slow rotations per tick, so that its backlog does not delay those of others.
const SLOW_ROTATIONS_PER_NAMESPACE: usize = 8;
/// Maximum number of rotation proposals in flight.
const CONCURRENT_ROTATIONS_MAX: usize = 16;

/// How long it takes to generate a key version's material.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GenerationSpeed {
    Fast,
    Slow,
}

/// Rotates keys that are slow to generate until the node is sealed or stopped. Runs separately so that it does not
/// delay other work.
pub(super) async fn run_slow_rotations(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        rotate_due(&node, &unsealed, &unsealed.state(), GenerationSpeed::Slow).await;
    }
}

/// Rotates one batch of keys that are due by schedule or by usage. Returns true if a full batch succeeded, in
/// which case more may be due. `apply` refuses a duplicate rotation for the same cause.
pub(super) async fn rotate_due(node: &Node, unsealed: &UnsealedNode, state: &State, speed: GenerationSpeed) -> bool {
    let due = state.rotations_due(state.now()).filter(|due| {
        let key = state.key(due.namespace, due.name);
        key.is_some_and(|key| key.algorithm.is_slow_to_generate()) == (speed == GenerationSpeed::Slow)
    });
    let per_namespace = if speed == GenerationSpeed::Slow { SLOW_ROTATIONS_PER_NAMESPACE } else { ROTATIONS_PER_TICK };
    let due = select_batch(due, per_namespace, |due| due.namespace);
    let mut rotations = Vec::with_capacity(due.len());
    for due in &due {
        rotations.push(rotate_one(node, unsealed, state, due));
    }
    // Propose concurrently, so that the entries share log syncs.
    let concurrency = if speed == GenerationSpeed::Slow { 1 } else { CONCURRENT_ROTATIONS_MAX };
    let succeeded = futures::stream::iter(rotations)
        .buffer_unordered(concurrency)
        .filter(|succeeded| std::future::ready(*succeeded));
    succeeded.count().await == ROTATIONS_PER_TICK
}

/// Rotates one key and returns whether a new version was created.
async fn rotate_one(node: &Node, unsealed: &UnsealedNode, state: &State, due: &RotationDue<'_>) -> bool {
    if unsealed.stop.is_cancelled() || !unsealed.is_leader() || unsealed.protection.is_stalled() {
        return false;
    }
    let rotated = rotate(unsealed, state, due).await;
    match &rotated {
        Ok(_) => {
            node.local::<KmsMetrics>().record_rotation(due.cause);
            tracing::debug!(key = %due.name, cause = due.cause.as_str(), "rotated a key automatically");
        }
        Err(refusal) if refusal.reason == Reason::NotDue => {}
        Err(refusal) => tracing::warn!(key = %due.name, %refusal, "automatic key rotation failed"),
    }
    rotated.is_ok()
}

async fn rotate(unsealed: &UnsealedNode, state: &State, due: &RotationDue<'_>) -> Result<Reply, Refusal> {
    let RotationDue { namespace, name, cause, .. } = *due;
    let material = pregenerate_next_version(unsealed, namespace, name).await?;
    let command = next_version_command(state, &unsealed.keyring, (namespace, name), cause, material.as_deref())?;
    unsealed.propose_as_leader(command).await
}

/// Returns the first [`ROTATIONS_PER_TICK`] items, skipping those of a namespace that already has `per_namespace`.
fn select_batch<T, N: Ord>(due: impl Iterator<Item = T>, per_namespace: usize, namespace: impl Fn(&T) -> N) -> Vec<T> {
    let mut counts = BTreeMap::new();
    let selected = due.filter(|item| {
        let count: &mut usize = counts.entry(namespace(item)).or_default();
        *count = count.saturating_add(1);
        *count <= per_namespace
    });
    selected.take(ROTATIONS_PER_TICK).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_of_one_namespace_leaves_room_in_a_batch() {
        let due = std::iter::repeat_n("evil", 1_000).chain(["pay"]);
        assert_eq!(select_batch(due, 2, |namespace| *namespace), ["evil", "evil", "pay"]);
    }
}
