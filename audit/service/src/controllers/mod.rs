//! The background tasks. Each module reconciles the thing that it is named for.

mod archive;
mod copies;
mod retention;
pub mod sinks;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::copy::run_unless_copy;
use kernel::node::unsealed::UnsealedNode;

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    tasks.spawn("audit copies", copies::run(unsealed()));
    tasks.spawn("audit retention", retention::Retention::new(node(), unsealed()).run());

    // These are idle unless this node is the leader.
    tasks.spawn_finite("audit archive", archive::run(node(), unsealed()));
    for sink in &node().config.audit.sinks {
        let delivery = Box::pin(sinks::run(node(), unsealed(), sink.clone()));
        tasks.spawn("audit sink", run_unless_copy(unsealed(), "audit.sinks", delivery));
    }
}
