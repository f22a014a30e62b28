//! The background tasks. Each module reconciles the thing that it is named for.

mod destruction;
mod erasure;
mod key_rotation;
mod leader_loop;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;

use crate::{key_activity, quota};

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    tasks.spawn("erasure", erasure::run(unsealed()));
    tasks.spawn("usage quota", quota::run_fetches(node(), unsealed()));
    tasks.spawn("budget blocks", kernel::pipeline::budget::release_blocks(unsealed()));
    tasks.spawn("key activity", key_activity::run(unsealed()));

    // These are idle unless this node is the leader.
    tasks.spawn("key schedules", leader_loop::run(node(), unsealed()));
    tasks.spawn("slow key rotation", key_rotation::run_slow_rotations(node(), unsealed()));
}
