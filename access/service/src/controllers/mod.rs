//! The background tasks. Each module reconciles the thing that it is named for.

mod binding_pruning;
mod provider_keys;
mod signal_poll;
mod signal_pruning;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::copy::run_unless_copy;
use kernel::node::unsealed::UnsealedNode;

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    // These are idle unless this node is the leader.
    tasks.spawn("identity provider key refresh", provider_keys::run(node(), unsealed()));
    tasks.spawn("binding pruning", binding_pruning::run(unsealed()));
    tasks.spawn("signal pruning", signal_pruning::run(unsealed()));
    for stream in &node().config.signal_polls {
        let poll = Box::pin(signal_poll::run(node(), unsealed(), stream.clone()));
        tasks.spawn("signal poll", run_unless_copy(unsealed(), "signals.poll", poll));
    }
}
