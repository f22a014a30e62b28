//! Stops the node if a thread of the audit store exits.

use std::sync::Arc;
use std::time::Duration;

use crate::node::unsealed::UnsealedNode;

const THREAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the node is sealed or stopped, or earlier if a thread of the audit store has exited.
pub(crate) async fn run(unsealed: Arc<UnsealedNode>) {
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(THREAD_CHECK_INTERVAL)).await.is_some() {
        if let Some(thread) = unsealed.audit.exited_thread() {
            tracing::error!(thread, "a thread of the audit store has exited");
            return;
        }
    }
}
