//! The background tasks. Each module reconciles the thing that it is named for.

mod compliance;
mod detection;
mod finding_pruning;
mod responses;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;

use crate::EnforcementSource;

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>, enforcement: EnforcementSource) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    tasks.spawn("detection", detection::run(node(), unsealed(), enforcement));

    // These are idle unless this node is the leader.
    tasks.spawn("responses", responses::run(node(), unsealed(), enforcement));
    tasks.spawn("finding pruning", finding_pruning::run(unsealed()));
    tasks.spawn("compliance", compliance::run(node(), unsealed()));
}
