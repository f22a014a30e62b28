//! Keeps a copy of a cluster away from the services that its original uses (`docs/spec/copy.md`).

use std::sync::Arc;
use std::time::Duration;

use crate::node::unsealed::UnsealedNode;

/// How often a new node checks whether it has received the cluster's state.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `task`, which `setting` configures, unless the cluster is a copy. A copy cannot tell whether the service at the
/// other end is the original's, so it logs a warning and waits until the node is sealed or stopped.
pub async fn run_unless_copy(unsealed: Arc<UnsealedNode>, setting: &'static str, task: impl Future<Output = ()>) {
    while !unsealed.state().is_initialized() {
        if unsealed.stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
    }
    let is_copy = unsealed.state().original().is_some();
    if is_copy {
        tracing::warn!(setting, "this cluster is a copy, so it does not use this setting");
        unsealed.stop.cancelled().await;
    } else {
        task.await;
    }
}
