//! Runs the leader's short periodic steps, in order, on one task.
//!
//! Each tick derives the pending work from the state, so nothing is lost when a leader fails.

use std::sync::Arc;
use std::time::Duration;

use super::key_rotation::GenerationSpeed;
use super::leader_tick::{TICK_INTERVAL, next_leader_tick};
use super::{authority, destruction, key_rotation, lease, pruning};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Runs scheduled rotations, destructions, pruning, and authority and lease maintenance until the node is sealed or
/// stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut has_more = false;
    while next_leader_tick(&unsealed, if has_more { Duration::ZERO } else { TICK_INTERVAL }).await {
        let state = unsealed.state();
        has_more = key_rotation::rotate_due(&node, &unsealed, &state, GenerationSpeed::Fast).await;
        destruction::destroy_due(&unsealed, &state).await;
        pruning::prune(&unsealed, &state).await;
        authority::advance_authorities(&unsealed, &state).await;
        lease::settle_lease(&unsealed).await;
        lease::settle_departures(&unsealed).await;
    }
}
