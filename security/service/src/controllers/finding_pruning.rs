//! Removes old findings, old windows and the canaries of destroyed keys. Runs on the leader, and less often than
//! `pruning`, because it reads whole tables.

use std::sync::Arc;
use std::time::Duration;

use kernel::controllers::leader_tick::next_leader_tick;
use kernel::node::unsealed::UnsealedNode;
use state::{Command, FindingCommand};

const INTERVAL: Duration = Duration::from_secs(600);

/// Prunes findings until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, INTERVAL).await {
        let is_due = unsealed.state().findings_prune_due();
        if is_due && let Err(refusal) = unsealed.propose_as_leader(Command::Finding(FindingCommand::Prune)).await {
            tracing::debug!(%refusal, "failed to prune old findings");
        }
    }
}
