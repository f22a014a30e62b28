//! Reports this node's clock, audit log head, addresses and sites to the cluster.

use std::time::Instant;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::{AuditCommand, Command, NodeChange, NodeCommand};
use types::limits;

use crate::status::build_node_report;

/// The step of the node loop that sends reports.
#[derive(Default)]
pub(super) struct NodeReporter {
    /// When the last committed report was sent.
    last_report: Option<Instant>,
}

impl NodeReporter {
    /// Once a second, commits a node report with this node's clock and the head of its audit log.
    pub(super) async fn reconcile(&mut self, node: &Node, unsealed: &UnsealedNode) {
        if self.last_report.is_some_and(|last| last.elapsed() < limits::NODE_REPORT_INTERVAL.to_std()) {
            return;
        }
        // A report says that its head covers the calls so far, so there is none while a deferred sync is stuck.
        if unsealed.audit.sync_lag() > limits::NODE_REPORT_INTERVAL.to_std() {
            return;
        }
        // No head after a power cut is committed without the gap.
        if let Some(index) = unsealed.audit.possible_loss() {
            let command = Command::Audit(AuditCommand::Unsynced { node: unsealed.node, index });
            if let Err(refusal) = unsealed.propose_own(command).await {
                return tracing::debug!(%refusal, "failed to report that audit records may be missing");
            }
            tracing::warn!(index, "unsynced audit records before this index may have been lost");
            unsealed.audit.clear_possible_loss().await;
        }
        record_own_addresses(node, unsealed).await;
        if let Err(refusal) = unsealed.record_placement().await {
            tracing::debug!(%refusal, "failed to record this node's sites");
        }
        let sent = Instant::now();
        let report = build_node_report(node, unsealed);
        match unsealed.propose_own(Command::Node(NodeCommand::Report(report))).await {
            Ok(_) => self.last_report = Some(sent),
            Err(refusal) => tracing::debug!(%refusal, "failed to commit the audit log head"),
        }
    }
}

/// Records this node's advertised addresses in the replicated state, if they changed.
async fn record_own_addresses(node: &Node, unsealed: &UnsealedNode) {
    let state = unsealed.state();
    let Some(row) = state.node(unsealed.node) else { return };
    let unchanged = row.info.peer_address == node.peer_address && row.info.api_address == node.api_address;
    // Without a lease the local state may be stale, and the leader may be unable to reach the new address.
    if unchanged || !unsealed.has_leader_and_lease() {
        return;
    }
    let change = NodeChange::Addresses { peer: node.peer_address.clone(), api: node.api_address.clone() };
    match unsealed.propose_own(Command::Node(NodeCommand::Update { node: unsealed.node, change })).await {
        Ok(_) => {
            tracing::info!(peer = %node.peer_address, api = %node.api_address, "the cluster recorded this node's new addresses")
        }
        Err(refusal) => tracing::warn!(%refusal, "failed to record this node's new addresses; retrying"),
    }
}
