//! Removes expired ACME orders and keys, and deactivated and unused accounts. Runs on the leader, and less often than
//! `pruning`, because it reads whole tables.

use std::sync::Arc;
use std::time::Duration;

use kernel::controllers::leader_tick::next_leader_tick;
use kernel::node::unsealed::UnsealedNode;
use state::{AcmeCommand, Command};

const INTERVAL: Duration = Duration::from_secs(300);

/// Prunes until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, INTERVAL).await {
        while unsealed.state().acme_prune_due() {
            if let Err(refusal) = unsealed.propose_as_leader(Command::Acme(AcmeCommand::Prune)).await {
                tracing::debug!(%refusal, "failed to prune ACME orders, accounts and keys");
                break;
            }
        }
    }
}
